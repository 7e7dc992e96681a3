//! The machines that the world has, the nodes that run on them, and their crashes.

use std::{
    collections::btree_map::Entry,
    sync::{Arc, atomic::Ordering},
};

use capstan_model::sometimes;
use capstan_node::net::worker::connection::WorkerLink;
use capstan_raft_store::handle::ClusterHandle;
use rand::{RngExt, rngs::SmallRng};

use super::{Machine, Machines};
use crate::{
    disk::{Loss, SimDisk},
    net::Place,
    oracle::Observation,
};

impl Machines {
    /// Crashes a node at once: cuts its connections, and crashes its disks, so that it has no more effect. A loss of
    /// power also ends the processes on its machine.
    pub fn strike(&self, node: Place, loss: Loss) {
        let is_up =
            self.incarnations.lock().expect("nothing panics while holding it").remove(&node).is_some();
        if is_up {
            self.trace.event(node, if loss == Loss::Power { "power lost" } else { "killed" }, &[], &[]);
            let uses_node_as_gateway = |worker: &Place| self.net.gateway_of(*worker) == Some(node);
            for worker in self.workers().into_iter().filter(uses_node_as_gateway) {
                self.oracle
                    .observe(&Observation::GatewayLost { worker, silent_after: self.timing.silent_after() });
            }
            self.net.disconnect(node, loss);
            self.disk(node).crash(loss);
            self.machine(node).blob_disk.crash(loss);
            *self.machine(node).server_link() = None;
            self.handles.lock().expect("nothing panics while holding it").remove(&node);
            self.links.lock().expect("nothing panics while holding it").remove(&node);
        }

        // A guardian may outlive its node, so a loss of power also affects a machine whose node is down.
        let has_guardian = self.report_crash_to_guardian(node, loss, is_up);
        if loss == Loss::Power && (is_up || has_guardian) {
            if !is_up {
                self.trace.event(node, "power lost without a node", &[], &[]);
            }
            self.processes.power_lost(node);
            self.machine(node).logs.end_all();
            self.instances.power_lost(node);
        }

        if is_up {
            self.oracle.crashed(node, loss);
            self.struck.notify_one();
        }
    }

    /// Cuts the power of all servers.
    pub fn strike_all(&self) {
        for node in self.net.nodes() {
            self.strike(node, Loss::Power);
        }
    }

    /// Whether this incarnation of the node still runs.
    pub fn is_current(&self, node: Place, incarnation_no: u64) -> bool {
        self.incarnation_of(node) == Some(incarnation_no)
    }

    /// The current incarnation of a node that is up.
    pub fn incarnation_of(&self, node: Place) -> Option<u64> {
        self.incarnations.lock().expect("nothing panics while holding it").get(&node).copied()
    }

    /// The handle of a node that has started.
    pub fn handle(&self, node: Place) -> Option<ClusterHandle> {
        self.handles.lock().expect("nothing panics while holding it").get(&node).cloned()
    }

    /// The link of a worker that has started.
    pub fn link(&self, worker: Place) -> Option<WorkerLink> {
        self.links.lock().expect("nothing panics while holding it").get(&worker).cloned()
    }

    /// The leader, according to the nodes. If there are several, that of the highest term.
    pub fn leader(&self) -> Option<Place> {
        let handles = self.handles.lock().expect("nothing panics while holding it");
        let led_term = |handle: &ClusterHandle| *handle.leadership().borrow();
        let leaders = || handles.iter().filter_map(|(node, handle)| Some((led_term(handle)?, *node)));
        sometimes!("two nodes regard themselves as the leader", leaders().count() > 1);
        leaders().max().map(|(_, node)| node)
    }

    /// All workers, up or down.
    pub fn workers(&self) -> Vec<Place> {
        self.workers.lock().expect("nothing panics while holding it").iter().copied().collect()
    }

    /// All servers, and then all workers.
    pub fn all(&self) -> Vec<Place> {
        self.net.nodes().chain(self.workers()).collect()
    }

    /// A server or a worker, up or down.
    pub(crate) fn any(&self, rng: &mut SmallRng) -> Place {
        let all = self.all();
        all[rng.random_range(0..all.len())]
    }

    pub(crate) fn is_worker(&self, node: Place) -> bool {
        self.machine(node).is_worker()
    }

    pub fn disk(&self, node: Place) -> Arc<SimDisk> {
        Arc::clone(&self.machine(node).disk)
    }

    /// The machine of a node.
    pub(crate) fn machine(&self, node: Place) -> Arc<Machine> {
        let by_place = self.by_place.lock().expect("nothing panics while holding it");
        Arc::clone(by_place.get(&node).expect("every node has a machine"))
    }

    /// Registers `machine` under the id `node`, as a worker or as a server. Returns `false` if another machine has this
    /// id.
    pub(super) fn add(&self, node: Place, machine: Arc<Machine>) -> bool {
        let disk = Arc::clone(&machine.disk);
        let is_worker = machine.is_worker();
        match self.by_place.lock().expect("nothing panics while holding it").entry(node) {
            Entry::Occupied(_) => return false,
            Entry::Vacant(vacant) => vacant.insert(machine),
        };
        if is_worker {
            self.workers.lock().expect("nothing panics while holding it").insert(node);
        } else {
            self.oracle.watch_disk(node, disk);
            self.net.add(node);
        }
        true
    }

    /// An address that no machine has had.
    pub(crate) fn new_address(&self) -> Arc<str> {
        let number = self.next_address.fetch_add(1, Ordering::Relaxed);
        format!("host-{number}:8741").into()
    }

    /// Takes a node out of the world: the cluster has removed it, or its machine is lost. Its process ends.
    pub(crate) fn remove_from_world(&self, node: Place) {
        if self.gone.lock().expect("nothing panics while holding it").insert(node) {
            self.trace.event(node, "gone", &[], &[]);
            self.net.forget(node);
            self.workers.lock().expect("nothing panics while holding it").remove(&node);
        }
        self.strike(node, Loss::Process);
        self.end_units(node);
    }

    /// The servers that are not part of the world any more.
    pub(crate) fn gone(&self) -> Vec<Place> {
        let gone = self.gone.lock().expect("nothing panics while holding it").clone();
        gone.into_iter().filter(|node| !self.is_worker(*node)).collect()
    }

    pub(super) fn is_gone(&self, node: Place) -> bool {
        self.gone.lock().expect("nothing panics while holding it").contains(&node)
    }

    /// Ends a node, and starts it again.
    pub(crate) fn crash_and_restart(&self, node: Place, loss: Loss) {
        self.allow_stop_and_restart(node);
        self.strike(node, loss);
    }

    /// Allows a node to stop by itself. It then starts again.
    pub(crate) fn allow_stop_and_restart(&self, node: Place) {
        self.to_start_again.lock().expect("nothing panics while holding it").insert(node);
    }

    pub(super) fn is_to_start_again(&self, node: Place) -> bool {
        self.to_start_again.lock().expect("nothing panics while holding it").contains(&node)
    }
}
