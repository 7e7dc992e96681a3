//! Indexes over live requests and their jobs. They follow from these, and are not stored.

use std::{cmp::Reverse, ops::Bound, sync::Arc, time::Duration};

use imbl::{OrdMap, OrdSet};

use super::{
    build::chain::{JobPlace, JobSpec, JobTypes},
    job::{Job, JobPhase, takes_slot},
    placement::{
        hosts::HostOf,
        locks::{Claim, Lock, Queues, Rank},
        parts::HostNeeds,
    },
    policy::try_deadline,
    request::{LiveRequest, RequestState},
    run::approval::ApprovalPlace,
};
use crate::{
    ids::{Incarnation, JobId, NodeId, RequestId, TryNo},
    time::Timestamp,
};

/// Not above any request's id, for ranges.
pub(super) const FIRST_REQUEST: RequestId = RequestId([0; 12]);
/// Not below any request's id, for ranges.
const LAST_REQUEST: RequestId = RequestId([0xff; 12]);
/// Not above any job's id, for ranges.
pub(super) const FIRST_JOB: JobId = JobId([0; 4]);

/// The secondary indexes over live requests and their jobs.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Indexes {
    /// Newest first, then by id: the order of lists.
    pub(super) by_creation: OrdSet<(Reverse<Timestamp>, RequestId)>,
    pub(super) by_state: OrdSet<(RequestState, RequestId)>,
    pub(super) by_owner: OrdSet<(Incarnation, RequestId)>,
    /// Requests that wait for an owner, by the job types it must offer.
    pub(super) unowned: OrdSet<(JobTypes, RequestId)>,
    /// Running tries, by the incarnation that runs them.
    pub(super) running: OrdSet<OwnedJob>,
    /// Runnable jobs that wait for a slot, in the order in which they get one; without those of paused
    /// requests, and those with a lock or with memory.
    pub(super) ready: OrdSet<(Incarnation, Rank, RequestId, JobId)>,
    /// As `ready`, for the jobs with memory, by its size in MiB. No queue is empty.
    pub(super) ready_by_memory: OrdMap<(Incarnation, u32), OrdSet<SlotOrder>>,
    /// The MiB that the running tries of a machine take; absent if none.
    pub(super) memory_taken: OrdMap<NodeId, u64>,
    /// Running tries with a lock, and runnable jobs that wait for one; without those of paused requests.
    pub(super) locks: Queues,
    pub(super) limits: Queues,
    /// Child requests, by parent.
    pub(super) children: OrdSet<(RequestId, RequestId)>,
    /// The sum of [`LiveRequest::grown_bytes`] in each family, by its root; absent if zero.
    pub(super) family_bytes: OrdMap<RequestId, u64>,
    /// Roots, by the trigger that they belong to.
    pub(super) by_trigger: OrdSet<(Arc<str>, RequestId)>,
    /// Jobs between two tries, by owner and the end of their wait; without those of paused requests.
    pub(super) retries: OrdSet<(Incarnation, Timestamp, RequestId, JobId)>,
    /// Approvals that wait for a decision, the oldest first.
    pub(super) awaiting: OrdSet<ApprovalPlace>,
    /// Requests, and tries of their jobs, by timeout; without those that are being stopped. Also requests that wait for
    /// their time.
    pub(super) deadlines: OrdSet<(Timestamp, RequestId, Option<JobId>)>,
    /// The number of requests of an owner; absent if none.
    pub(super) owned: OrdMap<Incarnation, u32>,
    /// The slots that the running tries of an incarnation take; absent if none.
    pub(super) slots_taken: OrdMap<Incarnation, u32>,
    /// The placed ones among the running tries, each with whether its request or its timeout stops it.
    pub(super) placed: OrdMap<OwnedJob, (TryNo, bool)>,
    /// Placed jobs that wait on their host, whatever for.
    pub(super) assigned: OrdSet<OwnedJob>,
    /// As `ready`, for the jobs that have no host yet. No queue is empty.
    pub(super) unplaced: OrdMap<Arc<HostNeeds>, OrdSet<SlotOrder>>,
    /// All runnable jobs without a host that will share one, by its key.
    pub(super) sharers: OrdSet<((RequestId, HostOf), RequestId, JobId)>,
    /// Requests with a workspace, by its host.
    pub(super) workspaces: OrdSet<(Incarnation, RequestId)>,
}

/// A job under the incarnation that runs it: the owner of its request, or its host.
pub(super) type OwnedJob = (Incarnation, RequestId, JobId);

/// A job in the order in which jobs get slots.
pub(crate) type SlotOrder = (Rank, RequestId, JobId);

/// The values of a job and its request under which the indexes have it.
#[derive(Debug, Clone)]
pub(super) struct JobKey<'a> {
    pub(super) owner: Option<Incarnation>,
    /// See [`LiveRequest::runs_on`].
    pub(super) runner: Option<Incarnation>,
    pub(super) request: RequestId,
    pub(super) job: JobId,
    pub(super) job_type: &'a str,
    /// Whether the request is paused, so that the job may not start.
    paused: bool,
    /// The time limit of its tries.
    countdown: Option<Duration>,
    claim: Claim,
    lock: Option<Lock>,
    /// `None` if it runs on the owner.
    part: Option<PartKey>,
}

#[derive(Debug, Clone)]
struct PartKey {
    needs: Arc<HostNeeds>,
    shared: Option<(RequestId, HostOf)>,
    /// Whether the request is being stopped.
    is_stopped: bool,
}

impl Indexes {
    /// Adds a request, but not its jobs, to all indexes that apply to it. [`Self::remove_request`] undoes that.
    pub(super) fn add_request(&mut self, live: &LiveRequest) {
        let progress = &live.progress;
        let id = live.id();
        self.resize_family(live.root(), 0, live.grown_bytes());
        self.deadlines.extend(live.expires_at().map(|deadline| (deadline, id, None)));
        self.by_trigger.extend(live.trigger().map(|trigger| (trigger.clone(), id)));
        self.children.extend(live.policy.parent.map(|parent| (parent.request, id)));
        if let Some(limit) = live.awaited_limit() {
            self.limits.wait(limit, live.claim(None));
        } else if live.control.is_admitted
            && let Some(limit) = &live.policy.limit
        {
            self.limits.hold(limit, live.claim(None));
        }
        self.workspaces.extend(live.hosts.get(&HostOf::Workspace).map(|host| (host.incarnation, id)));
        self.by_creation.insert((Reverse(progress.created_at), id));
        self.by_state.insert((progress.state(), id));
        if let Some(owner) = progress.owner {
            self.by_owner.insert((owner, id));
            *self.owned.entry(owner).or_insert(0) += 1;
        } else if live.may_begin() {
            self.unowned.insert((live.owner_types.clone(), id));
        }
    }

    /// Removes a request, but not its jobs, from all indexes. `live` must be as [`Self::add_request`] last saw it.
    pub(super) fn remove_request(&mut self, live: &LiveRequest) {
        let progress = &live.progress;
        let id = live.id();
        self.resize_family(live.root(), live.grown_bytes(), 0);
        if let Some(deadline) = live.expires_at() {
            self.deadlines.remove(&(deadline, id, None));
        }
        if let Some(trigger) = live.trigger() {
            self.by_trigger.remove(&(trigger.clone(), id));
        }
        if let Some(parent) = live.policy.parent {
            self.children.remove(&(parent.request, id));
        }
        let mut limit = live.policy.limit.as_ref();
        mutant!("limit-leaks", limit.take_if(|_| live.control.is_admitted && progress.stopped_at.is_some()));
        if let Some(limit) = limit {
            self.limits.remove(limit, live.claim(None));
        }
        if let Some(host) = live.hosts.get(&HostOf::Workspace) {
            self.workspaces.remove(&(host.incarnation, id));
        }
        self.by_creation.remove(&(Reverse(progress.created_at), id));
        self.by_state.remove(&(progress.state(), id));
        if let Some(owner) = progress.owner {
            self.by_owner.remove(&(owner, id));
            let owned = self.owned.get_mut(&owner).expect("an owner's requests were counted");
            *owned -= 1;
            if *owned == 0 {
                self.owned.remove(&owner);
            }
        } else {
            self.unowned.remove(&(live.owner_types.clone(), id));
        }
    }

    /// Updates `family_bytes` after one member of a family has changed its size from `before` to `after`.
    pub(super) fn resize_family(&mut self, root: RequestId, before: u64, after: u64) {
        if before != after {
            let bytes = self.family_bytes.remove(&root).unwrap_or(0) + after - before;
            if bytes > 0 {
                self.family_bytes.insert(root, bytes);
            }
        }
    }

    /// Returns the requests without an owner whose job types `is_offered` accepts. The index groups requests by their
    /// job types, so this calls `is_offered` once for each group, and skips a rejected group as a whole.
    pub(super) fn unowned_with<'a>(
        &'a self,
        is_offered: impl Fn(&[Arc<str>]) -> bool + 'a,
    ) -> impl Iterator<Item = RequestId> + 'a {
        let group_after = |types: &JobTypes| {
            let behind = (Bound::Excluded((types.clone(), LAST_REQUEST)), Bound::Unbounded);
            self.unowned.range(behind).next().map(|(types, _)| types)
        };
        let first = self.unowned.get_min().map(|(types, _)| types);
        std::iter::successors(first, move |types| group_after(types))
            .filter(move |types| is_offered(types))
            .flat_map(|types| {
                let group = self.unowned.range((types.clone(), FIRST_REQUEST)..);
                group.take_while(move |(other, _)| other == types).map(|(_, id)| *id)
            })
    }

    /// Adds a job to the indexes for its phase. A running job takes memory, its lock and a slot. A ready job queues for
    /// its lock, a slot or a host, and one between two tries for its retry, unless the request is paused.
    pub(super) fn add_job(&mut self, key: &JobKey<'_>, job: &Job) {
        let deadline = try_deadline(job.phase, key.countdown);
        self.deadlines.extend(deadline.map(|deadline| (deadline, key.request, Some(key.job))));
        self.awaiting.extend(key.approval_place(job.phase));
        if let Some(part) = &key.part {
            self.add_placed(key, part, job);
        }
        match (job.phase, key.owner, key.runner) {
            (JobPhase::Running { .. } | JobPhase::Overdue { .. }, _, Some(runner)) => {
                self.running.insert((runner, key.request, key.job));
                self.resize_memory(runner.node, 0, key.memory_mb());
                if let Some(lock) = &key.lock {
                    self.locks.hold(lock, key.claim);
                }
                if takes_slot(key.job_type) {
                    *self.slots_taken.entry(key.slot_holder(runner)).or_insert(0) += 1;
                }
            }
            _ if key.paused => {}
            (JobPhase::Ready, Some(_), runner) => match (&key.lock, runner, &key.part) {
                (Some(lock), ..) => self.locks.wait(lock, key.claim),
                (None, Some(runner), _) if key.memory_mb() > 0 => {
                    self.ready_by_memory
                        .entry((runner, key.memory_mb()))
                        .or_default()
                        .insert(key.slot_order());
                }
                (None, Some(runner), _) => {
                    self.ready.insert((runner, key.claim.rank, key.request, key.job));
                }
                (None, None, part) => {
                    let needs =
                        part.as_ref().expect("only a placed job has an owner and no runner").needs.clone();
                    self.unplaced.entry(needs).or_default().insert(key.slot_order());
                }
            },
            (JobPhase::RetryWait { until }, Some(owner), _) => {
                mutant!("lock-kept-by-retry", key.lock.iter().for_each(|it| self.locks.hold(it, key.claim)));
                self.retries.insert((owner, until, key.request, key.job));
            }
            _ => {}
        }
    }

    /// Indexes a job that the scheduler places on a host: as running there, as waiting there, or, without a host yet,
    /// among the jobs that will share one.
    fn add_placed(&mut self, key: &JobKey<'_>, part: &PartKey, job: &Job) {
        match (job.phase, key.runner) {
            (phase, Some(host)) if phase.runs() => {
                let has_to_stop = part.is_stopped || matches!(phase, JobPhase::Overdue { .. });
                self.placed.insert((host, key.request, key.job), (job.try_no, has_to_stop));
            }
            (JobPhase::Ready, Some(host)) => _ = self.assigned.insert((host, key.request, key.job)),
            (JobPhase::Ready, None) => {
                self.sharers.extend(part.shared.map(|shared| (shared, key.request, key.job)));
            }
            _ => {}
        }
    }

    /// Removes a placed job from the indexes of its host or, if it has none, from those of the jobs that wait for one.
    fn remove_placed(&mut self, key: &JobKey<'_>, part: &PartKey) {
        if let Some(host) = key.runner {
            self.placed.remove(&(host, key.request, key.job));
            self.assigned.remove(&(host, key.request, key.job));
            return;
        }
        if let Some(shared) = part.shared {
            self.sharers.remove(&(shared, key.request, key.job));
        }
        dequeue(&mut self.unplaced, &part.needs, key.slot_order());
    }

    /// Removes a job from all indexes, and frees its lock, memory and slot. `key` and `job` must be as
    /// [`Self::add_job`] last saw them.
    pub(super) fn remove_job(&mut self, key: &JobKey<'_>, job: &Job) {
        if let Some(deadline) = try_deadline(job.phase, key.countdown) {
            self.deadlines.remove(&(deadline, key.request, Some(key.job)));
        }
        if let Some(place) = key.approval_place(job.phase) {
            self.awaiting.remove(&place);
        }
        if let Some(lock) = &key.lock {
            self.locks.remove(lock, key.claim);
        }
        if job.phase.is_active()
            && let Some(part) = &key.part
        {
            self.remove_placed(key, part);
        }
        match (job.phase, key.owner, key.runner) {
            (JobPhase::Running { .. } | JobPhase::Overdue { .. }, _, Some(runner)) => {
                self.running.remove(&(runner, key.request, key.job));
                self.resize_memory(runner.node, key.memory_mb(), 0);
                if takes_slot(key.job_type) {
                    self.free_slot(key.slot_holder(runner));
                }
            }
            (JobPhase::Ready, _, Some(runner)) if key.memory_mb() > 0 => {
                dequeue(&mut self.ready_by_memory, &(runner, key.memory_mb()), key.slot_order());
            }
            (JobPhase::Ready, _, Some(runner)) => {
                self.ready.remove(&(runner, key.claim.rank, key.request, key.job));
            }
            (JobPhase::RetryWait { until }, Some(owner), _) => {
                self.retries.remove(&(owner, until, key.request, key.job));
            }
            _ => {}
        }
    }

    /// Updates `memory_taken` after the memory of a try on `node` has changed from `before_mb` to `now_mb`.
    fn resize_memory(&mut self, node: NodeId, before_mb: u32, now_mb: u32) {
        if before_mb != now_mb {
            let taken =
                self.memory_taken.remove(&node).unwrap_or(0) + u64::from(now_mb) - u64::from(before_mb);
            if taken > 0 {
                self.memory_taken.insert(node, taken);
            }
        }
    }

    fn free_slot(&mut self, owner: Incarnation) {
        let taken = self.slots_taken.get_mut(&owner).expect("a running try took a slot");
        *taken -= 1;
        if *taken == 0 {
            self.slots_taken.remove(&owner);
        }
    }

    pub(super) fn add_all(&mut self, live: &LiveRequest) {
        self.add_request(live);
        for (place, (spec, job)) in live.chain().places().zip(live.jobs()) {
            self.add_job(&JobKey::new(live, place, spec), job);
        }
    }

    /// Updates the indexes of a request's jobs after a change of the request.
    pub(super) fn reindex_jobs(&mut self, before: &LiveRequest, live: &LiveRequest) {
        if before.job_index_inputs() == live.job_index_inputs() {
            return;
        }
        for (place, (spec, job)) in live.chain().places().zip(live.jobs()) {
            if job.phase.is_active() {
                self.remove_job(&JobKey::new(before, place, spec), job);
                self.add_job(&JobKey::new(live, place, spec), job);
            }
        }
    }
}

/// Removes a job from its queue, and the queue with its last job.
fn dequeue<K: Ord + Clone>(queues: &mut OrdMap<K, OrdSet<SlotOrder>>, key: &K, entry: SlotOrder) {
    if let Some(queue) = queues.get_mut(key) {
        queue.remove(&entry);
        if queue.is_empty() {
            queues.remove(key);
        }
    }
}

impl LiveRequest {
    /// Returns the trigger that started this request, or the request that it retries. A child request has none.
    pub(crate) fn trigger(&self) -> Option<&Arc<str>> {
        if self.policy.parent.is_some() {
            return None;
        }
        self.policy.origin.as_ref()?.triggers.last()
    }

    /// When the leader has to propose [`super::command::Expire`] for it.
    fn expires_at(&self) -> Option<Timestamp> {
        self.deadline().or(self.starts_at()).or(self.control.pause_ends_at)
    }

    /// The parts of a request on which the indexes of its jobs depend: its owner, and whether it is paused or
    /// being stopped.
    fn job_index_inputs(&self) -> (Option<Incarnation>, bool, bool) {
        (self.progress.owner, self.control.paused.is_some(), self.progress.stopped_at.is_some())
    }
}

impl<'a> JobKey<'a> {
    pub(super) fn new(live: &LiveRequest, place: JobPlace, spec: &'a JobSpec) -> Self {
        let part = live.policy.part(place).map(|part| PartKey {
            needs: part.needs.clone(),
            shared: live.shared_host(place),
            is_stopped: live.progress.stopped_at.is_some(),
        });
        let mut key = Self {
            owner: live.progress.owner,
            runner: if part.is_some() { live.runs_on(place) } else { live.progress.owner },
            part,
            request: live.id(),
            job: spec.id,
            job_type: &spec.job_type,
            paused: live.control.paused.is_some(),
            countdown: live.active_try_timeout(place),
            claim: live.claim(Some(spec.id)),
            lock: live.policy.lock(place).cloned(),
        };
        mutant!("paused-waits-in-line", key.paused = false);
        key
    }

    fn slot_order(&self) -> SlotOrder {
        (self.claim.rank, self.request, self.job)
    }

    fn memory_mb(&self) -> u32 {
        self.part.as_ref().map_or(0, |part| part.needs.memory_mb())
    }

    pub(super) fn is_placed(&self) -> bool {
        self.part.is_some()
    }

    /// The incarnation of which a running try takes a slot.
    fn slot_holder(&self, runner: Incarnation) -> Incarnation {
        mutant!("slots-counted-on-owner", return self.owner.unwrap_or(runner));
        runner
    }

    /// The place of the job among the approvals; `None` if it does not wait for a decision.
    fn approval_place(&self, phase: JobPhase) -> Option<ApprovalPlace> {
        let JobPhase::Awaiting { since } = phase else { return None };
        Some(ApprovalPlace { since, request: self.request, job: self.job })
    }
}
