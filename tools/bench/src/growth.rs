//! `bench growth` measures writes per second and memory of one cluster while its content grows a hundredfold.
//! First it gets more variables, then more LRPs, then more finished requests.

use std::{net::SocketAddr, ops::Range, path::PathBuf, time::Duration};

use anyhow::ensure;
use futures::future::try_join_all;
use http::Method;
use serde::Serialize;

use crate::{
    calls::{self, Kind, NodeCaller},
    cluster::{Cluster, ClusterArgs},
    counters::Counters,
    http_client::HttpClient,
    instances,
    load::{self, Plan},
    process::Memory,
    report::{Run, median, render_table, table, write_json},
    requests, workload,
};

const WARM_UP: Duration = Duration::from_secs(2);
/// Clients that create the content.
const CREATORS: usize = 64;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct GrowthArgs {
    /// Variables at first
    #[arg(long, default_value_t = workload::KEYS)]
    variables: usize,
    /// LRPs at first; they have no instances
    #[arg(long, default_value_t = 100)]
    lrps: usize,
    /// Finished requests at first
    #[arg(long, default_value_t = 2_000)]
    finished: usize,
    /// Factor by which each of these numbers grows
    #[arg(long, default_value_t = 100)]
    times: usize,
    /// Clients that write
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Measurements with the same content; the report has the medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Time of each measurement, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 5.0)]
    seconds: f64,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The content of the cluster.
#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Content {
    variables: usize,
    lrps: usize,
    finished: usize,
}

/// The figures for one size of the content.
#[derive(Debug, Serialize)]
struct Grown {
    #[serde(flatten)]
    content: Content,
    writes_per_second: f64,
    /// Processor time that all nodes together use for a write, in microseconds.
    cpu_us_each: f64,
    /// The largest memory of a node after the writes.
    #[serde(flatten)]
    memory: Memory,
}

#[derive(Debug, Serialize)]
struct Report {
    /// The largest memory of a node before the first write.
    idle: Memory,
    grown: Vec<Grown>,
}

/// Measures the cluster four times: with its first content, and after multiplying its variables, then its LRPs, and
/// then its finished requests.
pub(crate) async fn run(args: &GrowthArgs) -> anyhow::Result<()> {
    ensure!(args.variables > 0 && args.times > 0, "--variables and --times must be positive");
    ensure!(args.clients > 0 && args.rounds > 0, "--clients and --rounds must be positive");
    let plan = Plan { warm_up: WARM_UP, measured: Duration::try_from_secs_f64(args.seconds)? };
    let mut cluster = Cluster::start_with_specs(&args.cluster, requests::SPECS).await?;
    let idle = largest_node_memory(&cluster)?;
    let first = Content { variables: args.variables, lrps: args.lrps, finished: args.finished };
    let more_variables = Content { variables: first.variables * args.times, ..first };
    let more_lrps = Content { lrps: first.lrps * args.times, ..more_variables };
    let more_finished = Content { finished: first.finished * args.times, ..more_lrps };

    let mut current = Content::default();
    let mut grown = Vec::new();
    for content in [first, more_variables, more_lrps, more_finished] {
        let Content { variables, lrps, finished } = content;
        eprintln!("creating {variables} variables, {lrps} LRPs and {finished} finished requests");
        current.grow_to(content, &cluster.addresses).await?;
        current = content;
        grown.push(content.measure(&cluster, plan, args).await?);
        cluster.check()?;
    }
    let report = Report { idle, grown };
    report.print();
    write_json(args.json.as_deref(), &report)
}

impl Content {
    /// Creates the part of `content` that the cluster does not have.
    async fn grow_to(self, content: Self, nodes: &[SocketAddr]) -> anyhow::Result<()> {
        calls::fill(nodes, self.variables..content.variables).await?;
        create_lrps(nodes, self.lrps..content.lrps).await?;
        requests::run_sleeps(content.finished - self.finished, CREATORS, nodes).await
    }

    /// Measures writes in a cluster that has this content. Returns the medians over `--rounds`, and the memory
    /// afterwards.
    async fn measure(self, cluster: &Cluster, plan: Plan, args: &GrowthArgs) -> anyhow::Result<Grown> {
        let mut runs = Vec::new();
        for _ in 0..args.rounds {
            let writers =
                NodeCaller::spread_over(self.variables, Kind::Write, args.clients, &cluster.addresses)
                    .await?;
            let read_counters = async || Counters::sum(&cluster.addresses).await;
            let (measured, before, after) = load::run(writers, plan, read_counters).await;
            measured.print_errors("writes");
            runs.push(Run::new(&measured, after.since(before), cluster.addresses.len()));
        }
        Ok(Grown {
            content: self,
            writes_per_second: median(runs.iter().map(|run| run.per_second).collect()),
            cpu_us_each: median(runs.iter().map(|run| run.cpu_us_each).collect()),
            memory: largest_node_memory(cluster)?,
        })
    }
}

fn largest_node_memory(cluster: &Cluster) -> anyhow::Result<Memory> {
    Memory::largest(cluster.processes()?.iter().map(|node| node.pid))
}

/// Creates the LRPs with these numbers.
async fn create_lrps(nodes: &[SocketAddr], lrps: Range<usize>) -> anyhow::Result<()> {
    let creators = (0..CREATORS).map(|creator| {
        let mut http = HttpClient::json(nodes[creator % nodes.len()]);
        let lrps = lrps.clone().skip(creator).step_by(CREATORS);
        async move {
            for lrp in lrps {
                http.call_expecting_success(Method::POST, "/v1/desired_lrps", instances::definition(lrp, 0))
                    .await?;
            }
            anyhow::Ok(())
        }
    });
    try_join_all(creators).await.map(drop)
}

impl Report {
    fn print(&self) {
        let mut rows = table(&[
            "variables",
            "LRPs",
            "finished requests",
            "writes/s",
            "CPU us each",
            "anonymous MiB",
            "PSS MiB",
        ]);
        for grown in &self.grown {
            rows.add_row([
                grown.content.variables.to_string(),
                grown.content.lrps.to_string(),
                grown.content.finished.to_string(),
                format!("{:.0}", grown.writes_per_second),
                format!("{:.0}", grown.cpu_us_each),
                format!("{:.0}", grown.memory.anonymous_mib),
                format!("{:.0}", grown.memory.pss_mib),
            ]);
        }
        println!("{}", render_table(rows));
        let Memory { anonymous_mib, pss_mib } = self.idle;
        println!("memory of an idle node: {anonymous_mib:.0} MiB anonymous, {pss_mib:.0} MiB PSS");
    }
}
