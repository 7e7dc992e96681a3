//! `bench workers` measures a cluster with thousands of workers. Servers, TLS, protocol and the actors of each
//! worker are real. Only the processes are not.
//!
//! * [`fleet`]: the workers. [`fakes`]: their processes. [`outage`]: their network.
//! * [`scenario`]: what happens to the cluster.

mod fakes;
mod fleet;
mod outage;
mod scenario;

use std::path::PathBuf;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use tokio::task::LocalSet;

use self::scenario::Scenario;
use crate::{
    cluster::ClusterArgs,
    report::{ensure_none, render_table, table, write_json},
};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct WorkersArgs {
    /// Numbers of workers; each gets a new cluster
    #[arg(long, value_delimiter = ',', default_value = "100,1000,10000")]
    at: Vec<usize>,
    /// Instances for each worker
    #[arg(long, default_value_t = 25)]
    instances: usize,
    /// LRPs of one instance to start, one after the other
    #[arg(long, default_value_t = 200)]
    starts: usize,
    /// Seconds for which all workers are partitioned from the servers
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    outage: u64,
    /// Value for the cluster's setting `mapped_ports`, such as closed
    #[arg(long, value_name = "VALUE")]
    mapped_ports: Option<String>,
    /// Also write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The figures of one cluster, in the order in which they were measured.
#[derive(Debug, Default, Serialize)]
struct Figures(Vec<(&'static str, f64)>);

impl Figures {
    /// Also prints it, since a large cluster takes minutes.
    fn add(&mut self, what: &'static str, figure: f64) {
        eprintln!("  {what}: {figure:.2}");
        self.0.push((what, figure));
    }
}

/// Measures a new cluster for each number of workers, and prints the figures. Fails if an instance moved needlessly.
pub(crate) async fn run(args: &WorkersArgs) -> anyhow::Result<()> {
    // Each worker has its own connection, so raise the limit of open files.
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;

    let mut all = Vec::new();
    let mut moved = 0;
    for &workers in &args.at {
        let mut figures = Figures::default();
        figures.add("workers", workers as f64);
        moved += LocalSet::new().run_until(measure(args, workers, &mut figures)).await?;
        all.push(figures);
    }
    print(&all);
    write_json(args.json.as_deref(), &all)?;
    ensure_none(&[("instances moved without need", moved as u64)])
}

/// Runs the scenario on a new cluster, and adds its results to `figures`. Returns the number of instances that moved
/// although their workers ran.
async fn measure(args: &WorkersArgs, workers: usize, figures: &mut Figures) -> anyhow::Result<usize> {
    let mut scenario = Scenario::start(args, workers).await?;
    figures.add("all join, s", scenario.join().await?);
    figures.add("all instances run, s", scenario.run_instances().await?);
    let (cores, memory_mib) = scenario.measure_idle().await?;
    figures.add("idle: cores of all servers", cores);
    figures.add("idle: their CPU time for each worker, us/s", cores * 1e6 / workers as f64);
    figures.add("memory of the largest server, MiB", memory_mib);
    figures.add("desire until running, p99 ms", scenario.start_single_instances().await?);
    figures.add("a job on all workers, s", scenario.run_everywhere().await?);
    figures.add("cluster doctor, s", scenario.call_doctor().await?);
    let by_leader = scenario.kill_leader().await?;
    figures.add("instances moved by a killed leader", by_leader as f64);
    let by_outage = scenario.partition_workers().await?;
    figures.add("instances moved by the outage", by_outage as f64);
    figures.add("worker killed until replaced, s", scenario.kill_worker().await?);
    Ok(by_leader + by_outage)
}

/// A row for each figure, and a column for each cluster.
fn print(all: &[Figures]) {
    let mut rows = table(&[]);
    if let Some(Figures(first)) = all.first() {
        for (row, (what, _)) in first.iter().enumerate() {
            let figures = all.iter().map(|Figures(figures)| {
                let (_, figure) = figures[row];
                let rounded = (figure * 100.0).round() / 100.0;
                rounded.to_string()
            });
            rows.add_row([(*what).to_owned()].into_iter().chain(figures));
        }
    }
    println!("{}", render_table(rows));
}
