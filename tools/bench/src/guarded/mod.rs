//! A cluster as packages install it: each node has a guardian service, which keeps the instances while the
//! node restarts.
//!
//! [`node`] has the processes of a node. This module has the configuration, and waits for the cluster.

mod node;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use capstan_client::{Client, cluster::ClusterStatus};
use capstan_model::machine::versions;
use http::Method;
use nix::unistd::geteuid;
use tokio::time::sleep;

use self::node::Node;
use crate::{
    cluster::{Cluster, ClusterArgs, PEER_PORTS_AFTER},
    http_client::HttpClient,
    scratch::Scratch,
};

/// The differences between further ports and the HTTP port of a node.
const DNS_PORTS_AFTER: u16 = 200;
const PROXY_PORT_AFTER: u16 = 300;
/// Up to this port of the first node, the ports above stay below those of instances.
const BASE_PORT_MAX: u16 = 60_000;
/// The host ports of instances on all nodes, as in the default of `cell.ports`.
const INSTANCE_PORTS: (u16, u16) = (61_001, 65_535);
/// The time for the cluster to get its newest version.
const VERSION_WITHIN: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// The capacity of each cell.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CellCapacity {
    pub(crate) instances: usize,
    /// For each instance.
    pub(crate) memory_mb: usize,
}

/// A running cluster. When dropped, it ends all processes and removes their data.
pub(crate) struct GuardedCluster {
    cluster: Cluster,
    nodes: Vec<Node>,
    program: PathBuf,
    /// Rust drops fields in this order, so the directory is removed after the processes have ended.
    _scratch: Scratch,
}

impl GuardedCluster {
    /// Starts the nodes, and waits until their guardians may keep instances.
    pub(crate) async fn start(args: &ClusterArgs, capacity: CellCapacity) -> anyhow::Result<Self> {
        ensure!(args.base_port <= BASE_PORT_MAX, "--base-port must be at most {BASE_PORT_MAX}");
        let scratch = Scratch::below(&args.data)?;
        // The benchmark may replace this copy.
        let program = scratch.path().join("capstan");
        copy(&args.program()?, &program)?;

        let count = u16::try_from(args.nodes)?;
        let addresses: Vec<SocketAddr> = (0..count).map(|node| loopback(args.base_port + node)).collect();
        let voters: String = (1..).zip(&addresses).map(|(id, address)| voter_config(id, *address)).collect();
        let mut nodes = Vec::new();
        for (id, address) in (1..).zip(&addresses) {
            let data = scratch.path().join(format!("n{id}"));
            let config =
                config(id, *address, &data, instance_ports(id, count, capacity)?, capacity) + &voters;
            nodes.push(Node::start(id.into(), &program, data, &config).await?);
        }

        let cluster = Cluster::running(addresses).await;
        // First reports a node that has ended, because that explains more than a missing answer.
        nodes.iter_mut().try_for_each(Node::check)?;
        let cluster = cluster?;
        for address in &cluster.addresses {
            wait_for_version(*address).await?;
        }
        Ok(Self { cluster, nodes, program, _scratch: scratch })
    }

    /// The HTTP addresses of the nodes.
    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.cluster.addresses
    }

    /// The address at which the first node responds to DNS queries.
    pub(crate) fn dns(&self) -> SocketAddr {
        with_port_offset(self.cluster.addresses[0], DNS_PORTS_AFTER)
    }

    /// An address for a proxy.
    pub(crate) fn proxy(&self) -> SocketAddr {
        with_port_offset(self.cluster.addresses[0], PROXY_PORT_AFTER)
    }

    /// A client that calls any node.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::new(self.cluster.addresses.iter().map(ToString::to_string).collect())?)
    }

    /// A command of the nodes' program.
    pub(crate) fn command(&self) -> Command {
        node::command(&self.program)
    }

    /// The ids of the nodes.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Fails if a node or a guardian has ended.
    pub(crate) fn check(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().try_for_each(Node::check)
    }

    /// Puts another file at the path of the program, as a new package does. The next starts run it.
    pub(crate) fn replace_program(&self) -> anyhow::Result<()> {
        let new = self.program.with_extension("new");
        copy(&self.program, &new)?;
        Ok(fs::rename(&new, &self.program)?)
    }

    /// Restarts a node, and waits until the cluster is ready. Returns how long its guardian took to respond while the
    /// node was down.
    pub(crate) async fn restart(&mut self, id: u64) -> anyhow::Result<Duration> {
        let node = self.nodes.iter_mut().find(|node| node.id == id).context("there is no such node")?;
        let response_time = node.restart().await?;
        self.cluster.wait_for_agreed_leader().await?;
        Ok(response_time)
    }
}

fn copy(program: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = fs::copy(program, to);
    copied.with_context(|| format!("cannot copy {} to {}", program.display(), to.display())).map(drop)
}

pub(crate) fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

pub(crate) fn with_port_offset(address: SocketAddr, offset: u16) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port() + offset)
}

pub(crate) fn voter_config(id: u16, http: SocketAddr) -> String {
    format!(
        "\n[[voter]]\nid = {id}\npeer = \"{}\"\nhttp = \"{http}\"\n",
        with_port_offset(http, PEER_PORTS_AFTER)
    )
}

/// Returns the first and the last host port for the instances of node `id`. Each node gets an equal share, since all
/// are on this machine.
fn instance_ports(id: u16, nodes: u16, capacity: CellCapacity) -> anyhow::Result<(u16, u16)> {
    let (first, last) = INSTANCE_PORTS;
    let size = (last - first) / nodes;
    ensure!(
        capacity.instances <= usize::from(size),
        "there are only {size} ports for the instances of each node"
    );
    let first = first + (id - 1) * size;
    Ok((first, first + size - 1))
}

/// The settings of a node, without the voters.
fn config(
    id: u16,
    http: SocketAddr,
    data: &Path,
    (first_port, last_port): (u16, u16),
    capacity: CellCapacity,
) -> String {
    let dns = with_port_offset(http, DNS_PORTS_AFTER);
    let is_root = geteuid().is_root();
    let CellCapacity { instances, memory_mb } = capacity;
    format!(
        "node = {{ id = {id}, data = {data:?} }}\n\
         log = {{ level = \"warn\", color = false }}\n\
         endpoints = {{ dns = \"{dns}\" }}\n\
         \n[cell]\nports = \"{first_port}-{last_port}\"\nallow_root = {is_root}\n\
         containers = {instances}\nmemory_mb = {}\n",
        instances * memory_mb,
    )
}

/// Waits until a node reports a cluster version in which guardians keep instances. A new cluster begins at
/// the first version.
async fn wait_for_version(address: SocketAddr) -> anyhow::Result<()> {
    let mut http = HttpClient::new(address);
    let begun = Instant::now();
    loop {
        let response = http.call_expecting_success(Method::GET, "/cluster/v1/status", Bytes::new()).await?;
        let status: ClusterStatus = serde_json::from_slice(&response)?;
        if status.version >= Some(versions::UPDATES) {
            return Ok(());
        }
        ensure!(
            begun.elapsed() < VERSION_WITHIN,
            "the cluster is below version {} after {VERSION_WITHIN:?}",
            versions::UPDATES
        );
        sleep(POLL_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_share_the_ports_of_instances() {
        let capacity = CellCapacity { instances: 250, memory_mb: 1 };
        let mut last_before = 0;
        for id in 1..=3 {
            let (first, last) = instance_ports(id, 3, capacity).unwrap();
            assert!(
                first > last_before && usize::from(last - first) + 1 >= capacity.instances,
                "{first}-{last}"
            );
            last_before = last;
        }
        assert!(last_before <= INSTANCE_PORTS.1);
        assert!(instance_ports(1, 3, CellCapacity { instances: 2_000, ..capacity }).is_err());
    }
}
