//! A new cluster with the content of another one, which was restored from a backup or has lost its majority.
//!
//! The old cluster may have continued after the backup, and parts of it may still run. So both share no
//! index, revision or tag from then on, and no server of the old cluster can return.
//!
//! A restored cluster is *held*: nothing runs until an operator releases it, because jobs that have ended
//! after the backup would run again. All nodes that join are drained, and the waits of tasks and requests
//! begin at the release.

use serde::{Deserialize, Serialize};

use crate::{
    backups,
    cluster::{self, Cluster, members, nodes},
    ids::{Incarnation, NodeId},
    machine::{
        command::NewCluster,
        event::Event,
        reply::CommandOutput,
        rows::{Key, RowSink, Table},
        state::State,
        versions,
    },
    processes::{
        lrp::{self, event::LrpEvent, restart},
        task,
    },
    requests,
    time::Timestamp,
};

/// A new cluster begins this far above the newest index, revision and tags in its content. The old cluster
/// cannot have used as many since.
pub const RAISED_BY: u64 = 1 << 40;

/// Marks a restored cluster as held: it runs nothing until an operator releases it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterHold {
    /// Log time of the restore.
    pub since: Timestamp,
}

/// One stage of turning a restored or recovered state into that of a new cluster. Its events follow from the state
/// after the parts before it.
pub(crate) type ResetStage = fn(&State, Timestamp, &NewCluster) -> Vec<Event>;

static PARTS: [ResetStage; 9] = [
    assign_cluster_id,
    end_nodes,
    forget_guardians,
    undrain,
    replace_members,
    take_over,
    renew_lrps,
    fail_tasks,
    backups::command::begin_anew,
];

/// The parts of the change in their order. None if the id or the key of the only member belongs to another or
/// a removed node, or if there was no cluster.
pub(crate) fn parts(state: &State, new: &NewCluster) -> &'static [ResetStage] {
    let is_legal = state.cluster.is_some() && members::can_be_sole_member(state, new.node, new.key);
    if is_legal { &PARTS } else { &[] }
}

fn assign_cluster_id(state: &State, at: Timestamp, new: &NewCluster) -> Vec<Event> {
    let Some(old) = state.cluster else { return vec![] };
    let mut cluster = Cluster { id: new.cluster, version: old.version, founded_at: at };
    mutant!("cluster-id-kept", cluster.id = old.id);
    // A held cluster that loses its majority stays held.
    let unreleased = state.unreleased.or(new.is_held.then_some(ClusterHold { since: at }));
    vec![Event::NewCluster { cluster, unreleased }]
}

/// Ends every cell, every restart and every incarnation. If the new cluster may run jobs at once, other
/// nodes only count as leaving, because the leases of their jobs may still last. Its leader declares them
/// lost after the usual heartbeat timeout.
fn end_nodes(state: &State, _: Timestamp, new: &NewCluster) -> Vec<Event> {
    let cells = state.lrps.cells().map(|(_, cell)| LrpEvent::CellEnded { incarnation: cell.incarnation });
    let ended = state.records().flat_map(|record| {
        let incarnation = record.incarnation;
        if new.is_held || incarnation.node == new.node {
            nodes::end(state, record)
        } else {
            nodes::leave(state, incarnation).unwrap_or_default()
        }
    });
    cells.chain(restart::end_all(&state.lrps)).map(Event::Lrp).chain(ended).collect()
}

/// Forgets the guardians of all nodes, so that no try is adopted, and all expire. A try that runs according to this
/// content may have ended since, and its guardian would start it again.
fn forget_guardians(state: &State, _: Timestamp, _: &NewCluster) -> Vec<Event> {
    let known = state.records().filter(|record| record.guardian.is_some());
    known.map(|record| Event::GuardianChanged { node: record.incarnation.node, new_value: None }).collect()
}

/// Whether a worker, whose assignment has this index, still runs the incarnation that a recovery has marked as
/// leaving. It is not silent, so it would never be lost, and it takes work only in its next incarnation.
pub fn is_stale_after_recovery(state: &State, worker: Incarnation, index: u64) -> bool {
    state.index().saturating_sub(index) > RAISED_BY / 2
        && state.record(worker.node).is_some_and(|record| record.incarnation == worker && record.leaving)
}

/// Ends a drain of the only member, because no other node can take its work. A held cluster keeps the drain.
fn undrain(state: &State, _: Timestamp, new: &NewCluster) -> Vec<Event> {
    let is_drained = state.nodes.get(&new.node).is_some_and(|record| record.draining);
    let undrained = Event::NodeDrained { node: new.node, draining: false };
    if is_drained && !state.is_held() { vec![undrained] } else { vec![] }
}

/// A cluster of the first version gets its members when its version is raised.
fn replace_members(state: &State, at: Timestamp, new: &NewCluster) -> Vec<Event> {
    if state.allows(versions::MEMBERS) { members::replace_all(state, at, new) } else { vec![] }
}

/// Takes over the requests of the nodes that have ended. The leader continues if one command cannot take over all.
fn take_over(state: &State, at: Timestamp, _: &NewCluster) -> Vec<Event> {
    requests::run::handle::follow_all_nodes(state, at).into_iter().map(Event::Workflow).collect()
}

fn renew_lrps(state: &State, at: Timestamp, new: &NewCluster) -> Vec<Event> {
    // The id is random, and never used twice.
    lrp::convergence::begin_anew(state, at, new.cluster.0).into_iter().map(Event::Lrp).collect()
}

fn fail_tasks(state: &State, at: Timestamp, _: &NewCluster) -> Vec<Event> {
    task::convergence::fail_running(state, at).into_iter().map(Event::Task).collect()
}

/// Decides on `Release`. A cluster that is not held stays as it is.
pub(crate) fn release(state: &State, at: Timestamp) -> (CommandOutput, Vec<Event>) {
    if !state.is_held() {
        return (CommandOutput::Done, vec![]);
    }
    let stays = |node: &NodeId| !state.is_leaving(*node) && !state.is_gone(*node);
    let drained = state.records().filter(|record| record.draining).map(|record| record.incarnation.node);
    let undrained = drained.filter(stays).map(|node| Event::NodeDrained { node, draining: false });
    // Undrain all nodes before the release. Otherwise the first undrained node would get all requests.
    (CommandOutput::Done, undrained.chain([Event::Released { at }]).collect())
}

/// Applies `Event::NewCluster`: stores the new cluster record and its hold, clears the event history, and skips the
/// variable revisions that the old cluster may have used.
pub(crate) fn evolve(
    state: &mut State,
    cluster: Cluster,
    unreleased: Option<ClusterHold>,
    sink: &mut RowSink,
) {
    cluster::evolve(&mut state.cluster, cluster, sink);
    sink.replace(&Key::new(Table::Unreleased), state.unreleased.as_ref(), unreleased.as_ref());
    state.unreleased = unreleased;
    state.history.begin_anew();
    mutant!("revisions-not-raised", return);
    state.variables.skip_revisions(RAISED_BY);
}

pub(crate) fn evolve_released(state: &mut State, at: Timestamp, sink: &mut RowSink) {
    let before = state.unreleased.take().expect("only a held cluster is released");
    sink.replace(&Key::new(Table::Unreleased), Some(&before), None);
    let restored = state.cluster.expect("only a founded cluster is held");
    // A restored cluster counts as bootstrapped at its release.
    cluster::evolve(&mut state.cluster, Cluster { founded_at: at, ..restored }, sink);
}
