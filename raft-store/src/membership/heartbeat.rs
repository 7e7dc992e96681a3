//! Liveness outside the log: every node reports to the leader, which keeps a table of the reports in its
//! term.
//!
//! Reports also carry wall clocks and checksums. The median of the clocks limits jumps of log time. The
//! checksums show a node that its state has diverged.
//!
//! Only a node that replicates is alive. One that does not, or whose disk hangs, stops reporting, and the leader
//! ignores its reports. So it loses its lease and its work like a node that is down.

mod reporter;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{
    cluster::members::plan::MemberReport,
    ids::{DiskId, Incarnation, NodeId},
    machine::log_time,
    sometimes,
    time::Timestamp,
};
use tokio::sync::watch;

pub(crate) use self::reporter::Reporter;
use crate::{
    membership::replication::CommitHistory,
    peer::{Heartbeat, HeartbeatReply, NodeFacts},
    ports::Clock,
    storage::last_leader::LastLeader,
    timing::Timing,
};

/// A node that has been unreachable for longer counts as unable to respond.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// The liveness of all nodes, as far as this node knows it.
pub(crate) struct Heartbeats {
    clock: Arc<dyn Clock>,
    timing: Timing,
    inner: Mutex<Inner>,
    lease: watch::Sender<Option<Duration>>,
    /// Whether this node may report.
    reports: watch::Sender<bool>,
}

#[derive(Default)]
struct Inner {
    /// The voters of the effective membership.
    voters: BTreeSet<NodeId>,
    /// The term of the reports in `received`. A new leader counts all time without heartbeats from its own first
    /// committed entry.
    term: u64,
    /// The beginning of the term, on the monotonic clock.
    term_began: Duration,
    received: BTreeMap<NodeId, ReceivedHeartbeat>,
    /// Incarnations that this leader is about to declare lost. It must not extend their leases until that is
    /// committed.
    given_up: BTreeSet<Incarnation>,
    findings: LeaderFindings,
    /// The last acknowledgement of this node.
    last_leader: Option<LastLeader>,
    /// It outlasts terms, so that a new leader knows at once which nodes are behind.
    commits: CommitHistory,
    /// The last append of a leader or the start of this node, on the monotonic clock.
    appended: Duration,
    /// The time for which an fsync of this node has hung.
    disk_hang: Option<Duration>,
}

struct ReceivedHeartbeat {
    heartbeat: Heartbeat,
    /// The time of its arrival, on the monotonic clock.
    at: Duration,
    /// This incarnation has reported without a gap since then.
    steady_since: Duration,
}

impl ReceivedHeartbeat {
    /// The present time of the sender's wall clock, estimated from its last report.
    fn wall(&self, now: Duration) -> Timestamp {
        self.heartbeat.wall.after(now.saturating_sub(self.at))
    }
}

/// The leader's findings about this node, from its last acknowledgement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LeaderFindings {
    /// This node's wall clock minus the median, in milliseconds.
    pub(crate) skew_ms: Option<i64>,
    /// Whether this node's checksum differs from the majority's.
    pub(crate) diverged: bool,
}

/// A node, as its last heartbeat describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeenNode {
    pub incarnation: Incarnation,
    pub disk: DiskId,
    pub facts: NodeFacts,
    /// The age of its last heartbeat.
    pub silence: Duration,
    /// Its wall clock minus the median of all, in milliseconds.
    pub clock_skew_ms: i64,
    pub disk_nearly_full: bool,
}

impl Inner {
    /// The checksum at `index` that a majority of the voters report.
    fn majority_checksum(&self, index: u64) -> Option<(u64, u128)> {
        let mut counts: BTreeMap<u128, usize> = BTreeMap::new();
        let reports = self.voters.iter().filter_map(|voter| self.received.get(voter)?.heartbeat.checksum);
        for (_, sum) in reports.filter(|(reported_index, _)| *reported_index == index) {
            *counts.entry(sum).or_default() += 1;
        }
        let (sum, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let is_majority = count * 2 > self.voters.len();
        is_majority.then_some((index, sum))
    }

    fn has_given_up(&self, incarnation: Incarnation) -> bool {
        capstan_model::mutant!("given-up-acknowledged", return false);
        self.given_up.contains(&incarnation)
    }
}

impl Heartbeats {
    pub(crate) fn new(clock: Arc<dyn Clock>, timing: Timing) -> Self {
        let lease = watch::Sender::new(None);
        let reports = watch::Sender::new(false);
        let inner = Mutex::new(Inner { appended: clock.monotonic(), ..Inner::default() });
        Self { clock, timing, inner, lease, reports }
    }

    /// Sets the voters whose heartbeats count for the majority checksum and for the median of the wall clocks.
    pub(crate) fn set_voters(&self, voters: impl Iterator<Item = NodeId>) {
        let mut inner = self.lock();
        if capstan_model::mutant!("quorum-of-founders") && !inner.voters.is_empty() {
            return;
        }
        inner.voters = voters.collect();
    }

    /// This node's wall clock.
    pub(crate) fn wall(&self) -> Timestamp {
        self.clock.wall()
    }

    /// This node's monotonic clock.
    pub(crate) fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Starts the reports of this node.
    pub(crate) fn begin(&self) {
        self.reports.send_replace(true);
    }

    /// Waits until [`Self::begin`] has allowed this node to report to the leader.
    async fn begun(&self) {
        capstan_model::mutant!("reported-before-begun", return);
        let begun = self.reports.subscribe().wait_for(|reports| *reports).await.map(drop);
        begun.expect("the sender is borrowed");
    }

    /// Forgets the reports of other terms.
    pub(crate) fn start_term(&self, term: u64) {
        let mut inner = self.lock();
        if inner.term != term {
            inner.term = term;
            inner.term_began = self.clock.monotonic();
            inner.received.clear();
            inner.given_up.clear();
        }
    }

    /// Records a heartbeat that this node received as the leader, and acknowledges it with the median clock and the
    /// majority's checksum. Refuses it if a newer incarnation has reported, or if the sender is being declared
    /// lost.
    pub(crate) fn receive(&self, heartbeat: Heartbeat) -> HeartbeatReply {
        let at = self.clock.monotonic();
        let node = heartbeat.incarnation.node;
        let checksum_index = heartbeat.checksum.map(|(index, _)| index);
        let mut inner = self.lock();
        if let Some(known) = inner.received.get(&node)
            && known.heartbeat.incarnation > heartbeat.incarnation
        {
            let reason =
                format!("a newer incarnation of node {node} reports: {}", known.heartbeat.incarnation);
            return HeartbeatReply::Refused { reason };
        }
        if inner.has_given_up(heartbeat.incarnation) {
            sometimes!("an incarnation reports while it is being declared lost");
            let reason =
                format!("{} was unreachable for too long and is being declared lost", heartbeat.incarnation);
            return HeartbeatReply::Refused { reason };
        }

        // `steady_since` stays while the same incarnation reports without a gap.
        let is_steady = |known: &&ReceivedHeartbeat| {
            known.heartbeat.incarnation == heartbeat.incarnation && at.saturating_sub(known.at) <= SILENCE_MAX
        };
        let steady_since = inner.received.get(&node).filter(is_steady).map_or(at, |known| known.steady_since);
        inner.received.insert(node, ReceivedHeartbeat { heartbeat, at, steady_since });
        let checksum = checksum_index.and_then(|index| inner.majority_checksum(index));
        // Without a median, this node's own clock is not a substitute: it may be the one that is wrong.
        HeartbeatReply::Acknowledged { median: self.median(&inner, at), checksum }
    }

    /// Ignores further heartbeats of this incarnation in this term if it was unreachable for longer than
    /// `patience`. Returns whether it did. An incarnation that never reported counts as unreachable.
    pub(crate) fn give_up(&self, term: u64, incarnation: Incarnation, patience: Duration) -> bool {
        let now = self.clock.monotonic();
        let mut inner = self.lock();
        let received = inner
            .received
            .get(&incarnation.node)
            .filter(|received| received.heartbeat.incarnation == incarnation);
        let is_silent = received.is_none_or(|received| now.saturating_sub(received.at) > patience);
        if inner.term != term || !is_silent {
            sometimes!("an incarnation reports just before it is declared lost");
            return false;
        }
        inner.given_up.insert(incarnation);
        true
    }

    /// The median of the wall clocks that a majority of the voters reported lately; `None` if fewer did.
    pub(crate) fn median_wall(&self) -> Option<Timestamp> {
        self.median(&self.lock(), self.clock.monotonic())
    }

    /// Every report of this term, by node.
    pub(crate) fn seen(&self) -> Vec<SeenNode> {
        let now = self.clock.monotonic();
        let inner = self.lock();
        let median = self.median(&inner, now);
        let seen = |received: &ReceivedHeartbeat| SeenNode {
            incarnation: received.heartbeat.incarnation,
            disk: received.heartbeat.disk,
            facts: received.heartbeat.facts.clone(),
            silence: now.saturating_sub(received.at),
            clock_skew_ms: median.map_or(0, |median| log_time::clock_skew_ms(received.wall(now), median)),
            disk_nearly_full: received.heartbeat.disk_nearly_full,
        };
        inner.received.values().map(seen).collect()
    }

    /// Describes each of `nodes` from its heartbeats in this term. A node that has sent none counts as unreachable
    /// since the beginning of the term. A node is `sound` unless its clock is off or its disk is nearly full.
    pub(crate) fn members(
        &self,
        nodes: &BTreeSet<NodeId>,
        has_caught_up: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<NodeId, MemberReport> {
        let now = self.clock.monotonic();
        let inner = self.lock();
        let median = self.median(&inner, now);
        let report_of = |node: NodeId| {
            let caught_up = has_caught_up(node);
            let Some(received) = inner.received.get(&node) else {
                let silence = now.saturating_sub(inner.term_began);
                return MemberReport { silence, steady: Duration::ZERO, caught_up, sound: true };
            };
            let silence = now.saturating_sub(received.at);
            let is_steady = silence <= SILENCE_MAX;
            let steady = if is_steady { now.saturating_sub(received.steady_since) } else { Duration::ZERO };
            let skew_ms = median.map_or(0, |median| log_time::clock_skew_ms(received.wall(now), median));
            let sound = log_time::is_sane(skew_ms) && !received.heartbeat.disk_nearly_full;
            MemberReport { silence, steady, caught_up, sound }
        };
        nodes.iter().map(|node| (*node, report_of(*node))).collect()
    }

    /// The median of the wall clocks of the voters that have reported lately; `None` unless they are a majority.
    fn median(&self, inner: &Inner, now: Duration) -> Option<Timestamp> {
        let is_recent_voter = |received: &&ReceivedHeartbeat| {
            inner.voters.contains(&received.heartbeat.incarnation.node)
                && now.saturating_sub(received.at) <= self.timing.owner_lost_after
        };
        log_time::median(
            inner.received.values().filter(is_recent_voter).map(|received| received.wall(now)),
            inner.voters.len(),
        )
    }

    /// Records the leader's commit index.
    pub(crate) fn note_committed(&self, index: u64) {
        self.lock().commits.record(self.clock.monotonic(), index, self.timing.lag_max());
    }

    /// Records that a leader has reached this node with an append, which may have no entries.
    pub(crate) fn note_append(&self) {
        self.lock().appended = self.clock.monotonic();
    }

    /// The least time for which a node at `index` has lacked a committed entry.
    pub(crate) fn lag(&self, index: u64) -> Duration {
        self.lock().commits.lag(self.clock.monotonic(), index)
    }

    pub(crate) fn is_behind(&self, index: u64) -> bool {
        capstan_model::mutant!("lag-ignored", return false);
        self.lag(index) > self.timing.lag_max()
    }

    /// Whether this follower, which has applied `index`, has stopped replicating. In an idle cluster it lacks
    /// no entry, and only the missing appends show it.
    fn is_stalled(&self, index: u64) -> bool {
        let since_last_append = self.clock.monotonic().saturating_sub(self.lock().appended);
        since_last_append > self.timing.lag_max() || self.is_behind(index)
    }

    pub(crate) fn disk_hang(&self) -> Option<Duration> {
        self.lock().disk_hang
    }

    pub(crate) fn set_disk_hang(&self, hang: Option<Duration>) {
        self.lock().disk_hang = hang;
    }

    pub(crate) fn leader_findings(&self) -> LeaderFindings {
        self.lock().findings
    }

    pub(crate) fn last_leader(&self) -> Option<LastLeader> {
        self.lock().last_leader
    }

    /// Whether this node's wall clock is near the median, as far as it knows.
    pub(crate) fn clock_sane(&self) -> bool {
        self.leader_findings().skew_ms.is_none_or(log_time::is_sane)
    }

    /// Whether a leader with a majority behind it has lately acknowledged this node.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.lease.borrow().is_some_and(|until| self.clock.monotonic() < until)
    }

    /// The age of the last heartbeat that a leader has acknowledged; `None` before the first one.
    pub(crate) fn silence(&self) -> Option<Duration> {
        let until = *self.lease.borrow();
        // A lease ends `timing.lease` after its heartbeat was sent.
        until.map(|until| (self.clock.monotonic() + self.timing.lease).saturating_sub(until))
    }

    pub(crate) fn lease(&self) -> watch::Receiver<Option<Duration>> {
        self.lease.subscribe()
    }

    /// Handles the leader's acknowledgement of a heartbeat, and renews the lease. Each checksum is a pair of a log index
    /// and the checksum of the state at that index, so two are comparable only if their indexes are equal.
    fn handle_acknowledgement(
        &self,
        sent_at: Duration,
        own_checksum: Option<(u64, u128)>,
        median_clock: Option<Timestamp>,
        majority_checksum: Option<(u64, u128)>,
    ) {
        let diverged = match (own_checksum, majority_checksum) {
            (Some((index, mine)), Some((at, theirs))) if index == at => mine != theirs,
            _ => false,
        };
        let skew_ms = median_clock.map(|median| log_time::clock_skew_ms(self.clock.wall(), median));
        if diverged {
            tracing::error!(
                index = own_checksum.map(|(index, _)| index),
                "this node's state differs from the majority's"
            );
        }
        if let Some(skew_ms) = skew_ms
            && !log_time::is_sane(skew_ms)
        {
            tracing::warn!(skew_ms, "this node's wall clock is far from the median of the cluster");
        }
        let mut inner = self.lock();
        // A divergence does not heal: the finding stays until the node restarts with other data.
        let before = inner.findings;
        inner.findings =
            LeaderFindings { skew_ms: skew_ms.or(before.skew_ms), diverged: before.diverged || diverged };
        drop(inner);
        self.lease.send_replace(Some(sent_at + self.timing.lease));
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }
}

#[cfg(test)]
mod tests;
