//! Faults that wait for the worst moment, which random faults seldom hit.

use std::{sync::Arc, time::Duration};

use rand::RngExt;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{Draw, Fault, Kind, Strike, Target, disk, failpoint::Failpoint};
use crate::{
    disk::{DiskSpeed, Loss},
    net::Place,
    probes::{self, Ambush},
};

/// A node that is partitioned for this much longer than the limit has been declared lost: it allows for an
/// election, and for the pauses between polls.
const LOST_WITHIN: Duration = Duration::from_secs(4);
/// A fault waits this long for a process that will run for long.
const RUNNER_WITHIN: Duration = Duration::from_secs(8);
/// A struck node is down for this long.
const DOWN: Duration = Duration::from_millis(250);
/// Disks stay slow for this long after the others receive messages from the node again.
const AFTERMATH: Duration = Duration::from_secs(1);
/// A fault waits at a failpoint for this much longer than it lasts, because nodes seldom pass some places.
const WAITS_LONGER: Duration = Duration::from_secs(10);
/// At most this many nodes pass a failpoint before the fault strikes.
const SPARED_MAX: u32 = 12;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum GuidedFault {
    /// All disks are slow. At the next acknowledged write all machines lose their power.
    PowerLossAtAcknowledgement,
    /// Cuts off the node with the process that will run for longest, until it is declared lost. Its requests
    /// go to other nodes while the process would still run.
    IsolateRunner,
    /// The same with the processes on the leader's own node, which must stop acknowledging itself.
    IsolateLeadingRunner,
    /// The wall clock of a follower is wrong by this many milliseconds while the leader is killed. So that
    /// follower may be the next leader.
    WrongClockMayLead(u64, i64),
    /// Kills the node with the process that will run for longest, and starts it again at once.
    KillRunner,
    /// The same with a node that has a workspace, and runs no step.
    KillIdleHost,
    /// All disks are slow. This many milliseconds after the next acknowledged write all machines lose their
    /// power. By then nodes have applied entries that are not yet on their own disks.
    PowerLossAfterAcknowledgement(u64),
    /// The leader is partitioned from the other nodes, but not from clients. This many milliseconds after it is
    /// back, its machine loses its power.
    PowerLossAfterDeposal(u64),
    /// The next node that receives a snapshot loses its power this many milliseconds after a piece has
    /// arrived.
    PowerLossAtSnapshot(u64),
    /// The others receive nothing from a node until it is about to be declared lost, or this many
    /// milliseconds before or after that. Meanwhile all disks are slow.
    MuteUntilLost(Target, i64),
    /// The same, but at the end the node receives nothing from the others either. So it does not learn that
    /// it was declared lost.
    MuteUntilLostUnknowing(Target, i64),
    /// Strikes a node that passes a failpoint. The node starts again a second later.
    StrikeAt {
        place: Failpoint,
        /// `None` for the first node that passes.
        whom: Option<Target>,
        /// The number of times that nodes pass unharmed before.
        spares: u32,
        blow: Blow,
    },
}

/// The effect on a node at a failpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Blow {
    /// Its process is killed.
    Kill,
    /// Its machine loses its power.
    PowerLoss,
    /// The task that passes panics. The node must stop as a whole, or continue unharmed.
    Panic,
}

/// The payload of a planned panic, which is not a bug of the product.
pub(crate) struct OnPurpose;

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|_| Fault::Guided(GuidedFault::PowerLossAtAcknowledgement)),
    Kind::silencing(|_| Fault::Guided(GuidedFault::IsolateRunner)),
    Kind::silencing(|_| Fault::Guided(GuidedFault::IsolateLeadingRunner)),
    Kind::new(|draw| {
        let which = draw.rng.random_range(0..8);
        let off_ms = draw.rng.random_range(-3_600_000..3_600_000);
        Fault::Guided(GuidedFault::WrongClockMayLead(which, off_ms))
    }),
    Kind::new(|_| Fault::Guided(GuidedFault::KillRunner)),
    Kind::new(|draw| {
        Fault::Guided(GuidedFault::PowerLossAfterAcknowledgement(draw.rng.random_range(1..250)))
    }),
    Kind::new(|draw| Fault::Guided(GuidedFault::PowerLossAfterDeposal(draw.rng.random_range(1..500)))),
    Kind::new(|draw| Fault::Guided(GuidedFault::PowerLossAtSnapshot(draw.rng.random_range(0..50)))),
    Kind::silencing(|draw| {
        let target = draw.target();
        let over_ms = draw.rng.random_range(-600..400);
        Fault::Guided(GuidedFault::MuteUntilLost(target, over_ms))
    }),
    Kind::silencing(|draw| {
        let target = draw.target();
        let over_ms = draw.rng.random_range(200..2_000);
        Fault::Guided(GuidedFault::MuteUntilLostUnknowing(target, over_ms))
    }),
    Kind::new(at_any_failpoint),
    Kind::new(at_critical_failpoint),
    Kind::new(|draw| {
        let place = chosen(draw, Failpoint::panicking());
        Fault::Guided(GuidedFault::StrikeAt { place, whom: None, spares: spares(draw), blow: Blow::Panic })
    }),
];

/// A strike at a failpoint. Half of them are at the critical ones.
pub(super) fn somewhere(draw: &mut Draw) -> Fault {
    if draw.rng.random_bool(0.5) { at_critical_failpoint(draw) } else { at_any_failpoint(draw) }
}

fn at_critical_failpoint(draw: &mut Draw) -> Fault {
    strike_at(draw, Failpoint::critical())
}

fn at_any_failpoint(draw: &mut Draw) -> Fault {
    strike_at(draw, Failpoint::all())
}

fn strike_at(draw: &mut Draw, places: impl ExactSizeIterator<Item = Failpoint>) -> Fault {
    let place = chosen(draw, places);
    let whom = draw.rng.random_bool(0.2).then(|| draw.target());
    let blow = if draw.rng.random_bool(0.5) { Blow::Kill } else { Blow::PowerLoss };
    Fault::Guided(GuidedFault::StrikeAt { place, whom, spares: spares(draw), blow })
}

fn chosen(draw: &mut Draw, mut places: impl ExactSizeIterator<Item = Failpoint>) -> Failpoint {
    let which = draw.rng.random_range(0..places.len());
    places.nth(which).expect("it was drawn from as many")
}

/// Generates how often nodes pass a failpoint unharmed. Mostly zero, because nodes seldom pass most places.
fn spares(draw: &mut Draw) -> u32 {
    if draw.rng.random_bool(0.6) { 0 } else { draw.rng.random_range(1..=SPARED_MAX) }
}

impl GuidedFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        match self {
            Self::PowerLossAtAcknowledgement => power_loss_at_acknowledgement(strike, Duration::ZERO).await,
            Self::PowerLossAfterAcknowledgement(ms) => {
                power_loss_at_acknowledgement(strike, Duration::from_millis(ms)).await;
            }
            Self::PowerLossAfterDeposal(ms) => {
                let leader = strike.resolve(Target::Leader);
                strike.during(strike.isolate(leader), Duration::ZERO).await;
                tokio::time::sleep(Duration::from_millis(ms)).await;
                strike.world.machines.strike(leader, Loss::Power);
                strike.world.boot_later(leader, DOWN);
            }
            Self::PowerLossAtSnapshot(ms) => power_loss_at_snapshot(strike, Duration::from_millis(ms)).await,
            Self::IsolateRunner => {
                let silence = strike.world.timing().owner_lost_after;
                let Some(node) = strike.node_with_longest_process(silence + LOST_WITHIN).await else {
                    return;
                };
                strike.during(strike.isolate(node), silence + LOST_WITHIN).await;
            }
            Self::IsolateLeadingRunner => {
                let silence = strike.world.timing().owner_lost_after;
                let leads = |node| strike.resolve(Target::Leader) == node;
                let Some(node) = strike.longest_process_node_among(silence + LOST_WITHIN, leads).await else {
                    return;
                };
                strike.during(strike.isolate(node), silence + LOST_WITHIN).await;
            }
            Self::WrongClockMayLead(which, off_ms) => {
                let leader = strike.resolve(Target::Leader);
                let other = strike.resolve(Target::Follower(which));
                strike.world.machines.set_clock(other, off_ms);
                strike.world.machines.strike(leader, Loss::Process);
                strike.world.boot_later(leader, DOWN * 4);
                tokio::time::sleep(strike.lasts + AFTERMATH).await;
                strike.world.machines.set_clock(other, 0);
            }
            Self::KillRunner => {
                let Some(node) = strike.node_with_longest_process(DOWN * 8).await else { return };
                strike.world.machines.strike(node, Loss::Process);
                strike.world.boot_later(node, DOWN);
            }
            Self::KillIdleHost => {
                let Ok(node) = tokio::time::timeout(RUNNER_WITHIN, strike.idle_host()).await else { return };
                strike.world.machines.strike(node, Loss::Process);
                strike.world.boot_later(node, DOWN);
            }
            Self::MuteUntilLost(target, over_ms) => mute_until_lost(strike, target, over_ms, true).await,
            Self::MuteUntilLostUnknowing(target, over_ms) => {
                mute_until_lost(strike, target, over_ms, false).await;
            }
            Self::StrikeAt { place, whom, spares, blow } => {
                strike.lay(place, whom.map(|target| strike.resolve(target)), spares, blow);
                tokio::time::sleep(strike.lasts + WAITS_LONGER).await;
                probes::remove_ambush(strike.number);
            }
        }
    }
}

impl Strike {
    /// Arms a failpoint, so that `blow` strikes this node there, or any node if it is `None`. The first `spares`
    /// passes are unharmed.
    pub(super) fn lay(&self, place: Failpoint, node: Option<Place>, spares: u32, blow: Blow) {
        let machines = Arc::downgrade(&self.world.machines);
        let blow = Box::new(move |node| {
            let Some(machines) = machines.upgrade() else { return };
            machines.oracle.tell(format!("a fault strikes node {node} at the failpoint `{}`", place.name()));
            match blow {
                Blow::Kill => machines.crash_and_restart(node, Loss::Process),
                Blow::PowerLoss => machines.crash_and_restart(node, Loss::Power),
                Blow::Panic => {
                    machines.allow_stop_and_restart(node);
                    drop(machines);
                    std::panic::panic_any(OnPurpose);
                }
            }
        });
        probes::lay(self.number, Ambush { name: place.name(), node, spares, blow });
    }

    /// The node with the process that will run for longest. Waits a while for one that will run for at least
    /// `least`.
    async fn node_with_longest_process(&self, least: Duration) -> Option<Place> {
        self.longest_process_node_among(least, |_| true).await
    }

    /// Returns the node with the process that will run for longest, among those that `is_wanted` accepts. Waits up to
    /// `RUNNER_WITHIN` for a process with at least `least` left to run, and then accepts a shorter one.
    pub(super) async fn longest_process_node_among(
        &self,
        least: Duration,
        is_wanted: impl Fn(Place) -> bool,
    ) -> Option<Place> {
        let processes = &self.world.machines.processes;
        let waits_until = Instant::now() + RUNNER_WITHIN;
        loop {
            let longest = processes.longest(&is_wanted);
            let is_long = longest.as_ref().is_some_and(|(_, time_left)| *time_left >= least);
            if is_long || Instant::now() >= waits_until {
                return longest.map(|(process, _)| process.node);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits for a node that has a workspace and no placed work.
    async fn idle_host(&self) -> Place {
        loop {
            let state = self.world.machines.oracle.committed_state();
            let mut hosts = state.records().map(|record| record.incarnation);
            let idle_host = hosts.find(|host| {
                let has_workspace = state.workspaces_of(*host).next().is_some();
                has_workspace && state.placed_under(*host).next().is_none()
            });
            if let Some(host) = idle_host {
                return host.node.0;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(super) fn set_speeds(&self, speed: &DiskSpeed) {
        let machines = &self.world.machines;
        for node in machines.net.nodes() {
            machines.disk(node).set_speed(speed.clone());
        }
    }
}

/// Mutes a node until `over_ms` after it is due to be declared lost. Unless it `can_receive`, it also receives nothing
/// at the end.
///
/// A leader can renew the lease of a node that it is about to declare lost, but only in a short moment. This
/// has an effect only if the node has work to start, which it got while the others received nothing from it.
async fn mute_until_lost(strike: Strike, target: Target, over_ms: i64, can_receive: bool) {
    let node = strike.resolve(target);
    let lost_after = strike.world.timing().owner_lost_after;
    let offset = Duration::from_millis(over_ms.unsigned_abs());
    let mute_time = if over_ms < 0 { lost_after.saturating_sub(offset) } else { lost_after + offset };
    let last_phase = Duration::from_millis(700).min(mute_time);

    let net = &strike.world.machines.net;
    net.begin(strike.number, strike.mute(node));
    tokio::time::sleep(mute_time - last_phase).await;

    // In the last phase all disks are slow, which delays the commits around the loss.
    strike.set_speeds(&disk::slow(600));
    if !can_receive {
        net.begin(strike.number, strike.isolate(node));
    }
    tokio::time::sleep(last_phase).await;
    net.end(strike.number);
    tokio::time::sleep(AFTERMATH).await;
    strike.set_speeds(&DiskSpeed::default());
}

/// Cuts the power of the next node that receives a snapshot. Only that shows whether it syncs in the right order.
async fn power_loss_at_snapshot(strike: Strike, after: Duration) {
    let Strike { world, lasts, .. } = strike;
    let (sender, mut receiving_nodes) = mpsc::unbounded_channel();
    world.machines.oracle.at_next_snapshot_step(Some(sender));
    if let Ok(Some(node)) = tokio::time::timeout(lasts, receiving_nodes.recv()).await {
        tokio::time::sleep(after).await;
        world.machines.strike(node, Loss::Power);
        world.boot_later(node, DOWN);
    }
    world.machines.oracle.at_next_snapshot_step(None);
}

/// Cuts the power of all machines at the next acknowledged write, or `after` it. Random power cuts seldom hit the
/// moment between an acknowledgement and the sync that it needs.
async fn power_loss_at_acknowledgement(strike: Strike, after: Duration) {
    strike.set_speeds(&disk::slow(400));
    let Strike { world, lasts, .. } = &strike;
    // Calls under way get their responses first. So the next acknowledgement needs a slow sync.
    tokio::time::sleep(Duration::from_millis(50)).await;

    let (sender, acknowledged) = oneshot::channel();
    let machines = Arc::downgrade(&world.machines);
    world.machines.oracle.at_next_acknowledgement(Box::new(move || {
        // Without a delay, the power is cut in the hook itself, before any other task runs.
        if after.is_zero()
            && let Some(machines) = machines.upgrade()
        {
            machines.strike_all();
        }
        // The receiver may have given up.
        let _ = sender.send(());
    }));

    let is_acknowledged = tokio::time::timeout(*lasts, acknowledged).await.is_ok();
    if is_acknowledged && !after.is_zero() {
        tokio::time::sleep(after).await;
        world.machines.strike_all();
    }

    tokio::time::sleep(DOWN).await;
    strike.set_speeds(&DiskSpeed::default());
    // Replace the hook, in case no write was acknowledged.
    world.machines.oracle.at_next_acknowledgement(Box::new(|| {}));
    world.boot_all();
}
