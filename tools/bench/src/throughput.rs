//! `bench writes` and `bench reads` measure calls per second over HTTP, for several numbers of clients.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use crate::{
    calls::{self, Kind, NodeCaller},
    cluster::{Cluster, ClusterArgs},
    counters::Counters,
    disk,
    load::{self, Plan},
    report::{Report, Run, write_json},
    workload,
};

/// Time to measure the disk without Capstan.
const DISK_PROBE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ThroughputArgs {
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Measure a running cluster instead: the HTTP addresses of its nodes
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    addr: Vec<SocketAddr>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LoadArgs {
    /// Numbers of clients; each has its own run
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_values_t = [1, 16, 64, 256])]
    pub(crate) clients: Vec<usize>,
    /// Measured time of each run, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 5.0)]
    seconds: f64,
    /// Load before the measured time, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0)]
    warm_up: f64,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

impl LoadArgs {
    pub(crate) fn plan(&self) -> anyhow::Result<Plan> {
        Ok(Plan {
            warm_up: Duration::try_from_secs_f64(self.warm_up)?,
            measured: Duration::try_from_secs_f64(self.seconds)?,
        })
    }
}

/// Runs a load of reads or writes once for each number of clients, and reports the calls per second.
pub(crate) async fn measure(kind: Kind, args: &ThroughputArgs) -> anyhow::Result<()> {
    let plan = args.load.plan()?;
    let fsyncs_per_second = disk::fsyncs_per_second(&args.cluster.data, DISK_PROBE)?;
    let mut cluster = match args.addr.as_slice() {
        [] => Cluster::start(&args.cluster).await?,
        addresses => Cluster::running(addresses.to_vec()).await?,
    };
    if kind == Kind::Read {
        calls::fill(&cluster.addresses, 0..workload::KEYS).await?;
    }

    let unit = match kind {
        Kind::Write => "writes/s",
        Kind::Read => "reads/s",
    };
    let mut report = Report::new(unit, fsyncs_per_second);
    for &clients in &args.load.clients {
        let callers = NodeCaller::spread(kind, clients, &cluster.addresses).await?;
        let read_counters = async || Counters::of(&cluster).await;
        let (measured, before, after) = load::run(callers, plan, read_counters).await;
        report.add(clients, Run::new(&measured, after.since(before), cluster.addresses.len()));
        cluster.check()?;
    }
    report.print();
    write_json(args.load.json.as_deref(), &report)
}
