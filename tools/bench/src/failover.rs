//! `bench failover` kills the leader under load, again and again, and measures the time until writes succeed.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use hdrhistogram::Histogram;
use http::Method;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::Serialize;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    calls,
    cluster::{Cluster, ClusterArgs},
    http_client::HttpClient,
    report::{check_budgets, render_table, table, write_json},
    workload::Workload,
};

/// The longest pause of writes in 99 of 100 kills.
const PAUSE_BUDGET: Duration = Duration::from_millis(1_500);
/// After a failed write, a writer waits this long and tries the next node.
const RETRY_EVERY: Duration = Duration::from_millis(20);
/// The benchmark fails if no write succeeds within this time after a kill.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A pause after each restart. Then the benchmark waits until all nodes are ready, and kills the next leader.
const QUIET: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct FailoverArgs {
    /// Times to kill the leader
    #[arg(long, default_value_t = 20)]
    kills: u64,
    /// Number of writers
    #[arg(long, default_value_t = 16)]
    writers: usize,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Pauses, in milliseconds from the kill.
#[derive(Debug, Serialize)]
struct Pauses {
    p50_ms: f64,
    p90_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    count: u64,
}

#[derive(Debug, Serialize)]
struct FailoverReport {
    kills: u64,
    writers: usize,
    /// Until any writer succeeded with a write that it began after the kill.
    next_write: Pauses,
    /// Until each writer did.
    each_writer: Pauses,
}

/// The first success of a writer with a write that it began after a kill.
struct Resumed {
    kill: u64,
    at: Instant,
}

/// Kills the leader `--kills` times while clients write, and reports the pause until the first writer, and until each
/// writer, succeeds again. Fails above the budget.
pub(crate) async fn run(args: &FailoverArgs) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&args.cluster).await?;
    let kills = Arc::new(AtomicU64::new(0));
    let (sender, mut resumed) = mpsc::unbounded_channel();
    // If an error ends this function, the set ends the writers when it is dropped.
    let mut writers = JoinSet::new();
    for writer in 0..args.writers {
        let nodes = cluster.addresses.iter().map(|address| HttpClient::new(*address)).collect();
        writers.spawn(write_until_aborted(writer, nodes, Arc::clone(&kills), sender.clone()));
    }
    drop(sender);

    let mut next_write = histogram();
    let mut each_writer = histogram();
    for kill_number in 1..=args.kills {
        sleep(QUIET).await;
        let leader = cluster.wait_for_agreed_leader().await?;
        let processes = cluster.processes()?;
        let process = processes.iter().find(|node| node.id == leader).context("the leader has a process")?;
        let killed_at = Instant::now();
        kill(Pid::from_raw(process.pid), Signal::SIGKILL)?;
        kills.store(kill_number, Ordering::SeqCst);

        let mut pauses_ms = Vec::new();
        for _ in 0..args.writers {
            let resumed_at = next_resumed_writer(&mut resumed, kill_number).await?;
            let pause_ms = u64::try_from((resumed_at - killed_at).as_millis())?;
            each_writer.saturating_record(pause_ms);
            pauses_ms.push(pause_ms);
        }
        let shortest_ms = pauses_ms.into_iter().min().context("there is a writer")?;
        next_write.saturating_record(shortest_ms);
        wait_for_restart(&mut cluster, leader, process.pid).await?;
    }
    writers.shutdown().await;

    let report = FailoverReport {
        kills: args.kills,
        writers: args.writers,
        next_write: Pauses::of(&next_write),
        each_writer: Pauses::of(&each_writer),
    };
    report.print();
    write_json(args.json.as_deref(), &report)?;
    let pause = Duration::from_millis(next_write.value_at_percentile(99.0));
    check_budgets(&[("p99 of the pause until the next write", pause, PAUSE_BUDGET)])
}

/// Writes until it is aborted, and reports its first success after each kill.
async fn write_until_aborted(
    writer: usize,
    mut nodes: Vec<HttpClient>,
    kills: Arc<AtomicU64>,
    sender: mpsc::UnboundedSender<Resumed>,
) {
    let mut workload = Workload::new(writer as u64);
    let mut node = writer % nodes.len();
    let mut reported_kill = 0;
    loop {
        let last_kill = kills.load(Ordering::SeqCst);
        let path = calls::path(&workload.key());
        match nodes[node].call_expecting_success(Method::PUT, &path, workload.value()).await {
            Ok(_) if last_kill > reported_kill => {
                reported_kill = last_kill;
                if sender.send(Resumed { kill: reported_kill, at: Instant::now() }).is_err() {
                    return;
                }
            }
            Ok(_) => {}
            Err(_try_the_next) => {
                node = (node + 1) % nodes.len();
                sleep(RETRY_EVERY).await;
            }
        }
    }
}

/// Waits until one more writer has succeeded after kill `number`, and returns the time of that success.
async fn next_resumed_writer(
    resumed: &mut mpsc::UnboundedReceiver<Resumed>,
    number: u64,
) -> anyhow::Result<Instant> {
    let next = timeout(PAUSE_MAX, resumed.recv()).await;
    let next = next.with_context(|| format!("no write succeeded within {PAUSE_MAX:?} of kill {number}"))?;
    let Resumed { kill, at } = next.context("the writers have ended")?;
    ensure!(kill == number, "a writer reports a success after kill {kill}, expected kill {number}");
    Ok(at)
}

/// Waits until the supervisor has restarted the node.
async fn wait_for_restart(cluster: &mut Cluster, node: u64, killed_pid: i32) -> anyhow::Result<()> {
    let restarted = async {
        while cluster.processes()?.iter().any(|process| process.id == node && process.pid == killed_pid) {
            cluster.check()?;
            sleep(RETRY_EVERY).await;
        }
        anyhow::Ok(())
    };
    timeout(PAUSE_MAX, restarted).await.context("the supervisor did not restart the killed node")?
}

impl Pauses {
    fn of(histogram: &Histogram<u64>) -> Self {
        let percentile = |percent| histogram.value_at_percentile(percent) as f64;
        Self {
            p50_ms: percentile(50.0),
            p90_ms: percentile(90.0),
            p99_ms: percentile(99.0),
            max_ms: histogram.max() as f64,
            count: histogram.len(),
        }
    }
}

impl FailoverReport {
    fn print(&self) {
        let mut table = table(&["pause until", "p50 ms", "p90 ms", "p99 ms", "max ms", "count"]);
        for (name, pauses) in
            [("the next write", &self.next_write), ("the next of each writer", &self.each_writer)]
        {
            table.add_row([
                name.to_owned(),
                format!("{:.0}", pauses.p50_ms),
                format!("{:.0}", pauses.p90_ms),
                format!("{:.0}", pauses.p99_ms),
                format!("{:.0}", pauses.max_ms),
                pauses.count.to_string(),
            ]);
        }
        println!("{}", render_table(table));
        println!("{} kills of the leader under {} writers", self.kills, self.writers);
    }
}

fn histogram() -> Histogram<u64> {
    let longest = u64::try_from(PAUSE_MAX.as_millis()).expect("seconds fit");
    Histogram::new_with_bounds(1, longest, 3).expect("the bounds are in order")
}
