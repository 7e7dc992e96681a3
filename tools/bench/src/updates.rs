//! `bench updates` updates an LRP under load: to a good version, to one that crashes after it was healthy,
//! and to one that never becomes healthy. After the bad ones, the cluster returns to the good one by itself.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context, bail};
use capstan_client::{Client, cluster::UpdateRules};
use serde::Serialize;

use crate::{
    cluster::ClusterArgs,
    guarded::{CellCapacity, GuardedCluster},
    load,
    report::{ensure_none, render_table, table, write_json},
    scratch::Scratch,
    web::{
        self,
        marks::Starts,
        proxy::{self, Proxy, Retries},
    },
};

const WARM_UP: Duration = Duration::from_secs(2);
/// Longer than the first health checks, and shorter than the 10 s after which an old instance stops.
const CRASH_AFTER: &str = "3";
/// The version that never becomes healthy fails after this time.
const WITHIN: &str = "30s";
const BACK_BUDGET_SECS: u64 = 60;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct UpdatesArgs {
    /// Instances of the LRP
    #[arg(long, default_value_t = 300)]
    instances: usize,
    /// Instances to replace at the same time
    #[arg(long, default_value_t = 30)]
    at_once: u32,
    /// Clients that call the instances through HAProxy
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    Good,
    Crashing,
    NeverHealthy,
}

#[derive(Debug, Serialize)]
struct Round {
    version: &'static str,
    calls: u64,
    failed_calls: u64,
    /// Indexes that started this version.
    touched: usize,
    /// Until all instances were good: from the call for a good version, and from the failure of a bad one.
    seconds: f64,
}

impl Version {
    fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Crashing => "crashes",
            Self::NeverHealthy => "never healthy",
        }
    }

    /// The arguments of its servers.
    fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::Good => &[],
            Self::Crashing => &["--crash-after", CRASH_AFTER],
            Self::NeverHealthy => &["--unhealthy"],
        }
    }

    /// A crash breaks the calls of the instance, so HAProxy has to send them to another one.
    fn retries(self) -> Retries {
        match self {
            Self::Good | Self::NeverHealthy => Retries::None,
            Self::Crashing => Retries::Crashes,
        }
    }
}

/// Updates an LRP under load to a good version and to two bad ones, and prints the figures. Fails if a call fails, or
/// if a bad version starts on more than `--at-once` indexes.
pub(crate) async fn run(args: &UpdatesArgs) -> anyhow::Result<()> {
    proxy::find_haproxy()?;
    let data = &args.cluster.data;
    // Each cell has room for all instances.
    let instances = args.instances + usize::try_from(args.at_once)?;
    let mut cluster =
        GuardedCluster::start(&args.cluster, CellCapacity { instances, memory_mb: web::MEMORY_MB }).await?;
    let client = cluster.client()?;
    let marks = Scratch::below(data)?;
    eprintln!("starting {} instances", args.instances);
    web::deploy(&client, &web::manifest(args.instances, marks.path(), &[])?).await?;

    let mut rounds = Vec::new();
    for version in [Version::Good, Version::Crashing, Version::NeverHealthy] {
        eprintln!("updating to another version: {}", version.name());
        // The directories stay, because a good instance may start again later.
        let marks = marks.path().join(version.name());
        fs::create_dir(&marks)?;
        let mut proxy = Proxy::start(&cluster, data, version.retries()).await?;
        let proxy_clients = proxy.clients(args.clients);
        let updated = update(args, &client, version, &marks);
        let (measured, took) = load::run_during(proxy_clients, WARM_UP, updated).await;
        let took = took?;
        measured.print_errors("calls");
        cluster.check()?;
        proxy.check()?;
        rounds.push(Round {
            version: version.name(),
            calls: measured.calls(),
            failed_calls: measured.errors,
            touched: Starts::read(&marks)?.indexes(),
            seconds: took.as_secs_f64(),
        });
    }

    print(&rounds, args.at_once);
    println!("{} instances, {} at once", args.instances, args.at_once);
    write_json(args.json.as_deref(), &rounds)?;
    let bad_rounds = &rounds[1..];
    let excess_indexes = bad_rounds.iter().map(|round| round.touched.saturating_sub(args.at_once as usize));
    ensure_none(&[
        ("failed calls", rounds.iter().map(|round| round.failed_calls).sum()),
        ("indexes with a bad version beyond --at-once", excess_indexes.sum::<usize>() as u64),
    ])
}

/// Updates the LRP, and waits until all instances are good. Returns how long that took: since the API call for the
/// good version, and since its failure for a bad one.
async fn update(
    args: &UpdatesArgs,
    client: &Client,
    version: Version,
    marks: &Path,
) -> anyhow::Result<Duration> {
    let mut manifest = web::manifest(args.instances, marks, version.arguments())?;
    let within = (version == Version::NeverHealthy).then(|| WITHIN.to_owned());
    manifest.own.update = Some(UpdateRules { at_once: Some(args.at_once), within, ..UpdateRules::default() });

    let called = SystemTime::now();
    let failed = web::update(client, &manifest).await?.failed;
    let now = SystemTime::now();
    let since = match (version, failed) {
        (Version::Good, None) => called,
        (Version::Good, Some(failed)) => bail!("the good version has failed: {}", failed.reason),
        (Version::Crashing, Some(_)) => {
            Starts::read(marks)?.third_crash().context("the version has failed before a third crash")?
        }
        (Version::NeverHealthy, Some(failed)) => {
            SystemTime::UNIX_EPOCH + Duration::from_nanos(u64::try_from(failed.at.unix_nanos())?)
        }
        (Version::Crashing | Version::NeverHealthy, None) => bail!("a bad version has replaced the good one"),
    };
    Ok(now.duration_since(since)?)
}

fn print(rounds: &[Round], at_once: u32) {
    let mut table = table(&["version", "calls", "failed", "indexes", "all good after s"]);
    for round in rounds {
        table.add_row([
            round.version.to_owned(),
            round.calls.to_string(),
            round.failed_calls.to_string(),
            round.touched.to_string(),
            format!("{:.1}", round.seconds),
        ]);
    }
    let budget = ["budget of bad ones", "-", "0"].map(str::to_owned).into_iter();
    table.add_row(budget.chain([at_once.to_string(), BACK_BUDGET_SECS.to_string()]).collect::<Vec<_>>());
    println!("{}", render_table(table));
}
