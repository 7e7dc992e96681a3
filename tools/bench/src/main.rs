//! `bench` measures Capstan on this machine, and compares it with the disk and with etcd.
//!
//! | modules | hold |
//! |---|---|
//! | [`throughput`], [`failover`], [`members`], [`requests`], [`lrps`] | benchmarks of a cluster |
//! | [`processes`] | the same, with jobs that are processes, beside `xargs`, a shell, Temporal and Nomad |
//! | [`growth`], [`backup`], [`pages`] | the same, with much content or many open pages |
//! | [`workers`] | the same, with thousands of workers |
//! | [`cluster`], [`calls`] | the processes of that cluster, and calls of its API |
//! | [`restarts`], [`updates`], [`endpoints`] | benchmarks of instances that serve HTTP |
//! | [`guarded`], [`web`] | their cluster, in which each node has a guardian service, and these instances |
//! | [`raft`], [`instances`], [`history`], [`planner`], [`lint`] | benchmarks of parts, in this process |
//! | [`stores`], [`local_api`] | these parts |
//! | [`containers`] | the start of a container, beside podman |
//! | [`against_etcd`], [`etcd`] | the comparison with etcd, and its processes and API |
//! | [`relay`], [`relayed`] | slow links for that comparison, and a cluster that uses them |
//! | [`load`], [`workload`], [`report`] | clients in closed loops, their keys and values, the output |

mod against_etcd;
mod backup;
mod calls;
mod cluster;
mod containers;
mod counters;
mod disk;
mod endpoints;
mod etcd;
mod failover;
mod growth;
mod guarded;
mod history;
mod http_client;
mod instances;
mod lint;
mod load;
mod local_api;
mod lrps;
mod members;
mod pages;
mod planner;
mod process;
mod processes;
mod raft;
mod relay;
mod relayed;
mod report;
mod requests;
mod restarts;
mod scratch;
mod stores;
mod throughput;
mod updates;
mod web;
mod workers;
mod workload;

use std::process::ExitCode;

use anyhow::bail;
use clap::Parser;
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};

use crate::calls::Kind;

/// Measures Capstan on this machine
#[derive(Debug, Parser)]
#[command(name = "bench", version)]
enum Bench {
    /// Committed writes per second through the HTTP API
    Writes(throughput::ThroughputArgs),
    /// Linearizable reads per second through the HTTP API
    Reads(throughput::ThroughputArgs),
    /// Time until writes succeed after the leader was killed; fails above its budget
    Failover(failover::FailoverArgs),
    /// Time to bootstrap and to recover a cluster, and pauses while it grows and shrinks; fails above their budgets
    Members(cluster::ClusterArgs),
    /// Committed writes per second without HTTP, with three stores in this process
    Raft(raft::RaftArgs),
    /// Requests created and finished per second
    Requests(requests::RequestsArgs),
    /// Time and memory of jobs that are processes, beside xargs, a shell, and Temporal and Nomad if installed
    Processes(processes::ProcessesArgs),
    /// Time until long-running processes run, and run again after a process or node was killed
    Lrps(lrps::LrpsArgs),
    /// CPU time and memory of servers with thousands of workers, and the time to place and replace their work
    Workers(workers::WorkersArgs),
    /// Calls and output that are lost while nodes and their guardians restart and change their program
    Restarts(restarts::RestartsArgs),
    /// Calls that fail during updates of an LRP, and the time until it is back after a bad version
    Updates(updates::UpdatesArgs),
    /// Time until an instance has left all lists of endpoints, and DNS answers per second
    Endpoints(endpoints::EndpointsArgs),
    /// Start time and memory of a container, of a host process, and of podman run, which must be installed
    Containers(containers::ContainersArgs),
    /// Memory of a node with many instances, and the time to list, place and converge them
    Instances(instances::InstancesArgs),
    /// Memory and disk space of a node with many finished requests, and the time to find and delete them
    History(history::HistoryArgs),
    /// Writes per second and memory while the content of a cluster grows a hundredfold
    Growth(growth::GrowthArgs),
    /// Time and memory for a backup of many finished requests, and writes per second during it
    Backup(backup::BackupArgs),
    /// Writes per second while pages of the web UI are open
    Pages(pages::PagesArgs),
    /// Instances that the auction places per second
    Planner(planner::PlannerArgs),
    /// Time to check request specs
    Lint(lint::LintArgs),
    /// Writes and reads per second of Capstan and of etcd, which must be installed
    AgainstEtcd(against_etcd::AgainstEtcdArgs),
    /// Serve as an instance of these benchmarks
    #[command(name = web::server::COMMAND, hide = true)]
    Web(web::server::ServerArgs),
}

fn main() -> ExitCode {
    match run(&Bench::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(bench: &Bench) -> anyhow::Result<()> {
    // The load shares the machine with the measured nodes, so it uses one thread. Stores and workers in this
    // process need more.
    let mut runtime = match bench {
        Bench::Raft(_) | Bench::Instances(_) | Bench::History(_) | Bench::Backup(_) | Bench::Workers(_) => {
            runtime::Builder::new_multi_thread()
        }
        _ => runtime::Builder::new_current_thread(),
    };
    let runtime = runtime.enable_all().build()?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            result = measure(bench) => result,
            // Dropping the measurement stops the processes that it has started.
            _ = interrupt.recv() => bail!("interrupted"),
            _ = terminate.recv() => bail!("terminated"),
        }
    })
}

async fn measure(bench: &Bench) -> anyhow::Result<()> {
    match bench {
        Bench::Writes(args) => throughput::measure(Kind::Write, args).await,
        Bench::Reads(args) => throughput::measure(Kind::Read, args).await,
        Bench::Failover(args) => failover::run(args).await,
        Bench::Members(args) => members::run(args).await,
        Bench::Raft(args) => raft::run(args).await,
        Bench::Requests(args) => requests::run(args).await,
        Bench::Processes(args) => processes::run(args).await,
        Bench::Lrps(args) => lrps::run(args).await,
        Bench::Workers(args) => workers::run(args).await,
        Bench::Restarts(args) => restarts::run(args).await,
        Bench::Updates(args) => updates::run(args).await,
        Bench::Endpoints(args) => endpoints::run(args).await,
        Bench::Containers(args) => containers::run(args),
        Bench::Instances(args) => instances::run(args).await,
        Bench::History(args) => history::run(args).await,
        Bench::Growth(args) => growth::run(args).await,
        Bench::Backup(args) => backup::run(args).await,
        Bench::Pages(args) => pages::run(args).await,
        Bench::Planner(args) => planner::run(args),
        Bench::Lint(args) => lint::run(args),
        Bench::AgainstEtcd(args) => against_etcd::run(args).await,
        Bench::Web(args) => web::server::run(args).await,
    }
}
