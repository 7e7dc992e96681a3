//! `bench restarts` restarts the nodes of a cluster one after the other, under load: first with the same
//! program, and then with a new program file. The guardians then change to the new file too.
//!
//! The instances must continue. No call may fail, and no line of output may be lost.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant, SystemTime},
};

use anyhow::ensure;
use capstan_client::{Client, EventQuery, ReadOptions, cluster::NodeEvent, spin_cycle::UtcTime};
use serde::Serialize;
use tokio::time::sleep;

use crate::{
    cluster::ClusterArgs,
    guarded::{CellCapacity, GuardedCluster},
    load,
    report::{ensure_none, ms, render_table, table, write_json},
    scratch::Scratch,
    web::{
        self,
        output::{self, Faults},
        proxy::{self, Proxy, Retries},
        server::InstanceStatus,
    },
};

const WARM_UP: Duration = Duration::from_secs(2);
/// Longer than the 10 s in which a node must announce its cell after it has joined.
const ADOPTION_MAX: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(20);
const ADOPTION_BUDGET_MS: u64 = 1_000;
const SILENCE_BUDGET_MS: u64 = 50;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RestartsArgs {
    /// Instances on each node
    #[arg(long, default_value_t = 250)]
    instances: usize,
    /// Clients that call the instances through HAProxy
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// One restart of every node.
#[derive(Debug, Serialize)]
struct Round {
    program: &'static str,
    calls: u64,
    failed_calls: u64,
    /// Instances with another process than before, or without a response.
    ended_instances: u64,
    lost_lines: u64,
    doubled_lines: u64,
    #[serde(flatten)]
    longest: Waits,
}

/// The longest waits of all nodes.
#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Waits {
    /// From the join of a node until its cell had the instances again.
    adoption_ms: f64,
    /// From a greeting until the response of the guardian.
    guardian_ms: f64,
}

/// Restarts all nodes twice under load, the second time with a new binary, and prints the figures. Fails if an
/// instance ends, a call fails, or a line of output is lost or doubled.
pub(crate) async fn run(args: &RestartsArgs) -> anyhow::Result<()> {
    proxy::find_haproxy()?;
    let data = &args.cluster.data;
    let capacity = CellCapacity { instances: args.instances, memory_mb: web::MEMORY_MB };
    let mut cluster = GuardedCluster::start(&args.cluster, capacity).await?;
    let client = cluster.client()?;
    let marks = Scratch::below(data)?;
    let count = args.instances * cluster.ids().len();
    eprintln!("starting {count} instances");
    web::deploy(&client, &web::manifest(count, marks.path(), &[])?).await?;
    let mut proxy = Proxy::start(&cluster, data, Retries::None).await?;

    let first = web::query_instances(&client).await?;
    ensure!(first.len() == count, "only {} of {count} instances answer", first.len());
    let mut before = first.clone();
    let mut faults_before = Faults::default();
    let mut rounds = Vec::new();
    for program in ["the same", "another file"] {
        eprintln!("restarting all nodes; program: {program}");
        if !rounds.is_empty() {
            cluster.replace_program()?;
        }
        let proxy_clients = proxy.clients(args.clients);
        let (measured, longest) =
            load::run_during(proxy_clients, WARM_UP, restart_all(&mut cluster, &client)).await;
        let longest = longest?;
        measured.print_errors("calls");
        cluster.check()?;
        proxy.check()?;

        let after = web::query_instances(&client).await?;
        let running_since_start = with_same_pid(&first, &after);
        let faults = output::count_faults(&client, &running_since_start).await?;
        let survivor_count = with_same_pid(&before, &after).len();
        rounds.push(Round {
            program,
            calls: measured.calls(),
            failed_calls: measured.errors,
            ended_instances: (count - survivor_count) as u64,
            lost_lines: faults.lost.saturating_sub(faults_before.lost),
            doubled_lines: faults.doubled.saturating_sub(faults_before.doubled),
            longest,
        });
        before = after;
        faults_before = faults;
    }

    print(&rounds);
    println!("{} instances on each of {} nodes", args.instances, args.cluster.nodes);
    write_json(args.json.as_deref(), &rounds)?;
    let sum = |figure: fn(&Round) -> u64| rounds.iter().map(figure).sum::<u64>();
    ensure_none(&[
        ("instances that have ended", sum(|round| round.ended_instances)),
        ("failed calls", sum(|round| round.failed_calls)),
        ("lost lines of output", sum(|round| round.lost_lines)),
        ("doubled lines of output", sum(|round| round.doubled_lines)),
    ])
}

/// Returns the entries of `after` whose instances have the same process id as in `before`.
fn with_same_pid(
    before: &BTreeMap<u32, InstanceStatus>,
    after: &BTreeMap<u32, InstanceStatus>,
) -> BTreeMap<u32, InstanceStatus> {
    let is_same =
        |index: &u32, response: &InstanceStatus| before.get(index).is_some_and(|old| old.pid == response.pid);
    after
        .iter()
        .filter(|(index, response)| is_same(index, response))
        .map(|(index, response)| (*index, *response))
        .collect()
}

/// Restarts the nodes one after the other, and returns the longest waits for a guardian and for an adoption.
async fn restart_all(cluster: &mut GuardedCluster, client: &Client) -> anyhow::Result<Waits> {
    let mut longest = Waits::default();
    for node in cluster.ids() {
        let begun_nanos =
            u64::try_from(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_nanos())?;
        let guardian_wait = cluster.restart(node).await?;
        let adoption = wait_for_adoption(client, node, UtcTime::from_unix_nanos(begun_nanos)).await?;
        longest.guardian_ms = longest.guardian_ms.max(ms(guardian_wait));
        longest.adoption_ms = longest.adoption_ms.max(ms(adoption));
    }
    Ok(longest)
}

/// Waits until a restarted node has taken its instances over again. Returns how long that took after the node had
/// rejoined, by the timestamps in the log. Restarts and joins before `begun` are ignored.
async fn wait_for_adoption(client: &Client, node: u64, begun: UtcTime) -> anyhow::Result<Duration> {
    let waits_since = Instant::now();
    loop {
        let cells = client.cell_statuses().await?;
        let restarted = cells.into_iter().find(|cell| cell.node == node).and_then(|cell| cell.restarted);
        if let Some(restarted) = restarted.filter(|restarted| restarted.at > begun)
            && let Some(joined) = last_join_time(client, node, begun).await?
        {
            let nanos = restarted.at.unix_nanos() - joined.unix_nanos();
            return Ok(Duration::from_nanos(u64::try_from(nanos)?));
        }
        ensure!(
            waits_since.elapsed() < ADOPTION_MAX,
            "node {node} has not taken its instances over within {ADOPTION_MAX:?}"
        );
        sleep(POLL_EVERY).await;
    }
}

/// The last time at which a node joined, if that was after `begun`.
async fn last_join_time(client: &Client, node: u64, begun: UtcTime) -> anyhow::Result<Option<UtcTime>> {
    let query = EventQuery {
        kinds: vec!["node".to_owned()],
        node: Some(node),
        since: Some(begun),
        ..EventQuery::default()
    };
    let events = client.past_events(&query, ReadOptions::default()).await?.events;
    // The events are sorted newest first.
    let joined = events.into_iter().find(|event| event.event == "node_joined");
    let joined = joined.map(|event| serde_json::from_value::<NodeEvent>(event.data)).transpose()?;
    Ok(joined.map(|joined| joined.at))
}

fn print(rounds: &[Round]) {
    let mut table = table(&[
        "program",
        "calls",
        "failed",
        "instances ended",
        "lines lost",
        "lines doubled",
        "adoption ms",
        "guardian ms",
    ]);
    for round in rounds {
        table.add_row([
            round.program.to_owned(),
            round.calls.to_string(),
            round.failed_calls.to_string(),
            round.ended_instances.to_string(),
            round.lost_lines.to_string(),
            round.doubled_lines.to_string(),
            format!("{:.0}", round.longest.adoption_ms),
            format!("{:.1}", round.longest.guardian_ms),
        ]);
    }
    let budgets = ["-", "0", "0", "0", "0"].map(str::to_owned).into_iter();
    let budgets = budgets.chain([ADOPTION_BUDGET_MS, SILENCE_BUDGET_MS].map(|budget| budget.to_string()));
    table.add_row(["budget".to_owned()].into_iter().chain(budgets).collect::<Vec<_>>());
    println!("{}", render_table(table));
}
