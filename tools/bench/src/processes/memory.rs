//! The memory of the processes that Capstan keeps beside running jobs.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::ensure;
use capstan_client::Client;

use super::{TIMEOUT, clients, specs::Format};
use crate::{
    cluster::Cluster,
    http_client::HttpClient,
    process::{Memory, descendants},
};

/// The default of `jobs.slots`. The jobs fill all slots.
const SLOTS_PER_CORE: usize = 16;
const POLL_EVERY: Duration = Duration::from_millis(100);

/// The PSS of processes below the nodes.
#[derive(Default)]
pub(super) struct Pss {
    pub(super) sleep_mib: f64,
    /// Guardians, keepers and all other processes except `sleep`.
    pub(super) helpers_mib: f64,
}

/// Runs many `sleep`s, and returns the growth of the PSS for each. The cluster must not have run a job yet:
/// idle helpers of earlier jobs would hide the growth.
pub(super) async fn for_each_process(cluster: &Cluster, format: Format) -> anyhow::Result<Pss> {
    let nodes: Vec<String> = cluster.processes()?.iter().map(|node| node.pid.to_string()).collect();
    let node_descendants = || nodes.iter().flat_map(|node| descendants(node)).collect::<Vec<_>>();
    let slots = thread::available_parallelism()?.get() * SLOTS_PER_CORE;
    let count = nodes.len() * slots;
    let before = Pss::of(&node_descendants())?;

    // Each node gets a request, because a `shell-command` job runs on the node that owns its request.
    let mut request_ids = Vec::new();
    for &node in &cluster.addresses {
        request_ids.push(clients::create(&mut HttpClient::json(node), format.sleeps(slots)).await?);
    }
    wait_for_sleeps(node_descendants, count).await?;
    let after = Pss::of(&node_descendants())?;

    let client = Client::new(vec![cluster.addresses[0].to_string()])?;
    for id in &request_ids {
        client.stop_request(id).await?;
    }
    let helpers_mib = (after.helpers_mib - before.helpers_mib) / count as f64;
    Ok(Pss { sleep_mib: after.sleep_mib / count as f64, helpers_mib })
}

pub(super) async fn wait_for_sleeps(processes: impl Fn() -> Vec<String>, count: usize) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let running = processes().iter().filter(|process| is_sleep(process)).count();
        if running == count {
            return Ok(());
        }
        ensure!(begun.elapsed() < TIMEOUT, "{running} of {count} sleeps run after {TIMEOUT:?}");
        tokio::time::sleep(POLL_EVERY).await;
    }
}

impl Pss {
    /// Adds up the PSS of these processes, separately for `sleep` and for all others. Skips those that have ended.
    pub(super) fn of(processes: &[String]) -> anyhow::Result<Self> {
        let mut sum = Self::default();
        for process in processes {
            match Memory::largest([process]) {
                Ok(memory) if is_sleep(process) => sum.sleep_mib += memory.pss_mib,
                Ok(memory) => sum.helpers_mib += memory.pss_mib,
                Err(_) if has_ended(process) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(sum)
    }
}

/// Whether the process is a `sleep` that has finished loading.
fn is_sleep(process: &str) -> bool {
    stat(process).is_some_and(|stat| stat.contains(" (sleep) S "))
}

fn has_ended(process: &str) -> bool {
    stat(process).is_none_or(|stat| stat.contains(") Z "))
}

fn stat(process: &str) -> Option<String> {
    fs::read_to_string(format!("/proc/{process}/stat")).ok()
}
