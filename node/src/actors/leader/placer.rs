//! The leader's placer. It proposes hosts for the waiting parts of requests, and fails the parts that no machine
//! has matched for too long. [`capstan_model::placement::auction::parts`] plans both.

use std::{cell::Cell, collections::BTreeMap, time::Duration};

use capstan_model::{
    ids::Incarnation,
    machine::{command::Command, state::State},
    placement::auction::parts,
    requests::{
        UNMATCHED_WAIT_MAX,
        command::{FailUnmatched, PartPlacement, WaitingTry},
    },
    time::Timestamp,
};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::proposals;
use crate::actors::{Tools, log_clock::LogClock};

/// The jobs in one command.
const BATCH: usize = 512;
/// After a plan, the placer rests this many times as long as the plan took. While the cluster is full, each
/// report would otherwise cost a search of all machines.
const REST_FACTOR: u32 = 4;
/// The time between two searches for unmatched parts, and the longest between two plans.
const SEARCH_EVERY: Duration = Duration::from_secs(5);
/// The wait before a plan that changed nothing is proposed again, and between plans while a machine is late.
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// Places waiting jobs on hosts, and fails those that match no host for too long. Runs for one term of leadership.
pub(crate) async fn run(tools: Tools) {
    tokio::select! {
        () = place(&tools) => {}
        () = fail_unmatched(&tools) => {}
    }
}

/// Proposes hosts for the waiting parts, until a plan is empty. Then waits for a change of the requests or the nodes,
/// and plans again. Returns when the store has stopped.
async fn place(tools: &Tools) {
    let mut requests = tools.cluster.request_changes();
    let mut nodes = tools.cluster.watch_nodes();
    let mut previous_plan: Vec<PartPlacement> = Vec::new();
    loop {
        // No log entry announces the heartbeat of a late machine.
        let mut awaits_heartbeat = false;
        if tools.cluster.view().state().requests.has_waiting_parts() {
            let began = tools.clock.monotonic();
            let plan;
            (plan, awaits_heartbeat) = plan_now(tools);
            let rest = tools.clock.monotonic().saturating_sub(began) * REST_FACTOR;
            if !plan.is_empty() && plan == previous_plan {
                sleep(TRY_AGAIN).await;
            }
            let commands = plan.chunks(BATCH).map(|batch| Command::PlaceParts(batch.to_vec())).collect();
            proposals::commit(&tools.cluster, commands, "hosts for parts").await;
            // A timer takes a millisecond at least, which small clusters need not wait.
            if rest >= Duration::from_millis(1) {
                sleep(rest).await;
            }
            previous_plan = plan;
            if !previous_plan.is_empty() {
                continue;
            }
        }
        let is_open = tokio::select! {
            changed = requests.next() => changed.is_some(),
            changed = nodes.changed() => changed.is_ok(),
            // An announcement of changed requests may be lost.
            () = sleep(if awaits_heartbeat { TRY_AGAIN } else { SEARCH_EVERY }) => true,
        };
        if !is_open {
            return;
        }
    }
}

/// A plan, and whether it has left out a machine with a late heartbeat.
fn plan_now(tools: &Tools) -> (Vec<PartPlacement>, bool) {
    let view = tools.cluster.view();
    let servers = tools.cluster.heartbeats();
    let now = tools.clock.monotonic();
    let has_late_host = Cell::new(false);
    let is_late = |host: Incarnation| {
        let is_punctual = match view.state().is_worker(host.node) {
            true => tools.workers.has_timely_heartbeats(host, now),
            false => servers
                .iter()
                .any(|seen| seen.incarnation == host && seen.silence <= tools.cell_silent_after / 2),
        };
        has_late_host.set(has_late_host.get() || !is_punctual);
        !is_punctual
    };
    let plan = parts::plan(view.state(), &is_late);
    (plan, has_late_host.get())
}

async fn fail_unmatched(tools: &Tools) {
    let mut clock = LogClock::new(tools.clock.monotonic());
    let mut unmatched = UnmatchedSince::default();
    let mut searches = interval(SEARCH_EVERY);
    searches.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        searches.tick().await;
        let commands = {
            let view = tools.cluster.view();
            unmatched.search(view.state(), clock.at(&view, tools.clock.monotonic()))
        };
        proposals::commit(&tools.cluster, commands, "the failure of unmatched parts").await;
    }
}

/// The log time since which each job has been unmatched in every search. A new leader counts from the start.
#[derive(Default)]
struct UnmatchedSince(BTreeMap<WaitingTry, Timestamp>);

impl UnmatchedSince {
    /// Updates the times from the state. Returns the commands that fail the jobs which have been unmatched for
    /// [`UNMATCHED_WAIT_MAX`].
    fn search(&mut self, state: &State, now: Timestamp) -> Vec<Command> {
        let unmatched: Vec<_> =
            parts::unmatched(state).map(|job| (job, self.0.get(&job).copied().unwrap_or(now))).collect();
        self.0 = unmatched.iter().copied().collect();
        let due: Vec<_> =
            unmatched.into_iter().filter(|(_, since)| since.after(UNMATCHED_WAIT_MAX) <= now).collect();
        let command = |batch: &[(WaitingTry, Timestamp)]| {
            let (jobs, times): (Vec<_>, Vec<_>) = batch.iter().copied().unzip();
            Some(Command::FailUnmatched(FailUnmatched { jobs, since: times.into_iter().max()? }))
        };
        due.chunks(BATCH).filter_map(command).collect()
    }
}
