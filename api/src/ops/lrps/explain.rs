//! Explains the placement of instances. Plans an auction, and does not propose it.

use capstan_model::{
    auction::{self, Auction, Constraints, Item, Reason, Work},
    lrp::{
        actual::{Actual, ActualKey, Presence},
        crash,
        desired::Desired,
        endpoints,
        guid::ProcessGuid,
        tag::ModificationTag,
    },
    state::State,
    volumes,
};
use capstan_types::{
    DesiredLrpCreate,
    cluster::{CellVerdict, ExplainedDesire, ExplainedRecord, LrpExplanation, OneMore, Verdict},
    receptor::ActualLrpState,
};

use futures::future::join;

use super::{pulls, usage, versions};
use crate::{
    context::Context,
    http::times::unix_nanos,
    ops::{
        cells::isolation,
        lrps::shapes::{self, cell_id, placement_error},
    },
};

/// Adds what only the cells know: the resources that the instances use now, and the pulls that they wait for.
pub(crate) async fn add_reports(api: &Context, explanation: &mut LrpExplanation) {
    let guid = &explanation.process_guid;
    let (mut uses, mut pulls) = join(usage::uses(api, guid), pulls::awaited(api, guid)).await;
    // If an index has two records, the running instance is the last one.
    for record in explanation.records.iter_mut().rev() {
        record.usage = uses.remove(&record.index);
        if record.state == ActualLrpState::Claimed {
            record.pull = pulls.remove(&record.index);
        }
    }
}

/// `None` when the LRP has neither a definition nor instances.
pub(crate) fn explained(state: &State, guid: &ProcessGuid) -> Option<LrpExplanation> {
    let desired = state.lrps.desired(guid.as_str());
    let groups = state.lrps.groups_of(guid);
    let records: Vec<ExplainedRecord> = groups
        .flat_map(|(key, group)| {
            group.records().map(|(presence, actual)| record(state, key, presence, actual))
        })
        .collect();
    if desired.is_none() && records.is_empty() {
        return None;
    }
    Some(LrpExplanation {
        process_guid: guid.to_string(),
        desired: desired.map(|desired| desire(state, desired)),
        records,
        one_more: desired.map(|desired| one_more(state, desired)),
        update: desired.and_then(|desired| versions::update(state, desired)),
        only_http: desired.map(|desired| only_http(desired)).unwrap_or_default(),
    })
}

fn desire(state: &State, desired: &Desired) -> ExplainedDesire {
    let definition = &desired.definition;
    let DesiredLrpCreate { rootfs, volumes: mounts, publish, network, .. } = desired.manifest();
    let pin = definition.bindings().and_then(|bindings| volumes::pin(&state.volumes, &bindings).ok()?);
    ExplainedDesire {
        instances: desired.instances(),
        rootfs,
        memory_mb: definition.memory_mb,
        disk_mb: definition.disk_mb,
        pinned_to: pin.map(cell_id),
        volumes: mounts,
        publish,
        network,
    }
}

/// The names that DNS cannot express. An LRP without ports has no endpoints.
fn only_http(desired: &Desired) -> Vec<String> {
    if desired.definition.ports.is_empty() {
        return Vec::new();
    }
    let names = endpoints::names_of(desired).into_iter().filter(|name| !endpoints::is_label(name));
    names.map(|name| name.to_string()).collect()
}

fn record(state: &State, key: &ActualKey, presence: Presence, actual: &Actual) -> ExplainedRecord {
    let cell = actual.instance().map(|instance| instance.cell);
    let zone = cell.and_then(|cell| state.lrps.host_of(cell)).map(|cell| cell.zone.to_string());
    ExplainedRecord {
        index: key.index,
        version: actual.version,
        state: shapes::state(&actual.phase),
        cell_id: cell.map(|cell| cell_id(cell.node)),
        zone,
        since: unix_nanos(actual.since),
        crash_count: actual.crash_count,
        crash_reason: actual.crash_reason.to_string(),
        placement_error: placement_error(&actual.phase),
        restart_at: crash::restart_at(actual).map(unix_nanos),
        evacuating: presence == Presence::Evacuating,
        stopping: actual.stopping().is_some(),
        idle: actual.is_idle(),
        usage: None,
        pull: None,
    }
}

/// Plans one more instance. Its index has no record yet, so no existing instance moves.
fn one_more(state: &State, desired: &Desired) -> OneMore {
    let definition = &desired.definition;
    let key = ActualKey::new(&desired.guid, desired.instances());
    let work =
        Work::of(state, Item::Instance { key, tag: ModificationTag { epoch: 0, index: 0 } }, definition);
    let mut auction = Auction::about(state, std::slice::from_ref(&work));
    // No cell takes a second instance with a volume. The verdicts still show which one could run the first.
    let judged =
        Work { constraints: Constraints::of(state, definition.bindings().as_deref()), ..work.clone() };
    let cells = auction::explain(&auction, &judged).into_iter().map(|of| verdict(state, of)).collect();
    let outcome = auction::plan(&mut auction, vec![work]).pop().expect("one piece of work, one outcome");
    let (winner, error) = match outcome.result {
        Ok(cell) => (Some(cell_id(cell.node)), String::new()),
        Err(error) => (None, error.to_string()),
    };
    OneMore { cell_id: winner, placement_error: error, cells }
}

fn verdict(state: &State, of: auction::Verdict) -> CellVerdict {
    let (verdict, score, lacks) = match of.reason {
        Reason::Fits { score } => (Verdict::Fits, Some(score), Vec::new()),
        Reason::Silent => (Verdict::Silent, None, Vec::new()),
        Reason::Evacuating => (Verdict::Evacuating, None, Vec::new()),
        Reason::Rootfs => (Verdict::Rootfs, None, Vec::new()),
        Reason::Pinned => (Verdict::Pinned, None, Vec::new()),
        Reason::Port(port) => (Verdict::Port, None, vec![format!("port {}", port.host_side())]),
        Reason::Lacks(lacks) => {
            let names = lacks.into_iter().map(|resource| resource.name().to_owned());
            (Verdict::Full, None, names.collect())
        }
    };
    let cell = state.lrps.cell_of(of.incarnation).expect("the cells of an auction are those of its state");
    CellVerdict {
        cell_id: cell_id(of.incarnation.node),
        zone: of.zone.to_string(),
        zone_instances: of.in_zone,
        instances: of.mates,
        verdict,
        score,
        lacks,
        isolation: isolation(&cell.isolation),
    }
}
