//! Stores without the rest of a node, which run in this process and replicate over loopback.

use std::{collections::BTreeMap, path::Path, process, sync::Arc, time::Duration};

use anyhow::Context;
use capstan_model::{
    ids::NodeId,
    machine::{
        command::{Command, NodeJoined},
        versions,
    },
};
use capstan_node::{
    net::{
        peer::{PeerNet, PeerNetOptions},
        resolver::Resolver,
        tls::NodeKey,
    },
    os::{clock::SystemClock, entropy::SystemEntropy},
};
use capstan_raft_store::{
    cluster::{self, NodeEnvironment, Options, StartedCluster},
    engine::RocksDisk,
    handle::{ClusterHandle, ProposeOptions},
    peer::{KnownPeer, NodeFacts},
    ports::{Clock, FatalSink},
    timing::Timing,
};
use tokio::{net::TcpListener, time::sleep};

use crate::scratch::Scratch;

const POLL_EVERY: Duration = Duration::from_millis(20);

pub(crate) struct Store {
    pub(crate) handle: ClusterHandle,
    net: PeerNet,
}

impl Store {
    /// Stops the store and keeps its data.
    pub(crate) async fn stop(&self) {
        self.handle.shutdown().await;
        self.net.close();
    }
}

/// Starts a cluster of `count` stores, as `capstan server` does, and waits until all are admitted.
pub(crate) async fn start(scratch: &Scratch, count: u64) -> anyhow::Result<Vec<Store>> {
    start_on(scratch.path(), count, Arc::new(SystemClock)).await
}

/// Like [`start`], with any clock, and in a directory that may already have the data of the stores.
pub(crate) async fn start_on(
    directory: &Path,
    count: u64,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<Vec<Store>> {
    let mut listeners = BTreeMap::new();
    for id in 1..=count {
        listeners.insert(NodeId(id), TcpListener::bind("127.0.0.1:0").await?);
    }
    let mut addresses = BTreeMap::new();
    for (id, listener) in &listeners {
        addresses.insert(*id, listener.local_addr()?.to_string());
    }

    let mut nodes = Vec::new();
    for (id, listener) in listeners {
        let data = directory.join(format!("n{id}"));
        let key = Arc::new(NodeKey::load_or_create(&data)?);
        let own_address: Arc<str> = addresses[&id].as_str().into();
        let net = PeerNet::new(PeerNetOptions {
            key: Arc::clone(&key),
            dial: BTreeMap::new(),
            secret: None,
            address: Arc::clone(&own_address),
            newest: versions::NEWEST,
            invitation: None,
            resolver: Resolver::default(),
        });

        let others = addresses.iter().filter(|(other, _)| **other != id);
        let known_peers = others
            .map(|(other, address)| KnownPeer { node: *other, key: None, address: address.as_str().into() })
            .collect();
        let options = Options {
            node: id,
            voters: addresses.keys().copied().collect(),
            facts: NodeFacts {
                peer_address: own_address,
                http_address: "none".into(),
                slots: 1,
                job_types: vec!["sleep".into()],
            },
            timing: Timing::default(),
            key: key.hash(),
            newest: versions::NEWEST,
            peers: known_peers,
            seeds: Vec::new(),
        };
        let environment = NodeEnvironment {
            clock: clock.clone(),
            entropy: Arc::new(SystemEntropy),
            disk: Arc::new(RocksDisk::open(&data)?),
            transport: Arc::new(net.clone()),
            fatal: Arc::new(ExitOnFatal),
        };
        let StartedCluster { handle, peers } = cluster::start(options, environment).await?;
        handle.begin_reports();
        net.serve(listener, peers, None);
        nodes.push(Store { handle, net });
    }

    tokio::time::timeout(Duration::from_secs(30), admit_all(&nodes))
        .await
        .context("the cluster did not admit all stores within 30 s")??;
    Ok(nodes)
}

/// Admits every store that reports to the leader. In a node the liveness actor does this.
async fn admit_all(nodes: &[Store]) -> anyhow::Result<()> {
    let is_admitted =
        |node: &Store| node.handle.view().state().sessions.of(node.handle.incarnation()).is_some();
    while !nodes.iter().all(is_admitted) {
        sleep(POLL_EVERY).await;
        let Some(leader) = nodes.iter().find(|node| node.handle.leadership().borrow().is_some()) else {
            continue;
        };
        for seen in leader.handle.heartbeats() {
            let joining = NodeJoined {
                incarnation: seen.incarnation,
                disk: seen.disk,
                peer_address: seen.facts.peer_address,
                http_address: seen.facts.http_address,
                slots: seen.facts.slots,
                job_types: seen.facts.job_types,
            };
            leader.handle.propose(Command::NodeJoined(joining), ProposeOptions::progress()).await?;
        }
    }
    Ok(())
}

struct ExitOnFatal;

impl FatalSink for ExitOnFatal {
    fn fatal(&self, reason: &str) {
        eprintln!("bench: a store failed: {reason}");
        process::exit(74);
    }
}
