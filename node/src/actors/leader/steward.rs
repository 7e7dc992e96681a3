//! The leader's steward: raises the cluster version, and adapts Raft's membership to the members in State.
//!
//! The model decides about both: [`versions::next`] and [`plan()`]. The actor executes one step at a time,
//! and checks again a second later. So it need not remember a step that failed, or that an earlier leader left
//! unfinished. It also forgets the workers that [`workers::to_forget`] lists.
//!
//! A removed node can no longer say when its processes have ended, and kills those that need long. So the steward
//! removes a node only after they have ended.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message};
use capstan_model::{
    auth::{AuthCommand, token::TokenId},
    cluster::{
        members::{
            MembersCommand, Raise, Role,
            plan::{MembershipChange, MembershipObstacle, RaftMembers, plan},
        },
        workers::{self, WorkersCommand},
    },
    ids::NodeId,
    machine::{command::Command, rejection::Rejection, state::State, versions},
    time::Timestamp,
};
use capstan_raft_store::handle::{ChangeError, LeadError, ProposeError, ProposeOptions};
use futures::future::join_all;

use crate::{actors::Tools, work::jobs::lrp};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A new cluster is bootstrapped just after its first election, and its users wait for the newest version.
const EARLY_POLLS: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(80), Duration::from_millis(300)];
/// A younger cluster raises its version without a backup, because it has hardly any data yet.
const NEW_FOR: Duration = Duration::from_secs(600);

/// A message to the steward, the leader's Raft membership controller.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum StewardMessage {
    /// The last step is done, or has failed.
    Stepped,
    /// This node no longer leads.
    TermEnded,
}

/// The membership controller. All its knowledge comes from State, Raft and the heartbeats.
pub struct Steward {
    term: u64,
    tools: Tools,
    is_busy: bool,
    /// The reason in the last line of the log.
    blocked: Option<MembershipObstacle>,
}

/// One step.
enum Work {
    Raise(Raise),
    /// A step that was planned for this membership of Raft.
    Change(RaftMembers, MembershipChange),
    /// Revokes the token of a removed node.
    Revoke(TokenId),
    ForgetWorkers,
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum StewardError {
    Propose(#[from] ProposeError),
    Rejected(#[from] Rejection),
    Lead(#[from] LeadError),
    Change(#[from] ChangeError),
}

impl Steward {
    pub fn new(term: u64, tools: Tools) -> Self {
        Self { term, tools, is_busy: false, blocked: None }
    }

    /// Executes the next step in the background, and forgets the workers that are due. Does nothing while a step runs.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        if self.is_busy {
            return;
        }
        let has_workers_to_forget = self.has_workers_to_forget();
        let mut due = Vec::from_iter(self.next_work());
        if has_workers_to_forget {
            due.push(Work::ForgetWorkers);
        }
        if due.is_empty() {
            return;
        }
        self.is_busy = true;
        let term = self.term;
        let tools = self.tools.clone();
        let actor = ctx.address();
        let alarm = self.tools.alarm.clone();
        actix::spawn(async move {
            let _alarm = alarm;
            for work in due {
                if let Err(error) = work.execute(term, &tools).await {
                    tracing::debug!(%error, "a membership change failed: retrying");
                }
            }
            // The actor may have stopped.
            let _ = actor.send(StewardMessage::Stepped).await;
        });
    }

    /// Whether a worker is due to be forgotten. Log time does not move in an idle cluster, so the wall clock decides.
    /// Apply checks again.
    fn has_workers_to_forget(&self) -> bool {
        let view = self.tools.cluster.view();
        workers::to_forget(view.state(), self.tools.clock.wall()).next().is_some()
    }

    /// Chooses the next step: a raise of the version, or else the revocation of a removed node's token, or else a
    /// membership change. If that is blocked, logs the reason once.
    fn next_work(&mut self) -> Option<Work> {
        let cluster = &self.tools.cluster;
        let view = cluster.view();
        let raft = cluster.raft_members();
        let state = view.state();
        if let Some(raise) = self.due_raise(state, &raft) {
            return Some(Work::Raise(raise));
        }
        if let Some(token) = token_of_removed(state) {
            return Some(Work::Revoke(token));
        }
        let step = match plan(state, cluster.node_id(), &raft, &cluster.seen_members()) {
            Ok(step) => {
                self.blocked = None;
                step?
            }
            Err(blocked) => {
                if self.blocked.as_ref() != Some(&blocked) {
                    tracing::info!(reason = %blocked, "the voters stay as they are for now");
                }
                self.blocked = Some(blocked);
                return None;
            }
        };
        Some(Work::Change(raft, step))
    }

    /// Returns the raise to the next cluster version, if it is due, the voters' keys are known, and no backup is
    /// pending.
    fn due_raise(&self, state: &State, raft: &RaftMembers) -> Option<Raise> {
        let cluster = &self.tools.cluster;
        let now = self.tools.clock.wall();
        // Before the bootstrap there is nothing to raise.
        state.cluster?;
        let next = cluster.upgrade()?;
        let is_due = next.missing.is_empty() && next.at.is_some_and(|at| at <= now);
        // After the raise, the cluster refuses nodes whose keys it does not know.
        let mut keys = cluster.keys();
        let is_left_out = |node: &NodeId| next.without.contains(node);
        keys.retain(|node, _| !is_left_out(node));
        let mut voters = raft.voters.iter().flatten();
        let has_keys = voters.all(|voter| keys.contains_key(voter) || is_left_out(voter));
        let mut may_raise = is_due && has_keys;
        capstan_model::mutant!("raise-not-checked", may_raise = true);
        if !may_raise || next.to > versions::NEWEST || !self.has_backup_if_needed(state, now) {
            return None;
        }
        let needs_authority = state.members.authority().is_none();
        let predates_members = state.version() < versions::MEMBERS;
        Some(Raise {
            to: next.to,
            keys: keys.into_iter().collect(),
            authority: needs_authority.then(|| Box::new(self.tools.authorities.make(None, now))),
            plain_http: if predates_members { self.tools.plain_http } else { state.settings.plain_http() },
        })
    }

    /// Whether the raise need not wait for a backup of this node.
    fn has_backup_if_needed(&self, state: &State, now: Timestamp) -> bool {
        let is_new = state.cluster.is_some_and(|cluster| now.since(cluster.founded_at) < NEW_FOR);
        is_new || self.tools.backup_first.as_ref().is_none_or(|backup| backup.is_made())
    }
}

/// A token that a node had made for its jobs before it was removed.
fn token_of_removed(state: &State) -> Option<TokenId> {
    let mut tokens = state.auth.tokens();
    tokens.find(|token| lrp::node_of(token).is_some_and(|node| state.is_gone(node))).map(|token| token.id)
}

impl Work {
    /// Executes this step. Removes no node while it is still stopping its processes. An error is only for the log,
    /// because the next poll decides again.
    async fn execute(self, term: u64, tools: &Tools) -> Result<(), StewardError> {
        let cluster = &tools.cluster;
        match self {
            Self::Raise(raise) => {
                let version = raise.to;
                cluster.raise(term, raise).await?;
                tracing::info!(version, "raised the cluster version: older binaries can no longer join");
                Ok(())
            }
            Self::Change(raft, step) => {
                match &step {
                    MembershipChange::HandLeadershipTo(node) => cluster.lead(*node).await?,
                    MembershipChange::Dismiss(node) => {
                        let leave = MembersCommand::SetRole {
                            node: *node,
                            role: Role::Leaving,
                            seen: None,
                            lose_volumes: false,
                        };
                        propose(tools, Command::Members(leave)).await?;
                    }
                    MembershipChange::Forget(node) => {
                        if is_any_stopping_work(tools, vec![*node]).await {
                            return Ok(());
                        }
                        let by = Arc::from("");
                        let remove =
                            MembersCommand::Remove { node: *node, seen: None, by, lose_volumes: false };
                        propose(tools, Command::Members(remove)).await?;
                    }
                    MembershipChange::Finish
                    | MembershipChange::AddLearners(_)
                    | MembershipChange::SetVoters(_)
                    | MembershipChange::Drop(_) => cluster.change_members(&raft, &step).await?,
                }
                tracing::info!("{}", describe_change(&step));
                Ok(())
            }
            Self::ForgetWorkers => {
                // The command forgets all that are due.
                let due = workers::to_forget(cluster.view().state(), tools.clock.wall()).collect();
                if is_any_stopping_work(tools, due).await {
                    return Ok(());
                }
                propose(tools, Command::Workers(WorkersCommand::Forget)).await
            }
            Self::Revoke(id) => propose(tools, Command::Auth(AuthCommand::RevokeToken { id })).await,
        }
    }
}

/// Whether one of these nodes is still stopping processes, or has yet to say so.
async fn is_any_stopping_work(tools: &Tools, nodes: Vec<NodeId>) -> bool {
    let Some(api) = tools.api.get() else { return false };
    join_all(nodes.into_iter().map(|node| api.is_stopping_work(node))).await.contains(&true)
}

async fn propose(tools: &Tools, command: Command) -> Result<(), StewardError> {
    tools.cluster.propose(command, ProposeOptions::progress()).await?.reply?;
    Ok(())
}

/// A line for the log.
fn describe_change(step: &MembershipChange) -> String {
    let list =
        |nodes: &BTreeSet<NodeId>| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match step {
        MembershipChange::Finish => {
            "completed a change of voters that an earlier leader had begun".to_owned()
        }
        MembershipChange::AddLearners(nodes) => format!("copying the data to new nodes: {}", list(nodes)),
        MembershipChange::SetVoters(nodes) => format!("changed the voters to {}", list(nodes)),
        MembershipChange::Drop(nodes) => format!("ended the replication to removed nodes: {}", list(nodes)),
        MembershipChange::HandLeadershipTo(node) => {
            format!("asked node {node} to lead, because this one is to lose its vote")
        }
        MembershipChange::Dismiss(node) => {
            format!("node {node} was replaced: asked it to hand over its work and to leave")
        }
        MembershipChange::Forget(node) => format!("removed node {node} from the cluster"),
    }
}

impl Actor for Steward {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.reconcile(ctx);
        ctx.run_interval(POLL_INTERVAL, Self::reconcile);
        // A new cluster starts at the first version, and its users wait for the newest one, so poll sooner.
        if self.tools.cluster.view().state().version() == versions::FIRST {
            for after in EARLY_POLLS {
                ctx.run_later(after, Self::reconcile);
            }
        }
    }
}

impl Handler<StewardMessage> for Steward {
    type Result = ();

    fn handle(&mut self, message: StewardMessage, ctx: &mut Self::Context) {
        match message {
            StewardMessage::Stepped => self.is_busy = false,
            StewardMessage::TermEnded => ctx.stop(),
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        auth::{CreateToken, token::SecretHash},
        cluster::{members::KeyHash, settings::PlainHttp},
        ids::{ClusterId, CommandId, DiskId, Incarnation},
        machine::{
            apply::apply,
            command::{Act, EncodedCommand, Entry, NodeJoined},
        },
    };

    use super::*;

    const fn incarnation(node: u64) -> Incarnation {
        Incarnation { node: NodeId(node), boot: 1, nonce: 7 }
    }

    fn commit(state: &mut State, command: Command) {
        let index = state.index() + 1;
        let id = CommandId { incarnation: incarnation(1), seq: index };
        let commands = vec![EncodedCommand::new(id, None, command).expect("small")];
        let entry = Entry::V1 { time: Timestamp(index), settled: vec![], commands };
        let applied = apply(state, index, &entry);
        assert!(applied.replies.iter().all(|(_, reply)| reply.is_ok()), "{:?}", applied.replies);
    }

    fn token(id: u8, caller: &str, created_by: &str) -> Command {
        Command::Auth(AuthCommand::CreateToken(Box::new(CreateToken {
            id: TokenId([id; 8]),
            caller: caller.into(),
            roles: vec!["read".into()],
            hash: SecretHash([id; 32]),
            created_by: created_by.into(),
            lifetime_secs: None,
        })))
    }

    #[test]
    fn a_removed_node_loses_its_token_and_callers_keep_theirs() {
        let mut state = State::default();
        commit(&mut state, Command::FoundCluster { cluster: ClusterId(1) });
        for node in [1, 2] {
            commit(
                &mut state,
                Command::NodeJoined(NodeJoined {
                    incarnation: incarnation(node),
                    disk: DiskId(node.into()),
                    peer_address: "p".into(),
                    http_address: "h".into(),
                    slots: 1,
                    job_types: vec![],
                }),
            );
        }
        let keys = vec![(NodeId(1), KeyHash([1; 32])), (NodeId(2), KeyHash([2; 32]))];
        let raise = Raise { to: versions::MEMBERS, keys, authority: None, plain_http: PlainHttp::Anywhere };
        let index = state.index() + 1;
        let time = state.log_time();
        apply(&mut state, index, &Entry::V2 { time, act: Act::Raise(Box::new(raise)) });
        for (id, caller, created_by) in
            [(1, "node 1", "node 1"), (2, "node 2", "node 2"), (3, "node 2", "ann")]
        {
            commit(&mut state, token(id, caller, created_by));
        }
        assert_eq!(token_of_removed(&state), None);

        let leave =
            MembersCommand::SetRole { node: NodeId(2), role: Role::Leaving, seen: None, lose_volumes: false };
        let remove =
            MembersCommand::Remove { node: NodeId(2), seen: None, by: "ann".into(), lose_volumes: false };
        commit(&mut state, Command::Members(leave));
        commit(&mut state, Command::Members(remove));
        let removed = TokenId([2; 8]);
        assert_eq!(token_of_removed(&state), Some(removed));
        commit(&mut state, Command::Auth(AuthCommand::RevokeToken { id: removed }));
        assert_eq!(token_of_removed(&state), None);
    }
}
