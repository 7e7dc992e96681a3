//! A Capstan cluster whose servers dial each other through relays. `capstan dev` cannot start it, because it
//! clears `peer.dial`.

use std::{fs, net::SocketAddr, process::Command};

use crate::{
    cluster::{Cluster, ClusterArgs, PEER_PORTS_AFTER},
    guarded::{loopback, voter_config, with_port_offset},
    process::Process,
    relay::{ANY_PORT, LinkArgs, Network},
    scratch::Scratch,
};

/// A running cluster. When dropped, it kills the servers and removes their data.
pub(crate) struct RelayedCluster {
    addresses: Vec<SocketAddr>,
    servers: Vec<Process>,
    _network: Network,
    _scratch: Scratch,
}

impl RelayedCluster {
    /// Starts the servers, each with a relay of its own to every peer. Does not wait until they are ready.
    pub(crate) fn start(args: &ClusterArgs, link: LinkArgs) -> anyhow::Result<Self> {
        let scratch = Scratch::below(&args.data)?;
        let network = Network::start(link)?;
        let count = u16::try_from(args.nodes)?;
        let addresses: Vec<SocketAddr> = (0..count).map(|node| loopback(args.base_port + node)).collect();
        let voters: String = (1..).zip(&addresses).map(|(id, address)| voter_config(id, *address)).collect();

        let mut servers = Vec::new();
        for dialer in 0..args.nodes {
            let id = dialer + 1;
            let data = scratch.path().join(format!("n{id}"));
            let file = data.with_extension("toml");
            let config = format!(
                "node = {{ id = {id}, data = {data:?} }}\n\
                 log.level = \"warn\"\n\
                 work.isolate = false\n\
                 endpoints.dns = \"{ANY_PORT}\"\n"
            );
            fs::write(&file, config + &voters)?;

            let mut command = Command::new(args.program()?);
            command.args(["server", "--config"]).arg(file).envs([capstan_testing::isolation()]);
            for peer in (0..args.nodes).filter(|peer| *peer != dialer) {
                let target = with_port_offset(addresses[peer], PEER_PORTS_AFTER);
                let relay = network.relay(ANY_PORT, target, peer, move |_| Some(dialer))?;
                command.args(["--peer-dial", &format!("{}={relay}", peer + 1)]);
            }
            servers.push(Process::start(&mut command, &data.with_extension("log"))?);
        }
        Ok(Self { addresses, servers, _network: network, _scratch: scratch })
    }

    pub(crate) async fn wait_until_ready(&mut self) -> anyhow::Result<Cluster> {
        let cluster = Cluster::running(self.addresses.clone()).await;
        // Reports a server that has ended first, because its log explains more than a missing response.
        self.servers.iter_mut().try_for_each(Process::check)?;
        cluster
    }
}

impl Drop for RelayedCluster {
    fn drop(&mut self) {
        // After SIGTERM, the last servers would wait for a majority.
        for server in &mut self.servers {
            if let Err(error) = server.kill() {
                eprintln!("bench: process {}: {error:#}", server.pid());
            }
        }
    }
}
