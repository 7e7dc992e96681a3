//! `bench history` measures a node with many finished requests: memory, disk space, time to start, and the
//! time to find and to delete requests.
//!
//! It runs one store in this process, and calls the HTTP API without sockets. It creates and ends requests
//! with the commands that a node sends. A simulated clock spreads them over thirty days.

pub(crate) mod dataset;
mod queries;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use capstan_api::Api;
use capstan_node::os::clock::SystemClock;
use capstan_raft_store::ports::Clock;
use hdrhistogram::Histogram;
use http::Request;
use serde::{Deserialize, Serialize};
use tokio::{task, time::sleep};

use self::{
    dataset::{Dataset, SpreadClock},
    queries::{QUERIES, Query},
};
use crate::{
    local_api,
    process::resident_mib,
    report::{ms, render_table, table, write_json},
    scratch::Scratch,
    stores::{self, Store},
};

/// The time over which the requests spread.
const DAYS: u64 = 30;
/// A stopped store may hold its files for this long.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Numbers of finished requests at which to measure, in ascending order
    #[arg(long, value_delimiter = ',', default_value = "10000,100000,1000000")]
    at: Vec<u64>,
    /// Calls of each list, with different values each time
    #[arg(long, default_value_t = 300)]
    rounds: u32,
    /// Directory for temporary data, about 3 GB for a million requests
    #[arg(long, value_name = "DIR", default_value = "/tmp")]
    dir: PathBuf,
    /// Also write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Only start with the data in this directory, and print the time and memory that this took
    #[arg(long, value_name = "DIR", hide = true)]
    started_with: Option<PathBuf>,
}

/// The figures at one number of finished requests.
#[derive(Debug, Serialize)]
struct Grown {
    requests: u64,
    /// Requests created and ended per second since the previous number.
    filled_per_second: f64,
    /// Memory of the process that wrote them, with full caches.
    resident_filled_mib: f64,
    disk_mib: f64,
    started: Started,
    lists: Vec<Listed>,
}

/// The figures of a fresh process that starts with the stored requests.
#[derive(Debug, Serialize, Deserialize)]
struct Started {
    /// From the start of the store until its admission, including its election.
    ms: f64,
    /// Memory after the start and two lists.
    resident_mib: f64,
}

#[derive(Debug, Serialize)]
struct Listed {
    name: &'static str,
    p50_ms: f64,
    p99_ms: f64,
}

/// The deletion of the oldest requests.
#[derive(Debug, Serialize)]
struct Trimmed {
    requests: u64,
    per_second: f64,
    /// The longest time from a proposal to its commit.
    longest_ms: f64,
}

#[derive(Debug, Serialize)]
struct Report {
    grown: Vec<Grown>,
    trimmed: Trimmed,
}

/// Fills a store up to each number of requests in `--at`, and there measures memory, start time, queries and disk
/// space. In the end, measures the deletion of a tenth of the requests.
pub(crate) async fn run(args: &HistoryArgs) -> anyhow::Result<()> {
    if let Some(directory) = &args.started_with {
        return start_and_print(directory).await;
    }
    let requests_max = *args.at.last().context("--at needs a number of requests")?;
    ensure!(args.at.is_sorted() && args.rounds > 0, "--at must be in ascending order, and --rounds positive");
    let scratch = Scratch::below(&args.dir)?;
    let clock = Arc::new(SpreadClock::over(DAYS, requests_max, SystemClock.wall()));
    let mut dataset = Dataset::new(clock.clone())?;

    let mut grown = Vec::new();
    for &requests in &args.at {
        let (store, _) = start_store(scratch.path(), clock.clone()).await?;
        let begun = Instant::now();
        let count_before = dataset.count();
        dataset.fill(&store.handle, requests).await?;
        let filled_per_second = (requests - count_before) as f64 / begun.elapsed().as_secs_f64();
        eprintln!("{requests} requests have ended");
        let resident_filled_mib = resident_mib("self")?;
        store.stop().await;
        drop(store);

        // The other process needs the files, so the store is stopped meanwhile.
        let started = measure_start_in_subprocess(scratch.path()).await?;
        let (store, _) = start_store(scratch.path(), clock.clone()).await?;
        let api = local_api::new(&store.handle);
        let mut lists = Vec::new();
        for query in QUERIES {
            lists.push(measure(&api, &dataset, query, args.rounds).await.context(query.name)?);
        }
        store.stop().await;
        let disk_mib = disk_usage(scratch.path())? as f64 / MIB;
        grown.push(Grown { requests, filled_per_second, resident_filled_mib, disk_mib, started, lists });
    }

    let (store, _) = start_store(scratch.path(), clock).await?;
    let trimmed = dataset.trim(&store.handle, (requests_max / 10).max(1)).await?;
    store.stop().await;
    let report = Report { grown, trimmed };
    report.print();
    write_json(args.json.as_deref(), &report)
}

const MIB: f64 = 1024.0 * 1024.0;

/// Starts the store as soon as its previous incarnation has released the files. Returns the time of the start
/// without the wait.
async fn start_store(directory: &Path, clock: Arc<dyn Clock>) -> anyhow::Result<(Store, Duration)> {
    let first_attempt_at = Instant::now();
    loop {
        let attempt_at = Instant::now();
        let error = match stores::start_on(directory, 1, clock.clone()).await {
            Ok(mut stores) => {
                return Ok((stores.pop().context("one store was started")?, attempt_at.elapsed()));
            }
            Err(error) => error,
        };
        let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
        let is_locked = causes.any(|cause| cause.kind() == io::ErrorKind::ResourceBusy);
        if !is_locked || first_attempt_at.elapsed() > TIMEOUT {
            return Err(error.context("the store does not start"));
        }
        sleep(POLL_EVERY).await;
    }
}

/// Starts another process with the data in a directory, because this process has memory in use already.
async fn measure_start_in_subprocess(directory: &Path) -> anyhow::Result<Started> {
    let mut command = Command::new(env::current_exe()?);
    command.args(["history", "--started-with"]).arg(directory);
    let output = task::spawn_blocking(move || command.output()).await??;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the process that measures a start failed: {errors}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The part of [`measure_start_in_subprocess`] in the other process. Prints [`Started`] as JSON.
async fn start_and_print(directory: &Path) -> anyhow::Result<()> {
    let (store, took) = start_store(directory, Arc::new(SystemClock)).await?;
    let api = local_api::new(&store.handle);
    for path in ["/api/v1/requests?limit=10", "/api/v1/requests?state=FAIL&limit=1000"] {
        local_api::call(&api, Request::get(path).body(Bytes::new())?).await?;
    }
    let started = Started { ms: ms(took), resident_mib: resident_mib("self")? };
    println!("{}", serde_json::to_string(&started)?);
    store.stop().await;
    Ok(())
}

/// Runs a query `rounds` times, or a twentieth as often if it is slow, and returns its latencies. Fails if it finds an
/// unexpected number of requests.
async fn measure(api: &Api, dataset: &Dataset, query: &Query, rounds: u32) -> anyhow::Result<Listed> {
    let rounds = if query.is_slow { rounds.div_ceil(20) } else { rounds };
    let mut latencies_us = Histogram::<u64>::new(3)?;
    for round in 0..rounds {
        let path = (query.path)(dataset, round);
        let begun = Instant::now();
        let response = local_api::call(api, Request::get(&path).body(Bytes::new())?).await.context(path)?;
        latencies_us.record(u64::try_from(begun.elapsed().as_micros())?)?;
        let requests: Vec<serde_json::Value> = serde_json::from_slice(response.body())?;
        ensure!(query.finds.contains(&requests.len()), "the list has {} requests", requests.len());
    }
    let quantile_ms = |quantile| latencies_us.value_at_quantile(quantile) as f64 / 1e3;
    Ok(Listed { name: query.name, p50_ms: quantile_ms(0.5), p99_ms: quantile_ms(0.99) })
}

/// The bytes of all files below a directory. A file with several names counts once.
fn disk_usage(directory: &Path) -> anyhow::Result<u64> {
    use std::os::unix::fs::MetadataExt;

    let mut directories = vec![directory.to_owned()];
    let mut seen = std::collections::BTreeSet::new();
    let mut bytes = 0;
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            // RocksDB deletes files in the background, so an entry may be gone.
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                directories.push(entry.path());
            } else if seen.insert(metadata.ino()) {
                bytes += metadata.len();
            }
        }
    }
    Ok(bytes)
}

impl Report {
    /// Prints a table of the sizes and start times, a table of the query latencies at each size, and the speed of
    /// deletion.
    fn print(&self) {
        let heads = ["requests", "filled/s", "filled MiB", "disk MiB", "started MiB", "start ms"];
        let mut rows = table(&heads);
        for grown in &self.grown {
            rows.add_row([
                grown.requests.to_string(),
                format!("{:.0}", grown.filled_per_second),
                format!("{:.0}", grown.resident_filled_mib),
                format!("{:.0}", grown.disk_mib),
                format!("{:.0}", grown.started.resident_mib),
                format!("{:.0}", grown.started.ms),
            ]);
        }
        println!("{}", render_table(rows));

        let percentile_heads = self
            .grown
            .iter()
            .flat_map(|grown| [format!("{} p50 ms", grown.requests), format!("{} p99 ms", grown.requests)]);
        let heads: Vec<String> = std::iter::once("list".to_owned()).chain(percentile_heads).collect();
        let mut rows = table(&heads.iter().map(String::as_str).collect::<Vec<_>>());
        for (query_index, query) in QUERIES.iter().enumerate() {
            let figures = self.grown.iter().flat_map(|grown| {
                let listed = &grown.lists[query_index];
                [format!("{:.2}", listed.p50_ms), format!("{:.2}", listed.p99_ms)]
            });
            rows.add_row(std::iter::once(query.name.to_owned()).chain(figures).collect::<Vec<_>>());
        }
        println!("{}", render_table(rows));

        let Trimmed { requests, per_second, longest_ms } = &self.trimmed;
        println!("{requests} requests deleted, {per_second:.0}/s; longest commit {longest_ms:.1} ms");
    }
}
