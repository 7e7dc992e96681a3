//! `bench lrps` measures the time until long-running processes run, and until they run again after a process
//! or a node was killed.
//!
//! * [`single`]: starts LRPs of one instance, and kills their processes.
//! * [`nodes`]: kills nodes with many instances.
//! * [`follower`]: reports instances that start to run.

pub(crate) mod follower;
mod nodes;
mod single;

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use hdrhistogram::Histogram;
use nix::unistd::geteuid;
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    cluster::ClusterArgs,
    report::{render_table, table, write_json},
};

/// The limit for each single step of the benchmark.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LrpsArgs {
    /// LRPs of one instance to start, one after the other
    #[arg(long, default_value_t = 200)]
    starts: usize,
    /// Processes of these LRPs to kill, one after the other
    #[arg(long, default_value_t = 100)]
    kills: usize,
    /// Followers to kill, and as many leaders; each in a new cluster
    #[arg(long, default_value_t = 10)]
    rounds: usize,
    /// Instances on each node
    #[arg(long, default_value_t = 100)]
    instances: usize,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Serialize)]
struct Row {
    what: &'static str,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    count: u64,
    /// The limit for the 99th percentile, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    budget_ms: Option<u64>,
}

/// Measures starts and kills of single processes, and then kills of followers and leaders. A count of 0 skips its part.
pub(crate) async fn run(args: &LrpsArgs) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    if args.starts > 0 {
        let (starts, kills) = single::measure(args).await?;
        let budget_ms = Some(100);
        rows.push(Row::of("POST → RUNNING", &starts, budget_ms));
        rows.push(Row::of("process killed → RUNNING", &kills, None));
    }
    if args.rounds > 0 {
        let budget_ms = Some(6_000);
        let followers = nodes::measure(args, nodes::Victim::Follower).await?;
        rows.push(Row::of("follower killed → all its instances RUNNING elsewhere", &followers, budget_ms));
        let leaders = nodes::measure(args, nodes::Victim::Leader).await?;
        rows.push(Row::of("leader killed → all its instances RUNNING elsewhere", &leaders, budget_ms));
    }
    print(&rows);
    println!("each killed node had {} instances", args.instances);
    write_json(args.json.as_deref(), &rows)
}

/// Returns the JSON of an LRP without a monitor. Each instance writes its process id to a file in `directory`, named
/// after its instance guid, and then sleeps.
fn desired(guid: &str, instances: usize, directory: &str) -> Bytes {
    let user = if geteuid().is_root() { "root" } else { "anybody" };
    let text = format!("echo $$ > {directory}/$CF_INSTANCE_GUID; exec sleep 100000");
    let body: Value = json!({
        "process_guid": guid,
        "domain": "bench",
        "rootfs": "preloaded:host",
        "instances": instances,
        "memory_mb": 1,
        "action": { "run": { "path": "/bin/sh", "args": ["-c", text], "user": user } },
    });
    Bytes::from(body.to_string())
}

/// In microseconds, up to [`TIMEOUT`].
fn histogram() -> Histogram<u64> {
    let longest = u64::try_from(TIMEOUT.as_micros()).expect("minutes fit");
    Histogram::new_with_bounds(1, longest, 3).expect("the bounds are in order")
}

fn record(histogram: &mut Histogram<u64>, duration: Duration) {
    histogram.saturating_record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
}

impl Row {
    fn of(what: &'static str, histogram: &Histogram<u64>, budget_ms: Option<u64>) -> Self {
        let percentile = |percent| histogram.value_at_percentile(percent) as f64 / 1_000.0;
        Self {
            what,
            p50_ms: percentile(50.0),
            p99_ms: percentile(99.0),
            max_ms: percentile(100.0),
            count: histogram.len(),
            budget_ms,
        }
    }
}

fn print(rows: &[Row]) {
    let mut table = table(&["from", "p50 ms", "p99 ms", "max ms", "count", "budget ms"]);
    for row in rows {
        table.add_row([
            row.what.to_owned(),
            format!("{:.1}", row.p50_ms),
            format!("{:.1}", row.p99_ms),
            format!("{:.1}", row.max_ms),
            row.count.to_string(),
            row.budget_ms.map_or_else(|| "-".to_owned(), |budget| budget.to_string()),
        ]);
    }
    println!("{}", render_table(table));
}
