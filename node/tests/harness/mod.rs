//! A cluster of processes for the tests, ways to call it, and waits for conditions.
//!
//! If the tests run as root, the nodes isolate their work, as installed ones do.

pub(crate) mod beats;
mod cables;
pub(crate) mod cli;
pub(crate) mod events;
mod guardian;
pub(crate) mod lrps;
mod members;
mod node;
pub(crate) mod wire;
mod workers;
pub(crate) mod writers;

use std::{
    fmt,
    net::SocketAddr,
    path::PathBuf,
    time::{Duration, Instant},
};

use capstan_client::cluster::{ClusterStatus, Role};
use capstan_model::machine::versions;
use nix::sys::stat::{Mode, umask};
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};

pub(crate) use self::{
    cables::Cables,
    node::{Node, capstan, program, server, without_settings},
};

/// The time limit of each wait, enough for a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// Makes the clusters of `cargo test` run one at a time, because they would slow each other down. Under nextest each
/// test is a process, and `.config/nextest.toml` limits their number.
pub(crate) async fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::const_new(());
    // Isolated work reads the files that tests write.
    umask(Mode::from_bits_truncate(0o022));
    TURN.lock().await
}

/// The number of repetitions in a test.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rounds {
    pub(crate) count: usize,
    /// Whether `CAPSTAN_ROUNDS` is set. Some tests then also use more load, or the default timeouts.
    pub(crate) is_long: bool,
}

impl Rounds {
    /// `CAPSTAN_ROUNDS`, or `default`.
    pub(crate) fn or(default: usize) -> Self {
        match std::env::var("CAPSTAN_ROUNDS") {
            Ok(text) => Self { count: text.parse().expect("CAPSTAN_ROUNDS is a count"), is_long: true },
            Err(_) => Self { count: default, is_long: false },
        }
    }
}

/// The differences from a usual cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    /// Lines of the `timing` table.
    pub(crate) timing: &'static str,
    /// Gives each node its own file system of this size, in MiB. Needs the right to mount.
    pub(crate) disk_mib: Option<u64>,
    /// More settings of the `cell` table, each with a comma before it.
    pub(crate) cell: &'static str,
    /// Lines of further tables.
    pub(crate) tables: &'static str,
    /// The keys of the table `log`, instead of the level that `CAPSTAN_LOG_LEVEL` names.
    pub(crate) log: Option<&'static str>,
    /// Whether the nodes are connected by [`Cables`].
    pub(crate) cables: bool,
    /// Whether each node has a guardian service, which keeps instances while the node restarts.
    pub(crate) guardians: bool,
    /// A program to run instead of the one under test.
    pub(crate) program: Option<PathBuf>,
}

/// The nodes of a test, each a process with its own directory. They end when this value is dropped.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) workers: Vec<Node>,
    /// Work may write to it. It is deleted after the nodes have ended.
    pub(crate) directory: TempDir,
    /// Empty, unless the plan has cables.
    pub(crate) cables: Cables,
    turn: Option<MutexGuard<'static, ()>>,
}

impl Cluster {
    /// Starts three nodes and waits until all are ready.
    pub(crate) async fn start() -> Self {
        Self::start_as(Plan::default()).await
    }

    /// As [`Cluster::start`], with the differences in `plan`.
    pub(crate) async fn start_as(plan: Plan) -> Self {
        Self::start_nodes(3, plan).await
    }

    /// Starts a single node, for a test whose subject is neither replication nor placement.
    pub(crate) async fn start_single(plan: Plan) -> Self {
        Self::start_nodes(1, plan).await.with_cells().await
    }

    async fn start_nodes(count: u64, plan: Plan) -> Self {
        let mut cluster = Self::place(count).await;
        if plan.cables {
            let peers = cluster.nodes.iter().map(|node| (node.id, node.peer));
            cluster.cables = Cables::lay(&peers.collect()).await;
        }
        node::configure(cluster.directory.path(), &mut cluster.nodes, &plan, &cluster.cables);
        for node in &mut cluster.nodes {
            if let Some(program) = &plan.program {
                node.install(program);
            }
            if plan.guardians {
                node.start_guardian().await;
            }
            node.start();
        }
        cluster.all_ready().await;
        cluster
    }

    /// As [`Cluster::start_as`], and waits for all its cells. A ready node must have the newest version.
    pub(crate) async fn start_newest(plan: Plan) -> Self {
        Self::start_as(plan).await.with_cells().await
    }

    async fn with_cells(self) -> Self {
        for status in self.statuses().await {
            assert_eq!(status.version, Some(versions::NEWEST), "node {} was ready too early", status.node_id);
        }
        let client = self.nodes[0].client();
        let count = self.nodes.len();
        until("all cells", async || (client.cell_statuses().await.ok()?.len() == count).then_some(())).await;
        self
    }

    /// A cluster whose nodes have addresses, but are neither configured nor started.
    pub(crate) async fn place(nodes: u64) -> Self {
        let turn = take_turn().await;
        let directory = capstan_testing::shared_tempdir();
        node::copy_scripts(directory.path());
        let nodes = (1..=nodes).map(|id| Node::place(directory.path(), id)).collect();
        Self { nodes, workers: Vec::new(), directory, cables: Cables::default(), turn: Some(turn) }
    }

    /// A copy of a script of the tests, such as `hold.sh`.
    pub(crate) fn script(&self, name: &str) -> PathBuf {
        self.directory.path().join(node::SCRIPTS).join(name)
    }

    /// The node of this id, counted from 1.
    pub(crate) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("the node exists")
    }

    /// A node that runs.
    pub(crate) fn running(&mut self) -> &mut Node {
        self.nodes.iter_mut().find_map(|node| node.is_running().then_some(node)).expect("a node runs")
    }

    /// The HTTP addresses of nodes, by their ids.
    pub(crate) fn addresses(&self, ids: &[u64]) -> Vec<SocketAddr> {
        let of = |id: &u64| self.nodes.iter().find(|node| node.id == *id).expect("the node exists").http;
        ids.iter().map(of).collect()
    }

    /// The ids of all nodes but this one.
    pub(crate) fn others(&self, id: u64) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).filter(|other| *other != id).collect()
    }

    /// Checks that no node has ended, and waits until all are ready.
    pub(crate) async fn none_has_ended(&mut self) {
        for node in &mut self.nodes {
            assert!(node.is_running(), "node {} has ended", node.id);
        }
        self.all_ready().await;
    }

    /// Waits until all running nodes are ready.
    pub(crate) async fn all_ready(&mut self) {
        for node in &mut self.nodes {
            if node.is_running() {
                node.ready().await;
            }
        }
    }

    /// Waits until a majority, the leader included, names the same leader. Returns its id.
    pub(crate) async fn leader(&self) -> u64 {
        self.leader_other_than(None).await
    }

    /// As [`Cluster::leader`], but waits for another leader than `old`.
    pub(crate) async fn leader_other_than(&self, old: Option<u64>) -> u64 {
        until("a leader", async || {
            let statuses = self.statuses().await;
            let leader = statuses.iter().filter(|s| s.state == Role::Leader).max_by_key(|s| s.term)?;
            let agree = |s: &&ClusterStatus| s.leader_id == Some(leader.node_id) && s.term == leader.term;
            let is_new = old != Some(leader.node_id);
            (is_new && statuses.iter().filter(agree).count() >= 2).then_some(leader.node_id)
        })
        .await
    }

    /// The status of each node that responds.
    pub(crate) async fn statuses(&self) -> Vec<ClusterStatus> {
        let all = futures::future::join_all(self.nodes.iter().map(Node::status)).await;
        all.into_iter().flatten().collect()
    }

    /// Waits until all nodes have the same checksum of their states at an index beyond `index`, and returns
    /// that index. Nodes take a checksum at every 1,024th entry, so `write` must add entries.
    pub(crate) async fn states_agree(&self, index: u64, mut write: impl AsyncFnMut()) -> u64 {
        until("equal checksums", async || {
            let statuses = self.statuses().await;
            let newest = statuses.iter().map(|s| s.checksum.as_ref()).collect::<Option<Vec<_>>>();
            if let Some(sums) = newest.filter(|sums| sums.len() == self.nodes.len())
                && sums.iter().all(|sum| sum.index == sums[0].index && sum.index > index)
            {
                assert!(sums.iter().all(|sum| sum.value == sums[0].value), "the states differ: {sums:?}");
                return Some(sums[0].index);
            }
            write().await;
            None
        })
        .await
    }

    /// Ends the test. Checks that no node has panicked, and that all running nodes stop at SIGTERM.
    pub(crate) async fn end(mut self) {
        // The last node idles for seconds before it ends. The next test may begin meanwhile.
        drop(self.turn.take());
        for node in self.workers.iter_mut().chain(&mut self.nodes) {
            let log = node.log();
            let panics: Vec<_> = log.lines().filter(|line| line.contains("panicked at")).collect();
            assert_eq!(panics, Vec::<&str>::new(), "node {}", node.id);
            if node.is_running() {
                node.stop().await;
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let lines = if std::env::var_os(node::LOG_LEVEL).is_some() { usize::MAX } else { 40 };
            for node in self.nodes.iter().chain(&self.workers) {
                eprintln!("--- the end of the log of node {} ---\n{}", node.id, tail(&node.log(), lines));
            }
        }
    }
}

fn tail(text: &str, lines: usize) -> String {
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Repeats `look` until it returns a value.
///
/// # Panics
/// After [`PATIENCE`].
pub(crate) async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(begun.elapsed() < PATIENCE, "waited {PATIENCE:?} for {what}");
        back_off(begun).await;
    }
}

/// Sleeps between two polls of a wait that began at `begun`. Long waits poll less often, and leave the CPU to the nodes.
pub(crate) async fn back_off(begun: Instant) {
    let interval = (begun.elapsed() / 5).clamp(Duration::from_millis(5), Duration::from_millis(200));
    tokio::time::sleep(interval).await;
}

/// Where the scripts install a tool, below the user's cache.
pub(crate) fn cached_tool(name: &str) -> Option<PathBuf> {
    let given = std::env::var_os("XDG_CACHE_HOME").filter(|cache| !cache.is_empty()).map(PathBuf::from);
    let cache = given.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")))?;
    Some(cache.join("capstan/tools").join(name))
}

/// The text between a label and the next `end`, or all after the label.
pub(crate) fn between<'a>(text: &'a str, label: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(label).unwrap_or_else(|| panic!("there is no {label:?} in {text}"));
    rest.split_once(end).map_or(rest, |(found, _)| found)
}

/// Sorted durations. Displays their percentiles.
pub(crate) struct Spread(Vec<Duration>);

impl Spread {
    pub(crate) fn of(mut durations: Vec<Duration>) -> Self {
        assert!(!durations.is_empty(), "nothing was measured");
        durations.sort();
        Self(durations)
    }

    /// The smallest duration that `percent` of them do not exceed.
    pub(crate) fn percentile(&self, percent: usize) -> Duration {
        let rank = (self.0.len() * percent).div_ceil(100).max(1);
        self.0[rank - 1]
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |percent| self.percentile(percent).as_millis();
        write!(
            f,
            "p50 {} ms, p99 {} ms, max {} ms ({} times)",
            millis(50),
            millis(99),
            millis(100),
            self.0.len()
        )
    }
}
