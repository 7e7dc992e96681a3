//! The steps of `bench workers`. Each needs the ones before it, and returns its figure.

use std::{
    process::Command,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use capstan_client::{
    Client, ReadOptions,
    cluster::{InvitationCreate, RunFile, SpecText},
};
use capstan_model::requests::steps::ITEMS_MAX;
use capstan_raft_store::timing::Timing;
use futures::{StreamExt, TryStreamExt, stream};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;
use tokio::{task::spawn_blocking, time::sleep};

use super::{WorkersArgs, fleet::Fleet};
use crate::{
    cluster::{Cluster, memory_mib},
    counters::Counters,
    lrps::follower::Follower,
    report::ms,
};

const INSTANCES_PER_LRP: usize = 100;
/// The LRPs that are desired at the same time.
const DESIRING_MAX: usize = 4;
const IDLE_FOR: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(900);

pub(super) struct Scenario<'a> {
    args: &'a WorkersArgs,
    workers: usize,
    fleet: Fleet,
    client: Client,
    cluster: Cluster,
}

impl<'a> Scenario<'a> {
    pub(super) async fn start(args: &'a WorkersArgs, workers: usize) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&args.cluster).await?;
        let client = Client::new(cluster.addresses.iter().map(ToString::to_string).collect())?;
        if let Some(value) = &args.mapped_ports {
            client.put_setting("mapped_ports", value).await?;
        }
        Ok(Self { args, workers, fleet: Fleet::default(), client, cluster })
    }

    /// Joins all workers, and returns the seconds until they are cells. They form two pools, because a request has a
    /// limit of jobs: only the pool `a` gets the job on all workers.
    pub(super) async fn join(&mut self) -> anyhow::Result<f64> {
        let begun = Instant::now();
        let pools = [("a", self.workers.min(ITEMS_MAX)), ("b", self.workers.saturating_sub(ITEMS_MAX))];
        for (pool, count) in pools.into_iter().filter(|(_, count)| *count > 0) {
            let uses = Some(count.try_into()?);
            let labels = [("pool".to_owned(), pool.to_owned())].into();
            let invitation = InvitationCreate { uses, labels, worker: true, ..InvitationCreate::default() };
            let token = self.client.invite(&invitation).await?.token.parse()?;
            self.fleet.grow(&token, count).await?;
        }
        poll_until("all workers are cells", async || self.fleet.is_up()).await?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Desires `--instances` instances for each worker, split into LRPs. Returns the seconds until all of them run.
    pub(super) async fn run_instances(&self) -> anyhow::Result<f64> {
        let begun = Instant::now();
        let total = self.workers * self.args.instances;
        let desire =
            async |offset| self.desire(&format!("lrp-{offset}"), INSTANCES_PER_LRP.min(total - offset)).await;
        let desired = stream::iter((0..total).step_by(INSTANCES_PER_LRP)).map(&desire);
        desired.buffer_unordered(DESIRING_MAX).try_collect::<()>().await?;
        poll_until("all instances have started", async || Ok(self.instance_starts() >= total)).await?;
        self.wait_until_all_run().await?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Measures the idle cluster. Returns the CPU cores that all servers use together, and the memory of the largest
    /// server in MiB.
    pub(super) async fn measure_idle(&self) -> anyhow::Result<(f64, f64)> {
        let before = Counters::sum(&self.cluster.addresses).await;
        let begun = Instant::now();
        sleep(IDLE_FOR).await;
        let used = Counters::sum(&self.cluster.addresses).await.since(before).cpu_seconds;
        Ok((used / begun.elapsed().as_secs_f64(), memory_mib(&self.cluster.processes()?)?))
    }

    /// Starts LRPs of one instance, one after the other. Returns the 99th percentile of their start times, in ms.
    pub(super) async fn start_single_instances(&self) -> anyhow::Result<f64> {
        let mut follower = Follower::start(&self.cluster.addresses).await?;
        let mut times = Vec::new();
        for number in 0..self.args.starts {
            let guid = format!("single-{number}");
            let begun = Instant::now();
            self.desire(&guid, 1).await?;
            while follower.next_running().await?.process_guid != guid {}
            times.push(begun.elapsed());
        }
        times.sort();
        let p99_index = (times.len() * 99).div_ceil(100).saturating_sub(1);
        Ok(times.get(p99_index).copied().map_or(0.0, ms))
    }

    /// Runs one job on each worker of the pool `a`, and returns the seconds until the request is complete.
    pub(super) async fn run_everywhere(&self) -> anyhow::Result<f64> {
        let text = "steps:\n  check: {run: [/bin/true], everywhere: {pool: a}}\n".to_owned();
        let files = vec![SpecText { path: "check.yaml".to_owned(), text }];
        let file = RunFile { spec: "check.yaml".to_owned(), files, args: serde_json::Map::new() };
        let begun = Instant::now();
        let mut request = self.client.run_file(&file).await?;
        poll_until("the request has ended", async || {
            request = self.client.request_detail(&request.id, ReadOptions::default()).await?;
            Ok(request.finished_at.is_some())
        })
        .await?;

        let jobs = self.fleet.starts.jobs.load(Ordering::Relaxed);
        let wanted = self.workers.min(ITEMS_MAX);
        ensure!(
            request.state == "COMPLETE" && jobs == wanted,
            "{} after {jobs} of {wanted} jobs",
            request.state
        );
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Runs `capstan cluster doctor`, which must succeed. Returns the seconds that it took.
    pub(super) async fn call_doctor(&self) -> anyhow::Result<f64> {
        let mut doctor = Command::new(self.args.cluster.program()?);
        doctor.args(["cluster", "doctor"]).env("CAPSTAN_ADDR", self.cluster.addresses[0].to_string());
        let begun = Instant::now();
        let output = spawn_blocking(move || doctor.output()).await??;
        let printed = [output.stdout, output.stderr].concat();
        ensure!(output.status.success(), "the doctor says: {}", String::from_utf8_lossy(&printed));
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Kills the leader, which then restarts. Returns the number of instances that moved.
    pub(super) async fn kill_leader(&mut self) -> anyhow::Result<usize> {
        let leader = self.cluster.wait_for_agreed_leader().await?;
        let before = self.instance_starts();
        let process = self.cluster.processes()?.into_iter().find(|node| node.id == leader);
        kill(Pid::from_raw(process.context("the leader has no process")?.pid), Signal::SIGKILL)?;
        self.moved_since(before).await
    }

    /// Partitions all workers from the servers for `--outage` seconds. Returns the number of instances that moved.
    pub(super) async fn partition_workers(&mut self) -> anyhow::Result<usize> {
        let before = self.instance_starts();
        self.fleet.network.toggle();
        sleep(Duration::from_secs(self.args.outage)).await;
        self.fleet.network.toggle();
        self.moved_since(before).await
    }

    /// Kills one worker, and returns the seconds until its instances run on other workers.
    pub(super) async fn kill_worker(&mut self) -> anyhow::Result<f64> {
        let mut follower = Follower::start(&self.cluster.addresses).await?;
        let begun = Instant::now();
        let instances = self.fleet.kill_one()?;
        ensure!(instances > 0, "the killed worker had no instances");
        for _ in 0..instances {
            follower.next_running().await?;
        }
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Returns the number of instance starts since the count was `starts_before`. It first waits for as long as the
    /// leader needs to declare a worker lost, and until all workers and instances are back.
    async fn moved_since(&mut self, starts_before: usize) -> anyhow::Result<usize> {
        sleep(Timing::default().workers().lost_after).await;
        self.cluster.wait_for_agreed_leader().await?;
        poll_until("all workers are connected", async || self.fleet.is_up()).await?;
        self.wait_until_all_run().await?;
        Ok(self.instance_starts() - starts_before)
    }

    async fn wait_until_all_run(&self) -> anyhow::Result<()> {
        poll_until("all instances run", async || {
            let only_problems = false;
            let summaries = self.client.lrp_summaries(only_problems).await?;
            Ok(summaries.iter().all(|lrp| lrp.running == lrp.wanted))
        })
        .await
    }

    async fn desire(&self, guid: &str, instances: usize) -> anyhow::Result<()> {
        let lrp = json!({
            "process_guid": guid, "domain": "bench", "rootfs": "preloaded:host", "instances": instances,
            "memory_mb": 1, "ports": [8080], "where": { "kind": "worker" },
            "action": { "run": { "path": "/bin/server", "user": "app" } },
        });
        self.client.desire_lrp(&serde_json::from_str(&lrp.to_string())?).await?;
        Ok(())
    }

    fn instance_starts(&self) -> usize {
        self.fleet.starts.instances.load(Ordering::Relaxed)
    }
}

async fn poll_until(what: &str, mut holds: impl AsyncFnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !holds().await? {
        ensure!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}");
        sleep(POLL_EVERY).await;
    }
    Ok(())
}
