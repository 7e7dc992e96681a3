//! One real Raft, whose peers are scripted.

use std::{collections::BTreeMap, sync::OnceLock};

use futures::future::{self, BoxFuture};
use openraft::{
    EmptyNode,
    raft::{AppendEntriesRequest, VoteResponse},
};

use super::*;
use crate::{
    membership::ballots::Ballots,
    peer::{
        Channel, KnownPeer, PeerError, PeerReply, PeerRequest, SeedError, Transport,
        network::Network,
        raft_wire::{AppendReply, decode, encode},
    },
    raft_config,
    storage::tests::harness::Directory,
    type_config::{EntryData, TypeConfig},
    write::sequencer::Sequencer,
};

const PATIENCE: Duration = Duration::from_secs(30);

/// Peers behind a wrong MTU: they grant votes and respond to heartbeats, but get no entries.
#[derive(Default)]
struct Peers {
    newer_vote: OnceLock<Vote>,
}

impl Transport for Peers {
    fn call(
        &self,
        _: NodeId,
        _: Channel,
        request: PeerRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let is_heartbeat =
            |bytes: &[u8]| decode::<AppendEntriesRequest<TypeConfig>>(bytes).unwrap().entries.is_empty();
        let response = match request {
            PeerRequest::Vote(bytes) => {
                let request: VoteRequest<TypeConfig> = decode(&bytes).unwrap();
                encode(VoteResponse::<TypeConfig>::new(request.vote, None, true))
            }
            PeerRequest::Append(bytes) if is_heartbeat(&bytes) => match self.newer_vote.get() {
                Some(vote) => encode(AppendReply::HigherVote((*vote).into())),
                None => encode(AppendReply::Success),
            },
            _ => return Box::pin(future::pending()),
        };
        Box::pin(future::ready(Ok(PeerReply::Raft(response))))
    }

    fn members_at(&self, _: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        Box::pin(future::pending())
    }
}

/// The leader of three voters. Neither its lease nor an election timeout ends during a test.
struct Leader {
    raft: Raft,
    vote: Vote,
    peers: Arc<Peers>,
    _directory: Directory,
}

impl Leader {
    async fn elect(node: u64) -> Self {
        let timing = Timing { election_min: 4 * PATIENCE, election_max: 5 * PATIENCE, ..Timing::default() };
        let directory = Directory::new();
        let peers = Arc::new(Peers::default());
        let opened = directory.open().await;
        let config = raft_config::make(&timing).unwrap();
        let ballots = Arc::new(Ballots::new(&timing));
        let network = Network {
            sequencer: Arc::new(Sequencer::new()),
            transport: Arc::<Peers>::clone(&peers),
            timing,
            ballots,
            send_errors: Arc::default(),
            acknowledgements: Arc::default(),
        };
        let raft = Raft::new(node, config, network, opened.log, opened.machine).await.unwrap();
        raft.initialize(BTreeMap::from([1_u64, 2, 3].map(|id| (id, EmptyNode::default())))).await.unwrap();
        let wait = raft.wait(Some(PATIENCE));
        let leads =
            wait.metrics(|current| current.vote.committed && current.last_quorum_acked.is_some(), "it leads");
        let vote = leads.await.unwrap().vote;
        Self { raft, vote, peers, _directory: directory }
    }

    /// Waits until it is a follower, stops it, and returns its vote.
    async fn follows(self) -> Vote {
        self.raft.wait(Some(PATIENCE)).state(ServerState::Follower, "it follows").await.unwrap();
        let vote = self.raft.with_raft_state(|state| *state.vote_ref()).await.unwrap();
        self.raft.shutdown().await.unwrap();
        vote
    }
}

#[tokio::test]
async fn a_stale_leader_follows_when_it_learns_the_vote_that_ended_a_term() {
    let leader = Leader::elect(3).await;
    end_term(&leader.raft, leader.vote).await;
    let vote = leader.follows().await;
    for node in [1, 2] {
        let stale = Leader::elect(node).await;
        stale.peers.newer_vote.set(vote).unwrap();
        assert_eq!(stale.follows().await, vote);
    }
}

#[tokio::test]
async fn a_concurrent_write_does_not_keep_a_leader_in_its_term() {
    for is_write_first in [false, true] {
        let leader = Leader::elect(1).await;
        let write = async { leader.raft.write(EntryData("never committed".into())).await.unwrap() };
        let end = end_term(&leader.raft, leader.vote);
        // Both queue their first message before Raft runs.
        if is_write_first {
            future::join(write, end).await;
        } else {
            future::join(end, write).await;
        }
        leader.follows().await;
    }
}
