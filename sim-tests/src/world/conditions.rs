//! The true conditions of a run, which the simulator polls for the checks of deadlines.
//!
//! A cluster can keep a deadline only while it is *calm*: one node leads, and no fault hinders that node or a majority
//! of the voters. Other nodes may be down or partitioned meanwhile.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use capstan_model::{
    ids::{Incarnation, NodeId},
    machine::{state::State, versions::V6},
    time::Timestamp,
};
use capstan_node::net::link::Link;
use capstan_raft_store::{handle::ClusterHandle, ports::Clock, timing::Timing, witness::Voters};

use super::{EPOCH_NS, World};
use crate::{
    instances::UnitProcess,
    net::{LastHeard, Place},
    oracle::Observation,
    processes::Process,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Every running node sends a heartbeat within this time.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// Log time that is this far ahead of the true time has leapt.
const LEAP_MIN: Duration = Duration::from_secs(5);

/// A calm cluster at one moment.
pub struct Conditions {
    /// The committed state.
    pub(crate) state: State,
    pub(crate) timing: Timing,
    pub(crate) voters: Voters,
    /// A lower bound of the present log time.
    pub(crate) log_time: Timestamp,
    /// Whether log time has leapt ahead of the true time.
    pub(crate) has_leapt: bool,
    /// `None` unless the wall clocks of all servers agree.
    pub(crate) wall: Option<Timestamp>,
    /// The incarnations that have a lease, and that no fault hinders.
    pub(crate) healthy: BTreeSet<Incarnation>,
    /// The nodes whose heartbeats no longer arrive.
    pub(crate) silent: LastHeard,
    /// The processes of jobs that really run.
    pub(crate) processes: Vec<Process>,
    /// The processes of instances and tasks that really run.
    pub(crate) units: Vec<UnitProcess>,
}

impl Conditions {
    /// Whether an incarnation is healthy, and is not shutting down.
    pub(crate) fn is_working(&self, incarnation: Incarnation) -> bool {
        let record = self.state.record(incarnation.node);
        let is_current =
            record.is_some_and(|record| record.incarnation == incarnation && !record.leaving && !record.lost);
        is_current && self.healthy.contains(&incarnation)
    }

    /// The same for the newest incarnation of a node.
    pub(crate) fn is_node_working(&self, node: NodeId) -> bool {
        self.state.record(node).is_some_and(|record| self.is_working(record.incarnation))
    }

    /// Whether so many workers may be unreachable that the leader moves no work.
    pub(crate) fn may_suspend_moves(&self) -> bool {
        let workers = self.state.workers.iter().filter(|(_, worker)| !worker.is_revoked);
        let records = workers.filter_map(|(_, worker)| worker.record.as_ref());
        let running: Vec<_> = records.filter(|record| !record.lost && !record.leaving).collect();
        let unhealthy = running.iter().filter(|record| !self.healthy.contains(&record.incarnation)).count();
        let are_all_unhealthy = running.len() >= 3 && unhealthy == running.len();
        let are_most_unhealthy = running.len() >= 10 && 2 * unhealthy > running.len();
        are_all_unhealthy || are_most_unhealthy
    }
}

impl World {
    /// Reports the conditions to the oracle, until this future is dropped.
    pub(crate) async fn poll_conditions(self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let heard = self.machines.net.heard();
            let calm = self.conditions(&heard);
            let at = self.machines.start.elapsed();
            self.machines.oracle.observe(&Observation::Polled { at, heard: &heard, calm: calm.as_ref() });
        }
    }

    /// The present conditions, or `None` unless the cluster is calm. Versions before 6 have other rules.
    fn conditions(&self, heard: &LastHeard) -> Option<Conditions> {
        let machines = &self.machines;
        let leader = machines.leader()?;
        let handle = machines.handle(leader).filter(ClusterHandle::has_quorum)?;
        let state = machines.oracle.committed_state();
        let voters = machines.oracle.voters();
        let healthy = self.healthy_incarnations(leader);
        let is_healthy = |node: &Place| healthy.iter().any(|incarnation| incarnation.node.0 == *node);
        let has_majority =
            |set: &BTreeSet<Place>| 2 * set.iter().filter(|voter| is_healthy(voter)).count() > set.len();
        if !state.allows(V6) || !is_healthy(&leader) || !voters.iter().all(has_majority) {
            return None;
        }

        let now = machines.start.elapsed();
        let mut silent = heard.clone();
        silent.retain(|node, at| *node != leader && now - *at > HEARTBEAT_INTERVAL_MAX);
        let view = handle.view();
        let has_leapt = state.log_time().since(Timestamp(EPOCH_NS).after(now)) >= LEAP_MIN;
        Some(Conditions {
            state,
            timing: self.timing().clone(),
            voters,
            // The leader estimates log time from the time since its last stamp, less 2 %.
            log_time: view.state().log_time().after(view.age().mul_f64(0.98)),
            has_leapt,
            wall: self.common_wall_clock(),
            healthy,
            silent,
            processes: machines.processes.running(),
            units: machines.instances.running(),
        })
    }

    /// Returns the incarnations that have a lease, a healthy machine, and a network path to the leader without faults.
    fn healthy_incarnations(&self, leader: Place) -> BTreeSet<Incarnation> {
        let machines = &self.machines;
        let net = &self.machines.net;
        let is_unhindered =
            |node: Place| self.is_machine_healthy(node) && net.is_unaffected_between(node, leader);
        let has_lease = |node: Place, until: Option<Duration>| {
            until.is_some_and(|until| machines.machine(node).clock.monotonic() < until)
        };

        let mut healthy = BTreeSet::new();
        for node in net.nodes().filter(|node| is_unhindered(*node)) {
            let Some(handle) = machines.handle(node) else { continue };
            if has_lease(node, *handle.lease().borrow()) {
                healthy.insert(handle.incarnation());
            }
        }

        // A worker also needs a path without faults to its gateway, which must be a healthy server.
        let gateways: Vec<Place> = healthy.iter().map(|server| server.node.0).collect();
        for worker in machines.workers().into_iter().filter(|worker| is_unhindered(*worker)) {
            let gateway = net.gateway_of(worker).filter(|gateway| gateways.contains(gateway));
            let is_connected = gateway.is_some_and(|gateway| net.is_unaffected_between(worker, gateway));
            let Some(link) = machines.link(worker) else { continue };
            if is_connected && has_lease(worker, *link.lease().borrow()) {
                healthy.insert(link.incarnation());
            }
        }
        healthy
    }

    fn is_machine_healthy(&self, node: Place) -> bool {
        let machine = self.machines.machine(node);
        let is_responsive = self.hosts.borrow().get(&node).is_some_and(|host| host.is_responsive());
        let has_healthy_disks = machine.disk.is_healthy() && machine.blob_disk.is_healthy();
        let spawn_failure_rate = machine.scarcity.load(Ordering::Relaxed);
        let has_own_data = self.machines.has_undamaged_data(node) && !machine.was_copied();
        is_responsive
            && has_healthy_disks
            && spawn_failure_rate == 0
            && has_own_data
            && machine.clock.has_right_rate()
    }

    /// Returns the time on the wall clocks of the servers, or `None` if they disagree.
    fn common_wall_clock(&self) -> Option<Timestamp> {
        let mut readings = self.machines.net.nodes().map(|node| self.machines.machine(node).clock.wall());
        let first = readings.next()?;
        readings.all(|other| other == first).then_some(first)
    }
}
