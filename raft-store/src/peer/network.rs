//! openraft's network over a [`Transport`]. It pipelines appends, and sends snapshots in chunks over a
//! separate connection.

use std::{future::Future, sync::Arc, time::Duration};

use crate::{
    membership::{
        acknowledgements::Acknowledgements,
        ballots::{Ballots, Voter},
        replication::SendErrors,
    },
    peer::{
        Channel, PeerError, PeerReply, PeerRequest, SnapshotStep, Transport,
        late_replies::LateReplies,
        progress,
        raft_wire::{self, AppendReply, Message},
    },
    storage::snapshot::SnapshotHandle,
    timing::{SYNC_MAX, Timing},
    type_config::{LogId, TypeConfig, Vote},
    write::{commit_delay, sequencer::Sequencer},
};
use bytes::Bytes;
use capstan_model::{buggify, failpoint, ids::NodeId};
use futures::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use openraft::{
    EmptyNode, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use tokio::time::Instant;

/// Appends that may be under way to one follower: enough to keep the network and both disks busy.
const APPENDS_IN_FLIGHT: usize = 8;
/// The size of a chunk of a snapshot.
const CHUNK_BYTES: usize = 1024 * 1024;

/// The size of a small chunk, in simulations.
const SMALL_CHUNK_BYTES: usize = 1024;

type AppendResponse = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Creates openraft's network clients for other nodes, on top of the RPC transport.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) sequencer: Arc<Sequencer>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) timing: Timing,
    pub(crate) ballots: Arc<Ballots>,
    pub(crate) send_errors: Arc<SendErrors>,
    pub(crate) acknowledgements: Arc<Acknowledgements>,
}

/// Sends openraft's messages to one follower on one channel.
pub(crate) struct PeerNetwork {
    to: NodeId,
    channel: Channel,
    shared: Network,
    /// Only the client for heartbeats has these.
    late_replies: Option<LateReplies>,
}

impl Network {
    fn client(&self, target: u64, channel: Channel) -> PeerNetwork {
        PeerNetwork { to: NodeId(target), channel, shared: self.clone(), late_replies: None }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> PeerNetwork {
        self.client(target, Channel::Raft)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> PeerNetwork {
        let late_replies = Some(LateReplies::new(self.timing.raft_heartbeat));
        PeerNetwork { late_replies, ..self.client(target, Channel::Heartbeat) }
    }

    async fn new_snapshot_client(&mut self, target: u64, _node: &EmptyNode) -> PeerNetwork {
        self.client(target, Channel::Snapshot)
    }
}

impl PeerNetwork {
    /// The time limit of an append or a vote. It is long enough that a slow disk does not look like a dead
    /// node: the response waits for at most the sync under way, the next one, and as much again for a vote that
    /// the node saves at that moment.
    fn sync_timeout(&self) -> Duration {
        (self.shared.timing.election_max * 5).max(SYNC_MAX * 4)
    }

    /// Makes a call, and keeps its error for the status. Errors of heartbeats are not kept: they do not show whether
    /// entries reach the peer.
    fn send(
        &self,
        request: PeerRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<PeerReply, PeerError>> + Send + use<> {
        let mut call = self.shared.transport.call(self.to, self.channel, request, timeout);
        let to = self.to;
        let channel = self.channel;
        let errors = Arc::clone(&self.shared.send_errors);
        async move {
            if channel == Channel::Heartbeat {
                return call.await;
            }
            let has_failed_before = errors.get(to).is_some();
            if has_failed_before {
                match tokio::time::timeout(timeout, &mut call).await {
                    Ok(reply) => return reply.inspect_err(|error| errors.set(to, error)),
                    // The transport extends the deadline only on progress, so the old error no longer applies.
                    Err(_elapsed) => errors.clear(to),
                }
            }
            call.await.inspect_err(|error| errors.set(to, error))
        }
    }

    /// Sends a Raft message to the peer, and decodes its response.
    fn call<A>(
        &self,
        request: PeerRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<A, RPCError<TypeConfig>>> + Send + use<A>
    where
        A: Message,
    {
        let call = self.send(request, timeout);
        async move {
            match call.await.map_err(rpc_error)? {
                PeerReply::Raft(bytes) => {
                    raft_wire::decode(&bytes).map_err(|e| RPCError::Network(NetworkError::new(&e)))
                }
                other => Err(RPCError::Network(NetworkError::from_string(unexpected(&other)))),
            }
        }
    }

    /// Sends an append. Records an acknowledgement of this leader, unless the follower responds with a higher vote.
    fn call_append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> impl Future<Output = Result<AppendReply, RPCError<TypeConfig>>> + Send + use<> {
        let to = self.to;
        let term = request.vote.leader_id.term;
        let acknowledgements = Arc::clone(&self.shared.acknowledgements);
        let sent = Instant::now();
        let call = self.call(PeerRequest::Append(raft_wire::encode(request)), self.sync_timeout());
        async move {
            let reply = call.await?;
            if !matches!(reply, AppendReply::HigherVote(_)) {
                acknowledgements.record(term, to, sent);
            }
            Ok(reply)
        }
    }

    /// Sends an append. Clears the peer's last send error once the peer has accepted entries.
    async fn append(&self, request: AppendEntriesRequest<TypeConfig>) -> AppendResponse {
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let reply = self.call_append(request).await?;
        let had_entries = last != previous;
        if matches!(reply, AppendReply::Success) && had_entries {
            self.shared.send_errors.clear(self.to);
        }
        to_response(reply, previous, last)
    }

    /// Sends a heartbeat. The response may be the late reply to an earlier heartbeat, if that arrives first.
    async fn heartbeat(&mut self, request: AppendEntriesRequest<TypeConfig>) -> AppendResponse {
        let previous = request.prev_log_id;
        let call = within(self.shared.timing.round_trip_max(), self.call_append(request));
        let late_replies = self.late_replies.as_mut().expect("this is the client for heartbeats");
        let reply = late_replies.send(previous, call).await;
        let result = reply.ok_or_else(|| NetworkError::from_string("no reply within the interval"))?;
        let reply = result?;
        // A heartbeat names the last entry that the follower has acknowledged, so a conflict means that it has lost it.
        if matches!(reply, AppendReply::Conflict) {
            tracing::warn!(
                peer = self.to.0,
                "a peer has lost entries that it had acknowledged, as after a rollback of its disk: sending \
                 them again"
            );
        }
        to_response(reply, previous, previous)
    }

    /// Starts to open the connection for heartbeats. A candidate may need it in a moment, and a handshake takes
    /// three round trips.
    fn connect_for_heartbeats(&self) {
        self.shared.transport.connect(self.to, Channel::Heartbeat);
    }

    /// Sends one step of a snapshot transfer, and retries it if it is a chunk. Only the response to the last step has
    /// content.
    async fn snapshot_step(&self, step: SnapshotStep) -> Result<Option<Bytes>, StreamingError<TypeConfig>> {
        let timeout = self.shared.timing.snapshot_step;
        let send = || self.send(PeerRequest::Snapshot(step.clone()), timeout);
        let response = match step {
            SnapshotStep::Chunk { .. } => progress::retry_until_response(timeout, send).await,
            SnapshotStep::Begin { .. } | SnapshotStep::End { .. } => send().await,
        };
        match response {
            Ok(PeerReply::Snapshot(response)) => Ok(response),
            Ok(other) => Err(StreamingError::Network(NetworkError::from_string(unexpected(&other)))),
            Err(error) => Err(rpc_error(error).into()),
        }
    }

    /// Sends the manifest of a snapshot, then its files in chunks, and then asks the follower to install it.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotHandle>,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let handle = snapshot.snapshot;
        let transfer = handle.transfer_id();
        self.snapshot_step(SnapshotStep::Begin { transfer, manifest: handle.manifest_bytes() }).await?;

        for (file, len) in handle.files() {
            let mut offset = 0;
            while offset < len {
                let is_small = buggify!("buggify: a chunk of a snapshot is small");
                let max_bytes = if is_small { SMALL_CHUNK_BYTES } else { CHUNK_BYTES };
                let bytes = handle
                    .read(file, offset, max_bytes)
                    .map_err(|e| StreamingError::Network(NetworkError::new(&e)))?;
                let chunk_len = bytes.len() as u64;
                failpoint!("snapshot: being sent");
                self.snapshot_step(SnapshotStep::Chunk { transfer, file, offset, bytes }).await?;
                self.shared.send_errors.clear(self.to);
                offset += chunk_len;
            }
        }

        let vote_and_meta = raft_wire::encode((vote, snapshot.meta));
        let response = self.snapshot_step(SnapshotStep::End { transfer, vote_and_meta }).await?;
        let bytes = response.ok_or_else(|| {
            StreamingError::Network(NetworkError::from_string(
                "the follower did not respond to the last step of the snapshot",
            ))
        })?;
        raft_wire::decode(&bytes).map_err(|e| StreamingError::Network(NetworkError::new(&e)))
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> AppendResponse {
        self.append(rpc).await
    }

    /// Sends appends without waiting for the responses of earlier ones. Responses come back in order.
    ///
    /// The stream ends at the first response that is not a full success. A transport error is its last item.
    /// Without that item, openraft would count the entries as under way for ever and never purge them. Then a
    /// leader would keep its whole log while a follower is away.
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResponse>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        if self.channel == Channel::Heartbeat {
            return Box::pin(async move {
                let mut responses = Vec::new();
                while let Some(request) = input.next().await {
                    responses.push(self.heartbeat(request).await);
                }
                Ok(stream::iter(responses).boxed())
            });
        }

        let network = &*self;
        let max_in_flight = if buggify!("buggify: one append is under way") { 1 } else { APPENDS_IN_FLIGHT };
        let appends =
            commit_delay::coalesce(input, move || network.shared.sequencer.has_proposed(network.to));
        let responses = appends.map(move |request| {
            let last = request.last_log_id();
            network.append(request).map(move |response| (last, response))
        });

        let mut previous_was_incomplete = false;
        let mut last_acknowledged: Option<Option<LogId>> = None;
        let responses = responses.buffered(max_in_flight).scan((), move |(), (last, response)| {
            let is_complete = matches!(&response, Ok(Ok(upto)) if *upto == last);
            // The response to a mere commit index would wake Raft, and tell it nothing.
            let is_repeat = is_complete && last_acknowledged == Some(last);
            if is_complete {
                last_acknowledged = Some(last);
            }
            let to_forward = if is_repeat { None } else { Some(response) };
            // An outer `None` ends the stream. An inner `None` is filtered out below.
            let item = if previous_was_incomplete { None } else { Some(to_forward) };
            previous_was_incomplete = !is_complete;
            ready(item)
        });
        Box::pin(ready(Ok(responses.filter_map(ready).boxed())))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.connect_for_heartbeats();
        let _vote_in_progress = self.shared.ballots.begin(Voter::Other(self.to));
        self.call(PeerRequest::Vote(raft_wire::encode(rpc)), self.sync_timeout()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.connect_for_heartbeats();
        if self.shared.ballots.may_send_pre_vote(self.to) {
            let call = self.call(PeerRequest::PreVote(raft_wire::encode(rpc)), self.sync_timeout());
            // openraft would count a grant of any age, also for a later round.
            let response = within(self.shared.timing.election_max, call).await;
            // On a slow disk openraft starts a vote and the next pre-vote together, as two tasks. So the vote
            // may have started only after the first check.
            if self.shared.ballots.may_send_pre_vote(self.to) {
                return response;
            }
        }
        let reason = format!("a vote is still under way: no pre-vote is sent to node {}", self.to);
        Err(NetworkError::from_string(reason).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let cancel = std::pin::pin!(cancel);
        let sending = std::pin::pin!(self.send_snapshot(vote, snapshot));
        match futures::future::select(cancel, sending).await {
            futures::future::Either::Left((closed, _)) => Err(closed.into()),
            futures::future::Either::Right((result, _)) => result,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<openraft::raft::TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(PeerRequest::TransferLeader(raft_wire::encode(request)), self.sync_timeout()).await
    }
}

fn to_response(reply: AppendReply, previous: Option<LogId>, last: Option<LogId>) -> AppendResponse {
    let result = reply.into_result(previous, last);
    result.ok_or_else(|| NetworkError::from_string("a conflict before the first entry").into())
}

/// Waits for `call` for at most `limit`, which may be shorter than the timeout of the transport. Reports a timeout as a
/// network error.
async fn within<A>(
    limit: Duration,
    call: impl Future<Output = Result<A, RPCError<TypeConfig>>>,
) -> Result<A, RPCError<TypeConfig>> {
    tokio::time::timeout(limit, call).await.map_err(|late| RPCError::Network(NetworkError::new(&late)))?
}

fn rpc_error(error: PeerError) -> RPCError<TypeConfig> {
    match error {
        PeerError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(&error)),
        PeerError::NoAnswer { .. } => RPCError::Network(NetworkError::new(&error)),
    }
}

/// Returns the error message for a reply that the caller did not expect: a failure, or a reply of the wrong kind.
pub(crate) fn unexpected(reply: &PeerReply) -> String {
    match reply {
        PeerReply::Failed(reason) => reason.clone(),
        _ => "the response belongs to another kind of call".to_owned(),
    }
}
