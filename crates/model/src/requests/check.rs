//! Invariants of live requests.

use super::{
    LiveRequests,
    build::chain::{JobPlace, SequencePlace},
    job::{JobPhase, is_approval, takes_slot},
    live,
    placement::{hosts::HostOf, ownership},
    request::{LiveRequest, RequestState},
    run::sequence,
};
use crate::{
    ids::Incarnation,
    machine::{invariant::Violation, state::State},
};

/// Returns the first invariant that does not hold.
pub(crate) fn check(state: &State) -> Result<(), Violation> {
    let invariant = "live requests agree with their chains, indexes and owners";
    check_requests(state).map_err(|found| Violation { invariant, found })
}

/// Checks the indexes and each live request, and that no job waits for a lock, a limit or a slot that is free.
fn check_requests(state: &State) -> Result<(), String> {
    let requests = &state.requests;
    if requests.indexes != requests.rebuild_indexes() {
        return Err("the indexes do not follow from the requests".into());
    }
    for live in requests.iter() {
        let checked = check_request(live, state).and_then(|()| check_family(requests, live));
        checked.map_err(|reason| format!("request {}: {reason}", live.id()))?;
    }

    let lock_takers = requests.startable_lock_waiters(state).map(|(claim, _)| claim);
    if let Some(claim) = requests.indexes.limits.next().chain(lock_takers).next() {
        return Err(format!("request {} waits for a lock or a limit that is free", claim.request));
    }

    for record in state.records() {
        let incarnation = record.incarnation;
        let taken = requests.slots_taken(record.incarnation);
        if taken > record.slots && !may_have_adopted(state, incarnation, taken) {
            return Err(format!("incarnation {incarnation} runs {taken} jobs in {} slots", record.slots));
        }
        let waits = requests.ready(incarnation).next().is_some()
            || requests.next_with_memory(state, incarnation).is_some();
        if waits && ownership::free_slots(state, requests, incarnation) > 0 {
            return Err(format!("a job waits although incarnation {incarnation} has a free slot"));
        }
    }
    Ok(())
}

/// Whether `host` may have adopted all its `tries`. It may adopt more tries than it has slots, but starts no
/// other beside them.
fn may_have_adopted(state: &State, host: Incarnation, tries: u32) -> bool {
    let surviving = state.placed_under(host).filter(|running| !running.live.grace(running.place).is_zero());
    host.boot > 1 && surviving.count() >= tries as usize
}

/// Checks that the delegated tries of a request match its live children one to one. For a child, also checks that its
/// parent is live, and that a stop of the parent has reached it.
fn check_family(requests: &LiveRequests, live: &LiveRequest) -> Result<(), String> {
    let is_delegated = |job: &_| matches!(live.job_at(*job).phase, JobPhase::Delegated { .. });
    let delegated_jobs = live.chain().places().filter(is_delegated);
    let delegated_tries: Vec<_> = delegated_jobs.map(|job| (job, live.job_at(job).try_no)).collect();
    let links_of_children = requests.children(live.id()).filter_map(|child| child.policy.parent);
    let mut tries_with_child: Vec<_> = links_of_children.map(|link| (link.job, link.try_no)).collect();
    tries_with_child.sort_unstable();
    if delegated_tries != tries_with_child {
        return Err(format!(
            "it has delegated {delegated_tries:?}, and has children for {tries_with_child:?}"
        ));
    }

    let Some(link) = live.policy.parent else { return Ok(()) };
    let Some(parent) = requests.get(&link.request) else { return Err("it has outlived its parent".into()) };
    let is_parent_stopped = parent.progress.stopped_at.is_some();
    // A closing request was stopped, but still runs its `finally`.
    let is_stopping = live.progress.stopped_at.is_some() || live.control.is_closing;
    if is_parent_stopped && !is_stopping {
        return Err("the stop of its parent has not reached it".into());
    }
    Ok(())
}

/// Checks one live request: its derived counts, its policy and hosts, and that the phase of each job agrees with
/// those of its parents. Returns the first violation.
fn check_request(live: &LiveRequest, state: &State) -> Result<(), String> {
    if live.tally() != live::tally(live) {
        return Err("the tally does not follow from the jobs".into());
    }
    if live.failing != sequence::failing(live) {
        return Err("the failing sequences do not follow from the jobs".into());
    }
    let should_be_reset = |sequence: &&SequencePlace| {
        live.running_in_failing_sequence(live.chain().sequence(**sequence).begin) == 0
            && live.progress.stopped_at.is_none()
    };
    if let Some(sequence) = live.failing.keys().find(should_be_reset) {
        return Err(format!(
            "sequence {} has failed and is not reset, although none of its jobs runs",
            sequence.0
        ));
    }
    check_parallels(live)?;
    check_policy(live)?;
    check_hosts(live, state)?;
    if live.state() == RequestState::Running && live.is_over() {
        return Err("it has an owner and nothing to do".into());
    }

    let mut complete_parents = vec![0; live.chain().len()];
    for (spec, job) in live.jobs().filter(|(_, job)| job.phase == JobPhase::Complete) {
        if job.parents_left > 0 {
            return Err(format!("job {} is complete before its parents", spec.id));
        }
        for successor in &spec.successors {
            complete_parents[successor.0 as usize] += 1;
        }
    }

    let may_start = live.progress.owner.is_some_and(|owner| ownership::may_run(state, live, owner));
    for (place, (spec, job)) in live.chain().places().zip(live.jobs()) {
        if job.parents_left + complete_parents[place.0 as usize] != live.chain().parents(place) {
            return Err(format!("job {} waits for {} parents", spec.id, job.parents_left));
        }
        let is_about_to_start =
            matches!(job.phase, JobPhase::Ready | JobPhase::RetryWait { .. } | JobPhase::Awaiting { .. });
        if is_about_to_start && live.is_failing(place) {
            return Err(format!("job {} is about to start although its sequence is failing", spec.id));
        }
        if job.phase.runs() && live.runs_on(place).is_none() {
            return Err(format!("job {} runs nowhere", spec.id));
        }
        let may_start_without_lock = may_start && live.policy.lock(place).is_none();
        check_phase(live, may_start_without_lock, &spec.job_type, job.phase)
            .map_err(|reason| format!("job {}: {:?}: {reason}", spec.id, job.phase))?;
        if job.parents_left > 0 && job.phase != JobPhase::Pending {
            return Err(format!("job {} is {:?} before its parents are complete", spec.id, job.phase));
        }
        let is_stopped_or_paused = live.progress.stopped_at.is_some() || live.control.paused.is_some();
        let may_stay_pending = !may_start || is_stopped_or_paused || !live.may_launch(place);
        if job.parents_left == 0 && job.phase == JobPhase::Pending && !may_stay_pending {
            return Err(format!("job {} could start and does not", spec.id));
        }
    }
    Ok(())
}

/// Checks that each job with a host may have one. A waiting job needs a host that may start it, or whose successor
/// may adopt it. A running job needs a current incarnation, unless it has a grace period.
fn check_hosts(live: &LiveRequest, state: &State) -> Result<(), String> {
    for (of, host) in &live.hosts {
        let HostOf::Job(job) = *of else { continue };
        let is_legal = match live.job_at(job).phase {
            JobPhase::Ready if host.survives && state.awaits_successor(host.incarnation) => true,
            JobPhase::Ready => ownership::may_run(state, live, host.incarnation),
            phase if !live.grace(job).is_zero() => phase.runs(),
            phase => phase.runs() && ownership::is_current(state, host.incarnation),
        };
        if !is_legal || !live.is_placed(job) {
            return Err(format!(
                "job {} is {:?} on {host:?}",
                live.chain().job(job).id,
                live.job_at(job).phase
            ));
        }
    }
    Ok(())
}

/// Checks that the policy fits the chain, that only requests and jobs with a timeout have timed out, and that a
/// request which has timed out is being stopped.
fn check_policy(live: &LiveRequest) -> Result<(), String> {
    live.policy.check(live.chain()).map_err(|invalid| invalid.to_string())?;
    let control = &live.control;
    if control.timed_out_at.is_some() && live.progress.stopped_at.is_none() {
        return Err("it is out of time and not being stopped".into());
    }
    let is_time_counted = control.timed_out_at.is_some() || !control.unowned.is_zero();
    if is_time_counted && live.policy.timeout.is_none() {
        return Err("its time is counted, and it has no timeout".into());
    }
    let overdue = |place: &JobPlace| {
        matches!(live.job_at(*place).phase, JobPhase::Overdue { .. })
            && live.policy.try_timeout(*place).is_none()
    };
    if let Some(place) = live.chain().places().find(overdue) {
        return Err(format!("job {} is out of time, and has no timeout", live.chain().job(place).id));
    }
    Ok(())
}

/// Checks each parallel limit: its count of complete expansions is right, it has not admitted too many, and no
/// expansion has started before its admission.
fn check_parallels(live: &LiveRequest) -> Result<(), String> {
    for (place, progress) in &live.parallels {
        let spec = live.chain().parallel(*place);
        let complete = |job: JobPlace| live.job_at(job).phase == JobPhase::Complete;
        let counted = spec.expansions.iter().filter(|expansion| complete(expansion.last)).count();
        if counted != progress.complete as usize {
            return Err(format!("{counted} expansions are complete, not {}", progress.complete));
        }
        if progress.admitted > progress.complete + spec.running_max {
            return Err(format!("{} expansions are admitted, {counted} complete", progress.admitted));
        }
        let (_, not_admitted) = spec.expansions.split_at(progress.admitted as usize);
        if not_admitted.iter().any(|expansion| live.job_at(expansion.first).phase != JobPhase::Pending) {
            return Err("an expansion started before it was admitted".into());
        }
    }
    Ok(())
}

/// Checks that the phase of a job suits its type and the state of its request. `may_start` tells whether the owner
/// may start the job and the job needs no lock.
fn check_phase(
    live: &LiveRequest,
    may_start: bool,
    job_type: &str,
    phase: JobPhase,
) -> Result<(), &'static str> {
    let stopped = live.progress.stopped_at.is_some();
    let paused = live.control.paused.is_some();
    match phase {
        phase if phase.runs() && is_approval(job_type) => Err("it runs although it is an approval"),
        JobPhase::Awaiting { .. } if !is_approval(job_type) => {
            Err("it waits for a decision and is not an approval")
        }
        JobPhase::Awaiting { .. } if stopped => {
            Err("it waits for a decision although the request is stopped")
        }
        JobPhase::Ready | JobPhase::RetryWait { .. } if stopped => {
            Err("it is about to start although the request is stopped")
        }
        JobPhase::Ready if may_start && !paused && !takes_slot(job_type) => {
            Err("it waits for a slot and takes none")
        }
        _ => Ok(()),
    }
}
