//! The measured Capstan cluster: started by the benchmark, or already running.

use std::{
    ffi::OsStr,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use capstan_client::cluster::ClusterStatus;
use http::{Method, StatusCode};
use serde::Deserialize;

use crate::{
    http_client::HttpClient,
    process::{Process, resident_mib},
    scratch::Scratch,
};

/// The difference between the port for peers and the HTTP port of a node.
pub(crate) const PEER_PORTS_AFTER: u16 = 100;
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ClusterArgs {
    /// The program of the nodes [default: the capstan beside this binary]
    #[arg(long, value_name = "FILE")]
    capstan: Option<PathBuf>,
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    pub(crate) nodes: usize,
    /// HTTP port of the first node
    #[arg(long, value_name = "PORT", default_value_t = 19_641)]
    pub(crate) base_port: u16,
    /// Directory for temporary data; the benchmark measures its file system
    #[arg(long, value_name = "DIR", default_value = "/tmp")]
    pub(crate) data: PathBuf,
}

impl ClusterArgs {
    /// The program of the nodes.
    pub(crate) fn program(&self) -> anyhow::Result<PathBuf> {
        self.capstan.clone().map_or_else(default_capstan_binary, Ok)
    }
}

/// A running cluster. When dropped, it stops the nodes that it started and removes their data.
pub(crate) struct Cluster {
    /// The HTTP addresses of the nodes.
    pub(crate) addresses: Vec<SocketAddr>,
    ready_file: Option<PathBuf>,
    supervisor: Option<Process>,
    /// Rust drops fields in this order, so the directory is removed after the supervisor has stopped.
    _scratch: Option<Scratch>,
}

#[derive(Deserialize)]
struct ReadyFile {
    nodes: Vec<ReadyNode>,
}

/// A node in the ready file of `capstan dev`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReadyNode {
    pub(crate) id: u64,
    url: String,
    pub(crate) pid: i32,
}

impl ReadyNode {
    /// The address of its HTTP API.
    pub(crate) fn address(&self) -> anyhow::Result<SocketAddr> {
        let address = self.url.strip_prefix("http://").unwrap_or(&self.url);
        address.parse().with_context(|| format!("the ready file has an invalid address: {}", self.url))
    }
}

impl Cluster {
    /// Starts nodes with `capstan dev` on a fresh data directory and waits until all are ready. Under root they
    /// isolate their work.
    pub(crate) async fn start(args: &ClusterArgs) -> anyhow::Result<Self> {
        Self::start_in(Scratch::below(&args.data)?, args, &[]).await
    }

    /// Like [`Self::start`], but a node that dies stays dead.
    pub(crate) async fn start_without_restart(args: &ClusterArgs) -> anyhow::Result<Self> {
        Self::start_in(Scratch::below(&args.data)?, args, &["--no-restart".as_ref()]).await
    }

    /// Like [`Self::start`], with request specs.
    pub(crate) async fn start_with_specs(args: &ClusterArgs, specs: &str) -> anyhow::Result<Self> {
        Self::start_with_spec_files(args, &[("specs.yaml", specs)]).await
    }

    /// Like [`Self::start_with_specs`], with the name and the content of each file.
    pub(crate) async fn start_with_spec_files(
        args: &ClusterArgs,
        files: &[(&str, impl AsRef<[u8]>)],
    ) -> anyhow::Result<Self> {
        let scratch = Scratch::below(&args.data)?;
        let directory = scratch.path().join("specs");
        fs::create_dir(&directory)?;
        for (name, content) in files {
            fs::write(directory.join(name), content)?;
        }
        Self::start_in(scratch, args, &["--specs".as_ref(), directory.as_os_str()]).await
    }

    /// Runs `capstan dev` with its data in `scratch`, and waits until it has written its ready file and all nodes agree
    /// on a leader.
    async fn start_in(scratch: Scratch, args: &ClusterArgs, extra_args: &[&OsStr]) -> anyhow::Result<Self> {
        let ready_file = scratch.path().join("ready.json");
        let mut command = Command::new(args.program()?);
        command.arg("dev").args(["--log-level", "warn"]).args(["--nodes", &args.nodes.to_string()]);
        command.args(["--base-port", &args.base_port.to_string()]);
        command.arg("--data").arg(scratch.path().join("nodes")).arg("--ready-file").arg(&ready_file);
        command.args(extra_args).envs([capstan_testing::isolation()]);
        let mut supervisor = Process::start(&mut command, &scratch.path().join("log"))?;

        let begun = Instant::now();
        while !ready_file.exists() {
            supervisor.check()?;
            ensure!(begun.elapsed() < READY_TIMEOUT, "the nodes were not ready within {READY_TIMEOUT:?}");
            tokio::time::sleep(POLL_EVERY).await;
        }

        let addresses =
            read_ready_file(&ready_file)?.iter().map(ReadyNode::address).collect::<Result<_, _>>()?;
        let cluster = Self {
            addresses,
            ready_file: Some(ready_file),
            supervisor: Some(supervisor),
            _scratch: Some(scratch),
        };
        cluster.wait_for_agreed_leader().await?;
        Ok(cluster)
    }

    /// Uses a cluster that is already running.
    pub(crate) async fn running(addresses: Vec<SocketAddr>) -> anyhow::Result<Self> {
        let cluster = Self { addresses, ready_file: None, supervisor: None, _scratch: None };
        cluster.wait_for_agreed_leader().await?;
        Ok(cluster)
    }

    /// The current processes of the nodes. Fails if [`Self::start`] did not start the cluster.
    pub(crate) fn processes(&self) -> anyhow::Result<Vec<ReadyNode>> {
        read_ready_file(self.ready_file.as_deref().context("the benchmark did not start this cluster")?)
    }

    /// Fails if the cluster has ended. A cluster from [`Self::running`] always passes.
    pub(crate) fn check(&mut self) -> anyhow::Result<()> {
        self.supervisor.as_mut().map_or(Ok(()), Process::check)
    }

    /// Waits until every node is ready and all report the same leader. Returns its id.
    pub(crate) async fn wait_for_agreed_leader(&self) -> anyhow::Result<u64> {
        let begun = Instant::now();
        loop {
            match self.common_leader().await {
                Ok(leader) => return Ok(leader),
                Err(error) if begun.elapsed() > READY_TIMEOUT => {
                    return Err(error.context(format!("the cluster was not ready within {READY_TIMEOUT:?}")));
                }
                Err(_not_yet) => tokio::time::sleep(POLL_EVERY).await,
            }
        }
    }

    /// Asks each node once, and returns the id of the leader. Fails unless all are ready and report the same one.
    async fn common_leader(&self) -> anyhow::Result<u64> {
        let mut common = None;
        for address in &self.addresses {
            let mut http = HttpClient::new(*address);
            let (ready, reason) = http.call(Method::GET, "/ready", Bytes::new()).await?;
            if ready != StatusCode::OK {
                bail!("{address} is not ready: {}", String::from_utf8_lossy(&reason));
            }
            let body = http.call_expecting_success(Method::GET, "/cluster/v1/status", Bytes::new()).await?;
            let status: ClusterStatus = serde_json::from_slice(&body)?;
            let leader = status.leader_id.with_context(|| format!("{address} reports no leader"))?;
            let first_leader = *common.get_or_insert(leader);
            ensure!(first_leader == leader, "the nodes report different leaders");
        }
        common.context("the cluster has no nodes")
    }
}

/// The largest resident memory of a node.
pub(crate) fn memory_mib(nodes: &[ReadyNode]) -> anyhow::Result<f64> {
    let resident = nodes.iter().map(|node| resident_mib(node.pid)).collect::<Result<Vec<_>, _>>()?;
    resident.into_iter().reduce(f64::max).context("the cluster has no nodes")
}

fn read_ready_file(path: &Path) -> anyhow::Result<Vec<ReadyNode>> {
    let text = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let file: ReadyFile = serde_json::from_slice(&text)?;
    Ok(file.nodes)
}

pub(crate) fn default_capstan_binary() -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe()?.with_file_name("capstan");
    ensure!(program.exists(), "{} does not exist: build it, or pass --capstan FILE", program.display());
    Ok(program)
}
