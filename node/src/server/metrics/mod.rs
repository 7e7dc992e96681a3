//! The page of metrics: those of this process, and those of the cluster from its latest state.
//!
//! The metrics of the cluster are the same on all nodes that have applied the same entries. Labels are few
//! and fixed, so that deleted cells and LRPs leave no metrics. Only `services` names LRPs and sites.

mod members;
mod services;

use std::sync::Arc;

use capstan_api::{
    metrics::{self, Metric},
    ports::MetricsPage,
};
use capstan_model::{
    machine::state::State,
    processes::lrp::cell::{Cell, UsedResources},
};
use capstan_raft_store::{
    engine::{EngineKind, FsyncMetrics},
    handle::{APPLY_SECONDS, COMMIT_SECONDS, ClusterHandle},
};

use tokio::sync::watch;

use super::{backups, health::Health, trends::LatestSample};
use crate::{
    actors::{
        leader::{auctioneer, converger},
        traces,
    },
    config::telemetry::{self, Metrics},
    net::{gateway::forwarding, peer, tls},
    work::cell::counters,
};

const MIB: f64 = 1_048_576.0;

const REQUESTS_LIVE: Metric = Metric::gauge("capstan_requests_live", &[], "Unfinished requests");
const REQUESTS_ARCHIVED: Metric =
    Metric::gauge("capstan_requests_archived", &[], "Finished requests that the cluster still stores");
const LRPS: Metric = Metric::gauge("capstan_lrps_desired", &[], "Desired LRPs");
const INSTANCES_DESIRED: Metric =
    Metric::gauge("capstan_lrp_instances_desired", &[], "Desired instances of all LRPs");
const INSTANCES: Metric = Metric::gauge(
    "capstan_lrp_instances",
    &["state"],
    "Actual instances: unclaimed, claimed, running, crashed, evacuating",
);
const TASKS: Metric =
    Metric::gauge("capstan_tasks", &["state"], "Tasks: pending, running, completed, resolving");
const CELLS: Metric = Metric::gauge("capstan_cells", &["state"], "Nodes: open, silent, evacuating");
const CELLS_MEMORY: Metric =
    Metric::gauge("capstan_cells_memory_bytes", &["state", "of"], "Memory of the nodes: capacity and used");
const CELLS_DISK: Metric =
    Metric::gauge("capstan_cells_disk_bytes", &["state", "of"], "Disk space of the nodes: capacity and used");
const CELLS_CONTAINERS: Metric = Metric::gauge(
    "capstan_cells_containers",
    &["state", "of"],
    "Instances and tasks on the nodes: capacity and used",
);

/// The metrics of the cluster's work.
const OF_WORK: &[Metric] = &[
    REQUESTS_LIVE,
    REQUESTS_ARCHIVED,
    LRPS,
    INSTANCES_DESIRED,
    INSTANCES,
    TASKS,
    CELLS,
    CELLS_MEMORY,
    CELLS_DISK,
    CELLS_CONTAINERS,
];

const LOG: FsyncMetrics = EngineKind::Log.fsync_metrics();
const STATE: FsyncMetrics = EngineKind::State.fsync_metrics();

/// The metrics of the store, which has their names.
const OF_STORE: &[Metric] = &[
    Metric::counter(LOG.fsyncs, &[], "Fsyncs of the Raft log"),
    Metric::counter(LOG.writes, &[], "Writes to the Raft log that fsyncs made durable"),
    Metric::histogram(LOG.seconds, &[], "Time of an fsync of the Raft log"),
    Metric::counter(STATE.fsyncs, &[], "Fsyncs of the state"),
    Metric::counter(STATE.writes, &[], "Writes to the state that fsyncs made durable"),
    Metric::histogram(STATE.seconds, &[], "Time of an fsync of the state"),
    Metric::histogram(COMMIT_SECONDS, &[], "Time from a command of this node to its response"),
    Metric::histogram(APPLY_SECONDS, &[], "Time to apply some committed entries together"),
];

/// The metrics of this process, from the modules that count and measure them.
fn of_node() -> impl Iterator<Item = &'static Metric> {
    let by_module = [
        auctioneer::METRICS,
        backups::METRICS,
        converger::METRICS,
        counters::METRICS,
        forwarding::METRICS,
        peer::METRICS,
        OF_STORE,
        members::OF_NODE,
        telemetry::METRICS,
        tls::http::METRICS,
        traces::METRICS,
    ];
    metrics::METRICS.into_iter().chain(by_module).flatten()
}

/// The metrics of the cluster.
fn of_cluster() -> impl Iterator<Item = &'static Metric> {
    OF_WORK.iter().chain(members::OF_CLUSTER).chain(services::METRICS)
}

/// The metrics page of a server.
pub(super) struct Page {
    process: Arc<Metrics>,
    cluster: ClusterHandle,
    health: Arc<Health>,
    sample: watch::Receiver<Arc<LatestSample>>,
}

impl Page {
    pub(super) fn new(
        process: Arc<Metrics>,
        cluster: ClusterHandle,
        health: Arc<Health>,
        sample: watch::Receiver<Arc<LatestSample>>,
    ) -> Self {
        of_cluster().chain(of_node()).for_each(Metric::describe);
        Self { process, cluster, health, sample }
    }
}

impl MetricsPage for Page {
    fn render(&self) -> String {
        let view = self.cluster.view();
        let raft = self.cluster.status();
        members::sample_cluster(view.state(), &self.cluster, &raft);
        members::sample_node(view.state(), &self.cluster, &raft, &self.health);
        sample_requests(view.state());
        sample_lrps(view.state());
        sample_tasks(view.state());
        sample_cells(view.state());
        self.health.gateway.forwarding().sample(view.state());
        let mut page = self.process.render();
        let sample = Arc::clone(&self.sample.borrow());
        services::render(&sample, view.state().lrps.desired_len(), &mut page);
        page
    }
}

fn sample_requests(state: &State) {
    REQUESTS_LIVE.as_gauge(&[]).set(state.requests.len() as f64);
    REQUESTS_ARCHIVED.as_gauge(&[]).set(state.archive.count() as f64);
}

fn sample_lrps(state: &State) {
    let counts = state.lrps.counts();
    LRPS.as_gauge(&[]).set(state.lrps.desired_len() as f64);
    INSTANCES_DESIRED.as_gauge(&[]).set(counts.desired_instances as f64);
    let of_state = [
        ("unclaimed", counts.unclaimed),
        ("claimed", counts.claimed),
        ("running", counts.running),
        ("crashed", counts.crashed),
        ("evacuating", counts.evacuating),
    ];
    for (state, count) in of_state {
        INSTANCES.as_gauge(&[state]).set(count as f64);
    }
}

fn sample_tasks(state: &State) {
    let counts = state.tasks.counts();
    let of_state = [
        ("pending", counts.pending),
        ("running", counts.running),
        ("completed", counts.completed),
        ("resolving", counts.resolving),
    ];
    for (state, count) in of_state {
        TASKS.as_gauge(&[state]).set(count as f64);
    }
}

/// The sums over all cells in one state.
#[derive(Default)]
struct CellTotals {
    cells: u64,
    capacity: UsedResources,
    used: UsedResources,
}

/// Sets the number, capacity and usage of the cells, summed for each state: open, silent and evacuating.
fn sample_cells(state: &State) {
    let mut open = CellTotals::default();
    let mut silent = CellTotals::default();
    let mut evacuating = CellTotals::default();
    for (_, cell) in state.lrps.cells() {
        let totals = match cell {
            Cell { silent: true, .. } => &mut silent,
            Cell { evacuating: true, .. } => &mut evacuating,
            Cell { .. } => &mut open,
        };
        let capacity = UsedResources {
            memory_mb: cell.capacity.memory_mb.into(),
            disk_mb: cell.capacity.disk_mb.into(),
            containers: cell.capacity.containers.into(),
        };
        totals.cells += 1;
        totals.capacity = totals.capacity + capacity;
        totals.used = totals.used + state.used(cell.incarnation);
    }

    for (state, totals) in [("open", open), ("silent", silent), ("evacuating", evacuating)] {
        CELLS.as_gauge(&[state]).set(totals.cells as f64);
        for (measure, sum) in [("capacity", totals.capacity), ("used", totals.used)] {
            CELLS_MEMORY.as_gauge(&[state, measure]).set(sum.memory_mb as f64 * MIB);
            CELLS_DISK.as_gauge(&[state, measure]).set(sum.disk_mb as f64 * MIB);
            CELLS_CONTAINERS.as_gauge(&[state, measure]).set(sum.containers as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, io::Write, path::Path};

    use goldenfile::Mint;

    use super::*;

    const HEAD: &str = "\
# Metrics

The metrics of `GET /metrics`, in the text format of Prometheus. [Monitoring a cluster](../operations/monitoring.md) has
those that deserve an alarm.
";

    fn table<'a>(title: &str, metrics: impl Iterator<Item = &'a Metric>) -> String {
        let rows = metrics.map(|Metric { name, kind, labels, help }| {
            let kind = kind.name();
            format!("| `{name}` | {kind} | {} | {help} |\n", labels.join(", "))
        });
        let rows: String = rows.collect();
        format!("\n## {title}\n\n| metric | type | labels | shows |\n|---|---|---|---|\n{rows}")
    }

    /// The names of our metrics in a text, without the endings that Prometheus adds to histograms.
    fn named_in(text: &str) -> BTreeSet<&str> {
        let words = text.split(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit() && c != '_');
        let metrics = words.filter(|word| word.starts_with("capstan_"));
        let endings = ["_bucket", "_count", "_sum"];
        metrics.map(|name| endings.iter().find_map(|end| name.strip_suffix(*end)).unwrap_or(name)).collect()
    }

    #[test]
    fn alerts_and_dashboard_use_only_metrics_that_exist() {
        let known: BTreeSet<&str> = of_cluster().chain(of_node()).map(|metric| metric.name).collect();
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring");
        for file in ["alerts.yaml", "dashboard.json"] {
            let text = fs::read_to_string(directory.join(file)).unwrap();
            let used = named_in(&text);
            assert!(!used.is_empty(), "{file} has metrics");
            let unknown: Vec<_> = used.difference(&known).collect();
            assert!(unknown.is_empty(), "{file}: {unknown:?}");
        }
    }

    /// `UPDATE_GOLDENFILES=1` records it again.
    #[test]
    fn the_reference_of_metrics_is_current() {
        let of_cluster =
            table("Metrics of the cluster: the same on every node, so read them from one", of_cluster());
        let of_node = table("Metrics of a node: add them up", of_node());
        let mut files = Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference"));
        let mut file = files.new_goldenfile("metrics.md").unwrap();
        file.write_all([HEAD, &of_cluster, &of_node].concat().as_bytes()).unwrap();
    }
}
