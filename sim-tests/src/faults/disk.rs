//! Disks that are slow, fail, are full, or damage data.

use std::time::Duration;

use capstan_model::sometimes;
use capstan_raft_store::timing::SYNC_MAX;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};
use tokio::time::Instant;

use super::{Fault, Kind, Strike, Target};
use crate::{
    disk::{DiskSpeed, Flips, Loss, Once},
    net::Place,
    world::World,
};

/// A fault of a disk.
///
/// The kinds from [`DiskFault::Flip`] on damage data. They hit only a minority of the nodes in a run. A node
/// replaces a damaged state or snapshot by itself, and the run waits for that. With other damage it may stop
/// and refuse to start, and the run does not wait for it.
///
/// One kind of damage is left out, because a node cannot detect it: an old log and vote under a state that is
/// not newer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum DiskFault {
    /// Every sync takes up to this many milliseconds.
    SlowSync(Target, u64),
    /// Every sync takes up to this many milliseconds, which is a second or more. The disk works, but too
    /// slowly to be of use.
    GraySync(Target, u64),
    /// No sync returns before the fault ends, which is long after the node should have noticed.
    HangingSync(Target),
    /// Every sync of every disk takes up to the first number of milliseconds, and after half the time up to
    /// the second. All nodes share one busy storage.
    SlowStorage(u64, u64),
    SyncError(Target),
    WriteError(Target),
    ReadError(Target),
    /// This many bytes are free.
    Full(Target, u64),
    ReadOnly(Target),
    /// One bit flips. Its place follows from the number.
    Flip(Target, Flips, u64),
    /// One file or all rows of one engine are lost; the number decides which. The node starts without them.
    LostFile(Target, u64),
    /// The state returns to that at the start of the fault. Log and snapshots stay.
    StaleState(Target),
    /// A new file system under the old node id.
    Wiped(Target),
    /// The directory of an earlier incarnation returns.
    Restored(Target),
    /// The directory returns to a copy of the running incarnation, as after the rollback of a virtual machine.
    /// No node can refuse it, so it must catch up.
    RolledBack(Target),
}

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| Fault::Disk(DiskFault::SlowSync(draw.target(), draw.log_uniform(5.0, 800.0) as u64))),
    Kind::new(|draw| {
        Fault::Disk(DiskFault::GraySync(draw.target(), draw.log_uniform(1_000.0, 30_000.0) as u64))
    }),
    Kind::new(|draw| Fault::Disk(DiskFault::HangingSync(draw.target()))),
    Kind::new(|draw| Fault::Disk(DiskFault::SyncError(draw.target()))),
    Kind::new(|draw| Fault::Disk(DiskFault::WriteError(draw.target()))),
    Kind::new(|draw| Fault::Disk(DiskFault::ReadError(draw.target()))),
    Kind::new(|draw| Fault::Disk(DiskFault::Full(draw.target(), draw.log_uniform(100.0, 1e6) as u64))),
    Kind::new(|draw| Fault::Disk(DiskFault::ReadOnly(draw.target()))),
    Kind::new(|draw| {
        let flips = [Flips::Log, Flips::State, Flips::Snapshot][draw.rng.random_range(0..3)];
        Fault::Disk(DiskFault::Flip(draw.target(), flips, draw.rng.random()))
    }),
    Kind::new(|draw| Fault::Disk(DiskFault::LostFile(draw.target(), draw.rng.random()))),
    Kind::new(|draw| Fault::Disk(DiskFault::StaleState(draw.target()))),
    Kind::new(|draw| Fault::Disk(DiskFault::Wiped(draw.target()))),
    Kind::new(|draw| Fault::Disk(DiskFault::Restored(draw.target()))),
    Kind::new(|draw| Fault::Disk(DiskFault::RolledBack(draw.target()))),
    Kind::new(|draw| {
        let [first, second] = [(); 2].map(|()| draw.rng.random_range(0..=SYNC_MAX.as_millis() as u64));
        Fault::Disk(DiskFault::SlowStorage(first, second))
    }),
];

/// The most voters of a larger cluster, by the default setting.
const VOTERS_MAX: usize = 5;
/// The pause between two polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A node is down for this long before it reads its data again.
const READS_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// A node in a healed cluster replaces damaged data within this time, beside an election.
const REPAIRED_WITHIN: Duration = Duration::from_secs(60);

impl DiskFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        let machines = &strike.world.machines;
        match self {
            Self::SlowSync(target, ms) | Self::GraySync(target, ms) => {
                let disk = machines.disk(strike.resolve(target));
                disk.set_speed(slow(ms));
                tokio::time::sleep(strike.lasts).await;
                disk.set_speed(DiskSpeed::default());
            }
            Self::HangingSync(target) => {
                let disk = machines.disk(strike.resolve(target));
                let hang_time = strike.lasts + strike.world.timing().lag_max() * 2;
                disk.set_speed(exactly(hang_time));
                tokio::time::sleep(hang_time).await;
                disk.set_speed(DiskSpeed::default());
            }
            Self::SlowStorage(first, second) => {
                for ms in [first, second] {
                    strike.set_all_disk_speeds(slow(ms));
                    tokio::time::sleep(strike.lasts / 2).await;
                }
                strike.set_all_disk_speeds(DiskSpeed::default());
            }
            Self::SyncError(target) => strike.fail_once(target, Once::Sync).await,
            Self::WriteError(target) => strike.fail_once(target, Once::Write).await,
            Self::ReadError(target) => strike.fail_once(target, Once::Read).await,
            Self::Full(target, room) => {
                let node = strike.resolve(target);
                machines.disk(node).set_room(Some(room));
                tokio::time::sleep(strike.lasts).await;
                machines.disk(node).set_room(None);
                strike.check_stopped_writing(node);
            }
            Self::ReadOnly(target) => {
                let node = strike.resolve(target);
                machines.disk(node).set_read_only(true);
                tokio::time::sleep(strike.lasts).await;
                machines.disk(node).set_read_only(false);
                strike.check_stopped_writing(node);
            }
            Self::Flip(target, flips, choice) => {
                let node = strike.resolve(target);
                if strike.may_damage(node) {
                    // A node hardly reads its log after the start, so it is killed to make it find damage there. It can
                    // find other damage while it runs, so then it is killed only in half of the cases.
                    if flips == Flips::Log || choice.is_multiple_of(2) {
                        machines.strike(node, Loss::Process);
                    }
                    let is_damaged = machines.disk(node).flip(flips, choice);
                    // Old programs cannot send a snapshot to a node that does not serve yet.
                    if flips == Flips::Log || strike.world.are_programs_changing() {
                        machines.mark_damaged_for_good(node);
                    } else if is_damaged {
                        machines.mark_needs_repair(node);
                    }
                    strike.world.boot_later(node, strike.lasts);
                }
            }
            Self::LostFile(target, choice) => {
                let node = strike.resolve(target);
                if strike.may_damage(node) {
                    machines.mark_damaged_for_good(node);
                    machines.strike(node, Loss::Process);
                    machines.disk(node).lose_one(choice);
                    strike.world.boot_later(node, strike.lasts);
                }
            }
            Self::StaleState(target) => strike.stale_state(target).await,
            Self::Wiped(target) => strike.wipe(target),
            Self::Restored(target) => strike.restore(target).await,
            Self::RolledBack(target) => strike.roll_back(target).await,
        }
    }
}

/// Starts all nodes with a damaged state or snapshot again, so that they read it, and waits until they follow
/// the healed cluster. `elections` is the time for the election of a leader.
pub(crate) async fn await_repairs(world: &World, elections: Duration) {
    let machines = &world.machines;
    let damaged_nodes = machines.nodes_needing_repair();
    for node in &damaged_nodes {
        machines.strike(*node, Loss::Process);
        world.boot_later(*node, READS_AGAIN_AFTER);
    }

    let committed_index = machines.oracle.committed_state().index();
    let start = Instant::now();
    for node in damaged_nodes {
        while machines.handle(node).is_none_or(|handle| handle.view().index() < committed_index) {
            if start.elapsed() > REPAIRED_WITHIN + elections {
                let found = format!("node {node}: {:?}", machines.handle(node).map(|handle| handle.status()));
                machines.oracle.violated("a node replaces its damaged state by itself", found);
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        machines.end_repair(node);
        // The node has not read the damaged row yet, so it may stop for it at any time.
        if machines.disk(node).is_damaged() {
            sometimes!("a node has not found its damaged data");
            machines.mark_damaged_for_good(node);
        } else {
            sometimes!("a node has replaced its damaged data");
        }
    }
}

/// Every sync takes this long.
fn exactly(sync_time: Duration) -> DiskSpeed {
    DiskSpeed { sync: (sync_time, sync_time) }
}

/// A sync takes between half of this many milliseconds and all of them.
pub(super) fn slow(ms: u64) -> DiskSpeed {
    DiskSpeed { sync: (Duration::from_millis(ms / 2), Duration::from_millis(ms)) }
}

impl Strike {
    fn set_all_disk_speeds(&self, speed: DiskSpeed) {
        let machines = &self.world.machines;
        for node in machines.net.nodes() {
            machines.disk(node).set_speed(speed.clone());
        }
    }

    async fn fail_once(&self, target: Target, once: Once) {
        let node = self.resolve(target);
        self.world.machines.disk(node).fail_next(once);
        tokio::time::sleep(self.lasts).await;
        self.check_stopped_writing(node);
    }

    /// Checks that a node has stopped writing after a failed write or sync, because it cannot trust its disk then.
    pub(super) fn check_stopped_writing(&self, node: Place) {
        let machines = &self.world.machines;
        if machines.disk(node).take_used_after_failure() {
            let found = format!("node {node} went on writing");
            machines.oracle.violated("a node stops when its disk has failed a change", found);
        }
    }

    /// Whether a fault may damage the data of a node. Its data must be undamaged so far, and the undamaged nodes must
    /// remain a majority. During a membership change, nothing may be damaged, because the next majority is unknown.
    fn may_damage(&self, node: Place) -> bool {
        if self.world.are_members_changing() {
            return false;
        }
        let machines = &self.world.machines;
        let nodes = machines.net.nodes();
        let voters = nodes.len().min(VOTERS_MAX);
        let damaged = nodes.filter(|node| !machines.has_undamaged_data(*node)).count();
        machines.has_undamaged_data(node) && damaged < (voters - 1) / 2
    }

    /// Copies the disk of a node. At the end of the fault, restarts the node with the state of that copy, but with
    /// its current log and snapshots.
    async fn stale_state(&self, target: Target) {
        let node = self.resolve(target);
        if !self.may_damage(node) {
            return;
        }
        let machines = &self.world.machines;
        machines.mark_damaged_for_good(node);
        let copy = machines.disk(node).copy();
        tokio::time::sleep(self.lasts).await;
        machines.strike(node, Loss::Process);
        machines.disk(node).restore_state(&copy);
        self.world.boot(node);
    }

    /// Kills a node and restarts it on an empty directory, to test that the others do not take it for the old node.
    /// That only works if all others know the old node. In half of the cases, the node gets its old key back.
    fn wipe(&self, target: Target) {
        let node = self.resolve(target);
        let is_known = self.others(node).all(|other| self.known_boot_count(other, node).is_some());
        if !is_known || !self.may_damage(node) {
            return;
        }
        let machines = &self.world.machines;
        machines.mark_damaged_for_good(node);
        machines.strike(node, Loss::Process);
        if self.number.is_multiple_of(2) {
            self.world.wipe(node);
        } else {
            machines.disk(node).wipe();
        }
        self.world.boot_later(node, self.lasts);
    }

    /// Copies the data directory of a node, and restarts the node. Once all others know the new incarnation, restarts
    /// it on the copy. They recognise the copy only while its boot count is not above the one that they know, so the
    /// node gets only one incarnation on it.
    async fn restore(&self, target: Target) {
        let node = self.resolve(target);
        let machines = &self.world.machines;
        let copied_boot = self.known_boot_count(node, node);
        if copied_boot.is_none() || !self.may_damage(node) {
            return;
        }
        let copy = machines.disk(node).copy();
        machines.strike(node, Loss::Process);
        self.world.boot(node);

        let has_joined = || {
            let newest = self.known_boot_count(node, node);
            newest > copied_boot
                && self.others(node).all(|other| self.known_boot_count(other, node) == newest)
        };
        let joined = async {
            while !has_joined() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(self.lasts, joined).await.is_err() || !self.may_damage(node) {
            return;
        }
        machines.mark_damaged_for_good(node);
        machines.strike(node, Loss::Process);
        machines.disk(node).restore(copy);
        self.world.boot(node);
        machines.end_with_this_incarnation(node);
    }

    /// Puts a copy of a directory back if all other nodes have the entries and the term that the node forgets.
    /// Raft promises nothing if it forgets an entry or a vote that a majority still depends on.
    async fn roll_back(&self, target: Target) {
        let node = self.resolve(target);
        let machines = &self.world.machines;
        // A node that has a handle has stored its boot count.
        let incarnation_at_copy = machines.handle(node).and(machines.incarnation_of(node));
        let copy = machines.disk(node).copy();
        tokio::time::sleep(self.lasts).await;
        let is_same_incarnation =
            incarnation_at_copy.is_some() && machines.incarnation_of(node) == incarnation_at_copy;
        if !is_same_incarnation {
            return;
        }

        let Some(status_before) = machines.handle(node).map(|handle| handle.status()) else { return };
        let has_all_it_forgets = |other| {
            let Some(status) = machines.handle(other).map(|handle| handle.status()) else { return false };
            let has_other_leader = status.leader_id.is_some_and(|leader| leader.0 != node);
            let has_applied_all = status.applied >= status_before.last_log.max(status.last_log);
            has_other_leader && status.term == status_before.term && has_applied_all
        };
        if !self.others(node).all(has_all_it_forgets) || !self.may_damage(node) {
            return;
        }

        self.record_step(node, "a disk is rolled back");
        machines.mark_needs_repair(node);
        machines.strike(node, Loss::Process);
        machines.disk(node).restore(copy);
        self.world.boot(node);
    }

    /// The boot count of `node` that `other` knows.
    fn known_boot_count(&self, other: Place, node: Place) -> Option<u64> {
        let view = self.world.machines.handle(other)?.view();
        let known = view.state().nodes.get(&capstan_model::ids::NodeId(node))?;
        Some(known.incarnation.boot)
    }
}
