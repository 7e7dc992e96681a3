//! A host of the ingress leads to one domain, and no change of another LRP takes it from one that has it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    ingress::{declared::RouteError, routes},
    machine::{event::Event, versions},
    processes::lrp::event::LrpEvent::{DesiredChanged, DesiredCreated, DesiredRemoved},
};

use crate::{Committed, Invariant, verdicts::judged};

#[derive(Default)]
pub(crate) struct HostsAreKept {
    /// Hosts that two domains named before the cluster stored their order.
    unordered: BTreeSet<Arc<str>>,
    /// Whether it stored that order at the last change of an LRP.
    has_order: bool,
}

impl Invariant for HostsAreKept {
    fn name(&self) -> &'static str {
        "a host leads only to the domain that named it first"
    }

    /// Checks the routes after an entry that changes LRPs: each host leads to one domain, and an unchanged LRP loses no
    /// host. The second rule holds only once the cluster stores the order of the claims, from version 5.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let Committed { before, after, index, .. } = committed;
        let changed = committed.events.iter().filter_map(|event| match event {
            Event::Lrp(DesiredCreated(lrp) | DesiredRemoved(lrp) | DesiredChanged { after: lrp, .. }) => {
                Some(&lrp.guid)
            }
            _ => None,
        });
        let changed: BTreeSet<_> = changed.collect();
        if changed.is_empty() {
            return Ok(());
        }

        // An LRP that the entry does not change must keep the hosts that it had before.
        let mut held_hosts = BTreeSet::new();
        for (desired, route) in routes::all(&before.lrps) {
            match route {
                Ok(route) if !changed.contains(&desired.guid) => {
                    held_hosts.insert((&desired.guid, route.site.host));
                }
                Err(RouteError::Taken { host, .. }) if !self.has_order => _ = self.unordered.insert(host),
                _ => {}
            }
        }
        self.has_order = before.allows(versions::V5);

        let mut owners = BTreeMap::new();
        for (desired, route) in routes::all(&after.lrps) {
            let domain = &desired.definition.domain;
            let is_legal = match &route {
                Ok(route) => {
                    let first_domain = *owners.entry(route.site.host.clone()).or_insert(domain);
                    first_domain == domain
                }
                Err(RouteError::Taken { host, .. }) if self.has_order && !self.unordered.contains(host) => {
                    !held_hosts.contains(&(&desired.guid, host.clone()))
                }
                Err(_) => true,
            };
            judged();
            if !is_legal {
                return Err(format!("at {index}: {} has {route:?}", desired.guid));
            }
        }
        Ok(())
    }
}
