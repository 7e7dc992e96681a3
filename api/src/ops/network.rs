//! What of a cluster's traffic is unencrypted or unfiltered, for people.

use std::net::{IpAddr, Ipv4Addr};

use capstan_model::{
    ingress::{PROXY, routes},
    machine::{state::State, versions},
    processes::lrp::{
        desired::DesiredRecord,
        enforcement::{DiegoFields, Reason},
        exposure::{self, Exposure, Protection},
        network_policy,
    },
};
use capstan_types::cluster::{self as wire, NetworkHealth, NetworkReport};

use super::status::diagnosis::counted;

/// Lists the nodes with unencrypted tunnels, and how each LRP is exposed. `is_visible` selects the LRPs by guid.
pub(crate) fn report(state: &State, is_visible: impl Fn(&str) -> bool) -> NetworkReport {
    let mut report = NetworkReport::default();
    report.refuses_plain_tunnels = network_policy::refuses_plain_tunnels(state);
    report.plain_nodes =
        network_policy::plain_nodes(state).map(|node| state.name(node).to_string()).collect();
    // The proxies are left out, because their ports are meant to be public.
    let listed =
        state.lrps.all_desired().filter(|lrp| lrp.guid.as_str() != PROXY && is_visible(lrp.guid.as_str()));
    for desired in listed {
        report
            .exposures
            .extend(exposure::all(state, desired).into_iter().map(|exposure| to_wire(desired, exposure)));
    }
    report
}

fn to_wire(desired: &DesiredRecord, exposure: Exposure) -> wire::Exposure {
    let (kind, meaning) = exposure.describe();
    let mut shown = wire::Exposure::default();
    shown.process_guid = desired.guid.to_string();
    shown.kind = kind.to_owned();
    shown.meaning = meaning.to_owned();
    match exposure {
        Exposure::MappedPorts(ports) | Exposure::FixedPorts(ports) => shown.ports = ports,
        Exposure::Lacks(_, indexes) => shown.instances = indexes.into_iter().collect(),
        Exposure::HostNetwork => {}
    }
    shown
}

/// Counts the LRPs, sites and nodes whose traffic lacks encryption or filtering. Empty before cluster version 7,
/// because nothing could be done about it.
pub(crate) fn health(state: &State) -> NetworkHealth {
    let mut health = NetworkHealth::default();
    if !state.allows(versions::V7) {
        return health;
    }
    let lacking = state.lrps.all_desired().map(|desired| (&desired.guid, exposure::lacking(state, desired)));
    let unprotected_lrps = Vec::from_iter(lacking.filter(|(_, lacking)| !lacking.is_empty()));
    let count_lrps_lacking = |is_wanted: fn(Protection) -> bool| {
        counted(unprotected_lrps.iter().filter_map(|(guid, lacking)| {
            let (protection, indexes) = lacking.iter().find(|(protection, _)| is_wanted(*protection))?;
            let (_, meaning) = Exposure::Lacks(*protection, indexes.clone()).describe();
            Some((guid, meaning))
        }))
    };
    // Each protection other than the filter is a kind of encryption.
    health.in_clear = count_lrps_lacking(|protection| protection != Protection::Filter);
    health.unfiltered = count_lrps_lacking(|protection| protection == Protection::Filter);
    health.ignored_fields =
        counted(state.lrps.all_desired().filter_map(|desired| ignored_fields(state, desired)));
    health.sites_open_to_nodes = counted(sites_open_to_nodes(state));
    let reason = "it runs an earlier release, or tasks or steps that one has started";
    health.plain_nodes = counted(network_policy::plain_nodes(state).map(|node| (state.name(node), reason)));
    health
}

/// Returns the guid of an LRP and its Diego fields that have no effect because the setting is off, or that
/// were dropped. `None` if there are none.
fn ignored_fields<'a>(state: &State, desired: &'a DesiredRecord) -> Option<(&'a str, String)> {
    let guid = desired.guid.as_str();
    let mut fields =
        DiegoFields::from(&*desired.definition).unenforced(state, guid, &desired.changeable.dropped_fields);
    fields.retain(|(_, reason)| matches!(reason, Reason::SettingOff | Reason::Dropped));
    let names = Vec::from_iter(fields.iter().map(|(name, _)| *name));
    (!names.is_empty()).then(|| (guid, names.join(", ")))
}

/// Lists each restricted site whose allow list covers a node with containers, with the reason. A container's
/// outgoing call has the address of its node.
fn sites_open_to_nodes(state: &State) -> impl Iterator<Item = (String, String)> {
    let cells_with_containers = || state.lrps.cells().filter(|(_, cell)| cell.rootfs.runs_images());
    let node_addresses = move || {
        cells_with_containers().flat_map(|(node, cell)| {
            let cell_addresses = cell.network.iter().flat_map(|network| &network.addresses);
            cell_addresses.map(move |address| (node, IpAddr::from(Ipv4Addr::from_bits(*address))))
        })
    };
    let routes = routes::all(&state.lrps).filter_map(|(_, route)| route.ok());
    // A list that admits everybody restricts nothing.
    let restricted = routes
        .filter(|route| !route.allow.is_empty() && route.allow.iter().all(|subnet| subnet.prefix_len() > 0));
    restricted.filter_map(move |route| {
        let (node, address) = node_addresses()
            .find(|(_, address)| route.allow.iter().any(|subnet| subnet.contains(address)))?;
        Some((route.site.to_string(), format!("its allow covers {address} of node {}", state.name(node))))
    })
}
