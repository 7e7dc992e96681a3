//! `bench instances` measures a node with many instances: memory, and the time to list, place and converge
//! them.
//!
//! It runs one store in this process, and calls the HTTP API without sockets to desire LRPs. It also does the
//! work of the leader's actors and of the cells: it places instances with the planner, a batch at a time, and
//! reports them as running. It starts no processes.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::Context;
use bytes::Bytes;
use capstan_api::Api;
use capstan_model::{
    ids::{DiskId, Incarnation, NodeId},
    machine::command::{Command, NodeJoined},
    placement::auction::{Auction, Item, commands, plan, work::work},
    processes::lrp::{
        actual::{ActualKey, InstanceKey, NetInfo, PortMapping},
        cell::{Announcement, Capacity, RootfsProviders},
        command::LrpCommand,
        convergence,
        isolation::Isolation,
    },
    time::Timestamp,
};
use capstan_raft_store::handle::{ClusterHandle, ProposeOptions, View};
use futures::{TryStreamExt, stream};
use http::{Request, header};
use serde::Serialize;

use crate::{
    local_api, process,
    report::{ms, render_table, table, write_json},
    scratch::Scratch,
    stores,
};

const IN_FLIGHT: usize = 256;
/// Instances in an auction, as in those of the leader's auctioneer.
const BATCH: usize = 512;
/// Each cell has room for all instances.
const CELLS: u64 = 1_000;
/// Records in a page.
const PAGE: usize = 1_000;
/// Calls for a page; the report has their median.
const ROUNDS: usize = 21;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct InstancesArgs {
    /// Numbers of instances at which to measure, in ascending order
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,50000,250000")]
    at: Vec<usize>,
    /// Instances of each LRP
    #[arg(long, default_value_t = 50)]
    per_lrp: usize,
    /// Directory for temporary data
    #[arg(long, value_name = "DIR", default_value = "/tmp")]
    data: PathBuf,
    /// Also write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The figures at one number of instances.
#[derive(Debug, Serialize)]
struct Grown {
    instances: usize,
    /// Time to desire, place and run one more instance, since the previous number.
    us_per_instance: f64,
    resident_mib: f64,
    page_ms: f64,
    whole_list_ms: f64,
    /// A pass of the converger that finds nothing to do.
    convergence_ms: f64,
    /// A search of the auctioneer that finds nothing to place.
    nothing_to_place_ms: f64,
    /// From the loss of one cell of a thousand until all its instances run elsewhere, without the limit on
    /// starts per second.
    lost_cell_ms: f64,
}

/// Grows a store to each number of running instances in `--at`, and measures it there.
pub(crate) async fn run(args: &InstancesArgs) -> anyhow::Result<()> {
    let scratch = Scratch::below(&args.data)?;
    let stores = stores::start(&scratch, 1).await?;
    let cluster = &stores[0].handle;
    let api = local_api::new(cluster);
    register_cells(cluster).await?;

    let mut results = Vec::new();
    let mut lrps = 0;
    for &instances in &args.at {
        let count_before = cluster.view().state().lrps.groups().count();
        let begun = Instant::now();
        while lrps * args.per_lrp < instances {
            desire(&api, lrps, args.per_lrp).await?;
            lrps += 1;
        }
        place_and_run_all(cluster).await?;
        let count = cluster.view().state().lrps.groups().count();
        let seconds_each = begun.elapsed().as_secs_f64() / (count - count_before).max(1) as f64;
        results.push(measure(cluster, &api, count, seconds_each).await?);
        eprintln!("{count} instances are running");
    }
    stores[0].stop().await;
    print(&results);
    write_json(args.json.as_deref(), &results)
}

fn cell_incarnation(node: u64) -> Incarnation {
    Incarnation { node: NodeId(1_000 + node), boot: 1, nonce: node }
}

/// Admits the nodes and announces their cells.
async fn register_cells(cluster: &ClusterHandle) -> anyhow::Result<()> {
    for node in 1..=CELLS {
        let joined = NodeJoined {
            incarnation: cell_incarnation(node),
            disk: DiskId(node.into()),
            peer_address: "none".into(),
            http_address: "none".into(),
            slots: 1,
            job_types: Vec::new(),
        };
        propose(cluster, Command::NodeJoined(joined)).await?;
        let announcement = Announcement {
            incarnation: cell_incarnation(node),
            zone: format!("z{}", node % 3).into(),
            capacity: Capacity { memory_mb: 1 << 30, disk_mb: 1 << 30, containers: 1 << 20 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Isolation::default(),
            network: None,
        };
        propose(cluster, Command::Lrp(LrpCommand::AnnounceCell(Box::new(announcement)))).await?;
    }
    Ok(())
}

async fn propose(cluster: &ClusterHandle, command: Command) -> anyhow::Result<()> {
    cluster.propose(command, ProposeOptions::progress()).await?.reply?;
    Ok(())
}

/// An LRP like that of a buildpack application.
pub(crate) fn definition(lrp: usize, instances: usize) -> Bytes {
    let definition = serde_json::json!({
        "process_guid": format!("0a8f3b52-5f0b-4f6b-9d5c-{lrp:012}"),
        "domain": "apps",
        "rootfs": "preloaded:host",
        "instances": instances,
        "ports": [8080],
        "memory_mb": 128,
        "disk_mb": 256,
        "action": {"run": {"path": "/app/server", "args": ["--listen", "8080"], "user": "vcap"}},
        "monitor": {"run": {"path": "/app/check", "args": ["8080"], "user": "vcap"}},
        "env": [{"name": "DATABASE_URL", "value": "postgres://10.0.0.1/app"}],
        "routes": {"router": [{"hostnames": [format!("app-{lrp}.example.com")], "port": 8080}]},
    });
    definition.to_string().into()
}

async fn desire(api: &Api, lrp: usize, instances: usize) -> anyhow::Result<()> {
    let call = Request::post("/v1/desired_lrps").header(header::CONTENT_TYPE, "application/json");
    local_api::call(api, call.body(definition(lrp, instances))?).await.map(drop)
}

/// Places all waiting instances and reports them as running.
async fn place_and_run_all(cluster: &ClusterHandle) -> anyhow::Result<()> {
    loop {
        let view = cluster.view();
        let waiting = work(view.state(), Timestamp::ZERO, BATCH);
        if waiting.is_empty() {
            return Ok(());
        }
        let mut auction = Auction::about(view.state(), &waiting);
        let outcomes = plan(&mut auction, waiting.clone());
        for command in commands(outcomes, rand::random) {
            propose(cluster, command).await?;
        }

        // Look up the instance that each index has got.
        let view = cluster.view();
        let placed: Vec<(ActualKey, InstanceKey)> = waiting
            .iter()
            .map(|work| {
                let Item::Instance { key, .. } = &work.item else {
                    anyhow::bail!("the auction has a task, but the benchmark creates none");
                };
                let group = view.state().lrps.group(key).context("a placed instance has no record")?;
                let actual = group.instance.as_ref().context("a placed instance has no record")?;
                Ok((key.clone(), actual.instance().context("no cell has room for an instance")?))
            })
            .collect::<anyhow::Result<_>>()?;

        // Report each as running, as its cell would.
        stream::iter(placed.into_iter().enumerate().map(Ok))
            .try_for_each_concurrent(IN_FLIGHT, |(position, (key, instance))| async move {
                let ports =
                    vec![PortMapping { container_port: 8_080, host_port: 61_000 + u16::try_from(position)? }];
                let net = NetInfo { address: "10.0.0.1".into(), ports, ..NetInfo::default() }.into();
                propose(cluster, Command::Lrp(LrpCommand::Running { key, instance, net })).await
            })
            .await?;
    }
}

/// Measures a store with this many running instances: its memory, its lists, idle passes of the converger and the
/// auctioneer, and the loss of a cell. `seconds_each` is the time that it took to add an instance.
async fn measure(
    cluster: &ClusterHandle,
    api: &Api,
    instances: usize,
    seconds_each: f64,
) -> anyhow::Result<Grown> {
    let page_path = format!("/v1/actual_lrps?limit={PAGE}");
    let mut page_times = Vec::new();
    for _ in 0..ROUNDS {
        page_times.push(time_get(api, &page_path).await?);
    }
    page_times.sort();
    let resident_mib = process::resident_mib("self")?;
    let whole_list_time = time_get(api, "/v1/actual_lrps").await?;

    let view = cluster.view();
    let state = view.state();
    let log_time = view.state().log_time();
    let begun = Instant::now();
    let steps = convergence::steps(state, log_time).count();
    let convergence = begun.elapsed();
    anyhow::ensure!(steps == 0, "the converger has {steps} steps to do, expected none");

    let begun = Instant::now();
    anyhow::ensure!(work(state, Timestamp::ZERO, BATCH).is_empty(), "an instance still waits for a cell");
    let nothing_to_place = begun.elapsed();

    let lost_cell_time = lose_cell(cluster).await?;
    Ok(Grown {
        instances,
        us_per_instance: seconds_each * 1e6,
        resident_mib,
        page_ms: ms(page_times[ROUNDS / 2]),
        whole_list_ms: ms(whole_list_time),
        convergence_ms: ms(convergence),
        nothing_to_place_ms: ms(nothing_to_place),
        lost_cell_ms: ms(lost_cell_time),
    })
}

/// Reports one cell as silent. Returns the time until all its instances run elsewhere.
async fn lose_cell(cluster: &ClusterHandle) -> anyhow::Result<Duration> {
    let lost = cell_incarnation(1);
    let term = cluster.view().state().term();
    let begun = Instant::now();
    propose(cluster, Command::Lrp(LrpCommand::CellSilent { incarnation: lost, term })).await?;
    let has_steps = |view: View| convergence::steps(view.state(), view.state().log_time()).next().is_some();
    while has_steps(cluster.view()) {
        propose(cluster, Command::Lrp(LrpCommand::Converge { draw: rand::random() })).await?;
    }
    place_and_run_all(cluster).await?;
    let took = begun.elapsed();
    // Bring the cell back for later measurements.
    propose(cluster, Command::Lrp(LrpCommand::CellHeard { incarnation: lost })).await?;
    Ok(took)
}

fn print(all: &[Grown]) {
    let mut rows = table(&[
        "instances",
        "us each",
        "resident MiB",
        "page ms",
        "whole list ms",
        "convergence ms",
        "nothing to place ms",
        "lost cell ms",
    ]);
    for grown in all {
        rows.add_row([
            grown.instances.to_string(),
            format!("{:.0}", grown.us_per_instance),
            format!("{:.0}", grown.resident_mib),
            format!("{:.2}", grown.page_ms),
            format!("{:.1}", grown.whole_list_ms),
            format!("{:.3}", grown.convergence_ms),
            format!("{:.3}", grown.nothing_to_place_ms),
            format!("{:.1}", grown.lost_cell_ms),
        ]);
    }
    println!("{}", render_table(rows));
}

/// Returns the time that a GET request of `path` takes.
async fn time_get(api: &Api, path: &str) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    local_api::call(api, Request::get(path).body(Bytes::new())?).await?;
    Ok(begun.elapsed())
}
