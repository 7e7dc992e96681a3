//! Counts for the summary of a run.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::AddAssign,
};

use capstan_model::{
    cluster::nodes::Nodes,
    ids::{Incarnation, RequestId},
    machine::event::Event,
    requests::event::WorkflowEvent,
    sometimes,
};
use serde::Serialize;

use crate::ledger::Committed;

/// Counts for the summary of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Terms with a leader.
    pub leaders: u64,
    /// The highest term of any vote.
    pub terms: u64,
    /// The highest published index.
    pub commits: u64,
    pub crashes: u64,
    /// Steps of snapshots that arrived at a node.
    pub snapshot_steps: u64,
    pub requests: u64,
    /// Stopped requests.
    pub stops: u64,
    /// Processes of jobs.
    pub processes: u64,
    /// Incarnations that were declared lost.
    pub lost: u64,
    /// Requests that moved to another node because their owner's incarnation was over.
    pub taken_over: u64,
    /// Requests that a running node handed over to another one.
    pub handed_over: u64,
    /// Retried sequences.
    pub resets: u64,
    /// Nodes that were drained.
    pub drained: u64,
    /// Incarnations that announced their end.
    pub left: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.leaders += other.leaders;
        self.terms += other.terms;
        self.commits += other.commits;
        self.crashes += other.crashes;
        self.snapshot_steps += other.snapshot_steps;
        self.requests += other.requests;
        self.stops += other.stops;
        self.processes += other.processes;
        self.lost += other.lost;
        self.taken_over += other.taken_over;
        self.handed_over += other.handed_over;
        self.resets += other.resets;
        self.drained += other.drained;
        self.left += other.left;
    }
}

/// For the summary line.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { leaders, terms, commits, crashes, snapshot_steps, requests, stops, processes, .. } = self;
        let Self { lost, taken_over, handed_over, resets, drained, left, .. } = self;
        write!(
            f,
            "{commits} commits, {leaders} leaders in {terms} terms, {crashes} crashes, {snapshot_steps} snapshot steps, {requests} requests, {stops} stops, \
             {processes} processes, {resets} sequences tried again, {lost} nodes lost, {drained} drained, {left} left, {taken_over} \
             requests taken over, {handed_over} handed over"
        )
    }
}

/// Counts events in the log.
#[derive(Default)]
pub(crate) struct LogCounter {
    /// The last owner of every request.
    owners: BTreeMap<RequestId, Incarnation>,
    /// Requests that moved to another node.
    moved: BTreeSet<RequestId>,
    /// The term in which the last incarnation was declared lost.
    lost_in: Option<u64>,
}

impl LogCounter {
    /// Counts the events of an entry.
    pub(crate) fn count(&mut self, tally: &mut Tally, committed: &Committed) {
        for event in &committed.events {
            match event {
                Event::NodeLost { .. } => {
                    tally.lost += 1;
                    let term = committed.after.term();
                    let previous_term = self.lost_in.replace(term);
                    sometimes!(
                        "a second leader declares an incarnation lost",
                        previous_term.is_some_and(|previous| previous != term)
                    );
                }
                Event::NodeLeaving { .. } => tally.left += 1,
                Event::NodeDrained { draining: true, .. } => tally.drained += 1,
                Event::Workflow(event) => self.count_workflow(tally, event, &committed.after.nodes),
                _ => {}
            }
        }
    }

    /// Counts an event of a request. A move to another node is a takeover if the incarnation of the previous owner is
    /// gone, and otherwise a handover.
    fn count_workflow(&mut self, tally: &mut Tally, event: &WorkflowEvent, nodes: &Nodes) {
        match event {
            WorkflowEvent::RequestCreated { .. } => tally.requests += 1,
            WorkflowEvent::RequestStopped { .. } => tally.stops += 1,
            WorkflowEvent::SequenceReset { .. } => {
                tally.resets += 1;
                let has_moved = self.moved.contains(&event.request());
                sometimes!("another node retries a sequence", has_moved);
            }
            WorkflowEvent::RequestOwned { request, owner, .. } => {
                let Some(previous_owner) = self.owners.insert(*request, *owner) else { return };
                let record = nodes.get(&previous_owner.node);
                let is_old_owner_gone =
                    record.is_none_or(|record| record.incarnation != previous_owner || record.lost);
                if previous_owner.node != owner.node {
                    self.moved.insert(*request);
                    if is_old_owner_gone {
                        tally.taken_over += 1;
                    } else {
                        tally.handed_over += 1;
                    }
                }
            }
            _ => {}
        }
    }
}
