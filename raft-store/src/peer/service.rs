//! Serves the calls of other nodes.

use std::{pin::pin, sync::Arc, task::Poll};

use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::NodeId,
    machine::versions,
    sometimes,
};
use futures::{future::BoxFuture, poll};
use openraft::{
    async_runtime::WatchReceiver as _,
    errors::RaftError,
    raft::{AppendEntriesRequest, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse},
    type_config::alias::SnapshotOf,
};

use crate::{
    cluster::NodeCore,
    handle::CLIENT_DEADLINE,
    membership::{admission, ballots::Voter},
    peer::{
        ForwardError, GivenVote, HeartbeatReply, Introduction, JoinRefusal, JoinRequest, JoinResult,
        PeerIdentity, PeerRefusal, PeerReply, PeerRequest, PeerService, SnapshotStep,
        raft_wire::{self, AppendReply, Message},
    },
    read::read_round,
    storage::snapshot::SnapshotHandle,
    type_config::{SnapshotMeta, TypeConfig, Vote},
    write::dispatcher::forward_timeout,
};

/// Serves the RPCs of other nodes.
pub(crate) struct Service {
    pub(crate) shared: Arc<NodeCore>,
}

impl PeerService for Service {
    fn identity(&self) -> PeerIdentity {
        self.shared.peer_identity()
    }

    fn admit(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        self.shared.check_peer(peer)?;
        self.shared.peers.remember(peer);
        Ok(())
    }

    fn has_removed(&self, node: NodeId) -> bool {
        self.shared.publisher.view().state().is_gone(node)
    }

    fn report_removal(&self, from: KeyHash, reason: &str) {
        // A stranger at the address of a member must not stop this node.
        if self.shared.peers.has_key(from) {
            self.shared.removal.send_replace(Some(reason.to_owned()));
        }
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        let view = self.shared.publisher.view();
        self.shared.peers.address_of(view.state(), node).map(|address| address.to_string())
    }

    fn allows_plain(&self) -> bool {
        self.shared.allows_plain()
    }

    fn knows_keys(&self) -> bool {
        self.shared.publisher.view().state().members.are_known()
    }

    fn invitation(&self, id: InvitationId) -> Result<SecretHash, JoinRefusal> {
        let view = self.shared.publisher.view();
        let invitation = view.state().members.invitation(id);
        invitation.map(|invitation| invitation.hash).ok_or_else(|| self.shared.refuse_token())
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResult, JoinRefusal>> {
        Box::pin(admission::join(Arc::clone(&self.shared), request))
    }

    fn handle(&self, from: NodeId, request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            if let Err(reason) = shared.check_caller(from, &request) {
                return match request {
                    PeerRequest::Heartbeat(_) => PeerReply::Heartbeat(HeartbeatReply::Refused { reason }),
                    _ => PeerReply::Failed(reason),
                };
            }
            match request {
                PeerRequest::Append(bytes) => {
                    raft_call(&bytes, |rpc| async move { shared.append(rpc).await.map(AppendReply::from) })
                        .await
                }
                PeerRequest::Vote(bytes) => raft_call(&bytes, |rpc| shared.handle_vote(rpc)).await,
                PeerRequest::PreVote(bytes) => raft_call(&bytes, |rpc| shared.handle_pre_vote(rpc)).await,
                PeerRequest::TransferLeader(bytes) => {
                    let raft = shared.raft.clone();
                    let transfer = |rpc: TransferLeaderRequest<TypeConfig>| async move {
                        raft.handle_transfer_leader(rpc).await
                    };
                    raft_call(&bytes, transfer).await
                }
                PeerRequest::Snapshot(step) => shared.receive_snapshot(from, step).await,
                PeerRequest::Forward(batch) => {
                    if !shared.leads() {
                        return PeerReply::Forwarded(Err(shared.not_leader().await));
                    }
                    // After this timeout the sender has stopped waiting too, and sends the batch again.
                    let timeout = forward_timeout(&batch);
                    let submitted = tokio::time::timeout(timeout, shared.sequencer.submit(batch)).await;
                    PeerReply::Forwarded(submitted.unwrap_or_else(|elapsed| {
                        sometimes!("forwarded batch not applied within its deadline");
                        Err(ForwardError::Unknown { reason: elapsed.to_string() })
                    }))
                }
                PeerRequest::ReadIndex => PeerReply::ReadIndex(shared.read_index(None).await),
                PeerRequest::ReadIndexWith(vote) => {
                    PeerReply::ReadIndex(shared.read_index(Some((from, vote))).await)
                }
                PeerRequest::GivenVote => PeerReply::GivenVote(shared.log.vote()),
                PeerRequest::Heartbeat(heartbeat) => {
                    let node = heartbeat.incarnation.node;
                    if node != from {
                        let reason = format!("node {from} sent a heartbeat in the name of node {node}");
                        return PeerReply::Heartbeat(HeartbeatReply::Refused { reason });
                    }
                    PeerReply::Heartbeat(shared.acknowledge(*heartbeat))
                }
                PeerRequest::IsEmpty => PeerReply::IsEmpty(shared.is_empty().await),
                PeerRequest::Ready(ready) => {
                    PeerReply::Ready(shared.handle_upgrade_report(from, ready).await)
                }
                PeerRequest::Members => PeerReply::Members(shared.list_members()),
                PeerRequest::Lead(node) => {
                    PeerReply::Lead(shared.lead(node).await.map_err(|e| e.to_string()))
                }
                PeerRequest::FetchSnapshot(step) => PeerReply::FetchedSnapshot(
                    shared.send_snapshot(from, step).await.map_err(|e| e.to_string()),
                ),
                PeerRequest::Application(_) => {
                    PeerReply::Failed("the store cannot read this call".to_owned())
                }
            }
        })
    }
}

/// Decodes a message of openraft, lets `handle` respond to it, and encodes the response.
async fn raft_call<Q, A, E, F>(bytes: &[u8], handle: impl FnOnce(Q) -> F) -> PeerReply
where
    Q: Message,
    A: Message,
    E: std::fmt::Display,
    F: Future<Output = Result<A, E>>,
{
    match raft_wire::decode(bytes) {
        Err(error) => {
            sometimes!("undecodable raft message refused");
            PeerReply::Failed(format!("undecodable raft message: {error}"))
        }
        Ok(message) => match handle(message).await {
            Ok(response) => PeerReply::Raft(raft_wire::encode(response)),
            Err(error) => PeerReply::Failed(error.to_string()),
        },
    }
}

impl NodeCore {
    /// Refuses the calls of a removed node, whose connections may outlive its membership. Also refuses calls that
    /// need a newer cluster version than this binary supports.
    fn check_caller(&self, from: NodeId, request: &PeerRequest) -> Result<(), String> {
        if let Err(reason) = self.check_not_gone(from, self.publisher.view().state()) {
            let is_candidate = matches!(request, PeerRequest::Vote(_) | PeerRequest::PreVote(_));
            sometimes!("a removed node asks for votes", is_candidate);
            return Err(reason.to_string());
        }
        let required_version = match request {
            PeerRequest::Ready(_)
            | PeerRequest::Members
            | PeerRequest::Lead(_)
            | PeerRequest::FetchSnapshot(_) => versions::MEMBERS,
            PeerRequest::ReadIndexWith(_) | PeerRequest::GivenVote => versions::UPDATES,
            _ => versions::FIRST,
        };
        if self.newest < required_version {
            return Err(format!("binaries before cluster version {required_version} do not know this call"));
        }
        Ok(())
    }

    /// Passes a candidate's request for a vote to Raft. A ballot is open until Raft responds.
    async fn handle_vote(
        &self,
        mut rpc: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        // A transfer overrides the lease of the leader that this node follows.
        if let Some(from) = &mut rpc.leadership_transfer_from {
            *from = self.raft.metrics().borrow_watched().vote;
        }
        let candidate = rpc.vote;
        let ballot = self.ballots.begin(Voter::This);
        let response = self.raft.vote(rpc).await;
        drop(ballot);
        sometimes!("two candidates in one term", is_rival(&response, &candidate));
        response
    }

    async fn handle_pre_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let response = self.raft.pre_vote(rpc).await;
        sometimes!("pre-vote denied", response.as_ref().is_ok_and(|response| !response.vote_granted));
        response
    }

    /// Confirms a read index for another node, if this one leads. If the caller's `vote` completes a quorum, no other
    /// voter is asked.
    async fn read_index(&self, vote: Option<(NodeId, GivenVote)>) -> Result<u64, ForwardError> {
        if !self.leads() {
            return Err(self.not_leader().await);
        }
        if let Some((voter, vote)) = vote
            && let Some(index) = read_round::confirmed_by(&self.raft, voter, vote).await
        {
            return Ok(index);
        }
        let confirmed = self.reads.confirm(CLIENT_DEADLINE).await;
        confirmed.map_err(|error| ForwardError::Unknown { reason: error.to_string() })
    }

    /// Gives an append to Raft.
    ///
    /// openraft's response can queue behind work that waits for the disk, such as the installation of a snapshot.
    /// That takes longer than a leader may be without a quorum. So an append without entries, such as a heartbeat,
    /// gets its response as soon as that is certain:
    ///
    /// * This node follows the sender now. The sender's leadership and its reads rest on that.
    /// * The entries that the sender counts as replicated are durable here. Comparing indexes is not enough:
    ///   there may still be entries of another leader. Entries that were flushed under the sender's vote are
    ///   part of its log.
    async fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
        let sender = rpc.vote;
        let replicated = rpc.prev_log_id;
        self.heartbeats.note_append();
        let has_entries = !rpc.entries.is_empty();
        let mut appending = pin!(self.raft.append_entries(rpc));
        if has_entries {
            return appending.await;
        }
        // An idle Raft responds while this task yields.
        tokio::select! {
            biased;
            response = &mut appending => return response,
            () = tokio::task::yield_now() => {}
        }
        // Raft handles messages in order. So once it responds, the append has restarted its election timeout.
        let follows = self.raft.with_raft_state(move |state| *state.vote_ref() == sender).await;
        let flushed = self.raft.watch_log_progress().get();
        let is_durable =
            flushed.is_some_and(|flushed| flushed.vote == sender && flushed.last_log_id >= replicated);
        match poll!(&mut appending) {
            Poll::Ready(response) => response,
            Poll::Pending if is_durable && follows.is_ok_and(|follows| follows) => {
                sometimes!("a heartbeat is answered before a sync has ended");
                Ok(Ok(replicated))
            }
            Poll::Pending => appending.await,
        }
    }

    /// Handles one step of a snapshot transfer from the leader. The last step installs the snapshot.
    async fn receive_snapshot(&self, from: NodeId, step: SnapshotStep) -> PeerReply {
        let result = match step {
            SnapshotStep::Begin { transfer, manifest } => self.incoming.begin((from, transfer), &manifest),
            SnapshotStep::Chunk { transfer, file, offset, bytes } => {
                self.incoming.chunk((from, transfer), file, offset, &bytes)
            }
            SnapshotStep::End { transfer, vote_and_meta } => {
                match self.incoming.end((from, transfer)).await {
                    Ok(handle) => return self.install(handle, &vote_and_meta).await,
                    Err(error) => Err(error),
                }
            }
        };
        match result {
            Ok(()) => PeerReply::Snapshot(None),
            Err(error) => {
                tracing::warn!(%error, "a step of a snapshot transfer failed");
                PeerReply::Failed(error.to_string())
            }
        }
    }

    /// Gives a completely received snapshot to Raft to install, and returns Raft's encoded response.
    async fn install(&self, handle: SnapshotHandle, vote_and_meta: &[u8]) -> PeerReply {
        let (vote, meta): (Vote, SnapshotMeta) = match raft_wire::decode(vote_and_meta) {
            Ok(decoded) => decoded,
            Err(error) => return PeerReply::Failed(format!("undecodable snapshot metadata: {error}")),
        };
        tracing::info!(index = meta.last_log_id.map(|id| id.index), "installing a snapshot");
        let snapshot = SnapshotOf::<TypeConfig, SnapshotHandle> { meta, snapshot: handle };
        match self.raft.install_full_snapshot(vote, snapshot).await {
            Ok(response) => PeerReply::Snapshot(Some(raft_wire::encode(response))),
            Err(error) => PeerReply::Failed(error.to_string()),
        }
    }
}

/// Whether a vote was refused because another candidate has it.
fn is_rival<E>(response: &Result<VoteResponse<TypeConfig>, E>, candidate: &Vote) -> bool {
    response.as_ref().is_ok_and(|response| {
        let mine = response.vote.leader_id;
        let theirs = candidate.leader_id;
        mine.term == theirs.term && mine.voted_for != theirs.voted_for
    })
}
