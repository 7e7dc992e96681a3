//! `bench backup` takes backups of a cluster with many finished requests, while clients write.
//!
//! `content` makes the requests in one store in this process, with the commands that a node sends, and takes
//! a backup of them. `restored` starts the measured cluster from this backup.

mod content;
mod restored;

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::ensure;
use serde::Serialize;
use tokio::{pin, process::Command, select, time::sleep};

use self::restored::Restored;
use crate::{
    calls::{Kind, NodeCaller},
    cluster::ClusterArgs,
    load,
    process::resident_mib,
    report::{Column, print_rounds, write_json},
    scratch::Scratch,
};

const WARM_UP: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MIB: f64 = 1_048_576.0;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct BackupArgs {
    /// Number of finished requests; a million take about 5 GB of disk and some minutes
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    finished: u64,
    /// Number of clients that write
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Measurements without a backup and during one; the last line has the medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Time of each measurement without a backup, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 20.0)]
    seconds: f64,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Serialize)]
struct Round {
    /// Writes per second without a backup.
    alone: f64,
    /// Writes per second during the backup.
    during: f64,
    ratio: f64,
    backup_seconds: f64,
    backup_mib: f64,
    /// The largest growth of the memory of one node, without a backup.
    grown_alone_mib: f64,
    /// The same during the backup.
    grown_during_mib: f64,
}

/// Restores a cluster with many finished requests. Each round then measures the writes and the memory growth, first
/// without a backup and then during one.
pub(crate) async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    ensure!(args.rounds > 0 && args.clients > 0, "--rounds and --clients must be positive");
    let time_without_backup = Duration::try_from_secs_f64(args.seconds)?;
    let scratch = Scratch::below(&args.cluster.data)?;
    let program = args.cluster.program()?;
    let file = scratch.path().join("capstan.backup");
    eprintln!("creating {} finished requests", args.finished);
    content::make(&args.cluster.data, args.finished, &file).await?;
    capstan(&program, &["backup", "verify"], &file, "").await?;
    eprintln!("restoring their backup on {} nodes", args.cluster.nodes);
    let mut cluster = Restored::start(&args.cluster, &file).await?;

    let addresses = cluster.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let pids = cluster.pids();
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let writers = NodeCaller::spread(Kind::Write, args.clients, &cluster.addresses).await?;
        // A `sleep` counts from its creation. The async block delays that until the warm-up is over.
        let wait = async {
            sleep(time_without_backup).await;
        };
        let (writes_alone, result_and_growth) =
            load::run_during(writers, WARM_UP, with_memory_growth(&pids, wait)).await;
        let ((), grown_alone_mib) = result_and_growth?;

        let writers = NodeCaller::spread(Kind::Write, args.clients, &cluster.addresses).await?;
        let save = async {
            let begun = Instant::now();
            capstan(&program, &["backup", "save"], &file, &addresses).await?;
            anyhow::Ok(begun.elapsed())
        };
        let (writes_during, result_and_growth) =
            load::run_during(writers, WARM_UP, with_memory_growth(&pids, save)).await;
        let (backup_time, grown_during_mib) = result_and_growth?;
        cluster.check()?;
        for measured in [&writes_alone, &writes_during] {
            measured.print_errors("writes");
        }
        rounds.push(Round {
            alone: writes_alone.per_second(),
            during: writes_during.per_second(),
            ratio: writes_during.per_second() / writes_alone.per_second(),
            backup_seconds: backup_time?.as_secs_f64(),
            backup_mib: fs::metadata(&file)?.len() as f64 / MIB,
            grown_alone_mib,
            grown_during_mib,
        });
    }
    print(&rounds);
    write_json(args.json.as_deref(), &rounds)
}

/// Runs a command of the measured program, with a file as its last argument.
async fn capstan(program: &Path, command: &[&str], file: &Path, nodes: &str) -> anyhow::Result<()> {
    let mut capstan = Command::new(program);
    let output =
        capstan.args(command).arg(file).env("CAPSTAN_ADDR", nodes).kill_on_drop(true).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "capstan {} failed: {errors}", command.join(" "));
    Ok(())
}

/// Returns the result of `work`, and the largest growth of the memory of one process meanwhile, in MiB.
async fn with_memory_growth<T>(processes: &[u32], work: impl Future<Output = T>) -> anyhow::Result<(T, f64)> {
    let resident = || processes.iter().map(resident_mib).collect::<Result<Vec<_>, _>>();
    let before = resident()?;
    let mut growth_max_mib = 0_f64;
    pin!(work);
    loop {
        let result = select! {
            result = &mut work => Some(result),
            () = sleep(POLL_INTERVAL) => None,
        };
        for (after, before) in resident()?.iter().zip(&before) {
            growth_max_mib = growth_max_mib.max(after - before);
        }
        if let Some(result) = result {
            return Ok((result, growth_max_mib));
        }
    }
}

fn print(rounds: &[Round]) {
    let columns: [Column<Round>; 7] = [
        ("writes/s alone", 0, |round| round.alone),
        ("with a backup", 0, |round| round.during),
        ("ratio", 2, |round| round.ratio),
        ("backup s", 1, |round| round.backup_seconds),
        ("backup MiB", 0, |round| round.backup_mib),
        ("memory MiB alone", 0, |round| round.grown_alone_mib),
        ("with a backup", 0, |round| round.grown_during_mib),
    ];
    print_rounds(rounds, &columns);
}
