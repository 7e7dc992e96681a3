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

pub(crate) async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    ensure!(args.rounds > 0 && args.clients > 0, "--rounds and --clients must be positive");
    let alone = Duration::try_from_secs_f64(args.seconds)?;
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
            sleep(alone).await;
        };
        let (without, grown) = load::run_during(writers, WARM_UP, with_memory_growth(&pids, wait)).await;
        let ((), grown_alone_mib) = grown?;

        let writers = NodeCaller::spread(Kind::Write, args.clients, &cluster.addresses).await?;
        let save = async {
            let begun = Instant::now();
            capstan(&program, &["backup", "save"], &file, &addresses).await?;
            anyhow::Ok(begun.elapsed())
        };
        let (with, grown) = load::run_during(writers, WARM_UP, with_memory_growth(&pids, save)).await;
        let (took, grown_during_mib) = grown?;
        cluster.check()?;
        for measured in [&without, &with] {
            measured.print_errors("writes");
        }
        rounds.push(Round {
            alone: without.per_second(),
            during: with.per_second(),
            ratio: with.per_second() / without.per_second(),
            backup_seconds: took?.as_secs_f64(),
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
    let mut most = 0_f64;
    pin!(work);
    loop {
        let done = select! {
            done = &mut work => Some(done),
            () = sleep(POLL_INTERVAL) => None,
        };
        for (now, before) in resident()?.iter().zip(&before) {
            most = most.max(now - before);
        }
        if let Some(done) = done {
            return Ok((done, most));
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
