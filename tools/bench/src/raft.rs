//! `bench raft` measures the writes of `bench writes` without HTTP. It runs three stores in this process,
//! which replicate over loopback. The difference is the cost of HTTP.

use std::time::Duration;

use capstan_api::ports::MetricsPage;
use capstan_model::{
    ids::VariableName,
    machine::command::{Command, WriteCondition},
};
use capstan_node::config::telemetry::Metrics;
use capstan_raft_store::handle::{ClusterHandle, ProposeOptions};

use crate::{
    counters::Counters,
    disk,
    load::{self, Caller, Rotating},
    report::{Report, Run, write_json},
    scratch::Scratch,
    stores,
    throughput::LoadArgs,
    workload::Workload,
};

const NODES: u64 = 3;
/// Time to measure the disk without Capstan.
const DISK_PROBE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RaftArgs {
    #[command(flatten)]
    load: LoadArgs,
    /// Directory for temporary data; the benchmark measures its file system
    #[arg(long, value_name = "DIR", default_value = "/tmp")]
    data: std::path::PathBuf,
}

/// Measures the fsync rate of the disk, and then the writes to three stores in this process, for each number of
/// clients.
pub(crate) async fn run(args: &RaftArgs) -> anyhow::Result<()> {
    let plan = args.load.plan()?;
    let metrics = Metrics::start()?;
    let scratch = Scratch::below(&args.data)?;
    let disk_fsyncs_per_second = disk::fsyncs_per_second(scratch.path(), DISK_PROBE)?;
    let nodes = stores::start(&scratch, NODES).await?;

    let mut report = Report::new("writes/s", disk_fsyncs_per_second);
    for &clients in &args.load.clients {
        let mut caller_number = 0;
        let callers = Rotating::spread(clients, nodes.len(), async |node| {
            caller_number += 1;
            Ok(Proposer { cluster: nodes[node].handle.clone(), workload: Workload::new(caller_number) })
        })
        .await?;
        let read_counters = async || Counters::parse(&metrics.render()).with_switches_of(["self"]);
        let (measured, before, after) = load::run(callers, plan, read_counters).await;
        report.add(clients, Run::new(&measured, after.since(before), nodes.len()));
    }
    for node in &nodes {
        node.stop().await;
    }
    report.print();
    write_json(args.load.json.as_deref(), &report)
}

struct Proposer {
    cluster: ClusterHandle,
    workload: Workload,
}

impl Caller for Proposer {
    async fn call(&mut self) -> anyhow::Result<()> {
        let name: VariableName = self.workload.key().parse()?;
        let command =
            Command::PutVariable { name, value: self.workload.value(), condition: WriteCondition::Any };
        self.cluster.propose(command, ProposeOptions::client()).await?.reply?;
        Ok(())
    }
}
