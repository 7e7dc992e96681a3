//! Locks of jobs, limits of requests, and the order in which waiting work gets them.
//!
//! Neither is stored. The holders of a lock are the running tries that name it, and those of a limit are the
//! live requests that it has admitted. So the entry that ends a try or a request frees them, and none can
//! leak. A job has one lock at most, a request one limit, and a running try waits for nothing: there is no
//! deadlock.
//!
//! Apply gives a lock to its first waiter. If that one cannot run, [the auction](crate::placement::auction::parts) finds the next.

use std::{cmp::Reverse, iter, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{ownership, supersede::Supersede};
use crate::{
    ids::{Incarnation, JobId, RequestId},
    machine::{encoding::added, state::State},
    requests::{
        LiveRequests, event::WorkflowEvent, indexes::SlotOrder, job::takes_slot, json::JsonText,
        request::LiveRequest, run::draft::RequestDraft,
    },
    time::Timestamp,
};

/// Priorities go from 0 to this. Higher ones go first.
pub const PRIORITY_MAX: u8 = 9;
pub const PRIORITY_DEFAULT: u8 = 5;
/// The most bytes of all values that `by` names.
pub const BY_BYTES_MAX: usize = 256;

/// A lock or a limit as a spec declares it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRule {
    pub name: Arc<str>,
    /// There is a lock for each combination of the values of these args.
    pub by: Vec<Arc<str>>,
    pub max: u32,
}

/// The lock of one job, or the limit of one request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// With the values of `by`, as in `database "db1"`.
    pub name: Arc<str>,
    /// It waits while the lock has this many holders.
    pub max: u32,
    /// Only of a limit. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub supersede: Option<Supersede>,
}

/// Sorts work by priority, the highest first.
pub(crate) type Rank = Reverse<u8>;

/// A holder of a lock or a concurrency limit, or a waiter for one; ordered by priority, then by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub(crate) rank: Rank,
    pub(crate) created_at: Timestamp,
    pub(crate) request: RequestId,
    /// `None` for a limit.
    pub(crate) job: Option<JobId>,
}

/// An index of holders and waiters.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Queues {
    by_name: OrdMap<Arc<str>, Queue>,
    /// The locks that have room for their first waiter. Between commands, such a job waits only for a slot or a host.
    open: OrdSet<Arc<str>>,
    /// The limits with several requests, of which one supersedes older ones.
    contested: OrdSet<Arc<str>>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Queue {
    holders: OrdSet<Claim>,
    /// Each with its `max`.
    waiters: OrdMap<Claim, u32>,
    /// The number of holders and waiters with [`Lock::supersede`].
    superseding: usize,
}

/// The error when the arg values that make up the name of a lock or a limit are too long.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the values of {} in 'by' have more than {BY_BYTES_MAX} bytes", .by.join(", "))]
pub struct LockNameTooLong {
    by: Vec<Arc<str>>,
}

impl LockRule {
    /// Builds the lock of one job or request. Its name is that of the rule, followed by the quoted values of the args
    /// in `by`.
    ///
    /// # Errors
    /// The values are too long.
    pub fn resolve<'a>(
        &self,
        value_of: impl Fn(&str) -> Option<&'a JsonText>,
    ) -> Result<Lock, LockNameTooLong> {
        let values: Vec<String> =
            self.by.iter().map(|arg| value_of(arg).map(JsonText::to_plain).unwrap_or_default()).collect();
        if values.iter().map(String::len).sum::<usize>() > BY_BYTES_MAX {
            return Err(LockNameTooLong { by: self.by.clone() });
        }
        let suffix: String = values.iter().map(|value| format!(" {}", JsonText::string(value))).collect();
        Ok(Lock { name: format!("{}{suffix}", self.name).into(), max: self.max, supersede: None })
    }
}

impl Claim {
    /// The position of its job in the order in which jobs get slots; `None` for a limit.
    pub(crate) fn turn(self) -> Option<SlotOrder> {
        Some((self.rank, self.request, self.job?))
    }
}

impl Queues {
    pub(crate) fn hold(&mut self, lock: &Lock, claim: Claim) {
        self.change(lock, |queue| _ = queue.holders.insert(claim));
    }

    pub(crate) fn wait(&mut self, lock: &Lock, claim: Claim) {
        self.change(lock, |queue| _ = queue.waiters.insert(claim, lock.max));
    }

    pub(crate) fn remove(&mut self, lock: &Lock, claim: Claim) {
        self.change(lock, |queue| {
            queue.holders.remove(&claim);
            queue.waiters.remove(&claim);
        });
    }

    /// Changes the queue of a lock, and updates the sets `contested` and `open`.
    fn change(&mut self, lock: &Lock, change: impl FnOnce(&mut Queue)) {
        let queue = self.by_name.entry(lock.name.clone()).or_default();
        let count_claims = |queue: &Queue| queue.holders.len() + queue.waiters.len();
        let claims_before = count_claims(queue);
        change(queue);

        // `change` adds or removes claims only for `lock`, so they all share its `supersede`.
        if lock.supersede.is_some() {
            queue.superseding = queue.superseding + count_claims(queue) - claims_before;
        }
        if queue.superseding > 0 && count_claims(queue) > 1 {
            self.contested.insert(lock.name.clone());
        } else {
            self.contested.remove(&lock.name);
        }

        let has_room = queue.waiters.get_min().is_some_and(|(_, max)| queue.holders.len() < *max as usize);
        if has_room {
            self.open.insert(lock.name.clone());
        } else {
            self.open.remove(&lock.name);
        }

        if queue.holders.is_empty() && queue.waiters.is_empty() {
            self.by_name.remove(&lock.name);
        }
    }

    /// The first waiter of each lock that has room for it.
    pub(crate) fn next(&self) -> impl Iterator<Item = Claim> {
        let queues = self.open.iter().filter_map(|name| self.by_name.get(name));
        queues.filter_map(|queue| queue.waiters.get_min()).map(|(claim, _)| *claim)
    }

    /// For each lock with room: the number of its holders, and its waiters.
    pub(super) fn open(&self) -> impl Iterator<Item = (usize, impl Iterator<Item = Claim>)> {
        let queues = self.open.iter().filter_map(|name| self.by_name.get(name));
        queues.map(|queue| (queue.holders.len(), queue.waiters.keys().copied()))
    }

    /// Whether the waiter `claim` may take a lock now. The lock must have room for another holder, and the waiter
    /// must be first in line unless `overtakes` is set.
    pub(super) fn admits(&self, lock: &Lock, claim: Claim, overtakes: bool) -> bool {
        let Some(queue) = self.by_name.get(&lock.name) else { return false };
        let has_room = queue.waiters.get(&claim).is_some_and(|max| queue.holders.len() < *max as usize);
        let is_first = || queue.waiters.get_min().is_some_and(|(first, _)| *first == claim);
        has_room && (overtakes || is_first())
    }

    /// The holders and waiters of each contested limit.
    pub(super) fn contested(&self) -> impl Iterator<Item = impl Iterator<Item = RequestId>> {
        let queues = self.contested.iter().filter_map(|name| self.by_name.get(name));
        queues.map(|queue| queue.holders.iter().chain(queue.waiters.keys()).map(|claim| claim.request))
    }

    pub(crate) fn has_next(&self) -> bool {
        !self.open.is_empty()
    }

    fn holders(&self, name: &str) -> impl Iterator<Item = RequestId> {
        self.by_name.get(name).into_iter().flat_map(|queue| &queue.holders).map(|claim| claim.request)
    }
}

impl LiveRequest {
    pub(crate) fn rank(&self) -> Rank {
        Reverse(self.policy.priority.unwrap_or(PRIORITY_DEFAULT))
    }

    pub(crate) fn claim(&self, job: Option<JobId>) -> Claim {
        Claim { rank: self.rank(), created_at: self.progress.created_at, request: self.id(), job }
    }

    /// The time for which it waits.
    pub fn starts_at(&self) -> Option<Timestamp> {
        if self.control.is_due { None } else { self.policy.not_before }
    }

    /// The limit for which it waits, once its time has come.
    pub fn awaited_limit(&self) -> Option<&Lock> {
        let awaits_admission = !self.control.is_admitted && self.starts_at().is_none();
        if awaits_admission { self.policy.limit.as_ref() } else { None }
    }

    /// Whether it may get an owner.
    pub fn may_begin(&self) -> bool {
        self.starts_at().is_none() && self.awaited_limit().is_none()
    }
}

impl LiveRequests {
    /// The requests whose tries hold a lock, one for each try. For a child, this names its root.
    pub fn lock_holders(&self, name: &str) -> impl Iterator<Item = RequestId> {
        self.indexes.locks.holders(name).filter_map(|id| Some(self.get(&id)?.root()))
    }

    /// The requests that a limit has admitted. For a child, this names its root.
    pub fn limit_holders(&self, name: &str) -> impl Iterator<Item = RequestId> {
        self.indexes.limits.holders(name).filter_map(|id| Some(self.get(&id)?.root()))
    }

    /// Whether a request or one of its ancestors has this limit. Its child would wait for it for ever.
    pub fn is_held_by_self_or_ancestor(&self, live: &LiveRequest, limit: &Lock) -> bool {
        let mut lineage = iter::successors(Some(live), |live| self.get(&live.policy.parent?.request));
        lineage.any(|live| live.policy.limit.as_ref().is_some_and(|held| held.name == limit.name))
    }

    /// The jobs whose locks are free, and whose owners or hosts can start them now.
    pub(crate) fn startable_lock_waiters<'a>(
        &'a self,
        machines: &'a State,
    ) -> impl Iterator<Item = (Claim, Incarnation)> {
        self.indexes.locks.next().filter_map(|claim| {
            let runner = self.free_runner(machines, claim.turn()?)?;
            Some((claim, runner))
        })
    }

    /// The owner or the host of a waiting job, if it can start the job now.
    pub(crate) fn free_runner(
        &self,
        machines: &State,
        turn @ (_, request, job): SlotOrder,
    ) -> Option<Incarnation> {
        let live = self.get(&request)?;
        let job = live.chain().place(job)?;
        let runner = live.runs_on(job).filter(|runner| ownership::may_run(machines, live, *runner))?;
        let has_slot =
            !takes_slot(&live.chain().job(job).job_type) || ownership::slots_left(machines, self, runner) > 0;
        let can_start = has_slot && self.has_memory(machines, runner, turn, live.memory_mb(job));
        can_start.then_some(runner)
    }
}

impl RequestDraft<'_> {
    /// Admits the requests whose limits have room, and then starts the jobs whose locks are free. Covers all
    /// requests, because a command for one may free a lock for any other.
    pub(crate) fn hand_out_locks(&mut self) {
        self.supersede();
        while self.live.indexes.limits.has_next() || self.live.indexes.locks.has_next() {
            let next_limit_waiter = self.live.indexes.limits.next().next();
            let next_lock_waiter = self.live.startable_lock_waiters(self.machines).min();
            if let Some(Claim { request, .. }) = next_limit_waiter {
                self.record(WorkflowEvent::RequestAdmitted { request });
                self.begin(request);
                self.supersede();
            } else if let Some((Claim { request, job: Some(job), .. }, _)) = next_lock_waiter {
                self.start(request, self.place_of(request, job));
            } else {
                return;
            }
        }
    }
}
