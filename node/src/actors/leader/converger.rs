//! The leader's converger: proposes the changes that time, lost cells and drained cells require.
//!
//! The model lists them. This actor decides when to check, and how fast to replace lost instances.

use std::time::Duration;

use capstan_api::metrics::Metric;
use capstan_model::{
    auth::AuthCommand,
    buggify, failpoint, history,
    machine::{command::Command, rows::LoadError, state::State},
    processes::{
        lrp::{
            command::LrpCommand,
            convergence::{self, ConvergenceStep, STEPS_MAX},
        },
        task::{self, command::TaskCommand},
    },
    requests::archive,
    time::Timestamp,
};
use capstan_raft_store::handle::View;
use metrics::Counter;

use super::reconciler::{PlannedStep, Planner};
use crate::actors::{Tools, log_clock::LogClock};

/// The most instances of lost cells that start elsewhere in a second, unless there are more open cells: then one
/// for each. More at once would only slow each other down.
const REPLACED_A_SECOND: u32 = 200;
/// A poll that took some time is followed by this many times as long a rest. Only thousands of simultaneous updates
/// or drains make it noticeable.
const REST_FACTOR: u32 = 9;
/// A shorter poll needs no rest.
const SHORT_POLL: Duration = Duration::from_millis(1);
/// A poll may also be slow because the process was paused.
const REST_MAX: Duration = Duration::from_millis(500);
/// The longest sleep. Changes that are due earlier end it.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The sleep before an early poll in simulations.
const EARLY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The delay of a late convergence in simulations. A silent cell may report again in that time.
const SIMULATED_DELAY: Duration = Duration::from_secs(1);

const PASSES: Metric = Metric::counter(
    "capstan_convergence_passes_total",
    &[],
    "Times that this node, as the leader, compared the desired with the actual state",
);
const STEPS: Metric = Metric::counter(
    "capstan_convergence_steps_total",
    &["of"],
    "Corrections of LRPs and tasks that this node proposed as the leader",
);
pub(crate) const METRICS: &[Metric] = &[PASSES, STEPS];

/// The leader's reconciliation loop, which proposes the changes that time and lost or drained machines require. All its
/// knowledge comes from State, except for the times of its next steps.
pub(super) struct Converger {
    clock: LogClock,
    /// The next time to replace lost instances, on the monotonic clock.
    next_replace_at: Duration,
    /// The next time to look for rows beyond the limits, on the monotonic clock.
    next_trim_at: Duration,
    /// The end of the rest after the last poll, on the monotonic clock.
    rests_until: Duration,
    metrics: ConvergerMetrics,
}

struct ConvergerMetrics {
    passes: Counter,
    lrp_steps: Counter,
    task_steps: Counter,
}

impl ConvergerMetrics {
    fn new() -> Self {
        let steps = |of| STEPS.as_counter(&[of]);
        Self { passes: PASSES.as_counter(&[]), lrp_steps: steps("lrps"), task_steps: steps("tasks") }
    }
}

/// The content of the next `Converge`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NextBatch {
    steps: u32,
    /// The number of steps that replace records of lost cells.
    replaced: u32,
}

/// Counts the steps of the next convergence; `None` if there is nothing to do.
fn next_batch(state: &State, at: Timestamp) -> Option<NextBatch> {
    let mut next = NextBatch { steps: 0, replaced: 0 };
    for step in convergence::steps(state, at).take(STEPS_MAX) {
        next.steps += 1;
        next.replaced += u32::from(matches!(step, ConvergenceStep::Replace { .. }));
    }
    (next.steps > 0).then_some(next)
}

/// The pause after this number of replacements.
fn pause_after(replaced: u32, open_cells: usize) -> Duration {
    let per_second = REPLACED_A_SECOND.max(u32::try_from(open_cells).unwrap_or(u32::MAX));
    Duration::from_secs(replaced.into()) / per_second
}

/// Returns the time until the next deadline of an LRP, a task or the auth state, but at most [`POLL_INTERVAL`].
fn next_due(state: &State, at: Timestamp) -> Duration {
    let due =
        [convergence::next_due(state, at), task::convergence::next_due(state), state.auth.next_expiry()];
    let first = due.into_iter().flatten().min();
    first.map_or(POLL_INTERVAL, |first| first.since(at).min(POLL_INTERVAL))
}

/// Commands that remove rows beyond the limits in the settings, at most one of each kind.
fn trim_commands(view: &View, at: Timestamp) -> Result<Vec<Command>, LoadError> {
    let state = view.state();
    let events = history::trim_below(state, view, at)?.map(|below| Command::TrimEvents { below });
    let requests = archive::trim_requests(state, view, at)?;
    Ok(events.into_iter().chain(requests.map(|trim| Command::TrimRequests(Box::new(trim)))).collect())
}

impl Planner for Converger {
    const PROPOSES: &'static str = "a convergence";

    /// Proposes the changes that are due, or else sleeps until the next one is. Does nothing during the rest after a
    /// slow poll.
    fn next_step(&mut self, tools: &Tools) -> PlannedStep {
        let view = tools.cluster.view();
        let now = tools.clock.monotonic();
        if now < self.rests_until {
            return PlannedStep::Sleep(self.rests_until - now);
        }
        let log_time = self.clock.at(&view, now);
        let commands = self.plan(tools, &view, log_time, now);
        if commands.is_empty() {
            let replacement_pause = self.next_replace_at.saturating_sub(now);
            let due = if replacement_pause.is_zero() {
                next_due(view.state(), log_time)
            } else {
                replacement_pause
            };
            return PlannedStep::Sleep(due.min(self.next_trim_at.saturating_sub(now)));
        }
        failpoint!("convergence: due, not proposed");
        PlannedStep::Propose(commands)
    }
}

impl Converger {
    pub(super) fn new(tools: &Tools) -> Self {
        let now = tools.clock.monotonic();
        Self {
            clock: LogClock::new(now),
            next_replace_at: now,
            next_trim_at: now,
            rests_until: now,
            metrics: ConvergerMetrics::new(),
        }
    }

    /// Returns the commands that are due: convergence of LRPs and tasks, expiry of credentials, and trimming of old
    /// rows. Also sets the times of the next steps. `at` is log time, and `now` is on the monotonic clock.
    fn plan(&mut self, tools: &Tools, view: &View, at: Timestamp, now: Duration) -> Vec<Command> {
        let state = view.state();
        let mut commands = Vec::new();
        self.metrics.passes.increment(1);
        if now >= self.next_replace_at
            && let Some(next) = next_batch(state, at)
        {
            if buggify!("buggify: a convergence is put off") {
                self.next_replace_at = now + SIMULATED_DELAY;
            } else {
                self.metrics.lrp_steps.increment(next.steps.into());
                self.next_replace_at = now + pause_after(next.replaced, state.lrps.schedulable_cell_count());
                commands.push(Command::Lrp(LrpCommand::Converge { draw: tools.entropy.u128() }));
            }
        }

        let task_steps = task::convergence::steps(state, at).take(STEPS_MAX).count();
        if task_steps > 0 {
            self.metrics.task_steps.increment(task_steps as u64);
            commands.push(Command::Task(TaskCommand::Converge));
        }
        if state.auth.next_expiry().is_some_and(|end| end <= at) {
            commands.push(Command::Auth(AuthCommand::DropExpired));
        }

        // Measure before the search for old rows, which waits for the disk and has a timer of its own.
        let took = tools.clock.monotonic().saturating_sub(now);
        let rest = if took < SHORT_POLL { Duration::ZERO } else { (took * REST_FACTOR).min(REST_MAX) };
        self.rests_until = now + rest;

        if now >= self.next_trim_at {
            match trim_commands(view, at) {
                Ok(trims) if trims.is_empty() => {
                    let is_early = buggify!("buggify: old events are looked for early");
                    let interval = if is_early { EARLY_POLL_INTERVAL } else { POLL_INTERVAL };
                    self.next_trim_at = now + interval;
                }
                Ok(trims) => commands.extend(trims),
                Err(error) => {
                    tracing::error!(%error, "cannot look for old events and requests");
                    self.next_trim_at = now + POLL_INTERVAL;
                }
            }
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        ids::{CommandId, DiskId, Incarnation, NodeId},
        machine::{
            apply::apply,
            command::{EncodedCommand, Entry, NodeJoined},
        },
        processes::lrp::{
            actual::InstanceKey,
            cell::{Announcement, Capacity},
            command::{AuctionResults, Desire, Placement},
            definition::MutableFields,
        },
    };

    use super::*;

    const INCARNATION: Incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 7 };
    const INSTANCES: u32 = 300;

    fn commit(state: &mut State, command: Command) {
        let index = state.index() + 1;
        let commands = vec![
            EncodedCommand::new(CommandId { incarnation: INCARNATION, seq: index }, None, command)
                .expect("small"),
        ];
        let entry = Entry::V1 { time: Timestamp(index), settled: vec![], commands };
        let applied = apply(state, index, &entry);
        assert!(applied.replies.iter().all(|(_, reply)| reply.is_ok()), "{:?}", applied.replies);
    }

    fn busy_cell() -> State {
        let mut state = State::default();
        commit(
            &mut state,
            Command::NodeJoined(NodeJoined {
                incarnation: INCARNATION,
                disk: DiskId(1),
                peer_address: "p".into(),
                http_address: "h".into(),
                slots: 1,
                job_types: vec![],
            }),
        );
        let capacity = Capacity { memory_mb: 1, disk_mb: 1, containers: INSTANCES };
        let announcement = Announcement {
            incarnation: INCARNATION,
            zone: "z".into(),
            capacity,
            rootfs: Default::default(),
            isolation: Default::default(),
            network: None,
        };
        commit(&mut state, Command::Lrp(LrpCommand::AnnounceCell(Box::new(announcement))));
        let guid: capstan_model::processes::lrp::guid::Guid = "lrp".parse().unwrap();
        let desire = Desire {
            guid: guid.clone(),
            definition: Default::default(),
            changeable: MutableFields { instances: INSTANCES, ..MutableFields::default() },
            draw: 1,
        };
        commit(&mut state, Command::Lrp(LrpCommand::Desire(Arc::new(desire))));
        let placed: Vec<Placement> = state
            .lrps
            .groups_of(&guid)
            .map(|(key, group)| Placement {
                key: key.clone(),
                tag: group.instance.as_ref().unwrap().tag,
                instance: InstanceKey { instance_guid: u128::from(key.index), cell: INCARNATION },
            })
            .collect();
        for placements in placed.chunks(100) {
            let place = AuctionResults { placements: placements.to_vec(), failures: vec![] };
            commit(&mut state, Command::Lrp(LrpCommand::Place(Box::new(place))));
        }
        state
    }

    #[test]
    fn lost_instances_are_counted_for_each_command_that_replaces_them() {
        let mut state = busy_cell();
        assert_eq!(next_batch(&state, state.log_time()), None, "there is nothing to do");
        let silent = LrpCommand::CellSilent { incarnation: INCARNATION, term: state.term() };
        commit(&mut state, Command::Lrp(silent));
        for expected in [Some(256), Some(44), None] {
            let expected = expected.map(|count| NextBatch { steps: count, replaced: count });
            assert_eq!(next_batch(&state, state.log_time()), expected);
            commit(&mut state, Command::Lrp(LrpCommand::Converge { draw: 2 }));
        }
    }

    #[test]
    fn two_hundred_or_one_for_each_open_cell_are_replaced_a_second() {
        assert_eq!(pause_after(256, 3), Duration::from_millis(1_280));
        assert_eq!(pause_after(256, 8_000), Duration::from_millis(32));
        assert_eq!(pause_after(0, 3), Duration::ZERO, "restarts and evacuations do not wait");
    }
}
