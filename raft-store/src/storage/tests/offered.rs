//! Snapshots that a running node takes for another one.

use std::{sync::Arc, time::Duration};

use capstan_model::{cluster::members::KeyHash, ids::NodeId, machine::versions::NEWEST, time::Timestamp};
use futures::future::{self, BoxFuture};
use tokio::time::Instant;

use super::{
    from_backup::Drawn,
    harness::{NODE, Reasons},
};
use crate::{
    cluster::{self, NodeEnvironment, Options, StartedCluster},
    peer::{
        Channel, FetchStep, KnownPeer, NodeFacts, PeerError, PeerReply, PeerRequest, SeedError, Transport,
    },
    ports::Clock,
    storage::engine::{testing::TestDisk, volatile::VolatileDisk},
    timing::Timing,
};

const PATIENCE: Duration = Duration::from_secs(30);

struct TestClock(Instant);

impl Clock for TestClock {
    fn wall(&self) -> Timestamp {
        Timestamp(1_700_000_000_000_000_000).after(self.monotonic())
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

struct NoPeers;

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

#[tokio::test]
async fn a_node_flushes_its_state_before_a_snapshot_for_another_node() {
    let (disk, controls) = TestDisk::new(Arc::new(VolatileDisk::default()));
    let facts =
        NodeFacts { peer_address: "n1:1".into(), http_address: "n1:2".into(), slots: 1, job_types: vec![] };
    let options = Options {
        node: NODE,
        voters: vec![NODE],
        facts,
        timing: Timing::default(),
        key: KeyHash([1; 32]),
        newest: NEWEST,
        peers: vec![],
        seeds: vec![],
    };
    let parts = NodeEnvironment {
        clock: Arc::new(TestClock(Instant::now())),
        entropy: Arc::new(Drawn::default()),
        disk,
        transport: Arc::new(NoPeers),
        fatal: Arc::new(Reasons::default()),
    };
    let StartedCluster { handle, .. } = cluster::start(options, parts).await.unwrap();
    handle.watch().wait_for(|applied| *applied > 0).await.unwrap();
    let begin = FetchStep::Begin { index: handle.view().index() };
    let waits = handle.shared.send_snapshot(NodeId(2), begin).await;
    assert_eq!(waits.unwrap_err().to_string(), "it has to take a new snapshot first");
    let built = handle.shared.raft.wait(Some(PATIENCE));
    built.metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.unwrap();
    assert!(handle.shared.send_snapshot(NodeId(2), begin).await.is_ok());

    let changes = controls.changes();
    let first = |start: &str| changes.iter().position(|change| change.starts_with(start)).unwrap();
    assert!(first("flush state/") < first("checkpoint snapshots/"), "{changes:?}");
}
