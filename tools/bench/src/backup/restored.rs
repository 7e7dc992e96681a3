//! A cluster of processes that begins with the content of a backup.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use capstan_client::cluster::{ClusterStatus, InvitationCreate, InvitationCreated};
use http::Method;
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, ClusterArgs, PEER_PORTS_AFTER},
    http_client::HttpClient,
    process::Process,
    scratch::Scratch,
};

/// By default, a cluster has at most this many voters.
const NODES_MAX: usize = 5;
/// The time limit for the restore, and for the other nodes to copy the data.
const TIMEOUT: Duration = Duration::from_secs(900);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// When dropped, it stops the nodes and removes their data.
pub(super) struct Restored {
    /// The HTTP addresses of the nodes.
    pub(super) addresses: Vec<SocketAddr>,
    nodes: Vec<Process>,
    /// Rust drops fields in this order, so the directory is removed after the nodes have stopped.
    scratch: Scratch,
}

impl Restored {
    /// Restores a backup on one node, releases the cluster, and lets the other nodes join. Waits until all
    /// are ready, and as many as possible vote.
    pub(super) async fn start(args: &ClusterArgs, backup: &Path) -> anyhow::Result<Self> {
        ensure!((1..=NODES_MAX).contains(&args.nodes), "--nodes must be from 1 to {NODES_MAX}");
        let scratch = Scratch::below(&args.data)?;
        let mut cluster = Self { addresses: Vec::new(), nodes: Vec::new(), scratch };
        cluster.add(args, |server| server.arg("--restore").arg(backup))?;
        let mut first = HttpClient::json(cluster.addresses[0]);
        cluster
            .wait_for_status(&mut first, "restored", |status| status.leader_id == Some(status.node_id))
            .await?;
        first.call_expecting_success(Method::POST, "/cluster/v1/release", Bytes::new()).await?;
        cluster.wait_for_status(&mut first, "released", |status| status.ready).await?;

        let others = u32::try_from(args.nodes - 1)?;
        if others > 0 {
            let invitation = InvitationCreate { uses: Some(others), ..InvitationCreate::default() };
            let invitation = serde_json::to_vec(&invitation)?.into();
            let created =
                first.call_expecting_success(Method::POST, "/cluster/v1/invitations", invitation).await?;
            let InvitationCreated { token, .. } = serde_json::from_slice(&created)?;
            for _ in 0..others {
                cluster.add(args, |server| server.args(["--join", &token]))?;
            }
        }
        // The number of voters is odd.
        let voters = (args.nodes - 1) / 2 * 2 + 1;
        cluster.wait_for_status(&mut first, "complete", |status| status.voters.len() == voters).await?;
        Cluster::running(cluster.addresses.clone()).await?;
        Ok(cluster)
    }

    /// Starts the next server on its own ports and data directory. `add_argument` adds `--restore` or `--join`.
    fn add(
        &mut self,
        args: &ClusterArgs,
        add_argument: impl FnOnce(&mut Command) -> &mut Command,
    ) -> anyhow::Result<()> {
        let number = u16::try_from(self.nodes.len())?;
        let peer_port =
            args.base_port.checked_add(number + PEER_PORTS_AFTER).context("--base-port is too high")?;
        let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, peer_port));
        let http = SocketAddr::from((Ipv4Addr::LOCALHOST, peer_port - PEER_PORTS_AFTER));
        let directory = self.scratch.path().join(format!("n{number}"));
        let mut server = Command::new(args.program()?);
        server.args(["server", "--log-level", "warn", "--cell-enabled", "false", "--data"]).arg(&directory);
        server.args(["--http-listen", &http.to_string(), "--peer-listen", &peer.to_string()]);
        let log = self.scratch.path().join(format!("n{number}.log"));
        self.nodes.push(Process::start(add_argument(&mut server), &log)?);
        self.addresses.push(http);
        Ok(())
    }

    /// Waits until the status of a node fulfils a condition.
    async fn wait_for_status(
        &mut self,
        node: &mut HttpClient,
        what: &str,
        holds: impl Fn(&ClusterStatus) -> bool,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            self.check()?;
            // The node serves no calls before it has read the backup.
            if let Ok(status) =
                node.call_expecting_success(Method::GET, "/cluster/v1/status", Bytes::new()).await
                && holds(&serde_json::from_slice(&status)?)
            {
                return Ok(());
            }
            if begun.elapsed() > TIMEOUT {
                bail!("the cluster was not {what} within {} s", TIMEOUT.as_secs());
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Fails if a node has ended.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().try_for_each(Process::check)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::pid).collect()
    }
}
