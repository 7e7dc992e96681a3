//! Operators that change the members of the cluster: machines join, leave and are replaced, votes and
//! leadership move.
//!
//! The load needs a cluster with members, so it begins after the raise of the version. `joining.rs` lets a
//! machine join, with the mishaps of that moment. `caretaker.rs` finishes removals, and switches removed
//! machines off. `settling.rs` checks the members and voters of a healed cluster.
//!
//! `members_are_unique.rs` in the model, and `votes_move_by_rule.rs` and `voters_have_caught_up.rs` in
//! `invariants/` check the results.

mod caretaker;
pub(crate) mod joining;
mod settling;

use std::{cell::Cell, collections::BTreeSet, rc::Rc, time::Duration};

use capstan_model::{
    cluster::{
        members::{InvitationId, Invite, JoinToken, MembersCommand, Role},
        settings::Setting,
    },
    ids::NodeId,
    machine::{command::Command, reply::Reply, state::State, versions},
    sometimes,
};
use futures::future::join;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};

pub(crate) use self::{caretaker::finish_removals, settling::settle};
use crate::{console, disk::Loss, net::Place, world::World};

/// At least this many members stay. Of three voters, one may be down.
const STAYING_MIN: usize = 3;
/// The numbers of voters that operators want.
const VOTERS: [u32; 4] = [3, 3, 5, 7];
/// Here the vote of an unreachable node moves after the shortest legal time, in minutes.
const SILENT_AFTER: (&str, &str) = ("voter_silent_minutes", "1");
/// The usual probability that a machine joins as a lasting learner.
pub(crate) const LEARNER_ODDS: f64 = 0.15;
/// A replaced node is removed at the latest after this time, even if no other node has its vote yet.
const REPLACED_WITHIN: Duration = Duration::from_secs(40);
/// The pause between two polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The load of the operators.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MembersLoad {
    pub operators: u64,
    /// The longest pause between two changes of an operator.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// Machines join until there are this many.
    pub machines_max: u64,
    /// The probability that something happens to a machine while it joins.
    pub mishap_odds: f64,
    /// The probability that a machine joins as a lasting learner.
    #[serde(default)]
    pub learner_odds: f64,
    /// Whether the operators only add machines.
    pub is_calm: bool,
}

impl MembersLoad {
    /// One run in fifteen has such operators.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        if rng.random_ratio(1, 15) { Self::draw_some(&mut rng) } else { Self::default() }
    }

    pub(crate) fn draw_some(rng: &mut SmallRng) -> Self {
        Self {
            operators: rng.random_range(1..=2),
            think_max: Duration::from_millis(1_000 << rng.random_range(0..3)),
            machines_max: rng.random_range(4..=7),
            mishap_odds: if rng.random_bool(0.5) { 0.0 } else { rng.random_range(0.1..0.4) },
            learner_odds: LEARNER_ODDS,
            is_calm: false,
        }
    }

    pub fn is_on(&self) -> bool {
        self.operators > 0
    }
}

/// One operator.
pub(crate) struct Operator {
    world: World,
    load: MembersLoad,
    rng: SmallRng,
    /// Whether a machine was lost and not replaced yet. Another loss could cost the majority.
    is_one_lost: Rc<Cell<bool>>,
}

/// The operators of a run. Their choices follow from the seed.
pub(crate) fn operators(world: &World, load: &MembersLoad, seed: u64) -> Vec<Operator> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let is_one_lost = Rc::<Cell<bool>>::default();
    let operator = |_| Operator {
        world: world.clone(),
        load: load.clone(),
        rng: SmallRng::seed_from_u64(rng.random()),
        is_one_lost: Rc::clone(&is_one_lost),
    };
    (0..load.operators).map(operator).collect()
}

/// The nodes that are members, are not about to leave, and have a machine.
pub(crate) fn staying(world: &World, state: &State) -> Vec<Place> {
    let stays = |node: &Place| {
        let mut present = state.members.present();
        present.any(|(id, member)| id.0 == *node && member.role != Role::Leaving)
    };
    world.machines.net.nodes().filter(stays).collect()
}

/// Makes a node leave, if the members are still those of this revision.
fn leave(node: Place, seen: u64) -> MembersCommand {
    MembersCommand::SetRole { node: NodeId(node), role: Role::Leaving, seen: Some(seen), lose_volumes: false }
}

impl Operator {
    /// Makes random membership changes at random times, until the future is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=self.load.think_max)).await;
            let state = self.world.machines.oracle.committed_state();
            if state.version() < versions::MEMBERS {
                continue;
            }
            self.shorten_voter_timeout(&state).await;
            let staying = staying(&self.world, &state);
            let is_full = staying.len() as u64 >= self.load.machines_max;
            match self.rng.random_range(0..24) {
                _ if staying.len() < STAYING_MIN => self.add_machine(None).await,
                _ if self.load.is_calm => {
                    if !is_full {
                        self.add_machine(None).await;
                    }
                }
                0..7 if !is_full => self.add_machine(None).await,
                0..3 => self.let_leave(&state, &staying).await,
                3..5 => self.let_two_leave(&state, &staying).await,
                7..10 => self.replace(&staying).await,
                10..13 => self.choose_voters().await,
                13..15 => self.change_role(&state, &staying).await,
                15..18 => self.choose_leader(&staying).await,
                18 => self.invite_and_withdraw().await,
                19..21 => self.let_removed_join(&state).await,
                _ => self.let_leave(&state, &staying).await,
            }
        }
    }

    fn has_mishaps(&self) -> bool {
        self.load.mishap_odds > 0.0
    }

    /// Proposes a command through any node.
    async fn propose(&mut self, command: MembersCommand) -> Option<Reply> {
        let through = self.world.machines.net.any(&mut self.rng);
        let proposed = console::propose(&self.world, through, Command::Members(command)).await?;
        Some(proposed.ok()?.reply)
    }

    /// Changes a setting through any node.
    async fn set(&mut self, name: &str, value: &str) {
        let setting = Setting::parse(name, value).expect("a legal value");
        let through = self.world.machines.net.any(&mut self.rng);
        // The outcome is ignored, because another operator may change the setting again anyway.
        console::propose(&self.world, through, Command::SetSetting(setting)).await;
    }

    /// Invites a machine. `None` if the invitation is not known to be committed.
    async fn invite(&mut self, replaces: Option<Place>) -> Option<JoinToken> {
        let machines = &self.world.machines;
        let nodes: Vec<Place> = machines.net.nodes().collect();
        let named = nodes.sample(&mut self.rng, 3);
        let addresses = named.map(|node| machines.machine(*node).setup().endpoint.address.to_string());
        let addresses = addresses.collect();
        let id = InvitationId(self.rng.random());
        let secret = self.rng.random();
        let token = JoinToken { id, secret, addresses, is_worker: false };
        let invite = Invite {
            id,
            hash: token.hash(),
            lifetime_secs: self.rng.random_range(60..=600),
            // A machine that loses its disk needs another use.
            uses: if self.has_mishaps() { 2 } else { 1 },
            learner: replaces.is_none() && self.rng.random_bool(self.load.learner_odds),
            replaces: replaces.map(NodeId),
        };
        let reply = self.propose(MembersCommand::Invite(invite)).await?;
        if reply.is_ok() { Some(token) } else { None }
    }

    /// Lets a new machine join. Sometimes another one tries the same token.
    async fn add_machine(&mut self, replaces: Option<Place>) {
        let Some(token) = self.invite(replaces).await else { return };
        let odds = self.load.mishap_odds;
        let has_joined = joining::join(&self.world, &mut self.rng, &token, odds).await;
        if has_joined && !self.has_mishaps() && self.rng.random_bool(0.3) {
            joining::join_with_invalid_token(&self.world, &mut self.rng, &token).await;
        }
    }

    /// Makes a node hand over its work and its vote. The leader removes it then.
    async fn let_leave(&mut self, state: &State, staying: &[Place]) {
        if staying.len() <= STAYING_MIN || self.is_one_lost.get() {
            return;
        }
        // Removing the newest node tests that its id is not given to the next node that joins.
        let takes_newest = self.rng.random_bool(0.5);
        let chosen = if takes_newest { staying.last() } else { staying.choose(&mut self.rng) };
        let node = *chosen.expect("there are some");
        self.propose(leave(node, state.members.revision())).await;
    }

    /// Two operators let one node leave each, and see the same members. At most one may succeed.
    async fn let_two_leave(&mut self, state: &State, staying: &[Place]) {
        if staying.len() <= STAYING_MIN || self.is_one_lost.get() {
            return;
        }
        let seen = state.members.revision();
        let both: Vec<Place> = staying.sample(&mut self.rng, 2).copied().collect();
        let [first, second] = [0, 1].map(|number| Command::Members(leave(both[number], seen)));
        let [first_via, second_via] = [0, 1].map(|_| self.world.machines.net.any(&mut self.rng));
        let world = &self.world;
        join(console::propose(world, first_via, first), console::propose(world, second_via, second)).await;
        sometimes!("two operators let a node leave at the same time");
    }

    /// Destroys a random machine with its disk, if the cluster can spare it, and adds a replacement. Waits a limited
    /// time for the vote to move, and then removes the lost member.
    async fn replace(&mut self, staying: &[Place]) {
        let node = *staying.choose(&mut self.rng).expect("there are some");
        if staying.len() <= STAYING_MIN || self.is_one_lost.get() || !self.may_lose(node) {
            return;
        }

        self.is_one_lost.set(true);
        let machines = &self.world.machines;
        machines.mark_damaged_for_good(node);
        machines.strike(node, Loss::Power);
        machines.disk(node).wipe();
        machines.remove_from_world(node);
        self.add_machine(Some(node)).await;

        let still_votes = || self.world.machines.oracle.voters().iter().any(|voters| voters.contains(&node));
        let moved = async {
            while still_votes() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let has_moved = tokio::time::timeout(REPLACED_WITHIN, moved).await.is_ok();
        sometimes!("the vote of a lost node moves to the machine that replaces it", has_moved);

        while !caretaker::remove_lost(&self.world, node).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.is_one_lost.set(false);
    }

    /// Whether a majority of the voters would remain without this node. Returns false during a membership change,
    /// because the next majority is unknown. A change may be only in the logs of some voters, so all voters must be up
    /// and agree with the committed membership.
    fn may_lose(&self, node: Place) -> bool {
        let machines = &self.world.machines;
        let committed = machines.oracle.voters();
        let [voters] = &committed[..] else { return false };
        let unchanged = [voters.iter().copied().map(NodeId).collect::<BTreeSet<_>>()];
        let is_changing = voters.iter().any(|voter| {
            machines.handle(*voter).is_none_or(|handle| handle.raft_members().voters != unchanged)
        });
        let exists = |voter: Place| machines.net.nodes().any(|place| place == voter);
        let remaining = voters.iter().filter(|voter| **voter != node && exists(**voter));
        // The node may be the only one whose new address the others know.
        let has_unknown_address = voters.iter().any(|voter| self.world.depends_on_seed(*voter));
        !is_changing && !has_unknown_address && 2 * remaining.count() > voters.len()
    }

    /// Sets a random target number of voters, unless a lost machine still waits for its replacement.
    async fn choose_voters(&mut self) {
        if !self.is_one_lost.get() {
            let voters = VOTERS[self.rng.random_range(0..VOTERS.len())];
            self.set("voters", &voters.to_string()).await;
        }
    }

    async fn shorten_voter_timeout(&mut self, state: &State) {
        let (name, minutes) = SILENT_AFTER;
        let settings = state.settings.all();
        if settings.iter().any(|setting| setting.name() == name && setting.value() != minutes) {
            self.set(name, minutes).await;
        }
    }

    /// Makes a node a lasting learner, or lets it vote again.
    async fn change_role(&mut self, state: &State, staying: &[Place]) {
        let node = NodeId(*staying.choose(&mut self.rng).expect("there are some"));
        let voting = state.members.present().filter(|(_, member)| member.role == Role::Any).count();
        let is_learner =
            state.members.present().any(|(id, member)| id == node && member.role == Role::Learner);
        let can_spare_voter = voting > STAYING_MIN && !self.is_one_lost.get();
        if is_learner || can_spare_voter {
            let role = if is_learner { Role::Any } else { Role::Learner };
            let seen = Some(state.members.revision());
            self.propose(MembersCommand::SetRole { node, role, seen, lose_volumes: false }).await;
        }
    }

    /// Asks any node to let another one lead.
    async fn choose_leader(&mut self, staying: &[Place]) {
        let node = NodeId(*staying.choose(&mut self.rng).expect("there are some"));
        let through = self.world.machines.net.any(&mut self.rng);
        let asked = console::at(&self.world, through, move |handle| async move { handle.lead(node).await });
        let is_asked = matches!(asked.await, Some(Ok(())));
        sometimes!("an operator chooses the leader", is_asked);
    }

    /// Withdraws an invitation. No machine may join with it any more.
    async fn invite_and_withdraw(&mut self) {
        let Some(token) = self.invite(None).await else { return };
        if matches!(self.propose(MembersCommand::Withdraw { id: token.id }).await, Some(Ok(_))) {
            joining::join_with_invalid_token(&self.world, &mut self.rng, &token).await;
        }
    }

    /// A removed node asks to join again, with the same key. The cluster must refuse it.
    async fn let_removed_join(&mut self, state: &State) {
        let gone = self.world.machines.gone();
        let removed: Vec<Place> =
            state.members.removed().map(|(node, _)| node.0).filter(|node| gone.contains(node)).collect();
        let Some(node) = removed.choose(&mut self.rng).copied() else { return };
        let Some(token) = self.invite(None).await else { return };
        let endpoint = self.world.machines.machine(node).setup().endpoint;
        joining::join_removed(&self.world, &token, &endpoint).await;
    }
}
