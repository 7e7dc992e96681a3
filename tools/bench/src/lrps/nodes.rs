//! Kills a node with many instances, and measures the time until all of them run elsewhere. The killed node
//! does not restart.

use std::{collections::BTreeSet, time::Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use capstan_client::receptor::ActualLrp;
use hdrhistogram::Histogram;
use http::Method;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{LrpsArgs, desired, follower::Follower, histogram, record};
use crate::{
    cluster::{Cluster, ReadyNode},
    http_client::HttpClient,
    scratch::Scratch,
};

const GUID: &str = "many";

/// The node to kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    Follower,
    Leader,
}

/// Measures from each kill until the last instance of the node runs elsewhere.
pub(crate) async fn measure(args: &LrpsArgs, victim: Victim) -> anyhow::Result<Histogram<u64>> {
    let mut measured = histogram();
    for _ in 0..args.rounds {
        round(args, victim, &mut measured).await?;
    }
    Ok(measured)
}

/// Starts a cluster with `--instances` on each node, kills the victim, and records in `measured` the time until all its
/// instances run elsewhere.
async fn round(args: &LrpsArgs, victim: Victim, measured: &mut Histogram<u64>) -> anyhow::Result<()> {
    let pid_files = Scratch::below(&args.cluster.data)?;
    let directory = pid_files.path().to_str().context("the name of the data folder is not UTF-8")?;
    let mut cluster = Cluster::start_without_restart(&args.cluster).await?;
    let instance_count = args.instances * cluster.addresses.len();
    let mut http = HttpClient::json(cluster.addresses[0]);
    let mut events = Follower::start(&cluster.addresses).await?;
    http.call_expecting_success(Method::POST, "/v1/desired_lrps", desired(GUID, instance_count, directory))
        .await?;
    for _ in 0..instance_count {
        events.next_running().await?;
    }

    let leader = cluster.wait_for_agreed_leader().await?;
    let processes = cluster.processes()?;
    let is_victim = |id: u64| (id == leader) == (victim == Victim::Leader);
    let process =
        processes.iter().find(|node| is_victim(node.id)).context("no node to kill: use --nodes 2 or more")?;
    let cell = format!("cell-{}", process.id);
    let list =
        http.call_expecting_success(Method::GET, &format!("/v1/actual_lrps/{GUID}"), Bytes::new()).await?;
    let instances: Vec<ActualLrp> = serde_json::from_slice(&list)?;
    let on_victim = instances.iter().filter(|instance| instance.cell_id == cell);
    let mut lost_indexes: BTreeSet<_> = on_victim.map(|instance| instance.index).collect();
    ensure!(
        lost_indexes.len() == args.instances,
        "{cell} has {} of {} instances",
        lost_indexes.len(),
        args.instances
    );
    let survivors = processes.iter().filter(|node| node.id != process.id).map(ReadyNode::address);
    let survivors = survivors.collect::<Result<Vec<_>, _>>()?;
    let mut events = Follower::start(&survivors).await?;

    let killed_at = Instant::now();
    kill(Pid::from_raw(process.pid), Signal::SIGKILL)?;
    while !lost_indexes.is_empty() {
        let instance = events.next_running().await?;
        ensure!(instance.cell_id != cell, "an instance is reported as running on {cell}, which was killed");
        lost_indexes.remove(&instance.index);
    }
    record(measured, killed_at.elapsed());
    cluster.check()
}
