//! Starts LRPs of one instance, one after the other, and then kills their processes.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use capstan_client::receptor::ActualLrp;
use hdrhistogram::Histogram;
use http::Method;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::time::sleep;

use super::{LrpsArgs, TIMEOUT, desired, follower::Follower, histogram, record};
use crate::{cluster::Cluster, http_client::HttpClient, scratch::Scratch};

const POLL_EVERY: Duration = Duration::from_millis(5);

/// Returns the times from each POST until the instance runs, and from each kill until the next instance runs.
pub(crate) async fn measure(args: &LrpsArgs) -> anyhow::Result<(Histogram<u64>, Histogram<u64>)> {
    let pid_files = Scratch::below(&args.cluster.data)?;
    let directory = pid_files.path().to_str().context("the name of the data folder is not UTF-8")?;
    let mut cluster = Cluster::start(&args.cluster).await?;
    let mut events = Follower::start(&cluster.addresses).await?;
    let mut nodes: Vec<_> = cluster.addresses.iter().map(|address| HttpClient::json(*address)).collect();
    let node_count = nodes.len();

    let mut start_times = histogram();
    let mut restart_times = histogram();
    let mut running = Vec::new();
    for number in 0..args.starts {
        let guid = format!("lrp-{number}");
        let begun = Instant::now();
        nodes[number % node_count]
            .call_expecting_success(Method::POST, "/v1/desired_lrps", desired(&guid, 1, directory))
            .await?;
        running.push(wait_until_running(&mut events, &guid).await?);
        record(&mut start_times, begun.elapsed());
    }
    cluster.check()?;

    for instance in running.iter().take(args.kills) {
        let pid = pid_of(pid_files.path(), instance).await?;
        let killed = Instant::now();
        kill(pid, Signal::SIGKILL)?;
        let next = wait_until_running(&mut events, &instance.process_guid).await?;
        record(&mut restart_times, killed.elapsed());
        ensure!(next.instance_guid != instance.instance_guid, "{} has no new instance", next.process_guid);
    }
    Ok((start_times, restart_times))
}

async fn wait_until_running(follower: &mut Follower, guid: &str) -> anyhow::Result<ActualLrp> {
    loop {
        let instance = follower.next_running().await?;
        if instance.process_guid == guid {
            return Ok(instance);
        }
    }
}

/// Waits until the process of the instance has written its id.
async fn pid_of(directory: &Path, instance: &ActualLrp) -> anyhow::Result<Pid> {
    let path = directory.join(&instance.instance_guid);
    let begun = Instant::now();
    loop {
        let text = fs::read_to_string(&path).unwrap_or_default();
        if let Some(pid) = text.strip_suffix('\n') {
            return Ok(Pid::from_raw(pid.parse()?));
        }
        ensure!(begun.elapsed() < TIMEOUT, "{} wrote no process id", instance.process_guid);
        sleep(POLL_EVERY).await;
    }
}
