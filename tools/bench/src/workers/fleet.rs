//! Many workers in this process. Each has its own key, TLS connection and actors.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use capstan_model::{
    cluster::members::JoinToken,
    ids::{DiskId, Incarnation},
    machine::versions,
    processes::lrp::{
        cell::{Capacity, RootfsProviders},
        isolation::Isolation,
    },
};
use capstan_node::{
    actors::{
        Alarm,
        host::{self, HostTools},
    },
    net::{
        link::Link,
        peer::workers::TlsDialer,
        resolver::Resolver,
        tls::NodeKey,
        worker::connection::{DisconnectReason, WorkerLink, WorkerParts},
    },
    os::{clock::SystemClock, entropy::SystemEntropy},
    work::{
        cell::{CellTools, Shutdown},
        instance::monitor::check_permits,
        jobs::JobTypes,
    },
};
use capstan_raft_store::{
    peer::{JoinResult, NodeFacts, PeerReply},
    timing::Timing,
};
use futures::{FutureExt, StreamExt, TryStreamExt, future::ready, stream};
use tokio::{
    task::{JoinHandle, spawn_local},
    time::sleep,
};

use super::{
    fakes::{FakeProcesses, Starts},
    outage::{FaultyDialer, Network},
};

/// The machines that join at the same time.
const JOINING_MAX: usize = 128;
const JOIN_PATIENCE: Duration = Duration::from_secs(60);
const JOIN_AGAIN: Duration = Duration::from_millis(200);
const SLOTS: u32 = 32;
const CAPACITY: Capacity = Capacity { memory_mb: 65_536, disk_mb: 65_536, containers: 1_024 };

/// Lives in a `LocalSet`, which runs the actors of all workers.
#[derive(Default)]
pub(super) struct Fleet {
    pub(super) network: Network,
    pub(super) starts: Arc<Starts>,
    workers: Vec<Worker>,
}

struct Worker {
    link: WorkerLink,
    connection: JoinHandle<DisconnectReason>,
    actors: JoinHandle<()>,
}

impl Fleet {
    /// Joins more workers with this token, and starts them.
    pub(super) async fn grow(&mut self, token: &JoinToken, count: usize) -> anyhow::Result<()> {
        let numbers = stream::iter(self.workers.len()..).take(count);
        let joining = numbers.map(|number| self.join(token, number)).buffer_unordered(JOINING_MAX);
        let workers: Vec<Worker> = joining.try_collect().await?;
        self.workers.extend(workers);
        Ok(())
    }

    /// Whether all workers are connected, and the cluster knows them as cells. Fails if one has ended.
    pub(super) fn is_up(&mut self) -> anyhow::Result<bool> {
        for worker in self.workers.iter_mut().filter(|worker| worker.connection.is_finished()) {
            if let Some(ended) = (&mut worker.connection).now_or_never() {
                bail!("worker {} has ended: {}", worker.link.incarnation().node, ended?);
            }
        }
        let is_up = |link: &WorkerLink| *link.is_connected().borrow() && link.assignment().status.is_cell;
        Ok(self.workers.iter().all(|worker| is_up(&worker.link)))
    }

    /// Drops a worker, which aborts its tasks without telling the cluster. Returns the number of its instances.
    pub(super) fn kill_one(&mut self) -> anyhow::Result<usize> {
        let worker = self.workers.pop().context("no worker is left")?;
        Ok(worker.link.assignment().instances.len())
    }

    /// Joins the cluster with a new key, and starts the worker. Retries until [`JOIN_PATIENCE`] has passed.
    async fn join(&self, token: &JoinToken, number: usize) -> anyhow::Result<Worker> {
        let dialer = TlsDialer::new(&NodeKey::generate()?, Resolver::default());
        let begun = Instant::now();
        loop {
            match dialer.join(token, &format!("worker-{number}")).await {
                Ok((joined, _)) => return Ok(self.start(dialer, joined)),
                Err(error) if begun.elapsed() > JOIN_PATIENCE => return Err(error.into()),
                Err(_busy) => sleep(JOIN_AGAIN).await,
            }
        }
    }

    /// Spawns the connection and the host actors of a worker that has joined. Its processes are fakes.
    fn start(&self, dialer: TlsDialer, joined: JoinResult) -> Worker {
        let jobs = JobTypes::built_in();
        let job_types = jobs.names().map(Arc::from).collect();
        let (link, connection) = WorkerLink::new(WorkerParts {
            dialer: Arc::new(FaultyDialer(self.network.clone(), dialer)),
            incarnation: Incarnation { node: joined.node, boot: 1, nonce: rand::random() },
            disk: DiskId(rand::random()),
            facts: NodeFacts { peer_address: "".into(), http_address: "".into(), slots: SLOTS, job_types },
            newest: versions::NEWEST,
            servers: joined.peers,
            seeds: Vec::new(),
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            timing: Timing::default(),
        });

        let processes = Arc::new(FakeProcesses::new(Arc::clone(&self.starts)));
        let cell = CellTools {
            zone: "bench".into(),
            capacity: CAPACITY,
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: Vec::new() },
            isolation: Isolation::default(),
            drivers: Arc::clone(&processes) as _,
            transfers: None,
            readers: None,
            captures: Default::default(),
            pauses: Default::default(),
            checks: check_permits(),
            shutdown: Shutdown::default(),
        };
        let actors = spawn_local(host::run(HostTools {
            link: Arc::new(link.clone()),
            executor: processes,
            jobs,
            clock: Arc::new(SystemClock),
            cell: Some(cell),
            alarm: Alarm::default(),
        }));

        let refuse_peer_call =
            |_call| ready(PeerReply::Failed("fake processes have no output".to_owned())).boxed();
        let connection = tokio::spawn(connection.run(Arc::new(refuse_peer_call)));
        Worker { link, connection, actors }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.connection.abort();
        self.actors.abort();
    }
}
