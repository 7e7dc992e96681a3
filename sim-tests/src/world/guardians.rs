//! The guardians of the machines. Some end with their node, others serve one incarnation after the other.

use std::sync::Arc;

use rand::RngExt;
use tokio::task::spawn_local;

use super::{Machine, Machines, World};
use crate::{
    disk::Loss,
    guardian::{Guardian, Post, SimDrivers, SimExecutor},
    net::Place,
};

impl Machines {
    /// Whether the machine of a node has a guardian that serves the next incarnation.
    pub(super) fn has_guardian(&self, node: Place) -> bool {
        self.guardians.lock().expect("nothing panics while holding it").contains_key(&node)
    }

    /// Reports the end of a node, or a loss of power, to the guardian of the machine. Returns whether the
    /// machine had one.
    pub(super) fn report_crash_to_guardian(&self, node: Place, loss: Loss, is_up: bool) -> bool {
        let mut guardians = self.guardians.lock().expect("nothing panics while holding it");
        let Some(guardian) = guardians.get(&node) else { return false };
        match loss {
            // The node was already down, so there is nothing to report.
            Loss::Process if !is_up => return true,
            Loss::Process => guardian.node_gone(),
            Loss::Power => guardian.power_lost(),
        }
        // Only a guardian that is a service of its own outlives its node.
        let guardian_ends = loss == Loss::Power || !guardian.is_service();
        if guardian_ends {
            guardians.remove(&node);
        }
        true
    }

    /// Ends the instances and tasks of a machine, as a node does that stops for good.
    pub(crate) fn end_units(&self, node: Place) {
        if let Some(guardian) = self.guardians.lock().expect("nothing panics while holding it").get(&node) {
            guardian.end_units();
        }
    }

    /// Stops or continues the guardian of a machine and its processes. See [`World::set_still`].
    pub(super) fn set_guardian_frozen(&self, node: Place, is_still: bool) {
        if let Some(guardian) = self.guardians.lock().expect("nothing panics while holding it").get(&node) {
            guardian.set_still(is_still);
        }
    }
}

impl World {
    /// Connects a new incarnation of a node to the guardian of its machine, which starts if there is none.
    pub(super) fn connect_to_guardian(
        &self,
        node: Place,
        incarnation_no: u64,
        machine: &Machine,
    ) -> (SimExecutor, SimDrivers) {
        let machines = &self.machines;
        let mut guardians = machines.guardians.lock().expect("nothing panics while holding it");
        let watch = guardians.entry(node).or_insert_with(|| {
            let (guardian, watch) = Guardian::new(Post {
                node,
                is_service: self.has_service(node),
                seed: self.rng.borrow_mut().random(),
                clock: Arc::clone(&machine.clock),
                start: machines.start,
                scarcity: Arc::clone(&machine.scarcity),
                logs: Arc::clone(&machine.logs),
                oracle: Arc::clone(&machines.oracle),
                processes: Arc::clone(&machines.processes),
                instances: Arc::clone(&machines.instances),
                stand_ins: self.ground.stand_ins.clone(),
            });
            spawn_local(guardian.run());
            watch
        });
        watch.serve(incarnation_no, Arc::clone(&machines.directories))
    }

    /// Whether the guardian of a node is a service of its own, which outlives the node.
    pub(crate) fn has_service(&self, node: Place) -> bool {
        self.ground.restarts.has_service(node)
    }
}
