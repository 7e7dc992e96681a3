//! HAProxy in front of the instances, and load through it. `capstan endpoints` keeps its list of servers up
//! to date.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Method;
use tokio::time::sleep;

use super::GUID;
use crate::{
    guarded::GuardedCluster, http_client::HttpClient, load::Caller, process::Process, scratch::Scratch,
};

/// The second one is for users whose `PATH` has no programs for administrators.
const PROGRAMS: [&str; 2] = ["haproxy", "/usr/sbin/haproxy"];
const READY_WITHIN: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(20);
/// The pause of a client after each response. It leaves processor time for the nodes.
const PAUSE: Duration = Duration::from_millis(10);

/// The calls that HAProxy sends again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retries {
    /// Clients see every error.
    None,
    /// Calls that an instance has refused or not answered, because it has crashed. HAProxy sends them to
    /// other instances.
    Crashes,
}

/// When dropped, it stops HAProxy.
pub(crate) struct Proxy {
    address: SocketAddr,
    /// Rust drops fields in this order, so the follower never signals a HAProxy that has ended.
    follower: Process,
    haproxy: Process,
    _scratch: Scratch,
}

/// Finds HAProxy.
pub(crate) fn find_haproxy() -> anyhow::Result<&'static str> {
    let runs = |program: &&str| {
        let mut version = Command::new(program);
        version.arg("-v").stdout(Stdio::null()).stderr(Stdio::null());
        version.status().is_ok_and(|status| status.success())
    };
    let found = PROGRAMS.into_iter().find(runs);
    found.context("HAProxy is missing: run apt-get install haproxy (2.6 or later, as in Debian 12)")
}

impl Proxy {
    /// Starts HAProxy for the healthy instances, with its files below `data`. Also starts `capstan endpoints`, which
    /// rewrites the list of servers and reloads HAProxy when the instances change.
    pub(crate) async fn start(
        cluster: &GuardedCluster,
        data: &Path,
        retries: Retries,
    ) -> anyhow::Result<Self> {
        let program = find_haproxy()?;
        let scratch = Scratch::below(data)?;
        let address = cluster.proxy();
        let main_config = scratch.path().join("haproxy.cfg");
        let servers_config = scratch.path().join("web.cfg");
        let nodes: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
        let endpoints = || {
            let mut command = cluster.command();
            command.args(["endpoints", GUID, "--template", "haproxy", "--addr", &nodes.join(",")]);
            command
        };
        let listed = tokio::process::Command::from(endpoints()).output().await?;
        let error = String::from_utf8_lossy(&listed.stderr);
        ensure!(listed.status.success(), "capstan endpoints has failed: {error}");
        fs::write(&main_config, config(address, retries))?;
        fs::write(&servers_config, &listed.stdout)?;

        let mut command = Command::new(program);
        command.arg("-W").arg("-f").arg(main_config).arg("-f").arg(&servers_config);
        let mut haproxy = Process::start(&mut command, &scratch.path().join("haproxy.log"))?;
        // The signal for a reload would end HAProxy while it starts.
        wait_until_ready(&mut haproxy, address).await?;

        let mut command = endpoints();
        let reload = format!("kill -s USR2 {}", haproxy.pid());
        command.arg("--write").arg(servers_config).args(["--run", &reload]);
        let follower = Process::start(&mut command, &scratch.path().join("endpoints.log"))?;
        Ok(Self { address, follower, haproxy, _scratch: scratch })
    }

    /// Fails if HAProxy, or the command that updates its list, has ended.
    pub(crate) fn check(&mut self) -> anyhow::Result<()> {
        self.haproxy.check()?;
        self.follower.check()
    }

    /// Clients that call the instances through HAProxy.
    pub(crate) fn clients(&self, count: usize) -> Vec<ProxyClient> {
        (0..count).map(|_| ProxyClient(HttpClient::new(self.address))).collect()
    }
}

async fn wait_until_ready(haproxy: &mut Process, address: SocketAddr) -> anyhow::Result<()> {
    let mut client = HttpClient::new(address);
    let begun = Instant::now();
    while let Err(error) = client.call_expecting_success(Method::GET, "/", Bytes::new()).await {
        haproxy.check()?;
        if begun.elapsed() > READY_WITHIN {
            return Err(error.context(format!("HAProxy was not ready within {READY_WITHIN:?}")));
        }
        sleep(POLL_EVERY).await;
    }
    Ok(())
}

pub(crate) struct ProxyClient(HttpClient);

impl Caller for ProxyClient {
    async fn call(&mut self) -> anyhow::Result<()> {
        sleep(PAUSE).await;
        self.0.call_expecting_success(Method::GET, "/", Bytes::new()).await.map(drop)
    }
}

/// Returns HAProxy's configuration, without the backend. With `idle-close-on-response`, the old process serves one more
/// request on each connection after a reload, and only then closes it.
fn config(address: SocketAddr, retries: Retries) -> String {
    let retries = match retries {
        Retries::None => "retries 0",
        // Many instances may crash at the same moment.
        Retries::Crashes => "retries 10\n    option redispatch 1\n    retry-on conn-failure empty-response",
    };
    format!(
        "global
    maxconn 1000
    nbthread 1
    hard-stop-after 10s

defaults
    mode http
    timeout connect 1s
    timeout client 10s
    timeout server 10s
    option idle-close-on-response
    balance random(1)
    default-server inter 10s
    {retries}

frontend load
    bind {address}
    default_backend {GUID}
"
    )
}
