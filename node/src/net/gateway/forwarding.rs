//! What a server does for the forwarding of logs, for itself and for its workers: it names the origins of lines, and
//! keeps the last report of each node.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use capstan_api::metrics::Metric;
use capstan_model::{
    forwarding::{OutputOrigin, ResourceAttributes},
    ids::NodeId,
    machine::state::State,
};
use capstan_raft_store::{handle::View, runtime::spawn_blocking};
use capstan_types::cluster::ForwardingHealth;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::sessions::lock;

const LINES: Metric = Metric::counter(
    "capstan_log_lines_total",
    &["outcome"],
    "Lines of this server and its workers for the log collector: sent, refused, dropped",
);
const GAPS: Metric = Metric::counter(
    "capstan_log_gaps_total",
    &[],
    "Parts of the output of steps that the log collector never got",
);
const FAILING: Metric = Metric::gauge(
    "capstan_log_forwarders_failing",
    &[],
    "This server and those of its workers that cannot forward logs",
);
pub(crate) const METRICS: &[Metric] = &[LINES, GAPS, FAILING];

pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(5);
/// The node may be down, or a worker may have another server now.
const REPORT_AGE_MAX: Duration = REPORT_EVERY.saturating_mul(3);
/// The most nodes that a status names.
const NODES_SHOWN: usize = 100;
/// A worker may send anything.
const TEXT_BYTES_MAX: usize = 500;
const ORIGINS_MAX: usize = 1_000;

/// A node sends it while it has news or trouble.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ForwardingReport {
    /// Since its last report.
    pub new: LineCounts,
    pub health: ForwardingHealth,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineCounts {
    pub sent: u64,
    pub refused: u64,
    pub dropped: u64,
    pub gaps: u64,
}

/// The nodes that have trouble, with the times of their reports.
#[derive(Default)]
pub(crate) struct ForwardingBoard(Mutex<BTreeMap<NodeId, (Instant, ForwardingHealth)>>);

impl ForwardingBoard {
    /// Adds a node's report to the metrics, and stores its health, with truncated messages, while it has trouble.
    pub(crate) fn note(&self, node: NodeId, ForwardingReport { new, mut health }: ForwardingReport) {
        count(new);
        for text in health.failure.iter_mut().chain([&mut health.refusal]) {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        let mut troubled = lock(&self.0);
        if health == ForwardingHealth::default() {
            troubled.remove(&node);
        } else {
            troubled.insert(node, (Instant::now(), health));
        }
    }

    /// Returns, by node name, the log forwarding health of up to [`NODES_SHOWN`] nodes that have recently reported
    /// trouble. Forgets old reports, and all reports if no log collector is configured.
    pub(crate) fn unhealthy_nodes(&self, state: &State) -> BTreeMap<String, ForwardingHealth> {
        let mut troubled = lock(&self.0);
        troubled
            .retain(|_, (at, _)| at.elapsed() < REPORT_AGE_MAX && state.settings.log_collector().is_some());
        let shown = troubled.iter().take(NODES_SHOWN);
        shown.map(|(node, (_, health))| (state.name(*node).to_string(), health.clone())).collect()
    }

    /// Updates the metrics of log forwarding.
    pub(crate) fn sample(&self, state: &State) {
        // Adding zero creates the counters. Prometheus sees the first lost line only if its counter existed before.
        count(LineCounts::default());
        let failing = self.unhealthy_nodes(state).values().filter(|health| health.failure.is_some()).count();
        FAILING.as_gauge(&[]).set(failing as f64);
    }
}

fn count(new: LineCounts) {
    for (outcome, lines) in [("sent", new.sent), ("refused", new.refused), ("dropped", new.dropped)] {
        LINES.as_counter(&[outcome]).increment(lines);
    }
    GAPS.as_counter(&[]).increment(new.gaps);
}

/// Looks up the resource attributes under which the log lines of each origin are forwarded.
/// The error is a message for the node that asks.
pub(super) async fn describe(
    view: View,
    origins: Vec<OutputOrigin>,
) -> Result<Vec<ResourceAttributes>, String> {
    if view.state().settings.log_collector().is_none() || origins.len() > ORIGINS_MAX {
        return Err(format!(
            "a server names at most {ORIGINS_MAX} outputs at once, and only while logs are forwarded"
        ));
    }
    let described = spawn_blocking(move || {
        origins.iter().map(|origin| origin.attributes(view.state(), &view)).collect::<Result<Vec<_>, _>>()
    });
    described.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
