//! The leader's auctioneer: places waiting instances and tasks on cells, in batches, by the plan of the
//! model.
//!
//! * `returning_cells`: the cells that it waits for after a restart of the whole cluster.

mod returning_cells;

use std::time::Duration;

use capstan_api::metrics::Metric;
use capstan_model::{
    failpoint,
    machine::state::State,
    placement::auction::{
        self, Auction, AuctionResult, Item,
        work::{AGAIN_AFTER, AuctionWork, next_retry_at, work},
    },
    processes::lrp::tag::as_uuid_v4,
    sometimes,
    time::Timestamp,
};
use metrics::{Counter, Histogram};

use self::returning_cells::ReturningCells;
use super::reconciler::{PlannedStep, Planner};
use crate::actors::{Tools, log_clock::LogClock};

/// The most indexes in an auction, and the most tasks. No other actor works while the plan is made.
const BATCH_MAX: usize = 512;
/// The longest sleep. Work that is due earlier ends it.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The time between looks for returning cells after a restart of the cluster.
const RETURN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time between searches for work that fits into freed room or a new cell, and between polls of the brake.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

const AUCTIONS: Metric =
    Metric::counter("capstan_auctions_total", &[], "Auctions that this node held as the leader");
const OUTCOMES: Metric = Metric::counter(
    "capstan_auction_outcomes_total",
    &["outcome"],
    "Instances and tasks in the auctions of this node: placed, failed",
);
const PLAN_SECONDS: Metric =
    Metric::histogram("capstan_auction_plan_seconds", &[], "Time to plan an auction");
pub(crate) const METRICS: &[Metric] = &[AUCTIONS, OUTCOMES, PLAN_SECONDS];

/// Places waiting instances and tasks. All its knowledge comes from State, except for its last poll of the
/// cells.
pub(super) struct Auctioneer {
    clock: LogClock,
    returning: ReturningCells,
    round: AuctionState,
    metrics: AuctionMetrics,
}

struct AuctionMetrics {
    auctions: Counter,
    placements: Counter,
    failures: Counter,
    plan_seconds: Histogram,
}

impl AuctionMetrics {
    fn new() -> Self {
        let outcomes = |outcome| OUTCOMES.as_counter(&[outcome]);
        Self {
            auctions: AUCTIONS.as_counter(&[]),
            placements: outcomes("placed"),
            failures: outcomes("failed"),
            plan_seconds: PLAN_SECONDS.as_histogram(&[]),
        }
    }

    fn record(&self, outcomes: &[AuctionResult], took: Duration) {
        let placed = outcomes.iter().filter(|outcome| outcome.result.is_ok()).count();
        self.auctions.increment(1);
        self.placements.increment(placed as u64);
        self.failures.increment((outcomes.len() - placed) as u64);
        self.plan_seconds.record(took);
    }
}

/// The memory of an auctioneer between two polls.
#[derive(Debug, Default)]
struct AuctionState {
    /// The cells as of the last poll.
    auction: Auction,
    /// Work that found no cell before this moment goes into another auction, because a cell has opened since.
    retry_failed_before: Timestamp,
    /// Whether a cell has opened after that moment.
    has_new_cell: bool,
    /// Whether a cell has freed room, for which no search was made yet.
    has_freed_room: bool,
    /// The time of the last such search.
    searched_at: Timestamp,
}

impl AuctionState {
    /// Updates the view of the cells, and returns the work for the next auction. Work that has found no cell before is
    /// included after [`AGAIN_AFTER`], after a cell has opened, or if it fits into freed room.
    fn work(&mut self, state: &State, at: Timestamp, is_braked: bool) -> Vec<AuctionWork> {
        let openings = self.auction.follow(state, is_braked);
        let has_unplaced = state.lrps.first_unplaced().is_some();
        self.has_new_cell = has_unplaced && (self.has_new_cell || openings.has_new_cell);
        self.has_freed_room = has_unplaced && (self.has_freed_room || openings.has_freed_room);
        if self.retry_due().is_some_and(|due| due <= at) {
            self.has_new_cell = false;
            self.retry_failed_before = at;
        }
        let failed_before = self.retry_failed_before.max(at.before(AGAIN_AFTER));
        let mut work = work(state, failed_before, BATCH_MAX);
        if self.search_due().is_some_and(|due| due <= at) {
            self.has_freed_room = false;
            self.searched_at = at;
            work.extend(self.auction.work_that_fits(BATCH_MAX));
        }
        work
    }

    /// Runs the auction. `is_braked` means that the mass-loss circuit breaker is on, and the auction leaves out the
    /// workers. A task that finds no cell then gets no result and keeps waiting, because a worker may take it later.
    fn plan(&mut self, work: Vec<AuctionWork>, is_braked: bool) -> Vec<AuctionResult> {
        let mut outcomes = auction::plan(&mut self.auction, work);
        outcomes.retain(|outcome| {
            let is_unplaced_task = outcome.result.is_err() && !matches!(outcome.item, Item::Instance { .. });
            !(is_braked && is_unplaced_task)
        });
        outcomes
    }

    /// The time at which all work without a cell gets another auction. Not for each new cell, because thousands may
    /// join together.
    fn retry_due(&self) -> Option<Timestamp> {
        self.has_new_cell.then(|| self.retry_failed_before.after(SEARCH_INTERVAL))
    }

    /// The time of the next search for work that fits into freed room. Not at once, because many instances
    /// may end together.
    fn search_due(&self) -> Option<Timestamp> {
        self.has_freed_room.then(|| self.searched_at.after(SEARCH_INTERVAL))
    }
}

impl Auctioneer {
    pub(super) fn new(tools: &Tools) -> Self {
        let now = tools.clock.monotonic();
        let clock = LogClock::new(now);
        let returning = ReturningCells::new(tools.cluster.view().state(), tools.cluster.incarnation(), now);
        Self { clock, returning, round: AuctionState::default(), metrics: AuctionMetrics::new() }
    }
}

impl Planner for Auctioneer {
    const PROPOSES: &'static str = "a placement";

    /// Holds an auction and proposes its results, or else sleeps until work is due. After a restart of the whole
    /// cluster, it first waits for the cells to return.
    fn next_step(&mut self, tools: &Tools) -> PlannedStep {
        let view = tools.cluster.view();
        let state = view.state();
        let now = tools.clock.monotonic();
        if let Some(remaining_wait) = self.returning.remaining_wait(state, &tools.cluster.heartbeats(), now) {
            return PlannedStep::Sleep(remaining_wait.min(RETURN_POLL_INTERVAL));
        }
        let log_time = self.clock.at(&view, now);
        let is_braked = tools.workers.is_braking();
        sometimes!("an auction leaves out the workers", is_braked);
        let work = self.round.work(state, log_time, is_braked);
        let plan_began_at = tools.clock.monotonic();
        let outcomes = self.round.plan(work, is_braked);
        if outcomes.is_empty() {
            let due = [next_retry_at(state), self.round.retry_due(), self.round.search_due()]
                .into_iter()
                .flatten()
                .min();
            let sleep_max = if is_braked { SEARCH_INTERVAL } else { POLL_INTERVAL };
            return PlannedStep::Sleep(due.map_or(sleep_max, |due| due.since(log_time).min(sleep_max)));
        }
        self.metrics.record(&outcomes, tools.clock.monotonic().saturating_sub(plan_began_at));
        failpoint!("auction: over, not proposed");
        PlannedStep::Propose(auction::commands(outcomes, || as_uuid_v4(tools.entropy.u128())))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        ids::{CommandId, DiskId, Incarnation, NodeId},
        machine::{
            apply::apply,
            command::{Command, EncodedCommand, Entry, NodeJoined},
        },
        processes::{
            lrp::{
                actual::ActualKey,
                cell::{Announcement, Capacity, RootfsProviders},
                command::{Desire, LrpCommand},
                definition::{Definition, MutableFields},
            },
            task::command::{DesireTask, TaskCommand},
        },
    };

    use super::*;

    const MEMORY_MB: u32 = 100;

    pub(crate) fn incarnation(node: u64) -> Incarnation {
        Incarnation { node: NodeId(node), boot: 1, nonce: 7 }
    }

    pub(crate) fn commit(state: &mut State, time: Timestamp, command: Command) {
        let index = state.index() + 1;
        let id = CommandId { incarnation: incarnation(1), seq: index };
        let commands = vec![EncodedCommand::new(id, None, command).expect("small")];
        apply(state, index, &Entry::V1 { time, settled: vec![], commands });
    }

    /// An incarnation of a node with a cell.
    pub(super) fn add_cell(state: &mut State, time: Timestamp, incarnation: Incarnation) {
        let joined = NodeJoined {
            incarnation,
            disk: DiskId(u128::from(incarnation.node.0)),
            peer_address: "p".into(),
            http_address: "h".into(),
            slots: 1,
            job_types: vec![],
        };
        commit(state, time, Command::NodeJoined(joined));
        let announcement = Announcement {
            incarnation,
            zone: "z".into(),
            capacity: Capacity { memory_mb: MEMORY_MB, disk_mb: 0, containers: 9 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Default::default(),
            network: None,
        };
        commit(state, time, Command::Lrp(LrpCommand::AnnounceCell(Box::new(announcement))));
    }

    pub(crate) fn secs(secs: u64) -> Timestamp {
        Timestamp::ZERO.after(Duration::from_secs(secs))
    }

    /// Desires one instance with this much memory.
    fn desire(state: &mut State, time: Timestamp, guid: &str, memory_mb: u32) {
        let desire = Desire {
            guid: guid.parse().unwrap(),
            definition: Arc::new(Definition {
                rootfs: "preloaded:host".into(),
                memory_mb,
                ..Definition::default()
            }),
            changeable: MutableFields { instances: 1, ..MutableFields::default() },
            draw: 1,
        };
        commit(state, time, Command::Lrp(LrpCommand::Desire(Arc::new(desire))));
    }

    /// Holds an auction and commits its outcome. Returns the amount of work in it.
    fn hold(round: &mut AuctionState, state: &mut State, at: u64) -> usize {
        let work = round.work(state, secs(at), false);
        let count = work.len();
        let outcomes = round.plan(work, false);
        let mut draws = 1..;
        for command in auction::commands(outcomes, || draws.next().expect("there are many")) {
            commit(state, secs(at), command);
        }
        count
    }

    #[test]
    fn work_without_a_cell_is_placed_again_later_or_when_a_cell_joins() {
        let mut state = State::default();
        add_cell(&mut state, secs(100), incarnation(1));
        desire(&mut state, secs(200), "lrp", MEMORY_MB + 1);
        let mut round = AuctionState::default();
        assert_eq!(hold(&mut round, &mut state, 300), 1, "new work");
        assert_eq!(hold(&mut round, &mut state, 300), 0);
        assert_eq!(hold(&mut round, &mut state, 330), 0, "not again within half a minute");
        assert_eq!(next_retry_at(&state).map(|at| at.since(secs(330))), Some(Duration::from_nanos(1)));
        assert_eq!(hold(&mut round, &mut state, 331), 1);

        add_cell(&mut state, secs(335), incarnation(2));
        assert_eq!(round.work(&state, secs(335), false).len(), 1, "the new cell has not been tried");
        assert_eq!(round.work(&state, secs(336), false).len(), 1, "and still has not");
        assert_eq!(
            AuctionState::default().work(&state, secs(332), false).len(),
            1,
            "a new leader has tried no cell"
        );
    }

    #[test]
    fn a_task_without_a_cell_waits_while_the_brake_holds() {
        let mut state = State::default();
        add_cell(&mut state, secs(100), incarnation(1));
        let task = DesireTask { guid: "task".parse().unwrap(), definition: Arc::default() };
        commit(&mut state, secs(200), Command::Task(TaskCommand::Desire(Arc::new(task))));
        let mut round = AuctionState::default();
        let failures = [true, false].map(|is_braked| {
            let work = round.work(&state, secs(300), is_braked);
            round.plan(work, is_braked).iter().filter(|outcome| outcome.result.is_err()).count()
        });
        assert_eq!(failures, [0, 1]);
    }

    #[test]
    fn freed_room_goes_to_waiting_work_that_fits() {
        let mut state = State::default();
        add_cell(&mut state, secs(100), incarnation(1));
        let mut round = AuctionState::default();
        desire(&mut state, secs(200), "first", MEMORY_MB / 2);
        desire(&mut state, secs(200), "second", MEMORY_MB / 2);
        assert_eq!(hold(&mut round, &mut state, 300), 2);
        desire(&mut state, secs(300), "waits", MEMORY_MB / 2);
        desire(&mut state, secs(300), "is-too-large", MEMORY_MB);
        assert_eq!(hold(&mut round, &mut state, 300), 2);
        assert_eq!(hold(&mut round, &mut state, 310), 0, "nothing has changed");

        let key = ActualKey { guid: "first".parse().unwrap(), index: 0 };
        let instance = state.lrps.group(&key).unwrap().instance.as_ref().unwrap().instance().unwrap();
        let remove = LrpCommand::Remove { guid: key.guid.clone(), if_tag: None };
        for command in [remove, LrpCommand::Stopped { key, instance, draw: 9 }] {
            commit(&mut state, secs(311), Command::Lrp(command));
        }
        let sought = round.work(&state, secs(312), false);
        assert_eq!(sought.len(), 1, "{sought:?}");
        assert!(round.work(&state, secs(312), false).is_empty(), "one search for each freed room");
    }
}
