//! Machines that keep running, but badly: wrong clocks, failing process starts, pauses and delays.

use std::{sync::atomic::Ordering, time::Duration};

use super::{Machines, RIGHT, World};
use crate::{net::Place, oracle::Observation};

impl Machines {
    /// Makes the wall clock of a node wrong by this much.
    pub fn set_clock(&self, node: Place, off_ms: i64) {
        self.machine(node).clock.set_wall(off_ms);
        // The clocks of workers must not affect log time.
        if off_ms != 0 && !self.is_worker(node) {
            self.oracle.observe(&Observation::ClockOff { node });
        }
    }

    /// Sets the rate of a node's monotonic clock, in thousandths. Timers run at the true rate. Only readings
    /// of the clock change, which decide about leases and heartbeat timeouts.
    pub(crate) fn set_clock_rate(&self, node: Place, rate: u32) {
        self.machine(node).clock.set_rate(rate);
        self.oracle.observe(&Observation::ClockRate { node, rate });
        if let Some(guardian) = self.guardians.lock().expect("nothing panics while holding it").get(&node) {
            guardian.clock_changed();
        }
    }

    /// Makes this many of a thousand processes fail to start on a machine, guardians included.
    pub(crate) fn set_spawn_failure_rate(&self, node: Place, per_mille: u32) {
        self.machine(node).scarcity.store(per_mille, Ordering::Relaxed);
    }
}

impl World {
    /// Stops or continues the process of a node.
    pub fn set_paused(&self, node: Place, is_paused: bool) {
        if let Some(host) = self.hosts.borrow().get(&node) {
            host.set_paused(is_paused);
            match is_paused {
                true => self.machines.oracle.observe(&Observation::Paused { node }),
                false => self.machines.oracle.resumed(node),
            }
        }
    }

    /// Stops or continues a whole machine, like a host that pauses a virtual machine. Its monotonic clock
    /// pauses too.
    pub(crate) fn set_still(&self, node: Place, is_still: bool) {
        self.machines.set_clock_rate(node, if is_still { 0 } else { RIGHT });
        self.machines.set_guardian_frozen(node, is_still);
        self.set_paused(node, is_still);
    }

    /// Delays all reactions of a node by up to this much.
    pub(crate) fn set_slowness(&self, node: Place, late_max: Duration) {
        if let Some(host) = self.hosts.borrow().get(&node) {
            host.set_slowness(late_max);
        }
    }
}
