//! Watches the disk of this node, and nodes that stay drained, for `capstan cluster doctor`.
//!
//! It remembers only its own observations. So a restart may delay a finding, but never causes one.

use std::{
    collections::{BTreeMap, VecDeque},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_client::{
    cluster::{Diagnosis, DiskSpace, DrainedNode},
    spin_cycle::UtcTime,
};
use capstan_model::{ids::NodeId, machine::state::State, time::Timestamp};
use capstan_raft_store::{handle::ClusterHandle, ports::Clock};
use tokio::time::interval;

use crate::os::clock::SystemClock;

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The number of polls in an hour. A shorter time shows no trend.
const POLLS_MIN: usize = 60;
/// The number of polls in six hours.
const POLLS_MAX: usize = 360;

/// Monitors the disk of this node, and nodes that stay drained.
#[derive(Debug)]
pub(super) struct Machine {
    cluster: ClusterHandle,
    data: PathBuf,
    work_is_admin: bool,
    seen: Mutex<MachineSamples>,
}

#[derive(Debug, Default)]
struct MachineSamples {
    /// The free bytes of the disk at each poll, oldest first.
    free: VecDeque<u64>,
    /// The time at which this node first saw that a node was drained.
    drained: BTreeMap<NodeId, Timestamp>,
}

impl Machine {
    pub(super) fn new(cluster: ClusterHandle, data: PathBuf, work_is_admin: bool) -> Self {
        Self { cluster, data, work_is_admin, seen: Mutex::default() }
    }

    /// Checks the machine as long as the node runs.
    pub(super) async fn watch(self: Arc<Self>) {
        let mut tick = interval(POLL_INTERVAL);
        loop {
            tick.tick().await;
            let view = self.cluster.view();
            let now = SystemClock.wall();
            let free = self.cluster.space().ok().map(|space| space.free);
            self.seen().poll(free, view.state(), now);
        }
    }

    /// Returns a diagnosis with the disk space, the drained nodes and the platform. Fields that this monitor does not
    /// know keep their defaults.
    pub(super) fn facts(&self) -> Diagnosis {
        let seen = self.seen();
        let disk = self.cluster.space().ok().map(|space| DiskSpace {
            path: self.data.display().to_string(),
            free_bytes: space.free,
            total_bytes: space.total,
            reserve_bytes: space.reserve(),
            full_in_hours: time_until_full(&seen.free).map(|time| time.as_secs() / 3_600),
        });
        let drained = seen.drained.iter();
        let drained = drained
            .map(|(node, since)| DrainedNode { id: node.0, since: UtcTime::from_unix_nanos(since.0) })
            .collect();
        let platform = Some(format!("linux/{}", capstan_container::image::go_architecture()));
        Diagnosis {
            disk,
            drained,
            platform,
            work_is_admin: self.work_is_admin,
            lost_terms: self.cluster.lost_terms(),
            ..Diagnosis::default()
        }
    }

    fn seen(&self) -> MutexGuard<'_, MachineSamples> {
        self.seen.lock().expect("no holder of this lock panics")
    }
}

impl MachineSamples {
    /// Records a sample of the free bytes, and updates the time since which each node is drained.
    fn poll(&mut self, free: Option<u64>, state: &State, now: Timestamp) {
        if let Some(free) = free {
            self.free.push_back(free);
        }
        if self.free.len() > POLLS_MAX {
            self.free.pop_front();
        }
        // A lost node takes no work in any case, and a removed one never returns. So neither counts.
        let is_drained = |node: &NodeId| {
            let record = state.nodes.get(node);
            record.is_some_and(|record| record.draining && !record.lost) && !state.is_gone(*node)
        };
        self.drained.retain(|node, _| is_drained(node));
        for node in state.nodes.keys().filter(|node| is_drained(node)) {
            self.drained.entry(*node).or_insert(now);
        }
    }
}

/// Extrapolates the time until the disk is full from the average free bytes in the older and the newer half of the
/// samples. Averages even out the data that databases write and remove again. `None` if there are too few samples, or
/// the free space does not shrink.
fn time_until_full(free: &VecDeque<u64>) -> Option<Duration> {
    if free.len() < POLLS_MIN {
        return None;
    }
    let half = free.len() / 2;
    let average = |from: usize| free.range(from..from + half).sum::<u64>() / half as u64;
    let older_average = average(0);
    let newer_average = average(free.len() - half);
    let bytes_lost_per_poll = older_average.saturating_sub(newer_average) / half as u64;
    if bytes_lost_per_poll == 0 {
        return None;
    }
    let polls_left = *free.back()? / bytes_lost_per_poll;
    Some(POLL_INTERVAL.saturating_mul(u32::try_from(polls_left).unwrap_or(u32::MAX)))
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::{ClusterId, CommandId, DiskId, Incarnation},
        machine::{
            apply::apply,
            command::{Command, EncodedCommand, Entry, NodeJoined},
        },
    };

    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn a_disk_that_fills_steadily_is_full_at_some_time() {
        // A gibibyte every ten minutes, while a database writes and removes another one.
        let noisy = |poll: u64| 100 * GIB - poll * GIB / 10 + (poll % 3) * GIB / 2;
        let free: VecDeque<u64> = (0..POLLS_MAX as u64).map(noisy).collect();
        let left = free.back().unwrap() / (GIB / 10) * 60;
        let expected = Duration::from_secs(left);
        let found = time_until_full(&free).unwrap();
        assert!(found > expected * 9 / 10 && found < expected * 11 / 10, "{found:?} instead of {expected:?}");
        assert_eq!(
            time_until_full(&free.range(..POLLS_MIN - 1).copied().collect()),
            None,
            "too short to tell"
        );
        assert_eq!(time_until_full(&free.iter().rev().copied().collect()), None, "it empties");
        assert_eq!(time_until_full(&vec![GIB; POLLS_MIN].into()), None, "nothing changes");
    }

    fn commit(state: &mut State, command: Command) {
        let index = state.index() + 1;
        let id = CommandId { incarnation: Incarnation { node: NodeId(1), boot: 1, nonce: 7 }, seq: index };
        let commands = vec![EncodedCommand::new(id, None, command).expect("small")];
        let applied = apply(state, index, &Entry::V1 { time: Timestamp(index), settled: vec![], commands });
        assert!(applied.replies.iter().all(|(_, reply)| reply.is_ok()), "{:?}", applied.replies);
    }

    #[test]
    fn a_drained_node_is_remembered_until_it_takes_work_again() {
        let mut state = State::default();
        commit(&mut state, Command::FoundCluster { cluster: ClusterId(1) });
        let joined = NodeJoined {
            incarnation: Incarnation { node: NodeId(1), boot: 1, nonce: 7 },
            disk: DiskId(1),
            peer_address: "p".into(),
            http_address: "h".into(),
            slots: 1,
            job_types: vec![],
        };
        commit(&mut state, Command::NodeJoined(joined));
        let mut seen = MachineSamples::default();
        let mut drained = |state: &State, now: u64| {
            seen.poll(None, state, Timestamp(now));
            seen.drained.get(&NodeId(1)).copied()
        };
        assert_eq!(drained(&state, 5), None);
        commit(&mut state, Command::DrainNode { node: NodeId(1), hold_alerts_secs: None });
        assert_eq!(drained(&state, 6), Some(Timestamp(6)));
        assert_eq!(drained(&state, 7), Some(Timestamp(6)));
        commit(&mut state, Command::UndrainNode { node: NodeId(1) });
        assert_eq!(drained(&state, 8), None);
        commit(&mut state, Command::DrainNode { node: NodeId(1), hold_alerts_secs: None });
        assert_eq!(drained(&state, 9), Some(Timestamp(9)));
    }
}
