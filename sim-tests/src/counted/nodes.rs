//! Three nodes in this process: their stores, actors and APIs.

use std::{ops::RangeInclusive, sync::Arc};

use anyhow::ensure;
use bytes::Bytes;
use capstan_api::{Api, ApiParts};
use capstan_client::spin_cycle;
use capstan_model::{
    cluster::settings::PlainHttp,
    machine::versions::{self, UpgradeChoice},
};
use capstan_node::{
    actors::{self, Alarm, Tools, callbacks::HttpCallbacks, leader::liveness},
    net::blobs::{BlobStore, CHUNK_BYTES},
    work::jobs::JobTypes,
};
use capstan_raft_store::{ports::Entropy, timing::Timing};
use capstan_testing::{
    VolatileDisk,
    alone::{FixedEntropy, NoPeers},
    api::{self, FixedSpecs},
    three_nodes::{Cluster, until},
};
use futures::future::try_join_all;
use http::{Request, header::CONTENT_TYPE};
use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::disk::SerialDisk;
use crate::guardian::SimExecutor;

const NODES: RangeInclusive<u64> = 1..=3;
/// The requests of `bench requests`.
const SPECS: &str = include_str!("../../../tools/bench/src/requests.yaml");
/// As long as the values of `bench writes`.
const VALUE: &[u8] = &[b'v'; 256];
/// Enough for the log to fill its files, which a busy node does once after its start.
const WARM_UP_WRITES: usize = 300;

pub(super) struct Nodes {
    apis: Vec<Api>,
    cluster: Cluster,
}

impl Nodes {
    /// Starts a new cluster with the newest version. Call it in a `LocalSet`.
    pub(super) async fn start() -> anyhow::Result<Self> {
        let specs = capstan_formats::spec::load([("requests.yaml", SPECS)])
            .expect("a test of the benchmarks checks them");
        let specs = FixedSpecs(Arc::new(specs));
        let jobs = JobTypes::built_in();
        let entropy: Arc<dyn Entropy> = Arc::new(FixedEntropy::default());

        let mut cluster = Cluster::down_on(SerialDisk::open);
        for node in NODES {
            let job_types: Vec<Arc<str>> = jobs.names().map(Into::into).collect();
            cluster.up_with(node, |options| options.facts.job_types.clone_from(&job_types)).await;
        }

        let mut apis = Vec::new();
        for node in NODES {
            let parts = api::parts(cluster.node(node), cluster.clock(), Arc::clone(&entropy));
            spawn_local(actors::run(tools(&parts, &jobs)));
            let workflows = Arc::new(specs.clone());
            let job_types = Arc::new(jobs.clone());
            apis.push(Api::new(ApiParts { workflows, job_types, ..parts }));
        }

        cluster.node(1).set_choice(UpgradeChoice::Now)?;
        until("all nodes are ready and have the newest version", || {
            let mut nodes = NODES.map(|node| cluster.node(node));
            nodes.all(|node| node.readiness().is_ready() && node.view().state().version() == versions::NEWEST)
        })
        .await;
        Ok(Self { apis, cluster })
    }

    /// Runs a little of each kind of work, because the first run of any code takes more instructions than later ones.
    pub(super) async fn warm_up(&self) -> anyhow::Result<()> {
        for number in 0..WARM_UP_WRITES {
            self.write(number % self.apis.len()).await?;
        }
        self.finish(self.apis.len(), "one-sleep", json!({})).await?;
        self.finish(1, "many-in-parallel", json!({ "durations": ["0", "0"] })).await.map(drop)
    }

    /// Writes a variable. The number chooses its name and the called node.
    pub(super) async fn write(&self, number: usize) -> anyhow::Result<()> {
        let call = Request::put(format!("/cluster/v1/variables/key-{number:05}"));
        self.call(number, call.body(Bytes::from_static(VALUE))?).await.map(drop)
    }

    /// Starts requests at the same time, and waits until all have ended. Returns the number of their jobs.
    pub(super) async fn finish(&self, requests: usize, kind: &str, args: Value) -> anyhow::Result<u64> {
        let body = Bytes::from(json!({ "type": kind, "args": args }).to_string());
        let jobs = try_join_all((0..requests).map(|number| self.start_request(number, body.clone()))).await?;
        for node in NODES.map(|node| self.cluster.node(node)) {
            let mut applied = node.watch();
            while !node.view().state().requests.is_empty() {
                applied.changed().await?;
            }
        }
        Ok(jobs.into_iter().sum())
    }

    /// Starts a request, and returns the number of its jobs.
    async fn start_request(&self, number: usize, body: Bytes) -> anyhow::Result<u64> {
        let call = Request::post("/api/v1/requests").header(CONTENT_TYPE, "application/json");
        let response = self.call(number, call.body(body)?).await?;
        Ok(serde_json::from_slice::<spin_cycle::Request>(&response)?.total_jobs)
    }

    /// Sends an HTTP request to the node that `number` selects in turn, and returns the body of a successful response.
    async fn call(&self, number: usize, request: Request<Bytes>) -> anyhow::Result<Bytes> {
        let response = self.apis[number % self.apis.len()].call(request).await;
        let status = response.status();
        let body = response.into_body();
        ensure!(status.is_success(), "a node answered {status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }

    /// Stops the nodes. Their directories stay.
    pub(super) async fn stop(&mut self) {
        self.apis.clear();
        for node in NODES {
            self.cluster.stop(node).await;
        }
    }
}

/// The tools of the actors of a node that starts no processes.
fn tools(parts: &ApiParts, jobs: &JobTypes) -> Tools {
    let timing = Timing::default();
    Tools {
        api: Arc::default(),
        backups: Arc::default(),
        alarm: Alarm::default(),
        cluster: parts.cluster.clone(),
        executor: Arc::new(SimExecutor::without_guardian()),
        jobs: jobs.clone(),
        specs: Arc::default(),
        secret_keys: Arc::clone(&parts.secret_keys),
        blobs: BlobStore::new(
            parts.cluster.clone(),
            Arc::new(NoPeers),
            Arc::new(VolatileDisk::default()),
            CHUNK_BYTES,
        ),
        clock: Arc::clone(&parts.clock),
        cell: None,
        callbacks: Arc::new(HttpCallbacks::default()),
        issuer: Arc::new(capstan_node::net::tls::issuer::RealIssuer::default()),
        entropy: Arc::clone(&parts.entropy),
        owner_lost_after: timing.owner_lost_after,
        kill: timing.kill,
        cell_silent_after: liveness::cell_silent_after(&timing),
        authorities: Arc::clone(&parts.authorities),
        plain_http: PlainHttp::Anywhere,
        backup_first: None,
        state_bytes_max: u64::MAX,
        workers: Default::default(),
        name: format!("server-{}", parts.cluster.node_id()).into(),
    }
}
