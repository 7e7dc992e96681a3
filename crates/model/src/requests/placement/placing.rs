//! Gives waiting [parts](super::parts) their hosts, and fails those that no machine matches.
//!
//! Apply never searches the machines. It checks the choice of the leader's auction, or hands out one slot of a
//! machine that it has at hand: the slot that a try has just freed, or one of the owner for a lone job. So a
//! sequence of steps costs one commit a step, and so does each item of a list that keeps the cluster full.

use std::{iter::Peekable, sync::Arc, time::Duration};

use super::{
    hosts::{Binding, Host, HostOf},
    locks::Claim,
    ownership,
    parts::HostNeeds,
};
use crate::{
    ids::{Epoch, Incarnation, JobId, NodeId, RequestId, TryNo},
    machine::{rejection::Rejection, reply::CommandOutput, state::State, versions},
    requests::{
        LiveRequests,
        build::chain::JobPlace,
        command::{FailUnmatched, PartPlacement, TryEnd, TryReport, WaitingTry},
        event::WorkflowEvent,
        indexes::{FIRST_JOB, FIRST_REQUEST, SlotOrder},
        job::JobPhase,
        request::LiveRequest,
        run::{
            draft::{EndOfTry, RequestDraft, may_start_jobs},
            handle::RequestDecision,
        },
        steps::FrameShape,
    },
    time::Timestamp,
};

/// A part fails after no machine could host it for this long.
pub const UNMATCHED_WAIT_MAX: Duration = Duration::from_secs(600);
/// A free slot is compared with this many queues that name no machine. The auction serves the others.
const QUEUES_COMPARED: usize = 32;
/// Apply looks for an idle worker among this many. With more, only the auction gives parts to servers.
const WORKERS_COMPARED: usize = 32;

/// A job that waits for a host, or for a lock that has room.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Waiter<'a> {
    pub(crate) turn: SlotOrder,
    /// `None` if it has a host, or runs on the owner.
    pub(crate) needs: Option<&'a Arc<HostNeeds>>,
    /// The `max` of its lock.
    pub(crate) holders_max: Option<usize>,
    /// Its newest try.
    pub(crate) try_no: TryNo,
    /// Equal for all jobs that get the same host.
    pub(crate) shared: Option<(RequestId, HostOf)>,
}

/// The jobs with equal needs, or with one lock, in order.
pub(crate) struct WaitQueue<'a> {
    pub(crate) waiters: Peekable<Box<dyn Iterator<Item = Waiter<'a>> + 'a>>,
    /// The number of holders of the lock.
    pub(crate) holders: Option<usize>,
}

impl LiveRequest {
    /// Returns what a job needs of a host, if it is waiting for one. Jobs of a paused or unowned request are not
    /// waiting.
    pub fn awaited_host(&self, job: JobPlace) -> Option<&Arc<HostNeeds>> {
        let waits = self.job_at(job).phase == JobPhase::Ready && self.host(job).is_none();
        let is_queued = waits && self.progress.owner.is_some() && self.control.paused.is_none();
        let part = self.policy.part(job)?;
        is_queued.then_some(&part.needs)
    }
}

impl LiveRequests {
    /// Whether any job may wait for a host.
    pub fn has_waiting_parts(&self) -> bool {
        !self.indexes.unplaced.is_empty() || self.indexes.locks.has_next()
    }

    /// Returns the queues of waiting jobs: one for each group of unplaced jobs with equal needs, and one for each
    /// lock that has room.
    pub(crate) fn wait_queues(&self) -> impl Iterator<Item = WaitQueue<'_>> {
        let by_needs =
            self.indexes.unplaced.values().map(move |turns| self.queue(turns.iter().copied(), None));
        let locks = self.indexes.locks.open();
        by_needs.chain(
            locks.map(move |(holders, claims)| self.queue(claims.filter_map(Claim::turn), Some(holders))),
        )
    }

    fn queue<'a>(
        &'a self,
        turns: impl Iterator<Item = SlotOrder> + 'a,
        holders: Option<usize>,
    ) -> WaitQueue<'a> {
        let waiters: Box<dyn Iterator<Item = _>> = Box::new(turns.map_while(move |turn| self.waiter(turn)));
        WaitQueue { waiters: waiters.peekable(), holders }
    }

    fn waiter(&self, turn: SlotOrder) -> Option<Waiter<'_>> {
        let (_, request, job) = turn;
        let (live, job) = self.find(request, job)?;
        let try_no = live.job_at(job).try_no;
        let shared = live.shared_host(job);
        let holders_max = live.policy.lock(job).map(|lock| lock.max as usize);
        Some(Waiter { turn, needs: live.awaited_host(job), holders_max, try_no, shared })
    }

    /// Returns the waiting job that a placement names, and its place in the chain. `None` unless its lock admits it
    /// or, if it has no lock, it still waits for a host.
    fn next_waiter(
        &self,
        PartPlacement { request, job, overtakes, .. }: PartPlacement,
    ) -> Option<(Waiter<'_>, JobPlace)> {
        let (live, place) = self.find(request, job)?;
        let claim = live.claim(Some(job));
        let has_turn = match live.policy.lock(place) {
            Some(lock) => self.indexes.locks.admits(lock, claim, overtakes),
            None => live.awaited_host(place).is_some(),
        };
        let waiter = self.waiter((claim.rank, request, job))?;
        if has_turn { Some((waiter, place)) } else { None }
    }

    /// The shapes of the frames of a request and of its ancestors.
    pub(super) fn enclosing_shapes(&self, request: RequestId) -> impl Iterator<Item = &FrameShape> {
        let family = std::iter::successors(self.get(&request), |live| self.get(&live.policy.parent?.request));
        family.filter_map(LiveRequest::shape)
    }

    /// Returns the first job of each queue that may run on `node`, and of each lock with room. Of the queues that
    /// name no machine, it reads at most [`QUEUES_COMPARED`].
    pub(super) fn first_waiters(&self, machines: &State, node: NodeId) -> impl Iterator<Item = SlotOrder> {
        let queues = &self.indexes.unplaced;
        let name = Some(machines.name(node));

        // Queues sort by the name of their machine, and those without one come first.
        let for_any_machine =
            queues.iter().take_while(|(needs, _)| needs.name.is_none()).take(QUEUES_COMPARED);
        let first_key = Arc::new(HostNeeds { name: name.clone(), ..HostNeeds::default() });
        let for_this_machine = queues.range(first_key..).take_while(move |(needs, _)| needs.name == name);

        let firsts =
            for_any_machine.chain(for_this_machine).filter_map(|(_, turns)| turns.get_min().copied());
        firsts.chain(self.indexes.locks.next().filter_map(Claim::turn))
    }

    pub(super) fn find(&self, request: RequestId, job: JobId) -> Option<(&LiveRequest, JobPlace)> {
        let live = self.get(&request)?;
        Some((live, live.chain().place(job)?))
    }
}

/// Starts jobs on the hosts that the auction chose. Choices that are out of date are left out.
pub(crate) fn place_parts(state: &State, at: Timestamp, placements: &[PartPlacement]) -> Vec<WorkflowEvent> {
    let mut draft = RequestDraft::new(state, at);
    for &placement @ PartPlacement { request, host, overtakes, .. } in placements {
        let Some((waiter, job)) = draft.live.next_waiter(placement) else { continue };
        sometimes!("a lock passes a waiter that cannot run", overtakes);
        let Some(needs) = waiter.needs.cloned() else {
            // The job already has a host or runs on its owner, so the auction only lets it pass other lock waiters.
            if overtakes && draft.live.free_runner(state, waiter.turn) == Some(host) {
                draft.start(request, job);
            }
            continue;
        };

        if draft.binding(request, job) != Binding::Free {
            // The earlier host of its part can be used again.
            draft.make_runnable(request, job);
            draft.advance_request(request);
        } else if draft.has_slot_for_new_part(host) && draft.fits(waiter.turn, &needs, host) {
            draft.start_on(request, job, host);
            let takes_unplaced_job = false;
            draft.hand_out_slots(host, takes_unplaced_job);
        } else {
            sometimes!("the placement of a part is out of date");
        }
    }
    draft.into_events()
}

/// Fails the jobs that still wait, and that no machine can host.
pub(crate) fn fail_unmatched(state: &State, at: Timestamp, fail: &FailUnmatched) -> RequestDecision {
    if let Some(first) = fail.jobs.first()
        && !state.has_waited(fail.since, UNMATCHED_WAIT_MAX, at)
    {
        return Err(Rejection::MayWait { request: first.request });
    }
    let mut draft = RequestDraft::new(state, at);
    // The needs of the previous job, and why no machine meets them. A reason costs a search of the machines, and
    // neighbours have the same needs.
    let mut cache: Option<(Arc<HostNeeds>, Option<String>)> = None;
    for &WaitingTry { request, job, after } in &fail.jobs {
        let Some((live, job)) = draft.live.find(request, job) else { continue };
        let Some(needs) = live.awaited_host(job).cloned() else { continue };
        let is_stale = live.job_at(job).try_no != after;
        if is_stale {
            continue;
        }
        cache.take_if(|(cached_needs, _)| *cached_needs != needs);
        let (_, why_no_host) = cache.get_or_insert_with(|| (needs.clone(), state.why_no_host(&needs)));
        if let Some(reason) = why_no_host {
            sometimes!("a part fails because no machine matches");
            draft.fail_without_running(
                request,
                job,
                &format!("after {} minutes, {reason}", UNMATCHED_WAIT_MAX.as_secs() / 60),
            );
            draft.advance_request(request);
        }
    }
    Ok((CommandOutput::Done, draft.into_events()))
}

impl RequestDraft<'_> {
    /// Starts a placed job on the host of its part, or lets it wait for a slot there or for a host.
    pub(crate) fn launch_placed(&mut self, request: RequestId, job: JobPlace) {
        let live = self.request(request);
        let phase = live.job_at(job).phase;
        let has_lock = live.policy.lock(job).is_some();
        let waits = matches!(phase, JobPhase::Pending | JobPhase::Ready | JobPhase::RetryWait { .. });
        let may_start =
            waits && live.progress.owner.is_some() && may_start_jobs(live) && live.may_launch(job);
        if !may_start {
            return;
        }

        match self.binding(request, job) {
            Binding::Lost => {
                sometimes!("a step finds its workspace lost");
                let reason =
                    "the workspace was lost with its node; a retry of its group starts with the first step";
                return self.fail_without_running(request, job, reason);
            }
            Binding::Awaited(host) => {
                sometimes!("a step waits for the adoption of its workspace");
                self.assign(request, job, Some(host));
            }
            Binding::Free => {
                if let Some(part) = live.policy.part(job)
                    && let Err(rejection) = part.needs.pin(self.machines)
                {
                    let reason = rejection.message(&self.machines.names_for_stored_messages());
                    return self.fail_without_running(request, job, &reason);
                }
                self.assign(request, job, None);
                self.queued.push((request, job));
            }
            Binding::To(host) => {
                let turn = (live.rank(), request, live.chain().job(job).id);
                let has_memory =
                    self.live.has_memory(self.machines, host.incarnation, turn, live.memory_mb(job));
                sometimes!("a step of a workspace waits for memory", !has_memory);
                self.assign(request, job, Some(host));
                let host = host.incarnation;
                let is_queued = phase == JobPhase::Ready;
                if !is_queued && !has_lock && has_memory && self.has_slot(host) {
                    return self.start(request, job);
                }
                let is_freed = false;
                self.vacancies.push((host, is_freed));
            }
        }
        if phase != JobPhase::Ready {
            self.record(WorkflowEvent::JobReady { request, job });
        }
    }

    /// Hands out the slots that this command has freed. If the command has queued exactly one job for a host, also
    /// tries the owner of its request as that host.
    pub(crate) fn hand_out_freed_slots(&mut self) {
        for (host, is_freed) in std::mem::take(&mut self.vacancies) {
            self.hand_out_slots(host, is_freed);
        }

        let [(request, job)] = std::mem::take(&mut self.queued)[..] else { return };
        let Some(live) = self.live.get(&request).filter(|live| live.awaited_host(job).is_some()) else {
            return;
        };
        // The items of a list do not prefer the owner: owners are servers, and a list should use all machines.
        let is_item =
            self.live.enclosing_shapes(request).any(|shape| matches!(shape, FrameShape::Each { .. }));
        if !is_item && let Some(owner) = live.progress.owner {
            let takes_unplaced_job = true;
            self.hand_out_slots(owner, takes_unplaced_job);
        }
    }

    /// Returns the first job without a host that could start on `host` now. Returns `None` for an impaired machine,
    /// which gets jobs only from the auction.
    pub(crate) fn next_unplaced(&self, host: Incarnation) -> Option<SlotOrder> {
        let is_impaired = || {
            mutant!("impaired-slot-handed-on", return false);
            self.machines.record(host.node).is_some_and(|record| record.is_impaired)
        };
        if !self.live.has_waiting_parts() || !self.has_slot_for_new_part(host) || is_impaired() {
            return None;
        }
        let may_start = |turn: &SlotOrder| {
            let (_, request, job) = *turn;
            let Some(needs) = self.live.waiter(*turn).and_then(|waiter| waiter.needs) else { return false };
            self.fits(*turn, needs, host)
                && !self.yields_to_worker(*turn, needs, host)
                && self.binding(request, self.place_of(request, job)) == Binding::Free
        };
        self.live.first_waiters(self.machines, host.node).filter(may_start).min()
    }

    /// Whether a server leaves a job to the auction, because an idle worker may take it.
    fn yields_to_worker(&self, turn: SlotOrder, needs: &HostNeeds, host: Incarnation) -> bool {
        let workers = &self.machines.workers;
        if workers.is_empty() || self.machines.is_worker(host.node) || !self.machines.allows(versions::V5) {
            return false;
        }

        // With this many workers, apply does not search for an idle one.
        if workers.len() > WORKERS_COMPARED {
            return true;
        }
        let mut incarnations =
            workers.iter().filter_map(|(node, _)| Some(self.machines.record(node)?.incarnation));
        incarnations.any(|worker| {
            let is_idle = self.live.slots_taken(worker) == 0;
            is_idle && self.has_slot_for_new_part(worker) && self.fits(turn, needs, worker)
        })
    }

    /// Whether an incarnation takes new parts, and has a free slot.
    fn has_slot_for_new_part(&self, host: Incarnation) -> bool {
        ownership::is_current(self.machines, host)
            && self.machines.takes_parts(host.node)
            && ownership::slots_left(self.machines, &self.live, host) > 0
    }

    /// Whether a host meets the needs of a job, and has the memory for it now.
    fn fits(&self, turn: SlotOrder, needs: &HostNeeds, host: Incarnation) -> bool {
        self.machines.record(host.node).is_some_and(|record| needs.fit(self.machines, record))
            && needs.demand.as_ref().is_none_or(|demand| {
                demand.obstacle(self.machines, host.node).is_none()
                    && self.live.has_memory(self.machines, host, turn, demand.peak_mb)
            })
    }

    /// Makes an incarnation the host of a job that has none, and starts the job. If its part shares a host, the other
    /// waiting jobs of the part are assigned there too.
    pub(crate) fn start_on(&mut self, request: RequestId, job: JobPlace, incarnation: Incarnation) {
        let live = self.request(request);
        let previous_host = self.shared_host(request, job);
        // A workspace never moves, so a job whose workspace already had a host gets this one only for itself.
        let may_move_part = previous_host.is_none_or(|host| !host.has_workspace);
        let shared_host_row = if may_move_part { live.shared_host(job) } else { None };
        let shared_host_row = shared_host_row.filter(|(holder, _)| self.live.get(holder).is_some());

        let offer = self.new_offer(request, incarnation);
        let is_step = live.policy.frame.is_some();
        let has_guardian_service =
            self.machines.record(incarnation.node).is_some_and(|record| record.guardian.is_some());
        let survives = is_step && has_guardian_service;

        let Some((holder, of)) = shared_host_row else {
            let epoch = Epoch((live.job_at(job).try_no.0 + 1).into());
            self.assign(
                request,
                job,
                Some(Host { incarnation, epoch, has_workspace: false, offer, survives }),
            );
            return self.start(request, job);
        };

        sometimes!("a part continues on another host", previous_host.is_some());
        let epoch = Epoch(previous_host.map_or(0, |host| host.epoch.0) + 1);
        let host = Some(Host { incarnation, epoch, has_workspace: of == HostOf::Workspace, offer, survives });
        self.record(WorkflowEvent::HostChanged { request: holder, of, host });
        self.assign(request, job, host);
        self.start(request, job);

        let sharers = self.live.indexes.sharers.range(((holder, of), FIRST_REQUEST, FIRST_JOB)..);
        let sharers: Vec<_> = sharers.take_while(|(key, ..)| *key == (holder, of)).copied().collect();
        for (_, request, job) in sharers {
            let job = self.place_of(request, job);
            if let Binding::To(host) = self.binding(request, job) {
                self.assign(request, job, Some(host));
            }
        }
    }

    /// Fails a waiting job, by recording a try that starts on no host and fails at once. Its zero start time marks it
    /// as a try that could not start, so it is not retried.
    fn fail_without_running(&mut self, request: RequestId, job: JobPlace, reason: &str) {
        self.assign(request, job, None);
        self.start(request, job);
        let report =
            TryReport::without_output(TryEnd::Failed, reason.into(), Timestamp::ZERO, Timestamp::ZERO);
        let try_no = self.request(request).job_at(job).try_no;
        self.end_try(request, job, try_no, EndOfTry::reported(report));
    }
}
