//! A lock or a limit has at most `max` holders, nothing waits for a free one, and waiters get it by priority,
//! then by age, unless the auction has found that the first cannot run. This reads the phases of all jobs after each
//! entry, and none of the product's indexes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::{Incarnation, JobId, RequestId, TryNo},
    machine::{command::Command, state::State, versions},
    requests::{
        build::chain::JobPlace,
        event::WorkflowEvent,
        job::{JobPhase, takes_slot},
        placement::locks::Lock,
        request::LiveRequest,
    },
    sometimes,
    time::Timestamp,
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

/// The log time in which one leader must pass a lock on, if no machine matches its first waiters.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The most time between two entries that counts: a suspended leader cannot plan.
const STEP_MAX: Duration = Duration::from_millis(500);
const DEFAULT_PRIORITY: u8 = 5;

/// The queues by name. The flag in the key is `true` for a limit, and `false` for a lock.
type Queues = BTreeMap<(bool, Arc<str>), Queue>;
/// A try, or a request without one. The first in order goes first.
type Turn = (Reverse<u8>, Timestamp, RequestId, Option<(JobId, TryNo)>);

#[derive(Debug, Default)]
struct Queue {
    max: usize,
    holders: BTreeSet<Turn>,
    /// Each with whether it could run at once if it got the lock.
    waiters: BTreeMap<Turn, bool>,
    /// The term in which it has been [idle](Self::is_idle), and for how long.
    idle: Option<(u64, Duration)>,
}

/// The queues after the last entry.
#[derive(Default)]
pub(crate) struct LocksAreFair(Queues);

impl Invariant for LocksAreFair {
    fn name(&self) -> &'static str {
        "a lock has at most its holders, goes to its waiters in order, and is not left free"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let before = std::mem::replace(&mut self.0, queues(&committed.after));
        for (name, queue) in &mut self.0 {
            let elapsed = committed.after.log_time().since(committed.before.log_time()).min(STEP_MAX);
            let earlier_idle =
                before.get(name).and_then(|queue| queue.idle).filter(|(term, _)| *term == committed.term);
            queue.idle = if queue.is_idle(&committed.after) {
                let idle_for = earlier_idle.map_or(Duration::ZERO, |(_, idle)| idle + elapsed);
                Some((committed.term, idle_for))
            } else {
                None
            };
            let checked = queue.check(before.get(name), committed);
            let (is_limit, name) = name;
            let kind = if *is_limit { "limit" } else { "lock" };
            checked
                .map_err(|found| format!("index {}: {found}: the {kind} {name} {queue}", committed.index))?;
        }

        // No request starts before its `not_before`.
        let mut begun = committed.after.requests.iter().filter(|live| live.progress.started_at.is_some());
        match begun.find(|live| live.policy.not_before > live.progress.started_at) {
            Some(early) => Err(format!("request {} has started before its time", early.id())),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(Reverse(priority), _, request, tried): &Turn| {
            let of_try =
                tried.map(|(job, try_no)| format!("try {try_no} of job {job} in ")).unwrap_or_default();
            format!("{of_try}request {request} with priority {priority}")
        };
        let holders: Vec<String> = self.holders.iter().map(describe).collect();
        let waiters: Vec<String> = self.waiters.keys().map(describe).collect();
        write!(f, "allows {}; holders: [{}]; waiters: [{}]", self.max, holders.join(", "), waiters.join(", "))
    }
}

impl Queue {
    /// Whether the lock has no holder, although its first waiter could run at once. Waiters that no machine can host
    /// are skipped.
    fn is_idle(&self, state: &State) -> bool {
        let why_no_host = |(.., request, job_try): &Turn| {
            let live = state.requests.get(request)?;
            let (job, _) = (*job_try)?;
            let place = live.chain().place(job)?;
            state.why_no_host(live.awaited_host(place)?)
        };
        let mut hostable_waiters = self.waiters.iter().filter(|(turn, _)| why_no_host(turn).is_none());
        state.allows(versions::V5)
            && self.holders.is_empty()
            && hostable_waiters.next().is_some_and(|(_, can_run)| *can_run)
    }

    /// Fails if the queue has too many holders, leaves a place free that a waiter could use, or has admitted a new
    /// holder ahead of an earlier waiter. `before` is the same queue before the entry.
    fn check(&self, before: Option<&Self>, committed: &Committed) -> Result<(), &'static str> {
        judged();
        if self.holders.len() > self.max {
            return Err("too many hold it");
        }
        if self.holders.len() < self.max
            && self.waiters.first_key_value().is_some_and(|(_, is_able)| *is_able)
        {
            return Err("its first waiter could have it");
        }
        if self.idle.is_some_and(|(_, idle)| idle > IDLE_MAX) {
            return Err("it waits for a job that cannot run");
        }

        let Some(before) = before else { return Ok(()) };
        // A request with one of these events may have been out of the queue in the middle of the entry.
        let may_have_left_queue = |request: RequestId| {
            committed.workflow_events().filter(|event| event.request() == request).any(|event| {
                matches!(
                    event,
                    WorkflowEvent::RequestPaused { .. }
                        | WorkflowEvent::RequestSuspended { .. }
                        | WorkflowEvent::SequenceFailed { .. }
                )
            })
        };
        let first_waiter = self.waiters.keys().find(|turn| {
            let (_, _, request, _) = **turn;
            before.waiters.contains_key(turn) && !may_have_left_queue(request)
        });
        let takers = self.holders.difference(&before.holders).filter(|turn| !overtakes(committed, turn));
        let Some((first_waiter, last_taker)) = first_waiter.zip(takers.last()) else {
            return Ok(());
        };
        let (Reverse(taker_priority), taker_created_at, ..) = *last_taker;
        let (Reverse(waiter_priority), waiter_created_at, ..) = *first_waiter;
        sometimes!(
            "work of a higher priority overtakes older work",
            taker_priority > waiter_priority && taker_created_at > waiter_created_at
        );
        if last_taker < first_waiter { Ok(()) } else { Err("a waiter was passed over") }
    }
}

/// Whether the auction of this entry lets a try go ahead of earlier waiters.
fn overtakes(committed: &Committed, (.., request, job_try): &Turn) -> bool {
    committed.commands.iter().any(|(command, _)| {
        let Command::PlaceParts(placements) = command else { return false };
        let Some((job, _)) = job_try else { return false };
        placements
            .iter()
            .any(|placement| placement.overtakes && placement.request == *request && placement.job == *job)
    })
}

/// Builds the queue of each limit and lock from the live requests: requests hold or wait for limits, and tries for
/// locks.
fn queues(state: &State) -> Queues {
    let mut queues = Queues::new();
    // `is_able` is `None` for a holder. For a waiter, it says whether that could run at once with the lock.
    let mut add = |is_limit, lock: &Lock, turn, is_able: Option<bool>| {
        let queue = queues.entry((is_limit, Arc::clone(&lock.name))).or_default();
        queue.max = queue.max.max(lock.max as usize);
        match is_able {
            Some(is_able) => drop(queue.waiters.insert(turn, is_able)),
            None => drop(queue.holders.insert(turn)),
        }
    };
    for live in state.requests.iter() {
        let policy = &live.policy;
        let progress = &live.progress;
        let turn = |job_try| {
            (Reverse(policy.priority.unwrap_or(DEFAULT_PRIORITY)), progress.created_at, live.id(), job_try)
        };
        let is_due = policy.not_before.is_none() || live.control.is_due;
        if is_due && let Some(limit) = &policy.limit {
            let holds = live.control.is_admitted || progress.started_at.is_some();
            let is_able = if holds { None } else { Some(true) };
            add(true, limit, turn(None), is_able);
        }
        for (place, lock) in policy.jobs.iter().filter_map(|(place, job)| Some((*place, job.lock.as_ref()?)))
        {
            let id = live.chain().job(place).id;
            let job = live.job_at(place);
            if job.phase.runs() {
                add(false, lock, turn(Some((id, job.try_no))), None);
            } else if job.phase == JobPhase::Ready
                && progress.owner.is_some()
                && live.control.paused.is_none()
            {
                let next_try = TryNo(job.try_no.0 + 1);
                let is_able = has_slot(state, live.runs_on(place));
                add(false, lock, turn(Some((id, next_try))), Some(is_able));
            }
        }
    }
    queues
}

/// Whether `runner`, the owner or the host of a job, is available and has a free slot. Returns false for `None`,
/// because such a job still waits for the auction.
fn has_slot(state: &State, runner: Option<Incarnation>) -> bool {
    let occupies_slot = |live: &LiveRequest, job: JobPlace| {
        live.job_at(job).phase.runs()
            && takes_slot(&live.chain().job(job).job_type)
            && live.runs_on(job) == runner
    };
    let mut taken = 0;
    for live in state.requests.iter() {
        taken += live.chain().places().filter(|job| occupies_slot(live, *job)).count();
    }
    state.records().any(|node| {
        Some(node.incarnation) == runner && node.is_available() && taken < node.usable_slots() as usize
    })
}
