//! `bench endpoints` measures the lists of healthy instances.
//!
//! * [`absence`]: the time from the removal of an instance until no node lists it.
//! * [`dns`]: the DNS answers per second of one node.

mod absence;
mod dns;

use std::path::PathBuf;

use anyhow::ensure;
use capstan_client::cluster::StopRules;
use hdrhistogram::Histogram;
use serde::Serialize;

use self::absence::Removal;
use crate::{
    cluster::ClusterArgs,
    guarded::{CellCapacity, GuardedCluster},
    report::{ensure_none, render_table, table, write_json},
    scratch::Scratch,
    web,
};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct EndpointsArgs {
    /// Instances on the list
    #[arg(long, default_value_t = 100)]
    instances: usize,
    /// Instances to kill, and as many to retire, one after the other
    #[arg(long, default_value_t = 200)]
    rounds: usize,
    #[command(flatten)]
    dns: dns::DnsArgs,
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
    /// Only of DNS answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<Load>,
    #[serde(skip)]
    budget: &'static str,
}

#[derive(Debug, Serialize)]
struct Load {
    per_second: f64,
    /// Processors that the node used.
    node_cpus: f64,
}

/// Deploys web instances, and measures how soon a killed or retired one leaves all endpoint lists. Then scales down to
/// a few instances, and measures DNS queries.
pub(crate) async fn run(args: &EndpointsArgs) -> anyhow::Result<()> {
    ensure!(
        args.rounds <= 2 * args.instances,
        "--rounds must be at most twice --instances: after a third crash, an instance starts later"
    );
    let capacity = CellCapacity { instances: args.instances, memory_mb: web::MEMORY_MB };
    let mut cluster = GuardedCluster::start(&args.cluster, capacity).await?;
    let client = cluster.client()?;
    let marks = Scratch::below(&args.cluster.data)?;
    let mut manifest = web::manifest(args.instances, marks.path(), &[])?;
    // Stops retired instances at once. By default each runs for another 5 s, which delays its replacement.
    manifest.own.stop = Some(StopRules { after: Some("0s".to_owned()), ..StopRules::default() });
    web::deploy(&client, &manifest).await?;

    let mut rows = Vec::new();
    for removal in [Removal::Kill, Removal::Retire] {
        let times = absence::measure(&cluster, &client, removal, args.rounds, args.instances).await?;
        rows.push(Row::of(removal.name(), &times, "100 ms at p99"));
    }

    manifest.own.instances = Some(dns::INSTANCES.into());
    web::deploy(&client, &manifest).await?;
    let (responses, load) = dns::measure(&cluster, &args.dns).await?;
    rows.push(Row { load: Some(load), ..Row::of("DNS query → answer", &responses.latency_us, "20000/s") });
    cluster.check()?;

    print(&rows);
    write_json(args.json.as_deref(), &rows)?;
    responses.print_errors("DNS queries");
    ensure_none(&[("DNS queries without the right answer", responses.errors)])
}

impl Row {
    fn of(what: &'static str, times_us: &Histogram<u64>, budget: &'static str) -> Self {
        let percentile = |percent| times_us.value_at_percentile(percent) as f64 / 1_000.0;
        Self {
            what,
            p50_ms: percentile(50.0),
            p99_ms: percentile(99.0),
            max_ms: percentile(100.0),
            count: times_us.len(),
            load: None,
            budget,
        }
    }
}

fn print(rows: &[Row]) {
    let mut table =
        table(&["from → to", "p50 ms", "p99 ms", "max ms", "count", "per second", "node CPUs", "budget"]);
    for row in rows {
        let load = |figure: fn(&Load) -> String| row.load.as_ref().map_or_else(|| "-".to_owned(), figure);
        table.add_row([
            row.what.to_owned(),
            format!("{:.1}", row.p50_ms),
            format!("{:.1}", row.p99_ms),
            format!("{:.1}", row.max_ms),
            row.count.to_string(),
            load(|load| format!("{:.0}", load.per_second)),
            load(|load| format!("{:.2}", load.node_cpus)),
            row.budget.to_owned(),
        ]);
    }
    println!("{}", render_table(table));
}
