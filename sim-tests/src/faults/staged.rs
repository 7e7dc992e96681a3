//! Faults in several steps, which would come together by chance only in one run of thousands.

use std::{sync::Arc, time::Duration};

use capstan_model::ids::NodeId;
use capstan_node::actors::leader::liveness;
use capstan_raft_store::peer::Channel;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};
use tokio::sync::oneshot;

use super::{Blow, Draw, Failpoint, Fault, Kind, Strike, Target, disk, operator};
use crate::{
    disk::{DiskSpeed, Loss},
    net::{Place, Rule},
    probes::{self, Ambush},
};

/// A fault waits this long for the effect of its preparation.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(8);
/// A struck node is down for this long.
const DOWN: Duration = Duration::from_millis(250);
/// Longer than a client waits for a response.
const BEYOND_CLIENT_TIMEOUT: Duration = Duration::from_secs(6);
/// Longer than a leaving node waits until others have its work.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// A process that runs for this long is still running when its node begins to leave.
const LONG_RUN: Duration = Duration::from_secs(1);
/// The pause between two checks whether something was committed.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The number of short drains in a row.
const SHORT_DRAINS: u32 = 10;
/// A node that is unreachable for this much longer than the limit has been declared lost.
const LOST_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum StagedFault {
    /// The leader is partitioned from the other nodes, but not from clients. It is struck when it truncates the
    /// entries that only it has.
    TruncationStruck(Blow),
    /// The same, but its disk becomes slow there. This many milliseconds later it loses its power, and no
    /// sync has the new entries yet.
    TruncationOnSlowDisk(u64),
    /// The same, but it is killed at once. So its state keeps the effects of entries that were never synced.
    TruncationAppliedUnsynced,
    /// A node is partitioned until it needs a snapshot, and struck at this place while it installs it.
    InstallStruck(Target, Failpoint, Blow),
    /// A node is partitioned until it needs a snapshot. Its pieces arrive damaged with this probability.
    InstallOfDamaged(Target, f64),
    /// The others receive messages from the leader, but it receives none until its clients have given up.
    LeaderDeafened,
    /// The leader executes the commands that a node forwards, but its responses are lost. Then it refuses all
    /// commands. The slow disk of the node keeps it from seeing that they were executed.
    RefusedInDoubt(Target),
    /// A node starts again and gets work, but no leader acknowledges it. Then it is declared lost.
    NewLifeUnacknowledged(Target),
    /// The others receive nothing from a node until it is declared lost, or this many milliseconds before or
    /// after that. Then they receive its messages again, but it receives no Raft messages. So it does not
    /// learn that it was declared lost.
    HeardUnknowing(Target, i64),
    /// The others receive nothing from a node until it is declared lost, and it does not learn that. Then the
    /// leader is killed, and the next one receives messages from the node.
    HeardByNextLeader(Target),
    /// The others receive nothing from a node until this many milliseconds before it would be declared lost.
    /// Then its leader loses all Raft connections, and may still declare it lost, while the next leader
    /// receives its messages.
    JudgedByDeposed(Target, u64),
    /// The leader is killed while another node has a clock that is ahead by this many milliseconds, and does
    /// not learn the clocks of the others.
    WrongClockLeadsAlone(u64, i64),
    /// All nodes are drained for a while, so that none can run the remaining work.
    AllDrained,
    /// The follower with the process that will run for longest gets SIGTERM. Once it is committed that this
    /// node leaves, nothing that it forwards arrives. So it cannot report that its jobs have stopped.
    LeavesUnforwarded,
    /// The leader is killed, and the first node that passes this place of the next election is struck.
    ElectionStruck(Failpoint, Blow),
    /// A node starts again, and the leader that admits it is struck.
    AdmissionStruck(Target, Blow),
    /// A node is drained ten times, each time for this many milliseconds, which is less than its jobs need to
    /// stop.
    DrainedForMoments(Target, u64),
    /// The others receive nothing from a cell until its instances are to be replaced, or this many
    /// milliseconds before or after that. Then they receive its messages again. If the flag is set, the
    /// leader is killed then, and the next one finds a silent cell.
    CellSilent(Target, i64, bool),
    /// All nodes but one are drained, so that their instances find no room.
    DrainedWithoutRoom(Target),
}

/// The places of an installation.
pub(super) const INSTALLING: &[&str] =
    &["snapshot: being received", "install: not adopted", "install: not switched to", "install: not live"];

/// The places of an election.
const ELECTING: &[&str] =
    &["vote: not written", "vote: not durable", "vote: not answered", "election: won, nothing committed"];

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| staged(StagedFault::TruncationStruck(blow(draw)))),
    Kind::new(|draw| staged(StagedFault::TruncationOnSlowDisk(draw.rng.random_range(1..400)))),
    Kind::new(|draw| {
        let place = one_of(draw, INSTALLING);
        staged(StagedFault::InstallStruck(draw.target(), place, blow(draw)))
    }),
    Kind::new(|draw| staged(StagedFault::InstallOfDamaged(draw.target(), draw.rng.random_range(0.2..=1.0)))),
    Kind::new(|_| staged(StagedFault::TruncationAppliedUnsynced)),
    Kind::new(|_| staged(StagedFault::LeaderDeafened)),
    Kind::new(|draw| staged(StagedFault::RefusedInDoubt(draw.target()))),
    Kind::new(|draw| staged(StagedFault::NewLifeUnacknowledged(draw.target()))),
    Kind::new(|draw| {
        let over_ms = draw.rng.random_range(-500..2_000);
        staged(StagedFault::HeardUnknowing(draw.target(), over_ms))
    }),
    Kind::new(|draw| staged(StagedFault::HeardByNextLeader(draw.target()))),
    Kind::new(|draw| {
        let early_ms = draw.rng.random_range(0..300);
        staged(StagedFault::JudgedByDeposed(draw.target(), early_ms))
    }),
    Kind::new(|draw| {
        // Half of these are ahead by more than the time for which idempotency keys are kept.
        let ahead_ms =
            if draw.rng.random_bool(0.5) { draw.log_uniform(2e3, 9e7) } else { draw.log_uniform(9e7, 1e9) };
        staged(StagedFault::WrongClockLeadsAlone(draw.rng.random_range(0..draw.nodes), ahead_ms as i64))
    }),
    Kind::new(|_| staged(StagedFault::AllDrained)),
    Kind::new(|_| staged(StagedFault::LeavesUnforwarded)),
    Kind::new(|draw| {
        let place = one_of(draw, ELECTING);
        staged(StagedFault::ElectionStruck(place, blow(draw)))
    }),
    Kind::new(|draw| staged(StagedFault::AdmissionStruck(draw.target(), blow(draw)))),
    Kind::new(|draw| {
        let ms = draw.log_uniform(5.0, 500.0) as u64;
        staged(StagedFault::DrainedForMoments(draw.target(), ms))
    }),
    Kind::new(|draw| {
        let over_ms = draw.rng.random_range(-400..1_500);
        let kills_leader = draw.rng.random_bool(0.3);
        staged(StagedFault::CellSilent(draw.target(), over_ms, kills_leader))
    }),
    Kind::new(|draw| staged(StagedFault::DrainedWithoutRoom(draw.target()))),
];

fn truncation() -> Failpoint {
    Failpoint::named("truncation: not durable")
}

pub(super) fn one_of(draw: &mut Draw, names: &[&str]) -> Failpoint {
    Failpoint::named(names[draw.rng.random_range(0..names.len())])
}

fn staged(fault: StagedFault) -> Fault {
    Fault::Staged(fault)
}

pub(super) fn blow(draw: &mut Draw) -> Blow {
    if draw.rng.random_bool(0.5) { Blow::Kill } else { Blow::PowerLoss }
}

impl StagedFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        match self {
            Self::TruncationStruck(blow) => {
                let leader = strike.resolve(Target::Leader);
                strike.depose(leader).await;
                strike.ambush(truncation(), Some(leader), blow).await;
            }
            Self::TruncationOnSlowDisk(ms) => {
                strike.slow_after_truncation(Duration::from_millis(ms), Loss::Power).await;
            }
            Self::TruncationAppliedUnsynced => {
                strike.slow_after_truncation(POLL_INTERVAL, Loss::Process).await;
            }
            Self::InstallStruck(target, place, blow) => {
                let node = strike.resolve(target);
                strike.isolate_until_log_purged(node).await;
                strike.ambush(place, Some(node), blow).await;
            }
            Self::InstallOfDamaged(target, odds) => {
                let node = strike.resolve(target);
                strike.isolate_until_log_purged(node).await;
                strike.with_rules_for(vec![Rule::Damage(odds)], EFFECT_TIMEOUT).await;
            }
            Self::LeaderDeafened => {
                let leader = strike.resolve(Target::Leader);
                let deaf = strike.others(leader).map(|other| Rule::Cut(other, leader)).collect();
                strike.with_rules_for(deaf, BEYOND_CLIENT_TIMEOUT).await;
            }
            Self::RefusedInDoubt(target) => strike.refuse_in_doubt(target).await,
            Self::NewLifeUnacknowledged(target) => {
                let node = strike.resolve(target);
                strike.world.machines.strike(node, Loss::Process);
                tokio::time::sleep(DOWN).await;
                let no_heartbeats = strike.cut_channel_to(node, Channel::Heartbeat);
                strike.world.machines.net.begin(strike.number, no_heartbeats);
                strike.world.boot(node);
                tokio::time::sleep(strike.lasts / 2).await;
                operator::start_work_on_all_nodes(&strike.world).await;
                strike.with_rules_for(strike.isolate(node), strike.lost_after() + LOST_WITHIN).await;
            }
            Self::HeardUnknowing(target, over_ms) => strike.unmute_around_loss(target, over_ms, false).await,
            Self::HeardByNextLeader(target) => strike.unmute_around_loss(target, 1_500, true).await,
            Self::JudgedByDeposed(target, early_ms) => {
                strike.let_deposed_leader_declare_lost(target, Duration::from_millis(early_ms)).await;
            }
            Self::WrongClockLeadsAlone(which, ahead_ms) => {
                let leader = strike.resolve(Target::Leader);
                let alone = strike.resolve(Target::Follower(which));
                let machines = &strike.world.machines;
                machines.set_clock(alone, ahead_ms);
                machines.net.begin(strike.number, strike.cut_channel_to(alone, Channel::Heartbeat));
                machines.strike(leader, Loss::Process);
                strike.world.boot_later(leader, 8 * DOWN);
                tokio::time::sleep(strike.lasts).await;
                machines.net.end(strike.number);
                machines.set_clock(alone, 0);
            }
            Self::DrainedForMoments(target, ms) => {
                let node = strike.resolve(target);
                for _ in 0..SHORT_DRAINS {
                    operator::set_drained(&strike.world, node, true).await;
                    tokio::time::sleep(Duration::from_millis(ms)).await;
                    operator::set_drained(&strike.world, node, false).await;
                    tokio::time::sleep(Duration::from_millis(5 * ms)).await;
                }
            }
            Self::AllDrained => {
                for node in strike.world.machines.net.nodes() {
                    operator::set_drained(&strike.world, node, true).await;
                }
                tokio::time::sleep(strike.lasts).await;
                for node in strike.world.machines.net.nodes() {
                    operator::set_drained(&strike.world, node, false).await;
                }
            }
            Self::CellSilent(target, over_ms, kills_leader) => {
                let node = strike.resolve(target);
                let silent_after = liveness::cell_silent_after(strike.world.timing());
                let offset = Duration::from_millis(over_ms.unsigned_abs());
                let mute_time =
                    if over_ms < 0 { silent_after.saturating_sub(offset) } else { silent_after + offset };
                strike.with_rules_for(strike.mute(node), mute_time).await;
                if kills_leader {
                    let leader = strike.resolve(Target::Leader);
                    strike.world.machines.strike(leader, Loss::Process);
                    strike.world.boot_later(leader, DOWN);
                }
            }
            Self::DrainedWithoutRoom(target) => {
                let spared = strike.resolve(target);
                for node in strike.others(spared) {
                    operator::set_drained(&strike.world, node, true).await;
                }
                tokio::time::sleep(strike.lasts + EFFECT_TIMEOUT).await;
                for node in strike.others(spared) {
                    operator::set_drained(&strike.world, node, false).await;
                }
            }
            Self::LeavesUnforwarded => strike.leave_unforwarded().await,
            Self::ElectionStruck(place, blow) => {
                strike.restart_and_strike_at(Target::Leader, place, blow).await;
            }
            Self::AdmissionStruck(target, blow) => {
                strike.restart_and_strike_at(target, Failpoint::named("admission: committed"), blow).await;
            }
        }
    }
}

impl Strike {
    fn lost_after(&self) -> Duration {
        self.world.timing().owner_lost_after
    }

    /// Applies rules for a while.
    pub(super) async fn with_rules_for(&self, rules: Vec<Rule>, lasts: Duration) {
        let net = &self.world.machines.net;
        net.begin(self.number, rules);
        tokio::time::sleep(lasts).await;
        net.end(self.number);
    }

    /// A node receives nothing on one kind of connection.
    pub(super) fn cut_channel_to(&self, node: Place, channel: Channel) -> Vec<Rule> {
        self.others(node).map(|other| Rule::CutChannel(other, node, channel)).collect()
    }

    /// Isolates a leader for long enough that another node is elected. Meanwhile it gets a write, which reaches only
    /// its own log.
    async fn depose(&self, leader: Place) {
        let timing = self.world.timing();
        // The fault sends its own write, because all clients may be waiting for other nodes.
        let strike = self.clone();
        drop(tokio::task::spawn_local(async move { strike.write_and_read(leader, &[]).await }));
        self.with_rules_for(self.isolate(leader), 3 * timing.election_max + self.lasts / 4).await;
    }

    /// Cuts a node off for so long that the others may have purged the entries that it lacks.
    async fn isolate_until_log_purged(&self, node: Place) {
        let away = self.world.timing().snapshot_every.min(EFFECT_TIMEOUT) + self.lasts;
        self.with_rules_for(self.isolate(node), away).await;
    }

    /// Mutes a node until `early` before it would be declared lost, and then cuts the Raft connections of the leader.
    /// That leader may still declare the node lost, while the next one receives its messages. This must have no
    /// effect.
    async fn let_deposed_leader_declare_lost(&self, target: Target, early: Duration) {
        let node = self.resolve(target);
        let leader = self.resolve(Target::Leader);
        if node == leader {
            return;
        }
        let timing = self.world.timing();
        let net = &self.world.machines.net;
        self.with_rules_for(self.mute(node), timing.owner_lost_after.saturating_sub(early)).await;

        let both_ways = |other| {
            let cut = |from, to| Rule::CutChannel(from, to, Channel::Raft);
            [cut(leader, other), cut(other, leader)]
        };
        let leader_cut: Vec<Rule> = self.others(leader).flat_map(both_ways).collect();
        net.begin(self.number, [self.mute(node), leader_cut.clone()].concat());
        tokio::time::sleep(early + timing.ack_age_max).await;

        // The node can be heard again, while the old leader stays cut off.
        net.begin(self.number, leader_cut);
        operator::start_work_on_all_nodes(&self.world).await;
        tokio::time::sleep(3 * timing.election_max).await;
        net.end(self.number);
    }

    /// Makes a busy follower leave, and drops all that it forwards once that is committed.
    async fn leave_unforwarded(&self) {
        operator::start_work_on_all_nodes(&self.world).await;
        let leader = self.resolve(Target::Leader);
        let machines = &self.world.machines;
        let is_follower = |node| node != leader && !machines.is_worker(node);
        let Some(node) = self.longest_process_node_among(LONG_RUN, is_follower).await else { return };

        let is_leaving = || {
            let record = machines.oracle.committed_state().nodes.get(&NodeId(node)).cloned();
            record.is_some_and(|record| record.leaving)
        };
        let leave_task = tokio::task::spawn_local(operator::leave(self.clone(), node));
        let leave_committed = async {
            while !is_leaving() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(DOWN * 8, leave_committed).await.is_ok() {
            let cut = self.others(node).map(|other| Rule::CutChannel(node, other, Channel::Forward));
            machines.net.begin(self.number, cut.collect());
            // The wait is limited, because the node may crash before it has left.
            let _ = tokio::time::timeout(LEAVE_TIMEOUT, leave_task).await;
            machines.net.end(self.number);
        }
    }

    /// Kills a node and restarts it. Then crashes the first node that reaches the failpoint `place`.
    async fn restart_and_strike_at(&self, target: Target, place: Failpoint, blow: Blow) {
        let node = self.resolve(target);
        self.world.machines.strike(node, Loss::Process);
        self.world.boot_later(node, DOWN);
        self.ambush(place, None, blow).await;
    }

    /// Arms the failpoint `place` for a while, so that `blow` crashes `node` there, or any node if `node` is `None`.
    async fn ambush(&self, place: Failpoint, node: Option<Place>, blow: Blow) {
        self.lay(place, node, 0, blow);
        tokio::time::sleep(EFFECT_TIMEOUT).await;
        probes::remove_ambush(self.number);
    }

    /// Deposes the leader, and slows its disk down when it truncates its log. Crashes it `after` that moment.
    async fn slow_after_truncation(&self, after: Duration, loss: Loss) {
        let leader = self.resolve(Target::Leader);
        let (sender, truncated) = oneshot::channel();
        let machines = Arc::downgrade(&self.world.machines);
        let slow_down_disk = Box::new(move |node| {
            if let Some(machines) = machines.upgrade() {
                machines.disk(node).set_speed(disk::slow(4_000));
            }
            // The receiver may have given up.
            let _ = sender.send(());
        });

        self.depose(leader).await;
        let name = truncation().name();
        probes::lay(self.number, Ambush { name, node: Some(leader), spares: 0, blow: slow_down_disk });
        if tokio::time::timeout(EFFECT_TIMEOUT, truncated).await.is_ok() {
            tokio::time::sleep(after).await;
            self.world.machines.strike(leader, loss);
            self.world.boot_later(leader, DOWN);
        }
        probes::remove_ambush(self.number);
        self.world.machines.disk(leader).set_speed(DiskSpeed::default());
    }

    /// Drops the responses to the commands that a node forwards, and then fills the disk of the leader, so that it
    /// refuses them. The node must not conclude that nothing happened.
    async fn refuse_in_doubt(&self, target: Target) {
        let node = self.resolve(target);
        let leader = self.resolve(Target::Leader);
        if node == leader {
            return;
        }
        let machines = &self.world.machines;
        // A slow disk keeps the node from seeing that its commands were executed.
        machines.disk(node).set_speed(disk::slow(6_000));
        self.with_rules_for(self.cut_channel_to(node, Channel::Forward), Duration::from_millis(1_200)).await;
        machines.disk(leader).set_room(Some(10_000));
        tokio::time::sleep(BEYOND_CLIENT_TIMEOUT).await;
        machines.disk(leader).set_room(None);
        machines.disk(node).set_speed(DiskSpeed::default());
        self.check_stopped_writing(leader);
    }

    /// Mutes a node until `over_ms` after it is due to be declared lost. Then it can renew its lease, but receives no
    /// Raft messages, so it does not learn of its loss. With `leader_dies`, the leader is killed at that moment.
    async fn unmute_around_loss(&self, target: Target, over_ms: i64, leader_dies: bool) {
        const CUT_BEFORE_LOSS: Duration = Duration::from_millis(600);
        let node = self.resolve(target);
        let net = &self.world.machines.net;
        self.with_rules_for(self.mute(node), self.lost_after().saturating_sub(CUT_BEFORE_LOSS)).await;

        // The node can run something afterwards only if it gets the work while it is mute.
        self.set_speeds(&disk::slow(1_000));
        let world = self.world.clone();
        drop(tokio::task::spawn_local(async move { operator::start_work_on_all_nodes(&world).await }));
        let raft_cut = self.cut_channel_to(node, Channel::Raft);
        net.begin(self.number, [self.mute(node), raft_cut.clone()].concat());
        let over = Duration::from_millis(over_ms.unsigned_abs());
        let until_unmuted =
            if over_ms < 0 { CUT_BEFORE_LOSS.saturating_sub(over) } else { CUT_BEFORE_LOSS + over };
        tokio::time::sleep(until_unmuted).await;

        if leader_dies {
            let leader = self.resolve(Target::Leader);
            self.world.machines.strike(leader, Loss::Process);
            self.world.boot_later(leader, DOWN);
        }
        net.begin(self.number, raft_cut);
        tokio::time::sleep(LOST_WITHIN).await;
        net.end(self.number);
        self.set_speeds(&DiskSpeed::default());
    }
}
