//! `bench against-etcd` runs the same load on Capstan and on etcd, in several short rounds that alternate,
//! and compares the medians.

use std::{collections::BTreeMap, fs, net::SocketAddr};

use anyhow::{Context, ensure};
use serde::Serialize;

use crate::{
    calls::{self, Kind, NodeCaller},
    cluster::{Cluster, ClusterArgs},
    disk::Journal,
    etcd::{Etcd, Way},
    load::{self, Plan},
    relay::{LinkArgs, Network},
    relayed::RelayedCluster,
    report::{median, render_table, table, write_json},
    throughput::LoadArgs,
    workload,
};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct AgainstEtcdArgs {
    #[command(flatten)]
    load: LoadArgs,
    /// Rounds of each; the report has the medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// etcd's first client port
    #[arg(long, value_name = "PORT", default_value_t = 19_841)]
    etcd_port: u16,
    /// gRPC clients that share a connection to etcd; clients of Capstan have one each
    #[arg(long, value_name = "N", default_value_t = 1)]
    grpc_clients_per_connection: usize,
    #[command(flatten)]
    link: LinkArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The call, the subject and the number of clients.
type SampleKey = (&'static str, Subject, usize);
/// One sample for each round.
type Samples = BTreeMap<SampleKey, Vec<Sample>>;

struct Sample {
    per_second: f64,
    /// `None` if no call succeeded.
    p50_ms: Option<f64>,
    /// Journal commits for each successful call.
    commits_each: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Ours,
    EtcdGrpc,
    EtcdJson,
}

impl Subject {
    fn name(self) -> &'static str {
        match self {
            Self::Ours => "Capstan",
            Self::EtcdGrpc => "etcd gRPC",
            Self::EtcdJson => "etcd JSON",
        }
    }
}

/// Medians over the rounds, in calls per second.
#[derive(Debug, Serialize)]
struct Comparison {
    ours: f64,
    /// The faster one of gRPC and the JSON gateway.
    etcd: f64,
    /// `ours / etcd`.
    ratio: f64,
    etcd_grpc: f64,
    etcd_json: f64,
    /// The single rounds of Capstan. Their spread shows how far to trust the medians.
    our_rounds: Vec<f64>,
    /// For each call, of all nodes together. `None` without an ext4 journal.
    our_journal_commits: Option<f64>,
    etcd_journal_commits: Option<f64>,
}

/// The median latency of a write, divided by the measured round trip.
#[derive(Debug, Serialize)]
struct RoundTrips {
    at: &'static str,
    clients: usize,
    ours: Option<f64>,
    /// The lower one of gRPC and the JSON gateway.
    etcd: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Comparisons {
    writes: BTreeMap<usize, Comparison>,
    reads: BTreeMap<usize, Comparison>,
    /// Measured through an idle relay.
    round_trip_ms: Option<f64>,
    /// Empty without `--delay`.
    round_trips: Vec<RoundTrips>,
}

/// Measures Capstan and etcd in alternating rounds, and reports their medians. With `--delay`, also reports how many
/// round trips a write takes.
pub(crate) async fn run(args: &AgainstEtcdArgs) -> anyhow::Result<()> {
    let plan = args.load.plan()?;
    let mut round_trip_ms = None;
    if args.link.needs_relays() {
        ensure!(args.cluster.nodes == 3, "--delay and --rate need --nodes 3, because etcd has three nodes");
        round_trip_ms = Some(Network::measure_round_trip_ms(args.link).await?);
    }
    let data = &args.cluster.data;
    fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;

    let mut recorder = Recorder { plan, journal: Journal::of(data), samples: Samples::new() };
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}: capstan", args.rounds);
        measure_ours(args, &mut recorder).await?;
        eprintln!("round {round} of {}: etcd", args.rounds);
        measure_etcd(args, &mut recorder).await?;
    }

    let samples = &recorder.samples;
    let compare = |what| {
        args.load.clients.iter().map(|clients| (*clients, Comparison::of(samples, what, *clients))).collect()
    };
    let mut round_trips = Vec::new();
    if let (Some(_), Some(round_trip_ms)) = (args.link.delay, round_trip_ms) {
        for at in [LEADER, FOLLOWER] {
            for &clients in &args.load.clients {
                round_trips.push(RoundTrips::of(samples, at, clients, round_trip_ms));
            }
        }
    }
    let comparisons =
        Comparisons { writes: compare(WRITES), reads: compare(READS), round_trip_ms, round_trips };
    comparisons.print();
    write_json(args.load.json.as_deref(), &comparisons)
}

const WRITES: &str = "writes";
const READS: &str = "reads";
/// Writes of clients that all call the same node.
const LEADER: &str = "leader";
const FOLLOWER: &str = "follower";

const ETCD_WAYS: [(Subject, Way); 2] = [(Subject::EtcdGrpc, Way::Grpc), (Subject::EtcdJson, Way::Json)];

/// Runs one round on a new Capstan cluster: writes and reads for each number of clients. With `--delay`, also measures
/// writes that go only to the leader, and only to a follower.
async fn measure_ours(args: &AgainstEtcdArgs, recorder: &mut Recorder) -> anyhow::Result<()> {
    let mut relayed =
        args.link.needs_relays().then(|| RelayedCluster::start(&args.cluster, args.link)).transpose()?;
    let cluster = match &mut relayed {
        Some(relayed) => relayed.wait_until_ready().await?,
        None => Cluster::start(&args.cluster).await?,
    };
    calls::fill(&cluster.addresses, 0..workload::KEYS).await?;
    for (what, kind) in [(WRITES, Kind::Write), (READS, Kind::Read)] {
        for &clients in &args.load.clients {
            let callers = NodeCaller::spread(kind, clients, &cluster.addresses).await?;
            recorder.record((what, Subject::Ours, clients), callers).await;
        }
    }
    if args.link.delay.is_none() {
        return Ok(());
    }

    let leader_id = cluster.wait_for_agreed_leader().await?;
    // Node ids start at 1.
    let leader_index = usize::try_from(leader_id)? - 1;
    for (at, address) in leader_and_follower(&cluster.addresses, leader_index) {
        for &clients in &args.load.clients {
            let callers = NodeCaller::spread(Kind::Write, clients, &[address]).await?;
            recorder.record((at, Subject::Ours, clients), callers).await;
        }
    }
    ensure!(
        cluster.wait_for_agreed_leader().await? == leader_id,
        "Capstan's leader changed during the measurement"
    );
    Ok(())
}

/// Runs one round on a new etcd cluster, over gRPC and over JSON: writes and reads for each number of clients. With
/// `--delay`, also measures writes that go only to the leader, and only to a follower.
async fn measure_etcd(args: &AgainstEtcdArgs, recorder: &mut Recorder) -> anyhow::Result<()> {
    let etcd =
        Etcd::start(args.etcd_port, &args.cluster.data, args.grpc_clients_per_connection, args.link).await?;
    etcd.fill().await?;
    for (what, kind) in [(WRITES, Kind::Write), (READS, Kind::Read)] {
        for &clients in &args.load.clients {
            for (subject, way) in ETCD_WAYS {
                let callers = etcd.spread(kind, way, clients, &etcd.addresses).await?;
                recorder.record((what, subject, clients), callers).await;
            }
        }
    }
    if args.link.delay.is_none() {
        return Ok(());
    }

    let leader = etcd.leader().await?;
    for (at, address) in leader_and_follower(&etcd.addresses, leader) {
        for &clients in &args.load.clients {
            for (subject, way) in ETCD_WAYS {
                let callers = etcd.spread(Kind::Write, way, clients, &[address]).await?;
                recorder.record((at, subject, clients), callers).await;
            }
        }
    }
    ensure!(etcd.leader().await? == leader, "etcd's leader changed during the measurement");
    Ok(())
}

fn leader_and_follower(nodes: &[SocketAddr], leader: usize) -> [(&'static str, SocketAddr); 2] {
    let follower = (leader + 1) % nodes.len();
    [(LEADER, nodes[leader]), (FOLLOWER, nodes[follower])]
}

struct Recorder {
    plan: Plan,
    journal: Option<Journal>,
    samples: Samples,
}

impl Recorder {
    /// Runs the load of `callers`, prints its figures, and adds them as a sample under `key`.
    async fn record<C: load::Caller>(&mut self, key: SampleKey, callers: Vec<C>) {
        let read_commits = async || self.journal.as_ref().and_then(Journal::commits);
        let (measured, commits_before, commits_after) = load::run(callers, self.plan, read_commits).await;

        let (what, subject, clients) = key;
        eprintln!(
            "  {what:8} {clients:4} clients {:9} {:8.0}/s  p50 {:.2} ms  p99 {:.2} ms",
            subject.name(),
            measured.per_second(),
            measured.percentile_ms(50.0),
            measured.percentile_ms(99.0)
        );
        if let Some(error) = &measured.example {
            eprintln!("  {} calls failed, for example: {error}", measured.errors);
        }

        let successes = Some(measured.latency_us.len()).filter(|count| *count > 0);
        let commits = commits_after.zip(commits_before).map(|(after, before)| after - before);
        self.samples.entry(key).or_default().push(Sample {
            per_second: measured.per_second(),
            p50_ms: successes.map(|_| measured.percentile_ms(50.0)),
            commits_each: commits.zip(successes).map(|(commits, calls)| commits as f64 / calls as f64),
        });
    }
}

/// The median of a figure over the rounds that have it.
fn median_of(samples: &Samples, key: SampleKey, figure: fn(&Sample) -> Option<f64>) -> Option<f64> {
    let figures: Vec<f64> = samples.get(&key)?.iter().filter_map(figure).collect();
    (!figures.is_empty()).then(|| median(figures))
}

impl Comparison {
    /// Compares the medians of Capstan with those of etcd's faster protocol. `what` is [`WRITES`] or [`READS`].
    fn of(samples: &Samples, what: &'static str, clients: usize) -> Self {
        let rounds = |subject| -> Vec<f64> {
            let rounds = samples.get(&(what, subject, clients)).into_iter().flatten();
            rounds.map(|sample| sample.per_second).collect()
        };
        let commits = |subject| median_of(samples, (what, subject, clients), |sample| sample.commits_each);
        let our_rounds = rounds(Subject::Ours);
        let ours = median(our_rounds.clone());
        let etcd_grpc = median(rounds(Subject::EtcdGrpc));
        let etcd_json = median(rounds(Subject::EtcdJson));
        let etcd = etcd_grpc.max(etcd_json);
        let faster_way = if etcd_grpc >= etcd_json { Subject::EtcdGrpc } else { Subject::EtcdJson };
        Self {
            ours,
            etcd,
            ratio: ours / etcd,
            etcd_grpc,
            etcd_json,
            our_rounds,
            our_journal_commits: commits(Subject::Ours),
            etcd_journal_commits: commits(faster_way),
        }
    }
}

impl RoundTrips {
    /// Expresses the median latency of each system as a number of network round trips. `at` says whether the clients
    /// call the leader or a follower. For etcd, the faster protocol counts.
    fn of(samples: &Samples, at: &'static str, clients: usize, round_trip_ms: f64) -> Self {
        let round_trips = |subject| {
            let p50_ms = median_of(samples, (at, subject, clients), |sample| sample.p50_ms)?;
            Some(p50_ms / round_trip_ms)
        };
        let etcd = ETCD_WAYS.into_iter().filter_map(|(subject, _)| round_trips(subject)).reduce(f64::min);
        Self { at, clients, ours: round_trips(Subject::Ours), etcd }
    }
}

impl Comparisons {
    fn print(&self) {
        let headings = [
            "",
            "clients",
            "Capstan/s",
            "etcd/s",
            "ratio",
            "etcd gRPC/s",
            "etcd JSON/s",
            "Capstan journal commits",
            "etcd journal commits",
        ];
        let mut rates = table(&headings);
        for (what, runs) in [(WRITES, &self.writes), (READS, &self.reads)] {
            for (clients, run) in runs {
                let mut row = vec![
                    what.to_owned(),
                    clients.to_string(),
                    format!("{:.0}", run.ours),
                    format!("{:.0}", run.etcd),
                    format!("{:.2}", run.ratio),
                    format!("{:.0}", run.etcd_grpc),
                    format!("{:.0}", run.etcd_json),
                ];
                if what == WRITES {
                    row.extend([cell(run.our_journal_commits), cell(run.etcd_journal_commits)]);
                }
                rates.add_row(row);
            }
        }
        println!("{}", render_table(rates));

        if !self.round_trips.is_empty() {
            let mut round_trips = table(&["round trips for a write at", "clients", "Capstan", "etcd"]);
            for run in &self.round_trips {
                round_trips.add_row([
                    run.at.to_owned(),
                    run.clients.to_string(),
                    cell(run.ours),
                    cell(run.etcd),
                ]);
            }
            println!("\n{}", render_table(round_trips));
        }
        if let Some(round_trip_ms) = self.round_trip_ms {
            println!("measured round trip through an idle relay: {round_trip_ms:.1} ms");
        }
    }
}

fn cell(figure: Option<f64>) -> String {
    figure.map_or_else(|| "not available".to_owned(), |figure| format!("{figure:.2}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_is_to_the_faster_way() {
        let sample = |per_second| Sample { per_second, p50_ms: None, commits_each: None };
        let samples = Samples::from([
            ((WRITES, Subject::Ours, 1), vec![sample(300.0), sample(500.0), sample(400.0)]),
            ((WRITES, Subject::EtcdGrpc, 1), vec![sample(100.0)]),
            ((WRITES, Subject::EtcdJson, 1), vec![sample(200.0)]),
        ]);
        let comparison = Comparison::of(&samples, WRITES, 1);
        assert_eq!((comparison.ours, comparison.etcd, comparison.ratio), (400.0, 200.0, 2.0));
    }
}
