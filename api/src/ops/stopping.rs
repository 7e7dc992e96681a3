//! Finds the instances and tasks whose processes outlive their records.
//!
//! Apply drops the record of a replaced instance or a cancelled task at once, so only its node knows when it has ended.
//! The node lists all that it runs, because it may not have heard of the change yet.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    history::{self, EventPlace, PublicEvent, TaskNews},
    ids::NodeId,
    machine::{rows::LoadError, state::State, versions},
    processes::lrp::{event::LrpEvent, guid::Guid},
};
use capstan_raft_store::handle::{Consistency, View};
use capstan_types::cluster::{NodeContact, StoppingWork};
use futures::future::join_all;

use crate::{
    context::{
        Context, archive,
        ports::{RunningUnit, UnitName},
    },
    http::error::ApiError,
};

/// No process outlives its record for longer: the largest `stop.after` and `stop.within`, and a margin.
const LONGEST_STOP: Duration = Duration::from_secs((2 * 60 + 5) * 60);
/// The most nodes that one API call asks.
const ASKED_MAX: usize = 100;
/// The most searches through the events for one response. Each reads at most 10,000 events of the cluster.
const SEARCHES_MAX: u32 = 20;
/// The most events that one search returns.
const EVENTS_MAX: usize = 1_000;

/// The LRP or the task that a caller asks about.
#[derive(Debug, Clone)]
pub(crate) enum Workload {
    Lrp(Guid),
    Task(Guid),
}

impl Workload {
    /// Whether a unit may belong to this workload. A unit that survived a restart of its node (`Kept`) has no
    /// guid in its name, so it may belong to any.
    fn may_own(&self, unit: &UnitName) -> bool {
        match (self, unit) {
            (Self::Lrp(workload_guid), UnitName::Instance { guid, .. })
            | (Self::Task(workload_guid), UnitName::Task { guid }) => workload_guid.as_str() == guid,
            (_, UnitName::Kept) => true,
            _ => false,
        }
    }

    /// Returns the node that ran this workload according to `event`, or `None` if the event names none for it.
    fn host_in(&self, event: &PublicEvent) -> Option<NodeId> {
        match (self, event) {
            (Self::Task(guid), PublicEvent::Task(TaskNews::Changed { task, cell, .. }))
                if task.guid == *guid =>
            {
                *cell
            }
            (
                Self::Lrp(guid),
                PublicEvent::Lrp(
                    LrpEvent::ActualChanged { key, before: actual, .. }
                    | LrpEvent::ActualRemoved { key, actual, .. },
                ),
            ) if key.guid == *guid => actual.instance().map(|instance| instance.cell.node),
            _ => None,
        }
    }

    /// Returns the nodes on which the current state has the workload.
    fn hosts(&self, state: &State) -> Vec<NodeId> {
        match self {
            Self::Lrp(guid) => {
                let records = state.lrps.groups_of(guid).flat_map(|(_, group)| group.records());
                records.filter_map(|(_, actual)| Some(actual.instance()?.cell.node)).collect()
            }
            Self::Task(guid) => {
                let cell = state.tasks.get(guid.as_str()).and_then(|task| task.cell());
                cell.map(|cell| cell.node).into_iter().collect()
            }
        }
    }
}

/// Asks a node for all that it stops. `None` if it has never started, or was removed.
pub(crate) async fn on_node(api: &Context, state: &State, node: NodeId) -> Option<StoppingWork> {
    fetch_stopping_work(api, state, node, None).await
}

/// Returns the processes of a workload that are still stopping. It asks only the nodes that have run the workload
/// lately, because there are too many workers to ask them all.
pub(crate) async fn of_workload(
    api: &Context,
    view: &View,
    workload: &Workload,
) -> Result<Vec<StoppingWork>, ApiError> {
    let searched = workload.clone();
    let nodes = archive::read(view.clone(), move |view| recent_hosts(view, &searched)).await?;
    let responses =
        nodes.into_iter().map(|node| fetch_stopping_work(api, view.state(), node, Some(workload)));
    Ok(join_all(responses).await.into_iter().flatten().collect())
}

/// Finds up to [`ASKED_MAX`] nodes that have run the workload lately. Prefers the nodes of the newest events.
fn recent_hosts(view: &View, workload: &Workload) -> Result<BTreeSet<NodeId>, LoadError> {
    let state = view.state();
    let mut range = state.history.range();
    range.start = history::first_since(view, &range, state.log_time().before(LONGEST_STOP))?;
    let mut hosts = Vec::new();
    let mut place = EventPlace::Newest;
    for _ in 0..SEARCHES_MAX {
        let is_wanted = |event: &PublicEvent| workload.host_in(event).is_some();
        let found = history::find_events(view, range.clone(), place, EVENTS_MAX, is_wanted)?;
        hosts.extend(found.events.iter().filter_map(|recorded| workload.host_in(&recorded.event)));
        let Some(older) = found.older else { break };
        place = EventPlace::Before(older);
    }
    hosts.extend(workload.hosts(state));

    let mut distinct = BTreeSet::new();
    for host in hosts {
        if distinct.len() < ASKED_MAX {
            distinct.insert(host);
        }
    }
    Ok(distinct)
}

/// Asks a node for the units that it runs although the state has no record of them there. `only_workload` limits them
/// to one workload. `None` if the node has never started, or was removed.
async fn fetch_stopping_work(
    api: &Context,
    state: &State,
    node: NodeId,
    only_workload: Option<&Workload>,
) -> Option<StoppingWork> {
    if state.record(node).is_none() || state.is_gone(node) {
        return None;
    }
    let report =
        |contact, stopping| Some(StoppingWork::new(node.0, state.name(node).to_string(), contact, stopping));
    if is_down(state, node) {
        return report(NodeContact::Down, Vec::new());
    }
    if !state.allows_on(node, versions::V7) {
        return report(NodeContact::Unsupported, Vec::new());
    }
    let Ok(units) = api.parts.instance_usage.running(node).await else {
        // A node closes its connections when it is removed.
        let newest_view = api.parts.cluster.read(Consistency::Linearizable).await;
        let is_removed = newest_view.is_ok_and(|view| view.state().is_gone(node));
        return if is_removed { None } else { report(NodeContact::Unreachable, Vec::new()) };
    };

    let recorded = recorded_guids(state, node);
    let is_wanted = |unit: &RunningUnit| only_workload.is_none_or(|workload| workload.may_own(&unit.name));
    let stopping = units.iter().filter(|unit| !recorded.contains(&unit.guid) && is_wanted(unit));
    report(NodeContact::Responded, stopping.map(|unit| unit.name.to_string()).collect())
}

/// Whether the cluster no longer expects a response of the node.
fn is_down(state: &State, node: NodeId) -> bool {
    let cell = state.lrps.cell_on(node);
    let is_restarting = cell.is_some_and(|cell| state.lrps.is_away(cell.incarnation));
    let is_cell_silent = cell.is_some_and(|cell| cell.silent);
    let is_lost = state.record(node).is_some_and(|record| record.lost);
    let is_revoked = state.workers.get(node).is_some_and(|worker| worker.is_revoked);
    let is_unreachable = is_cell_silent || is_lost;
    is_revoked || (is_unreachable && !is_restarting)
}

/// The guids of the instances and tasks that the state has on a node.
fn recorded_guids(state: &State, node: NodeId) -> BTreeSet<u128> {
    let Some(cell) = state.lrps.cell_on(node) else { return BTreeSet::new() };
    let instances = state.lrps.on_cell(cell.incarnation).filter_map(|record| record.actual.instance());
    let tasks = state.tasks.on_cell(cell.incarnation).map(|task| task.instance_guid());
    instances.map(|instance| instance.instance_guid).chain(tasks).collect()
}
