//! Explains the placement of instances. Plans an auction, and does not propose it.

use std::ops::Range;

use capstan_model::{
    machine::state::State,
    placement::auction::{self, Auction, AuctionWork, Constraints, Reason},
    processes::{
        lrp::{
            actual::{ActualKey, ActualRecord, Presence},
            cell::parse_cell_id,
            crash,
            desired::DesiredRecord,
            endpoints,
            guid::ProcessGuid,
            tag::ModificationTag,
        },
        volumes,
    },
};
use capstan_types::{
    DesiredLrpCreate,
    cluster::{
        CellVerdict, ExplainedDesire, ExplainedRecord, LrpExplanation, OneMore, UnenforcedField, Verdict,
    },
    receptor::ActualLrpState,
};
use futures::future::join;

use super::{pulls, usage, versions};
use crate::{
    context::Context,
    http::times::{unix_nanos, utc},
    ops::{
        cells::isolation,
        ingress,
        lrps::shapes::{self, cell_id, placement_error},
        machines,
    },
};

/// The most cells in an explanation. It is above the limit of servers.
const VERDICTS_MAX: usize = 100;

/// Adds what only the cells know: the resources that the instances use now, and the pulls that they wait for.
/// Asks only the first cells that run these indices.
pub(crate) async fn add_usage_and_pulls(
    api: &Context,
    explanation: &mut LrpExplanation,
    indices: Range<u32>,
) {
    // Applying the same manifest resets the count of a crashed instance, and keeps the reason.
    let has_crashed =
        explanation.records.iter().any(|record| record.crash_count > 0 || !record.crash_reason.is_empty());
    // The current time is only sent along with a crash.
    explanation.now = has_crashed.then(|| utc(api.parts.clock.wall()));

    let guid = &explanation.process_guid;
    let records = explanation.records.iter().filter(|record| indices.contains(&record.index));
    let nodes = machines::called(records.filter_map(|record| parse_cell_id(record.cell_id.as_ref()?)));
    let (mut uses, mut pulls) = join(usage::uses(api, guid, &nodes), pulls::awaited(api, guid, &nodes)).await;
    // If an index has two records, the running instance is the last one. Going backwards gives it the usage.
    for record in explanation.records.iter_mut().rev() {
        record.usage = uses.remove(&record.index);
        if record.state == ActualLrpState::Claimed {
            record.pull = pulls.remove(&record.index);
        }
    }
}

/// Describes an LRP and the state of its instances. Returns `None` if it has neither a definition nor instances.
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
        one_more: desired.filter(|desired| !desired.is_system()).map(|desired| one_more(state, desired)),
        update: desired.and_then(|desired| versions::update(state, desired)),
        routes: desired.map(|desired| ingress::routes_of(state, desired)).unwrap_or_default(),
        now: None,
        not_enforced: desired.map(|desired| not_enforced(state, desired)).unwrap_or_default(),
        only_http: desired.map(|desired| only_http(desired)).unwrap_or_default(),
    })
}

fn not_enforced(state: &State, desired: &DesiredRecord) -> Vec<UnenforcedField> {
    let dropped = &desired.changeable.dropped_fields;
    super::enforcement::unenforced(state, desired.guid.as_str(), &*desired.definition, dropped)
}

/// Describes what the LRP asks for, with the cell that its volumes pin it to, and the reason if no machine matches its
/// selector.
fn desire(state: &State, desired: &DesiredRecord) -> ExplainedDesire {
    let definition = &desired.definition;
    let DesiredLrpCreate { rootfs, volumes: mounts, publish, network, .. } = desired.manifest();
    let pin = definition.bindings().and_then(|bindings| volumes::pin(&state.volumes, &bindings).ok()?);
    let selector = definition.selector();
    ExplainedDesire {
        instances: desired.instances(),
        rootfs,
        memory_mb: definition.memory_mb,
        disk_mb: definition.disk_mb,
        pinned_to: pin.map(cell_id),
        volumes: mounts,
        publish,
        network,
        selector: selector.into(),
        unmatched: state.matching(selector).next().is_none().then(|| state.why_unmatched(selector)),
        per_cell: definition.per_cell,
        everywhere: desired.is_system(),
    }
}

/// Returns the endpoint names of an LRP that work only over HTTP, because they are not valid DNS labels.
fn only_http(desired: &DesiredRecord) -> Vec<String> {
    if !desired.definition.has_endpoints() {
        return Vec::new();
    }
    let names = endpoints::names_of(desired).into_iter().filter(|name| !endpoints::is_label(name));
    names.map(|name| name.to_string()).collect()
}

fn record(state: &State, key: &ActualKey, presence: Presence, actual: &ActualRecord) -> ExplainedRecord {
    let cell = actual.instance().map(|instance| instance.cell);
    let zone = cell.and_then(|cell| state.lrps.host_of(cell)).map(|cell| cell.zone.to_string());
    ExplainedRecord {
        index: key.index,
        version: actual.version,
        state: shapes::state(&actual.phase),
        cell_id: cell.map(|cell| cell_id(cell.node)),
        cell_name: cell.and_then(|cell| machines::name(state, cell.node)),
        zone,
        since: unix_nanos(actual.since),
        crash_count: actual.crash_count,
        crash_reason: actual.crash_reason.to_string(),
        crash_cause: actual.crash_cause.map(|(_, cause)| cause),
        placement_error: placement_error(&actual.phase),
        placement_cause: actual.placement_error(),
        restart_at: crash::restart_at(actual).map(unix_nanos),
        evacuating: presence == Presence::Evacuating,
        stopping: actual.stopping().is_some(),
        idle: actual.is_idle(),
        usage: None,
        pull: None,
    }
}

/// Simulates an auction for one more instance, and returns the winning cell or the error, with a verdict for each cell.
/// The new index has no record yet, so no existing instance moves.
fn one_more(state: &State, desired: &DesiredRecord) -> OneMore {
    let definition = &desired.definition;
    let key = ActualKey::new(&desired.guid, desired.instances());
    let work = AuctionWork::of(state, &key, ModificationTag { epoch: 0, index: 0 }, definition);
    let mut auction = Auction::about(state, std::slice::from_ref(&work));

    // No cell takes a second instance with a volume. So the verdicts use the pin of the first instance, and still show
    // which cell could run that.
    let mut as_first_instance = work.clone();
    as_first_instance.constraints.pin = Constraints::of(state, definition.bindings().as_deref()).pin;
    let mut verdicts = auction::explain(&auction, &as_first_instance);
    let outcome = auction::plan(&mut auction, vec![work]).pop().expect("one piece of work, one outcome");

    let more_cells = verdicts.len().saturating_sub(VERDICTS_MAX) as u64;
    if more_cells > 0 {
        // The winner sorts first, so that it is never cut off.
        let winner = outcome.result.as_ref().ok();
        verdicts.sort_by_key(|rating| (winner != Some(&rating.incarnation), rank(rating)));
        verdicts.truncate(VERDICTS_MAX);
    }
    let cells = verdicts.into_iter().map(|rating| verdict(state, rating)).collect();
    let (winner, error) = match outcome.result {
        Ok(cell) => (Some(cell_id(cell.node)), String::new()),
        Err(error) => (None, error.to_string()),
    };
    OneMore { cell_id: winner, placement_error: error, cells, more_cells }
}

/// Orders cells as the auction prefers them, then those that only lack room, then the others.
fn rank(rating: &auction::CellRating) -> (u8, u32, u64) {
    match rating.reason {
        Reason::Fits { score } => (0, rating.in_zone, score),
        Reason::Lacks(_) | Reason::Port(_) => (1, 0, 0),
        Reason::Silent | Reason::Evacuating => (2, 0, 0),
        _ => (3, 0, 0),
    }
}

/// Converts the auction's rating of a cell for the API: whether the instance fits there, and what the cell lacks.
fn verdict(state: &State, rating: auction::CellRating) -> CellVerdict {
    let verdict = match rating.reason {
        Reason::Fits { .. } => Verdict::Fits,
        Reason::Silent => Verdict::Silent,
        Reason::Evacuating => Verdict::Evacuating,
        Reason::Rootfs => Verdict::Rootfs,
        Reason::Labels => Verdict::Labels,
        Reason::PerCell => Verdict::PerCell,
        Reason::Pinned => Verdict::Pinned,
        Reason::Port(_) => Verdict::Port,
        Reason::Lacks(_) => Verdict::Full,
    };
    let score = if let Reason::Fits { score } = rating.reason { Some(score) } else { None };
    let lacks = match rating.reason {
        Reason::Port(port) => vec![format!("port {}", port.host_side())],
        Reason::Lacks(resources) => {
            resources.into_iter().map(|resource| resource.name().to_owned()).collect()
        }
        _ => Vec::new(),
    };
    let cell =
        state.lrps.cell_of(rating.incarnation).expect("the cells of an auction are those of its state");
    CellVerdict {
        cell_id: cell_id(rating.incarnation.node),
        cell_name: machines::name(state, rating.incarnation.node),
        zone: rating.zone.to_string(),
        zone_instances: rating.in_zone,
        instances: rating.mates,
        verdict,
        score,
        lacks,
        isolation: isolation(&cell.isolation),
    }
}
