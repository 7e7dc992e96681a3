//! Decides on commands about requests: a refusal, or a response and events. Nothing is changed here.

use std::sync::Arc;

use super::{
    control::CALLER_BYTES_MAX,
    draft::{EndOfTry, RequestDraft},
    retry::Cause,
};
use crate::{
    ids::{NodeId, RequestId, TryNo},
    machine::{
        rejection::{self, Rejection},
        reply::CommandOutput,
        state::State,
    },
    requests::{
        build::chain::JobPlace,
        command::{CreateRequest, CreateWithTerms, FinishTry, StartRetry, TryEnd, TryId, TryReport},
        event::WorkflowEvent,
        job::{ERROR_BYTES_MAX, JobPhase},
        output::{self, Output},
        placement::ownership,
        policy::{InvalidTerms, JobData, RequestPolicy, RetryOf},
        request::{LiveRequest, RequestState},
        spec_store, triggers,
    },
    time::Timestamp,
};

/// The outcome of a command about a request: its output and events, or a rejection.
pub(crate) type RequestDecision = Result<(CommandOutput, Vec<WorkflowEvent>), Rejection>;

/// Stores a request. It starts at once if a node can own it.
pub(crate) fn create_request(state: &State, at: Timestamp, create: &Arc<CreateRequest>) -> RequestDecision {
    create_with(state, at, create, &Arc::default(), &Arc::default())
}

/// Stores a request with a policy and job data. Rejects a child request, and a retry while the request that it
/// retries or overlaps is still live.
pub(crate) fn create_with_terms(state: &State, at: Timestamp, create: &CreateWithTerms) -> RequestDecision {
    let CreateWithTerms { create, policy, data } = create;
    check_policy(create, policy, data)?;
    if let Some(RetryOf { request, .. }) = policy.retry_of
        && state.requests.get(&request).is_some()
    {
        return Err(Rejection::NotFinished { request });
    }
    if let Some(request) = triggers::overlapped_by_retry(state, policy) {
        return Err(Rejection::NotFinished { request });
    }
    if policy.parent.is_some() {
        return Err(Rejection::InvalidTerms { reason: "only a try can start a child".to_owned() });
    }
    create_with(state, at, create, policy, data)
}

pub(crate) fn check_policy(
    create: &CreateRequest,
    policy: &RequestPolicy,
    data: &JobData,
) -> Result<(), Rejection> {
    let invalid = |invalid: InvalidTerms| Rejection::InvalidTerms { reason: invalid.to_string() };
    policy.check(&create.chain).and_then(|()| data.check(&create.chain)).map_err(invalid)
}

pub(super) fn check_unused(state: &State, request: RequestId) -> Result<(), Rejection> {
    if state.requests.get(&request).is_some() { Err(Rejection::RequestExists { request }) } else { Ok(()) }
}

/// Stores a new request, unless its id is in use or its specs are stale. Starts it if its start time and its limit
/// allow that, and a node can own it.
fn create_with(
    state: &State,
    at: Timestamp,
    create: &Arc<CreateRequest>,
    policy: &Arc<RequestPolicy>,
    data: &Arc<JobData>,
) -> RequestDecision {
    check_unused(state, create.id)?;
    spec_store::require_current(state, create.specs)?;

    let mut draft = RequestDraft::new(state, at);
    draft.create(create.clone(), policy.clone(), data.clone());
    draft.begin(create.id);
    draft.hand_out_locks();

    // A request that is not live any more has run to its end within this command.
    let running = draft.live.get(&create.id).is_none_or(|live| live.progress.owner.is_some());
    Ok((CommandOutput::RequestCreated { id: create.id, created_at: at, running }, draft.into_events()))
}

/// Records the end of a try, and starts the jobs that become runnable.
pub(crate) fn finish_try(state: &State, at: Timestamp, finish: &FinishTry) -> RequestDecision {
    let FinishTry { id, report } = finish;
    let (live, place) = find_try(state, id)?;
    let phase = live.job_at(place).phase;
    if !phase.runs() {
        sometimes!("the end of a try is reported twice");
        return Err(Rejection::TryOver { job: id.job, try_no: id.try_no });
    }
    check_size(live, report)?;

    let mut draft = RequestDraft::of_report(state, at, id.incarnation);
    let is_request_stopped = live.progress.stopped_at.is_some();
    let mut report = report.clone();
    let names = state.names_for_stored_messages();
    let node = id.incarnation.node;
    // Put the name of the machine into the error. The executor that wrote it knows only the id.
    if report.end == TryEnd::CutOff && names.get(node).is_some() {
        report.error = TryReport::cut_off_error(names.node(node)).into();
    }

    let is_cut_short = matches!(report.end, TryEnd::Stopped | TryEnd::KilledStopping) && !is_request_stopped;
    // A try that was stopped before its start has not run, so it can move.
    let has_not_run = is_cut_short && report.started_at == report.finished_at;
    let cause = match report.end {
        _ if was_overdue(phase) => Cause::Overdue,
        TryEnd::CutOff => Cause::Lost,
        // A step that is not idempotent must not run again without using a retry, so a shutdown fails it.
        _ if live.is_unrepeatable(place) && !has_not_run => {
            if is_cut_short {
                sometimes!("a node shuts down under a step");
                let error = format!("node {} shut down while the step ran", names.node(node));
                report.end = TryEnd::Failed;
                report.error = error.into();
            }
            Cause::Reported
        }
        // A job that ends while its node is drained was probably stopped for that.
        _ if !ownership::may_run(state, live, id.incarnation) => {
            sometimes!("a try ends while its node is drained");
            Cause::Drained
        }
        // A job that was stopped without its request was stopped for a drain that has ended since.
        _ if is_cut_short => Cause::Drained,
        _ => Cause::Reported,
    };

    draft.end_try(id.request, place, id.try_no, EndOfTry { report, cause });
    draft.advance_request(id.request);
    Ok((CommandOutput::Done, draft.into_events()))
}

fn was_overdue(phase: JobPhase) -> bool {
    mutant!("overdue-try-may-complete", return false);
    matches!(phase, JobPhase::Overdue { .. })
}

/// Starts the next try of a job, once its wait is over.
pub(crate) fn start_retry(state: &State, at: Timestamp, start: &StartRetry) -> RequestDecision {
    let (live, place) = find_try(state, &start.id)?;
    // An owner that is drained starts nothing; the next owner will.
    let owner_may_run = ownership::may_run(state, live, start.id.incarnation);
    let may_start = owner_may_run && live.control.paused.is_none();
    match live.job_at(place).phase {
        JobPhase::RetryWait { until } if until <= at && may_start => {
            let mut draft = RequestDraft::of_report(state, at, start.id.incarnation);
            draft.make_runnable(start.id.request, place);
            draft.advance_request(start.id.request);
            Ok((CommandOutput::Done, draft.into_events()))
        }
        _ => {
            sometimes!("a retry is woken that is not due");
            Err(Rejection::NothingDue { job: start.id.job })
        }
    }
}

/// Finds new owners for the requests that have none, or whose owner may no longer run them. One command moves only a
/// bounded number of requests.
pub(crate) fn take_over(state: &State, at: Timestamp) -> Vec<WorkflowEvent> {
    let mut draft = RequestDraft::new(state, at);
    draft.take_over_some();
    draft.into_events()
}

/// Evicts the placed jobs that a node can no longer host, and finds new owners for requests. Runs after the node
/// became unreachable, or was lost, restarted, drained or relabelled.
pub(crate) fn follow_node(state: &State, at: Timestamp, node: NodeId) -> Vec<WorkflowEvent> {
    let mut draft = RequestDraft::new(state, at);
    draft.evict_placed_jobs(node);
    draft.take_over_some();
    draft.into_events()
}

/// Like [`follow_node`], but for all nodes of a new cluster. Open offers count as accepted, because their hosts may
/// have accepted them in the old cluster.
pub(crate) fn follow_all_nodes(state: &State, at: Timestamp) -> Vec<WorkflowEvent> {
    let mut draft = RequestDraft::new(state, at);
    for node in state.requests.hosts() {
        draft.accept_all(node);
    }
    for node in state.requests.hosts() {
        draft.evict_placed_jobs(node);
    }
    draft.take_over_some();
    draft.into_events()
}

/// After a drain, a node continues the requests that it still has, and takes waiting ones.
pub(crate) fn continue_after_drain(state: &State, at: Timestamp, node: NodeId) -> Vec<WorkflowEvent> {
    let mut draft = RequestDraft::new(state, at);
    draft.continue_after_drain(node);
    draft.take_over_some();
    draft.into_events()
}

/// Ends a request that has been suspended for longer than the setting allows.
pub(crate) fn end_suspended(state: &State, at: Timestamp, request: RequestId) -> RequestDecision {
    let live = find(state, request)?;
    let wait_max = state.suspended_max(at);
    if !wait_max.is_some_and(|max| live.progress.is_overdue(max, at)) {
        return Err(Rejection::MayWait { request });
    }
    let mut draft = RequestDraft::new(state, at);
    if draft.children(request).is_empty() && live.tally().running == 0 {
        draft.withdraw_all(request);
        draft.end_as(request, RequestState::Failed);
    } else {
        // It cannot end before its children and its placed tries.
        let force = true;
        draft.stop(request, force);
    }
    Ok((CommandOutput::Done, draft.into_events()))
}

pub(crate) fn check_caller(by: &str) -> Result<(), Rejection> {
    rejection::check_size("the name of a caller", by, CALLER_BYTES_MAX)
}

pub(crate) fn find(state: &State, request: RequestId) -> Result<&LiveRequest, Rejection> {
    state.requests.get(&request).ok_or(Rejection::NotLive { request })
}

/// Finds the job of a try, and refuses another owner, host, epoch or try than the current ones.
pub(crate) fn find_try<'a>(state: &'a State, id: &TryId) -> Result<(&'a LiveRequest, JobPlace), Rejection> {
    let live = find(state, id.request)?;
    let no_such_job = Rejection::NoSuchJob { request: id.request, job: id.job };
    let place = || live.chain().place(id.job).ok_or(no_such_job);
    mutant!("stale-report-accepted", return Ok((live, place()?)));
    check_owner(state, live, id)?;
    let place = place()?;
    check_try(live.job_at(place).try_no, id)?;
    Ok((live, place))
}

/// Rejects a report unless it comes from the current runner of the job, with the current epoch. For a job that does
/// not run, that is the owner of the request.
fn check_owner(state: &State, live: &LiveRequest, id: &TryId) -> Result<(), Rejection> {
    let (runner, epoch) = match live.chain().place(id.job) {
        Some(job) if live.job_at(job).phase.runs() => live.runner(job),
        _ => (live.progress.owner, live.progress.epoch),
    };
    if epoch != id.epoch {
        sometimes!("a report from before a takeover is refused");
        return Err(Rejection::StaleEpoch { request: id.request, current: epoch, named: id.epoch });
    }
    let is_owner = runner == Some(id.incarnation) && ownership::is_current(state, id.incarnation);
    if !is_owner {
        sometimes!("a report of an incarnation that owns the request no longer is refused");
        return Err(Rejection::NotOwner { request: id.request, incarnation: id.incarnation });
    }
    Ok(())
}

fn check_try(current: TryNo, id: &TryId) -> Result<(), Rejection> {
    mutant!("stale-try-accepted", return Ok(()));
    if current == id.try_no {
        return Ok(());
    }
    sometimes!("a report of an earlier try is refused");
    Err(Rejection::StaleTry { job: id.job, current, named: id.try_no })
}

/// Refuses a report with more output than its owner may send. The owner cuts it, and sends it again.
fn check_size(live: &LiveRequest, report: &TryReport) -> Result<(), Rejection> {
    let stream_max = output::stored_bytes_max(output::stream_bytes_max(live.tally().output_bytes));
    let stream_size = |what, output: &Output| (what, output.stored_bytes(), stream_max);
    let sizes = [
        stream_size("stdout", &report.stdout),
        stream_size("stderr", &report.stderr),
        ("the error of a try", report.error.len(), ERROR_BYTES_MAX),
    ];
    match sizes.into_iter().find(|(_, bytes, bytes_max)| bytes > bytes_max) {
        None => Ok(()),
        Some((what, bytes, bytes_max)) => Err(Rejection::TooLarge {
            what: what.to_owned(),
            bytes: bytes as u64,
            bytes_max: bytes_max as u64,
        }),
    }
}
