//! Clients that start requests all the time, through any node, and record the responses.
//!
//! Every start has an `Idempotency-Key`, and is repeated until it is acknowledged. So there must be exactly
//! one request for each acknowledgement, even if nodes are killed meanwhile.

use std::{
    io::ErrorKind,
    net::SocketAddr,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{Cluster, until, wire::Wire};

/// The least time between two starts of one client.
const PACE: Duration = Duration::from_millis(200);
/// The wait before a failed start is repeated.
const RETRY_EVERY: Duration = Duration::from_millis(20);

/// The running clients.
pub(crate) struct Starters {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    started: Mutex<Vec<Started>>,
}

/// An acknowledged start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Started {
    /// The id of the request.
    pub(crate) id: String,
    /// The version of the specs in the response.
    pub(crate) specs: String,
    /// The time of the first attempt.
    pub(crate) sent: Instant,
    /// The time of the acknowledgement.
    pub(crate) answered: Instant,
    /// The node that acknowledged it.
    pub(crate) node: SocketAddr,
    /// The number of attempts with an unknown outcome.
    pub(crate) unknown: usize,
}

impl Starters {
    /// Starts `per_node` clients for each node. They start requests of this type. `hold` has the times that
    /// each request runs, in milliseconds.
    pub(crate) fn start(cluster: &Cluster, per_node: usize, kind: &'static str, hold: Range<u64>) -> Self {
        let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.http).collect();
        let shared = Arc::new(Shared::default());
        let mut tasks = JoinSet::new();
        for number in 0..per_node * nodes.len() {
            let nodes = nodes.clone();
            let shared = Arc::clone(&shared);
            let hold = hold.clone();
            let mut rng = SmallRng::seed_from_u64(tasks.len() as u64);
            tasks.spawn(async move {
                let mut pace = tokio::time::interval(PACE);
                for round in 0_u64.. {
                    pace.tick().await;
                    if shared.stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let body = json!({ "type": kind, "args": { "hold": rng.random_range(hold.clone()).to_string() } });
                    let key = format!("starter-{number}-{round}");
                    let started = start(&nodes, number % nodes.len(), &key, &body).await;
                    shared.started.lock().unwrap().push(started);
                }
            });
        }
        Self { shared, tasks }
    }

    /// Waits for so many more acknowledged starts with this version.
    pub(crate) async fn progress(&self, starts: usize, specs: &str) {
        let count = || {
            let started = self.shared.started.lock().unwrap();
            started.iter().filter(|started| started.specs == specs).count()
        };
        let wanted = count() + starts;
        until("starters to make progress", async || (count() >= wanted).then_some(())).await;
    }

    /// Stops all clients after their present starts are acknowledged.
    pub(crate) async fn stop(&mut self) -> Vec<Started> {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("a starter found a broken promise");
        }
        std::mem::take(&mut self.shared.started.lock().unwrap())
    }
}

/// Repeats one start until it is acknowledged. Calls the node at `home` first.
async fn start(nodes: &[SocketAddr], home: usize, key: &str, body: &Value) -> Started {
    let headers = [("Idempotency-Key", key), ("Content-Type", "application/json")];
    let body = body.to_string();
    let sent = Instant::now();
    let mut at = home;
    let mut unknown = 0;
    loop {
        let node = nodes[at];
        match Wire::to(node).call("POST", "/api/v1/requests", &headers, body.as_bytes()).await {
            Ok(response) => match response.status {
                201 => {
                    let told: Value = serde_json::from_slice(&response.body).unwrap();
                    let id = told["id"].as_str().unwrap().to_owned();
                    let specs = response.header("x-capstan-specs").unwrap_or_else(|| panic!("{response:?}"));
                    let specs = specs.to_owned();
                    return Started { id, specs, sent, answered: Instant::now(), node, unknown };
                }
                429 | 503 => {}
                504 => unknown += 1,
                _ => panic!("{key}: {response:?} {}", response.text()),
            },
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
            Err(_) => unknown += 1,
        }
        at = (at + 1) % nodes.len();
        tokio::time::sleep(RETRY_EVERY).await;
    }
}
