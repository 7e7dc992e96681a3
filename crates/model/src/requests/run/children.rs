//! Child requests: a job of a request in the steps format delegates its try to one.
//!
//! One entry creates the child and marks the job, so a try has one child at most. The entry that ends the
//! child ends the try, so no child outlives its parent. Stops and pauses reach all descendants in one entry.
//!
//! Users see only the *root* of a family. Its jobs and those of its descendants have consecutive ids, so
//! the root and a job id name any of them.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    draft::{EndOfTry, RequestDraft},
    handle::{self, RequestDecision},
    retry::Cause,
};
use crate::{
    ids::{JobId, RequestId, TryNo},
    machine::{rejection::Rejection, reply::CommandOutput, state::State, versions},
    requests::{
        LiveRequests,
        build::chain::JobPlace,
        command::{CreateRequest, CreateWithTerms, StartChild, TryEnd, TryReport},
        event::WorkflowEvent,
        job::{JOB_DATA_BYTES_MAX, JobPhase, Mark, is_child},
        json::{JsonMap, JsonText},
        policy::RequestPolicy,
        request::{LiveRequest, RequestState},
        steps::{FrameShape, STATE, Step},
    },
    time::Timestamp,
};

/// The deepest nesting of requests. A group, an `each` and a `request` take one level each.
pub const CHILD_DEPTH_MAX: u32 = 32;
/// The most jobs of a request and all its descendants, those of earlier tries too.
pub const FAMILY_JOBS_MAX: u32 = 100_000;

/// The try that a child request runs for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    pub request: RequestId,
    pub job: JobPlace,
    /// The id of that job.
    pub job_id: JobId,
    pub try_no: TryNo,
    /// The ancestor that has no parent.
    pub root: RequestId,
    /// One for a child of the root.
    pub depth: u32,
}

impl LiveRequest {
    /// The request that users see: this one, or its first ancestor.
    pub fn root(&self) -> RequestId {
        self.policy.parent.map_or(self.id(), |parent| parent.root)
    }

    /// Whether its only step, or an item of it, has failed and counts as complete.
    pub(super) fn has_failed_item(&self) -> bool {
        matches!(self.shape(), Some(FrameShape::Each { .. } | FrameShape::Single))
            && self.jobs.iter().any(|job| job.mark == Some(Mark::Failed))
    }

    /// Whether a rejected approval rules out a retry of its step. Since version 5, one with `continue_on_error` does not.
    fn is_rejected(&self, is_v5: bool) -> bool {
        self.control.rejected.iter().any(|job| !(is_v5 && self.tolerates_failure(*job)))
    }

    /// Why it has failed.
    fn error(&self) -> Arc<str> {
        match &self.policy.timeout {
            Some(timeout) if self.control.timed_out_at.is_some() => {
                format!("timed out after {timeout}").into()
            }
            _ => self.control.error.clone().unwrap_or_else(|| "its steps did not complete".into()),
        }
    }

    /// Builds the report with which this ended child ends the try of its parent. A complete child still fails that
    /// try if its outputs are too large, or one of its items has failed.
    fn report(&self, state: RequestState, at: Timestamp, is_v5: bool) -> TryReport {
        let outputs = self.outputs(is_v5);
        let too_large = outputs.is_none();
        let job_data = outputs.unwrap_or_default();
        let (end, error) = match state {
            RequestState::Stopped => (TryEnd::Stopped, Arc::default()),
            RequestState::Complete if too_large => (
                TryEnd::Failed,
                format!("the outputs of its steps have more than {JOB_DATA_BYTES_MAX} bytes").into(),
            ),
            RequestState::Complete if !self.has_failed_item() => (TryEnd::Complete, Arc::default()),
            _ => (TryEnd::Failed, self.error()),
        };
        TryReport { job_data, ..TryReport::without_output(end, error, self.progress.created_at, at) }
    }

    /// Collects the outputs that this child passes to the steps after its parent job; `None` if they are too large.
    /// Those of an `each` are lists in the order of its items.
    fn outputs(&self, is_v5: bool) -> Option<JsonMap> {
        // Only a child that runs a step of its parent's file has a `base`.
        let Some(frame) = self.policy.frame.as_ref().filter(|frame| frame.base.is_some()) else {
            return Some(JsonMap::new());
        };
        let output_keys =
            |step: &Step| step.outputs.iter().map(|output| step.output_key(output)).collect::<Vec<_>>();

        let mut outputs = BTreeMap::new();
        let mut bytes = 0;

        // Job 0 is the `noop` before the steps.
        for (place, step) in (1..).map(JobPlace).zip(&frame.steps) {
            for key in step.with_inner().flat_map(output_keys).filter(|key| !frame.private.contains(key)) {
                let value = match &frame.shape {
                    FrameShape::Each { .. } if key == step.output_key(STATE) => None,
                    FrameShape::Each { items, .. } => Some(self.list_of(&key, items.len())?),
                    // No report has ended a step that was stopped while it waited for a decision or a retry.
                    _ if is_v5
                        && self.job_at(place).phase == JobPhase::Stopped
                        && key == step.output_key(STATE) =>
                    {
                        Some(JsonText::string("STOPPED"))
                    }
                    _ => self.job_at(place).data.get(&key).cloned(),
                };
                if let Some(value) = value {
                    bytes += key.len() + value.as_str().len();
                    outputs.insert(key, value);
                }
                if bytes > JOB_DATA_BYTES_MAX {
                    return None;
                }
            }
        }
        Some(outputs)
    }

    /// Returns one output of all items as a JSON list, with null for a missing one; `None` if the list is too large.
    fn list_of(&self, key: &str, items: usize) -> Option<JsonText> {
        // Job 0 is the `noop` before the items.
        let values: Vec<&str> = self
            .jobs
            .iter()
            .skip(1)
            .take(items)
            .map(|job| job.data.get(key).map_or("null", JsonText::as_str))
            .collect();
        let fits = values.iter().map(|value| value.len() + 1).sum::<usize>() <= JOB_DATA_BYTES_MAX;
        if !fits {
            return None;
        }
        let list = format!("[{}]", values.join(","));
        JsonText::try_from(Arc::from(list)).ok()
    }
}

impl LiveRequests {
    /// The live children of a request.
    pub fn children(&self, parent: RequestId) -> impl Iterator<Item = &LiveRequest> {
        let children = self.indexes.children.range((parent, RequestId([0; 12]))..);
        children.take_while(move |(id, _)| *id == parent).filter_map(|(_, child)| self.get(child))
    }

    /// The size of the live descendants of a root, and of the outputs of all its steps.
    pub(crate) fn family_bytes(&self, root: RequestId) -> u64 {
        self.indexes.family_bytes.get(&root).copied().unwrap_or(0)
    }

    /// The live member of a family that has a job.
    pub fn holder(&self, root: RequestId, job: JobId) -> Option<&LiveRequest> {
        self.family(root).find(|live| live.chain().place(job).is_some())
    }

    /// A request and its live descendants, each before its children.
    pub fn family(&self, request: RequestId) -> impl Iterator<Item = &LiveRequest> {
        let mut stack: Vec<&LiveRequest> = self.get(&request).into_iter().collect();
        std::iter::from_fn(move || {
            let live = stack.pop()?;
            stack.extend(self.children(live.id()));
            Some(live)
        })
    }
}

/// Creates the child request of a running try, and delegates the try to it. The child inherits the user, priority and
/// project of its parent, and also a stop or a pause.
pub(crate) fn start_child(state: &State, at: Timestamp, start: &StartChild) -> RequestDecision {
    let StartChild { id, child: CreateWithTerms { create, policy, data } } = start;
    let (live, job) = handle::find_try(state, id)?;
    let phase = live.job_at(job).phase;
    let is_running = matches!(phase, JobPhase::Running { .. });
    let mut may_start = is_running;
    mutant!("child-started-twice", may_start |= matches!(phase, JobPhase::Delegated { .. }));
    if !may_start || !is_child(&live.chain().job(job).job_type) {
        sometimes!("a child is started for a try that has one, or has ended");
        return Err(Rejection::TryOver { job: id.job, try_no: id.try_no });
    }
    handle::check_policy(create, policy, data)?;
    handle::check_unused(state, create.id)?;

    let root = handle::find(state, live.root())?;
    let first_job_number = root.total_jobs() + root.control.jobs_below;
    let jobs = u32::try_from(create.chain.len()).expect("a chain is bounded");
    let depth = live.policy.parent.map_or(0, |parent| parent.depth) + 1;
    let too_many = |what: &str, count_max: u32| {
        Err(Rejection::TooMany { what: what.to_owned(), count_max: count_max.into() })
    };
    if depth > CHILD_DEPTH_MAX {
        return too_many("levels of groups, lists and requests", CHILD_DEPTH_MAX);
    }
    if first_job_number + jobs > FAMILY_JOBS_MAX {
        return too_many("jobs in a request and its children", FAMILY_JOBS_MAX);
    }

    let parent =
        Parent { request: id.request, job, job_id: id.job, try_no: id.try_no, root: root.id(), depth };
    let request = Arc::new(CreateRequest {
        user: live.created.user.clone(),
        chain: create.chain.numbered_from(first_job_number),
        specs: live.created.specs,
        trace_parent: live.created.trace_parent,
        ..(**create).clone()
    });
    let priority = policy.priority.or(live.policy.priority);
    let policy = Arc::new(RequestPolicy {
        parent: Some(parent),
        priority,
        origin: live.policy.origin.clone(),
        project: live.policy.project.clone().or_else(|| policy.project.clone()),
        ..(**policy).clone()
    });

    let mut draft = RequestDraft::of_report(state, at, id.incarnation);
    if is_running {
        draft.record(WorkflowEvent::TryDelegated { request: id.request, job });
    }
    draft.record(WorkflowEvent::FamilyGrew { request: parent.root, jobs });
    draft.create(request, policy, data.clone());

    if live.progress.stopped_at.is_some() || live.is_stopped_before_finally(job) {
        sometimes!("a child starts after a stop of its parent");
        let force = false;
        draft.stop(create.id, force);
    } else {
        if let Some(pause) = &live.control.paused {
            draft.pause(create.id, &pause.by);
        }
        draft.begin(create.id);
        draft.advance_request(id.request);
    }
    Ok((CommandOutput::Done, draft.into_events()))
}

impl RequestDraft<'_> {
    /// Ends a request that has no job left to run, and the try of its parent.
    pub(super) fn end_as(&mut self, request: RequestId, state: RequestState) {
        // Read these first, because `RequestEnded` removes the live request.
        let live = self.request(request);
        let is_v5 = self.machines.allows(versions::V5);
        let outcome_for_parent = live
            .policy
            .parent
            .map(|parent| (parent, live.report(state, self.at, is_v5), live.is_rejected(is_v5)));
        let is_child = outcome_for_parent.is_some();
        let step_error = live.control.error.clone();
        let error = match state {
            RequestState::Failed if is_v5 => Some(live.error()),
            RequestState::Stopped => {
                live.control.superseded_by.map(|newer| format!("superseded by {newer}").into())
            }
            _ => None,
        };
        let deadline = if is_v5 { live.control.timed_out_at.or(live.deadline()) } else { None };
        self.record(WorkflowEvent::RequestEnded { request, state, at: self.at, is_child, error });

        let Some((Parent { request: parent, job, try_no, .. }, report, is_rejected)) = outcome_for_parent
        else {
            return;
        };
        // A pause may hold back `finally` only until the timeout.
        if let Some(until) = deadline
            && self.request(parent).holds_back_finally(job)
        {
            self.record(WorkflowEvent::PauseLimited { request: parent, until });
        }
        let is_rejected = is_rejected && report.end == TryEnd::Failed;
        if is_rejected {
            self.record(WorkflowEvent::ChildRejected { request: parent, job });
        }
        let repeats_error = step_error.as_ref() == Some(&report.error);
        let cause = Cause::Child { is_rejected, repeats_error };
        self.end_try(parent, job, try_no, EndOfTry { report, cause });
        self.advance_request(parent);
    }

    /// The ids of a request's live children.
    pub(crate) fn children(&self, request: RequestId) -> Vec<RequestId> {
        self.live.children(request).map(LiveRequest::id).collect()
    }
}
