//! A cluster of one node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use capstan_model::{
    cluster::members::KeyHash,
    ids::NodeId,
    machine::{
        command::{Command, NodeJoined},
        versions,
    },
    time::Timestamp,
};
use capstan_raft_store::{
    cluster::{self, NodeEnvironment, Options, StartedCluster},
    engine::Disk,
    handle::{ClusterHandle, ProposeOptions},
    peer::{Channel, KnownPeer, NodeFacts, PeerError, PeerReply, PeerRequest, SeedError, Transport},
    ports::{Clock, Entropy, FatalSink},
    timing::Timing,
};
use futures::future::{self, BoxFuture};
use tokio::time::Instant;

/// Founds a cluster on an empty disk, and waits until its only node is admitted. The cluster has the first
/// version; [`crate::raise()`] raises it.
pub async fn start(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, job_types: &[&str]) -> ClusterHandle {
    let facts = NodeFacts {
        peer_address: "127.0.0.1:8741".into(),
        http_address: "127.0.0.1:8641".into(),
        slots: 4,
        job_types: job_types.iter().map(|job_type| Arc::from(*job_type)).collect(),
    };
    let options = Options {
        node: NodeId(1),
        voters: vec![NodeId(1)],
        facts: facts.clone(),
        timing: Timing::default(),
        key: KeyHash([1; 32]),
        newest: versions::NEWEST,
        peers: vec![],
        seeds: vec![],
    };
    let parts = NodeEnvironment {
        clock,
        entropy: Arc::new(FixedEntropy::default()),
        disk,
        transport: Arc::new(NoPeers),
        fatal: Arc::new(PanicOnFatal),
    };
    let StartedCluster { handle, .. } = cluster::start(options, parts).await.expect("the disk is empty");
    handle.begin_reports();
    join(&handle, facts).await;
    handle
}

/// Admits the node, as the liveness actor does once there is a leader.
async fn join(handle: &ClusterHandle, facts: NodeFacts) {
    handle.lease().wait_for(Option::is_some).await.expect("the only voter acknowledges itself");
    let joined = NodeJoined {
        incarnation: handle.incarnation(),
        disk: handle.heartbeats().first().expect("it has sent a heartbeat").disk,
        peer_address: facts.peer_address,
        http_address: facts.http_address,
        slots: facts.slots,
        job_types: facts.job_types,
    };
    let proposed = handle.propose(Command::NodeJoined(joined), ProposeOptions::progress()).await;
    proposed.expect("the only voter commits").reply.expect("a node joins its own cluster");
    let mut applied = handle.watch();
    while handle.view().state().cluster.is_none() {
        applied.changed().await.expect("the node runs");
    }
}

/// The `splitmix64` generator from a fixed seed, so that ids are the same in every run.
#[derive(Debug, Default)]
pub struct FixedEntropy(AtomicU64);

impl Entropy for FixedEntropy {
    /// Returns the next number of the `splitmix64` generator.
    fn u64(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut bits = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }
}

/// Adds the virtual time of the runtime to a fixed moment.
pub struct VirtualClock(Instant);

impl Default for VirtualClock {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Clock for VirtualClock {
    fn wall(&self) -> Timestamp {
        Timestamp(1_795_184_210_000_000_000).after(self.monotonic())
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// A transport that reaches no node.
pub struct NoPeers;

impl Transport for NoPeers {
    fn call(
        &self,
        node: NodeId,
        _: Channel,
        _: PeerRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let reason = "there is no other node".to_owned();
        Box::pin(future::ready(Err(PeerError::Unreachable { node, reason })))
    }

    fn members_at(&self, _: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        Box::pin(future::ready(Err(SeedError::Unreachable("there is no other node".to_owned()))))
    }
}

/// Panics if the node stops with an error, which no test expects.
struct PanicOnFatal;

impl FatalSink for PanicOnFatal {
    fn fatal(&self, reason: &str) {
        panic!("the node stopped: {reason}");
    }
}
