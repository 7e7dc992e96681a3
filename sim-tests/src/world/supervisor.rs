//! Starts and stops the incarnations of nodes, and drops the tasks of those that have crashed.

use std::{
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use capstan_model::sometimes;
use rand::RngExt;
use tokio::{
    sync::mpsc,
    task::{LocalSet, spawn_local},
};

use super::{NodeParts, World, host::Host};
use crate::{disk::Loss, net::Place};

/// The pause before a supervisor starts a node again that has stopped by itself.
const STARTED_AGAIN_AFTER: Duration = Duration::from_secs(1);

impl World {
    /// Starts a node that is down.
    pub fn boot(&self, node: Place) {
        let is_kept_down =
            self.machines.kept_down.lock().expect("nothing panics while holding it").contains(&node);
        let has_had_last_incarnation =
            self.machines.last_incarnations.lock().expect("nothing panics while holding it").contains(&node);
        if !is_kept_down && !has_had_last_incarnation && !self.machines.is_gone(node) {
            self.start(node);
        }
    }

    /// Starts all nodes that are down.
    pub fn boot_all(&self) {
        for node in self.machines.all() {
            self.boot(node);
        }
    }

    /// Starts a node after a while, if it is down then.
    pub fn boot_later(&self, node: Place, wait: Duration) {
        let world = self.clone();
        spawn_local(async move {
            tokio::time::sleep(wait).await;
            world.boot(node);
        });
    }

    /// Starts a node that is gone, on the data that it had.
    pub(crate) fn recall(&self, node: Place) {
        self.start(node);
    }

    /// Starts a new incarnation of a node, unless it is up. If its guardian fails to start, tries again later.
    fn start(&self, node: Place) {
        if self.machines.incarnation_of(node).is_some() {
            return;
        }
        self.drop_crashed_tasks();
        let machine = self.machines.machine(node);
        let setup = machine.setup();
        let spawn_failures_per_mille = machine.scarcity.load(Ordering::Relaxed);
        let needs_guardian = !self.machines.has_guardian(node);
        if spawn_failures_per_mille > 0
            && needs_guardian
            && self.rng.borrow_mut().random_ratio(spawn_failures_per_mille, 1_000)
        {
            sometimes!("a node does not start, because its guardian cannot");
            self.machines.trace.event(node, "guardian not made", &[], &[]);
            return self.boot_later(node, STARTED_AGAIN_AFTER);
        }

        let incarnation_no = self.machines.next_incarnation.fetch_add(1, Ordering::Relaxed);
        self.machines.trace.event(node, "booted", &[incarnation_no], &[]);
        self.machines.oracle.booted(node, setup.endpoint.newest);
        self.machines
            .incarnations
            .lock()
            .expect("nothing panics while holding it")
            .insert(node, incarnation_no);

        let (job_sender, jobs) = mpsc::unbounded_channel();
        let transport = self.machines.net.connect(node, incarnation_no, setup.endpoint.clone(), job_sender);
        let (executor, drivers) = self.connect_to_guardian(node, incarnation_no, &machine);
        let parts = NodeParts {
            node,
            incarnation_no,
            machines: Arc::clone(&self.machines),
            disk: machine.disk.handle(),
            blob_disk: machine.blob_disk.handle(),
            setup,
            clock: Arc::clone(&machine.clock),
            executor,
            drivers,
            has_service: self.has_service(node),
            transport,
            entropy_seed: self.rng.borrow_mut().random(),
            ground: self.ground.clone(),
        };

        let tasks = LocalSet::new();
        if machine.is_worker() {
            tasks.spawn_local(parts.run_worker(jobs));
        } else {
            tasks.spawn_local(parts.run(jobs));
        }
        let host = Rc::new(Host::new(node, tasks, self.rng.borrow_mut().random()));
        self.hosts.borrow_mut().insert(node, Rc::clone(&host));
        let machines = Arc::clone(&self.machines);
        spawn_local(host.run(move || machines.is_current(node, incarnation_no)));
    }

    /// Stops a node, and keeps it down until [`Self::release`].
    pub(crate) fn keep_down(&self, node: Place) {
        self.machines.kept_down.lock().expect("nothing panics while holding it").insert(node);
        self.machines.strike(node, Loss::Process);
    }

    /// Allows all nodes to start again.
    pub(crate) fn release(&self) {
        self.machines.kept_down.lock().expect("nothing panics while holding it").clear();
    }

    /// Cuts the power of all nodes for good.
    pub(crate) fn switch_off(&self) {
        let all = self.machines.all();
        for node in &all {
            self.machines.strike(*node, Loss::Power);
        }
        for node in all {
            self.keep_down(node);
        }
        self.drop_crashed_tasks();
    }

    /// Ends all nodes, at the end of a run.
    pub fn end(&self) {
        for node in self.machines.all().into_iter().chain(self.machines.gone()) {
            self.machines.strike(node, Loss::Process);
        }
        self.drop_crashed_tasks();
    }

    /// Drops the tasks of each node that crashes, and restarts those nodes that are marked for a restart. Runs for as
    /// long as the world exists.
    pub(super) async fn reap_crashed_nodes(self) {
        loop {
            self.machines.struck.notified().await;
            self.drop_crashed_tasks();
        }
    }

    /// Drops the tasks of each node that has crashed, and schedules a restart for those that are marked for one.
    fn drop_crashed_tasks(&self) {
        // The borrow of `hosts` ends before the destructors of the tasks run.
        let dead: Vec<(Place, Rc<Host>)> = {
            let mut hosts = self.hosts.borrow_mut();
            let dead: Vec<Place> =
                hosts.keys().copied().filter(|node| self.machines.incarnation_of(*node).is_none()).collect();
            dead.into_iter().filter_map(|node| Some((node, hosts.remove(&node)?))).collect()
        };
        for (node, host) in dead {
            host.drop_tasks();
            let starts_again =
                self.machines.to_start_again.lock().expect("nothing panics while holding it").remove(&node);
            if starts_again {
                self.boot_later(node, STARTED_AGAIN_AFTER);
            }
        }
    }
}
