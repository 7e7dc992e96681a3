//! Faults at awkward moments of a change of members. Without such changes most of them have no effect.

use std::time::Duration;

use capstan_model::{
    cluster::members::{MembersCommand, Role},
    ids::NodeId,
    machine::command::Command,
};
use capstan_raft_store::peer::Channel;
use futures::future::join;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};
use tokio::time::timeout;

use super::{Blow, Fault, Kind, Strike, Target, disk, network, operator, staged};
use crate::{
    console,
    disk::{DiskSpeed, Loss},
    members_load,
    net::{Place, Rule},
};

/// A fault waits this long for a change of voters, or for a learner.
const WAITS: Duration = Duration::from_secs(15);
/// A struck node is down for this long.
const DOWN: Duration = Duration::from_millis(250);
/// The longest time of a sync while the voters change, in milliseconds.
const SYNC_MS: u64 = 400;
/// The pause between two looks for a learner.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this time no leader can regard a partitioned node as responding.
const OUTAGE_STEP: Duration = Duration::from_secs(9);
/// A cluster of one node gets this many learners before any of them votes.
const FIRST_LEARNERS: usize = 2;
/// The log gets new entries this long after a learner has received its last one.
const WORK_AFTER: Duration = Duration::from_secs(2);
/// The clock of a bootstrap node is wrong for this much longer than the fault lasts, so that the nodes report it and
/// the log gets new entries.
const AHEAD_LONGER: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum MembersFault {
    /// The leader is struck this many milliseconds after it has begun to change the voters. All disks are
    /// slow meanwhile.
    LeaderStruckInChange(u64, Blow),
    /// Once a leader changes the voters, no message from the first node reaches the second.
    OneWayInChange(Target, Target),
    /// Once a leader changes the voters, two halves cannot reach each other, but this node reaches both.
    BridgeInChange(Target),
    /// A removed node starts again on its old data; the number decides which one.
    RemovedReturns(u64),
    /// A node starts again at another address.
    Moves(Target),
    /// All nodes start again at other addresses. An operator names that of one member to the others.
    AllMove(Target),
    /// A learner reports, but receives no entries for this many milliseconds.
    LearnerFallsBehind(u64),
    /// A node and the others receive nothing from each other for this many milliseconds. Its vote may move
    /// then.
    SilentVoter(Target, u64),
    /// One node has bootstrapped the cluster, and two others join. The newer one reports, but receives no entries
    /// for the first number of milliseconds, in which its vote would be due. Once all three vote, the wall
    /// clock of the bootstrap node is ahead by the second number. Before that, it was the only clock that counted.
    Growth(u64, i64),
    /// All nodes move while the bootstrap node is still the only voter. An operator names the address of a learner,
    /// which is unreachable for this many milliseconds. By then the bootstrap node leads again, and still has to look
    /// for it.
    AllMoveBeforeVotes(u64),
    /// One of three voters is partitioned, and an operator asks another one to give up its vote. With `true`, the
    /// leader is then killed, so that the next one has had no report of the partitioned voter.
    DemotionBesideOutage(bool),
}

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| {
        let after_ms = draw.rng.random_range(1..1_000);
        members(MembersFault::LeaderStruckInChange(after_ms, staged::blow(draw)))
    }),
    Kind::new(|draw| members(MembersFault::OneWayInChange(draw.target(), draw.target()))),
    Kind::new(|draw| members(MembersFault::BridgeInChange(draw.target()))),
    Kind::new(|draw| members(MembersFault::RemovedReturns(draw.rng.random_range(0..8)))),
    Kind::new(|draw| members(MembersFault::Moves(draw.target()))),
    Kind::new(|draw| members(MembersFault::AllMove(draw.target()))),
    Kind::new(|draw| members(MembersFault::LearnerFallsBehind(draw.rng.random_range(12_000..25_000)))),
];

/// Kinds that last for longer than a minute. They need a leader that leads all the time.
pub(super) const LONG_KINDS: &[Kind] = &[Kind::new(|draw| {
    members(MembersFault::SilentVoter(draw.target(), draw.rng.random_range(62_000..75_000)))
})];

/// Kinds for a cluster that one node has bootstrapped. They need a leader that leads until the others vote.
pub(super) const GROWTH_KINDS: &[Kind] = &[Kind::new(|draw| {
    // A node has reported for ten seconds when its vote is due, and the leader checks once a second.
    let behind_ms = draw.rng.random_range(14_000..17_000);
    members(MembersFault::Growth(behind_ms, draw.rng.random_range(3_000..3_600_000)))
})];

pub(super) const MOVE_KINDS: &[Kind] =
    &[Kind::new(|draw| members(MembersFault::AllMoveBeforeVotes(draw.rng.random_range(2_000..5_000))))];

pub(super) const DEMOTION_KINDS: &[Kind] =
    &[Kind::new(|draw| members(MembersFault::DemotionBesideOutage(draw.rng.random())))];

fn members(fault: MembersFault) -> Fault {
    Fault::Members(fault)
}

impl MembersFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        match self {
            Self::LeaderStruckInChange(after_ms, blow) => {
                if strike.await_voter_change().await {
                    strike.set_speeds(&disk::slow(SYNC_MS));
                    tokio::time::sleep(Duration::from_millis(after_ms)).await;
                    let leader = strike.resolve(Target::Leader);
                    let loss = if blow == Blow::PowerLoss { Loss::Power } else { Loss::Process };
                    strike.world.machines.strike(leader, loss);
                    strike.set_speeds(&DiskSpeed::default());
                    strike.world.boot_later(leader, DOWN);
                }
            }
            Self::OneWayInChange(from, to) => {
                if strike.await_voter_change().await {
                    strike.during(strike.one_way_rule(from, to, Rule::Cut), Duration::ZERO).await;
                }
            }
            Self::BridgeInChange(target) => {
                if strike.await_voter_change().await {
                    let bridge = strike.resolve(target);
                    let others: Vec<Place> = strike.others(bridge).collect();
                    strike.during(network::split_in_halves(&others), Duration::ZERO).await;
                }
            }
            Self::RemovedReturns(which) => strike.restart_removed_node(which).await,
            Self::Moves(target) => {
                let node = strike.resolve(target);
                // The others may not have reached it yet, and would then know no address of any member.
                if !strike.is_seed(node) && !strike.world.depends_on_seed(node) {
                    strike.relocate(&[node], None);
                }
            }
            Self::AllMove(target) => {
                let machines = &strike.world.machines;
                let mut named = strike.resolve(target);
                // Members do not talk to a removed node, so its address would not help them.
                let staying = members_load::staying(&strike.world, &machines.oracle.committed_state());
                if !staying.contains(&named) {
                    named = staying.first().copied().unwrap_or(named);
                }
                let nodes: Vec<Place> = machines.net.nodes().collect();
                strike.relocate(&nodes, Some(named));
            }
            Self::AllMoveBeforeVotes(late_ms) => {
                let learner = strike.newest_learner(FIRST_LEARNERS).await;
                strike.relocate(&Vec::from_iter(strike.world.machines.net.nodes()), Some(learner));
                strike.with_rules_for(strike.isolate(learner), Duration::from_millis(late_ms)).await;
            }
            Self::LearnerFallsBehind(ms) => {
                let Ok(learner) = timeout(WAITS, strike.newest_learner(1)).await else { return };
                strike.during(strike.without_entries(learner), Duration::from_millis(ms)).await;
            }
            Self::SilentVoter(target, ms) => {
                let node = strike.resolve(target);
                strike.during(strike.isolate(node), Duration::from_millis(ms)).await;
            }
            Self::DemotionBesideOutage(kills_leader) => strike.demote_beside_outage(kills_leader).await,
            Self::Growth(behind_ms, ahead_ms) => {
                strike.delay_first_votes(Duration::from_millis(behind_ms)).await;
                strike.skew_bootstrap_clock(ahead_ms).await;
            }
        }
    }
}

impl Strike {
    /// Waits for the beginning of a change of voters. Returns whether there was one.
    async fn await_voter_change(&self) -> bool {
        timeout(WAITS, self.world.machines.oracle.next_change_of_voters()).await.is_ok()
    }

    /// Starts a removed node on its old data, and kills it again later. The others must refuse it. `which` chooses
    /// the node.
    async fn restart_removed_node(&self, which: u64) {
        let machines = &self.world.machines;
        let has_data = |node: &Place| machines.disk(*node).usage().rows > 0;
        let gone: Vec<Place> = machines.gone().into_iter().filter(has_data).collect();
        if gone.is_empty() {
            return;
        }
        let node = gone[(which % gone.len() as u64) as usize];
        capstan_model::sometimes!("a removed node starts again");
        self.world.recall(node);
        tokio::time::sleep(self.lasts + WAITS).await;
        machines.strike(node, Loss::Process);
    }

    /// Whether some node is configured with this node's address as a seed.
    fn is_seed(&self, node: Place) -> bool {
        let machines = &self.world.machines;
        let address = machines.machine(node).setup().endpoint.address.to_string();
        machines.net.nodes().any(|other| machines.machine(other).setup().seeds.contains(&address))
    }

    /// Restarts the nodes at new addresses. The others get the new address of `named` as their seed. Does nothing if
    /// several nodes have bootstrapped the cluster.
    fn relocate(&self, nodes: &[Place], named: Option<Place>) {
        // The bootstrap nodes would need a new configuration too.
        if self.world.founders() > 1 {
            return;
        }
        let machines = &self.world.machines;
        for node in nodes {
            machines.strike(*node, Loss::Process);
            let address = machines.new_address();
            machines.machine(*node).set_up(|setup| setup.endpoint.address = address);
        }

        let seed = named.map(|named| machines.machine(named).setup().endpoint.address.to_string());
        for node in nodes {
            let seeds = match &seed {
                Some(seed) if Some(*node) != named => vec![seed.clone()],
                _ => Vec::new(),
            };
            machines.machine(*node).set_up(|setup| setup.seeds = seeds);
            self.world.boot_later(*node, DOWN);
        }
    }

    /// Partitions one follower of three voters, and asks to make the other follower a learner. With `kills_leader`,
    /// the leader is then restarted. Both changes are undone at the end. Does nothing with another number of voters.
    async fn demote_beside_outage(&self, kills_leader: bool) {
        let machines = &self.world.machines;
        let leader = self.resolve(Target::Leader);
        let voters = machines.oracle.voters();
        let followers: Vec<Place> = voters.into_iter().flatten().filter(|node| *node != leader).collect();
        let [absent, demoted] = followers[..] else { return };

        machines.net.begin(self.number, self.isolate(absent));
        tokio::time::sleep(OUTAGE_STEP).await;
        self.change_role(demoted, Role::Any, Role::Learner).await;
        if kills_leader {
            machines.strike(leader, Loss::Process);
            self.world.boot_later(leader, DOWN);
        }
        tokio::time::sleep(OUTAGE_STEP).await;
        self.change_role(demoted, Role::Learner, Role::Any).await;
        machines.net.end(self.number);
    }

    /// Proposes a new role for a member. Does nothing if it has another role than `from`, or if there is no leader.
    async fn change_role(&self, node: Place, from: Role, to: Role) {
        let machines = &self.world.machines;
        let node = NodeId(node);
        let members = machines.oracle.committed_state().members;
        let has_role = members.present().any(|(id, member)| id == node && member.role == from);
        let Some(leader) = machines.leader() else { return };
        if !has_role {
            return;
        }
        let command =
            MembersCommand::SetRole { node, role: to, seen: Some(members.revision()), lose_volumes: false };
        console::propose(&self.world, leader, Command::Members(command)).await;
    }

    /// A node receives no entries and no snapshots. Its own reports get responses.
    fn without_entries(&self, node: Place) -> Vec<Rule> {
        let cut = |channel| self.others(node).map(move |other| Rule::CutChannel(other, node, channel));
        cut(Channel::Raft).chain(cut(Channel::Snapshot)).collect()
    }

    /// Withholds log entries from one of the first two learners for the time `behind`, during which both would
    /// otherwise become voters.
    async fn delay_first_votes(&self, behind: Duration) {
        let learner = self.newest_learner(FIRST_LEARNERS).await;
        self.record_step(learner, "a new node receives no entries before its vote");
        let work = async {
            // The learner only falls behind if the log grows, and all clients may be blocked on this node.
            tokio::time::sleep(WORK_AFTER).await;
            operator::start_work_on_all_nodes(&self.world).await;
        };
        join(self.during(self.without_entries(learner), behind), work).await;
    }

    /// Waits until the first learners vote. Then the wall clock of the bootstrap node is ahead for a while.
    async fn skew_bootstrap_clock(&self, ahead_ms: i64) {
        let machines = &self.world.machines;
        let are_learners_promoted =
            || matches!(&*machines.oracle.voters(), [voters] if voters.len() > FIRST_LEARNERS);
        while !are_learners_promoted() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let founder = self.resolve(Target::Node(1));
        self.record_step(founder, "the clock of a founder is wrong, and others vote");
        machines.set_clock(founder, ahead_ms);
        tokio::time::sleep(self.lasts + AHEAD_LONGER).await;
        machines.set_clock(founder, 0);
    }

    /// Waits until the cluster has admitted this many learners, and returns the newest.
    async fn newest_learner(&self, count: usize) -> Place {
        loop {
            let machines = &self.world.machines;
            let leader = machines.leader().and_then(|leader| machines.handle(leader));
            let learners = leader.map(|leader| leader.raft_members().learners).unwrap_or_default();
            let state = machines.oracle.committed_state();
            let is_admitted = |learner: &&NodeId| {
                state.nodes.contains_key(*learner) && machines.net.nodes().any(|node| node == learner.0)
            };
            let admitted: Vec<&NodeId> = learners.iter().filter(is_admitted).collect();
            if admitted.len() >= count
                && let Some(newest) = admitted.last()
            {
                return newest.0;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
