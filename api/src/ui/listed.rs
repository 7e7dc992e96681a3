//! Requests as the web UI lists them: with the jobs that an author wrote, and with the reason of a failure.
//!
//! Both need the whole job chain, which takes long to read. So the node remembers the facts that do not
//! change.

use std::sync::Arc;

use capstan_model::{
    ids::RequestId,
    machine::rows::LoadError,
    requests::{
        archive::{self, ArchiveCursor, Filter, JobLog, Page},
        build::chain::JobPlace,
        command::RequestArg,
        job::JobState,
        outline::{Outline, StepKind},
        request::RequestState,
        view::{RequestDetail, RequestSummary},
    },
};
use capstan_raft_store::handle::View;
use capstan_types::{cluster::RequestOutline, words::service_output::is_in_summary};
use capstan_ui::pages::{
    crash::FailedDeploy,
    request::first_failed,
    requests::{FailedJob, JobCounts, ListedRequest, RequestFailure},
    text::{readable, shortened},
};

use super::recent::Recent;
use crate::ops::requests::{outline::outline, shapes};

/// The most steps of one search. Each takes about ten milliseconds.
const STEPS_MAX: usize = 10;
/// The longest list of args, in characters.
const ARGS_CHARS_MAX: usize = 200;
/// The longest line of an output or an error, in characters.
const LINE_CHARS_MAX: usize = 300;
/// The lines of output that are shown of a failed job.
const LINES_MAX: usize = 3;

/// The first requests that match a filter.
#[derive(Debug, Default)]
pub(crate) struct RequestMatches {
    pub(crate) requests: Vec<RequestSummary>,
    /// How far the search came, if matches are so rare that it ended early.
    pub(crate) searched_to: Option<ArchiveCursor>,
}

/// Finds up to `limit` requests after the cursor, newest first. Stops after [`STEPS_MAX`] search steps.
pub(crate) fn find(
    view: &View,
    filter: &Filter,
    after: Option<ArchiveCursor>,
    limit: usize,
) -> Result<RequestMatches, LoadError> {
    let mut found = RequestMatches::default();
    let mut next_page = Some(Page { after, offset: 0, limit: Some(limit) });
    for _ in 0..STEPS_MAX {
        let Some(page) = next_page else { break };
        let step = archive::find(view.state(), view, filter, page, archive::FIND_ROWS_MAX)?;
        found.requests.extend(step.requests);
        next_page = step.rest;
    }
    found.searched_to = next_page.and_then(|page| page.after);
    Ok(found)
}

/// The facts that the node remembers about requests.
#[derive(Default)]
pub(crate) struct RequestCache {
    /// Of live requests: whether an author wrote the job at each place of the chain.
    authored: Recent<RequestId, Box<[bool]>>,
    ended: Recent<RequestId, FinishedFacts>,
}

/// The facts about a finished request that its summary does not have.
#[derive(Default)]
struct FinishedFacts {
    args: String,
    jobs: JobCounts,
    failure: Option<RequestFailure>,
}

impl RequestCache {
    /// The requests with all that a list shows of them.
    pub(crate) fn list(
        &self,
        view: &View,
        requests: &[RequestSummary],
    ) -> Result<Vec<ListedRequest>, LoadError> {
        requests.iter().map(|summary| self.listed(view, summary)).collect()
    }

    /// Builds the list entry of a live or finished request, and caches the facts that cannot change.
    fn listed(&self, view: &View, summary: &RequestSummary) -> Result<ListedRequest, LoadError> {
        let id = summary.id;
        let request = shapes::summary(summary, &view.state().nodes);
        if let Some(live) = view.state().requests.get(&id) {
            let authored = self.authored.get(id).unwrap_or_else(|| {
                let chain = live.chain();
                self.authored.add(id, authored(chain.len(), &Outline::of(chain)))
            });
            let jobs = match steps(view, id)? {
                Some(steps) => count_steps(&steps),
                None => count(&authored, live.jobs().map(|(_, job)| job.state())),
            };
            let needs_approval =
                view.state().requests.family(id).any(|member| member.awaiting().next().is_some());
            return Ok(ListedRequest {
                request,
                args: title_or_args(live.policy.title.as_deref(), &live.created.args),
                jobs,
                is_paused: live.control.paused.is_some(),
                is_queued: !live.may_begin(),
                needs_approval,
                failure: None,
            });
        }

        let ended = match self.ended.get(id) {
            Some(known) => known,
            None => match read_ended(view, id)? {
                Some(facts) => self.ended.add(id, facts),
                // The request was removed after this view was taken.
                None => Arc::default(),
            },
        };
        Ok(ListedRequest {
            request,
            args: ended.args.clone(),
            jobs: ended.jobs,
            is_paused: false,
            is_queued: false,
            needs_approval: false,
            failure: ended.failure.clone(),
        })
    }
}

/// Reads the args, job counts and failure of a finished request. Returns `None` if it is not in the archive.
fn read_ended(view: &View, id: RequestId) -> Result<Option<FinishedFacts>, LoadError> {
    let Some(detail) = archive::finished_request(view, id)? else { return Ok(None) };
    let outline = Outline::of(&detail.created.chain);
    let steps = steps(view, id)?;
    let has_failed = detail.summary.state == RequestState::Failed;
    let args = title_or_args(detail.summary.title.as_deref(), &detail.created.args);
    let jobs = match &steps {
        Some(steps) => count_steps(steps),
        None => count(&authored(detail.jobs.len(), &outline), detail.jobs.iter().map(|job| job.state)),
    };
    let failure = if has_failed { Some(failure(view, &detail, &outline, steps.as_ref())?) } else { None };
    Ok(Some(FinishedFacts { args, jobs, failure }))
}

/// The outline of a request in the steps format, whose own chain lacks the steps of its children.
fn steps(view: &View, id: RequestId) -> Result<Option<RequestOutline>, LoadError> {
    if archive::policy(view.state(), view, id)?.frame.is_some() { outline(view, id) } else { Ok(None) }
}

fn count_steps(steps: &RequestOutline) -> JobCounts {
    let count_in = |state: JobState| steps.counts.get(state.name()).copied().unwrap_or(0);
    JobCounts {
        total: steps.counts.values().sum(),
        complete: count_in(JobState::Complete),
        failed: count_in(JobState::Failed) + count_in(JobState::Unknown),
        running: count_in(JobState::Running),
    }
}

/// Returns a flag for each of the `len` jobs of a chain: true if the job is a step that the spec's author wrote, and
/// false if Capstan added it.
fn authored(len: usize, outline: &Outline) -> Box<[bool]> {
    let mut authored = vec![false; len];
    for step in outline.steps.iter().filter(|step| step.kind == StepKind::Job) {
        authored[step.first.0 as usize] = true;
    }
    authored.into()
}

/// Counts the jobs that the spec's author wrote, by state. `authored` and `states` both have one entry for each job of
/// the chain, in the same order.
fn count(authored: &[bool], states: impl Iterator<Item = JobState>) -> JobCounts {
    let mut jobs = JobCounts::default();
    for (_, state) in authored.iter().zip(states).filter(|(is_authored, _)| **is_authored) {
        jobs.total += 1;
        match state {
            JobState::Complete => jobs.complete += 1,
            JobState::Failed | JobState::Unknown => jobs.failed += 1,
            JobState::Running => jobs.running += 1,
            JobState::Pending | JobState::Stopped => {}
        }
    }
    jobs
}

/// The title, or else the args that the caller gave, such as `host=db7 force=true`.
pub(super) fn title_or_args(title: Option<&str>, args: &[RequestArg]) -> String {
    if let Some(title) = title {
        return title.to_owned();
    }
    let given = args.iter().filter(|arg| arg.given);
    let pairs: Vec<String> =
        given.map(|arg| format!("{}={}", arg.name, readable(&arg.value.to_value()))).collect();
    shortened(&pairs.join(" "), ARGS_CHARS_MAX)
}

/// Finds the job that made a request fail, with the reason and its last output.
fn failure(
    view: &View,
    detail: &RequestDetail,
    outline: &Outline,
    steps: Option<&RequestOutline>,
) -> Result<RequestFailure, LoadError> {
    let id = detail.summary.id;
    let chain = &detail.created.chain;
    // Jobs of the author come first. One that Capstan added fails only if it would pass on too much data.
    let first_job_in = |state: JobState| {
        let authored = outline.steps.iter().filter(|step| step.kind == StepKind::Job).map(|step| step.first);
        authored.chain(chain.places()).find(|place| detail.jobs[place.0 as usize].state == state)
    };
    let failed_place = first_job_in(JobState::Failed);
    // A timeout stops the running jobs. A job may also stop by itself.
    let place = failed_place.or_else(|| first_job_in(JobState::Stopped));
    let failed_step = steps.and_then(first_failed);
    let step_job_id = failed_step.as_ref().and_then(|step| step.id.parse().ok());
    let job_id = step_job_id.or(place.map(|place| chain.job(place).id));
    let log = match job_id {
        Some(job_id) => archive::newest_job_log(view, id, job_id)?,
        None => None,
    };

    let extras = archive::extras(view.state(), view, id)?;
    let has_timed_out = failed_place.is_none() && extras.control.timed_out_at.is_some();
    let reason = match (&log, &extras.policy.timeout) {
        (_, Some(timeout)) if has_timed_out => {
            format!("the request timed out after {timeout}")
        }
        (Some(log), _) => reason(log),
        (None, _) => "no node continued the request in time".to_owned(),
    };

    // In the steps format, a job of the chain may be a group.
    let shown_place = if steps.is_some() { None } else { place };
    let failed_job = shown_place.map(|place| FailedJob {
        id: chain.job(place).id.to_string(),
        name: chain.job(place).name.to_string(),
        element: element(outline, place),
        try_no: detail.jobs[place.0 as usize].try_no.0,
    });
    let output = log.as_ref().map(last_lines).unwrap_or_default();
    let deploy = log.as_ref().and_then(|log| FailedDeploy::find(log.stdout.text().lines()));
    Ok(RequestFailure { job: failed_step.or(failed_job), reason, output, deploy })
}

/// Why a try failed, in one line.
fn reason(log: &JobLog) -> String {
    match log.error.lines().next() {
        Some(error) if !error.is_empty() => shortened(error, LINE_CHARS_MAX),
        _ => format!("exit status {}", log.exit),
    }
}

/// The last lines of the standard error of a job, or of its standard output if it wrote no errors.
fn last_lines(log: &JobLog) -> String {
    let errors = log.stderr.text();
    let text = if errors.lines().any(is_in_summary) { errors } else { log.stdout.text() };
    let newest_first = text.lines().rev().filter(|line| is_in_summary(line));
    let mut lines: Vec<String> =
        newest_first.take(LINES_MAX).map(|line| shortened(line, LINE_CHARS_MAX)).collect();
    lines.reverse();
    lines.join("\n")
}

/// Returns the list elements for which a job and its enclosing groups were expanded, joined by commas and with
/// the outermost first.
pub(super) fn element(outline: &Outline, job: JobPlace) -> String {
    let mut names = Vec::new();
    let mut next = outline.steps.iter().find(|step| step.kind == StepKind::Job && step.first == job);
    while let Some(step) = next {
        names.extend(step.element.values().rev().map(|value| readable(&value.to_value())));
        next = step.group.map(|group| &outline.steps[group]);
    }
    names.reverse();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_jobs_of_an_author_count() {
        let states = [JobState::Complete, JobState::Complete, JobState::Failed, JobState::Running];
        let jobs = count(&[false, true, true, true], states.into_iter());
        assert_eq!(jobs, JobCounts { total: 3, complete: 1, failed: 1, running: 1 });
    }
}
