//! The lines of a timeline about requests and their jobs.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::JobPlace,
        command::{CreateRequest, TryEnd},
        event::{AfterTry, EndedTry, WorkflowEvent},
        placement::hosts::HostOf,
    },
};

use super::{Line, Topic, because};
use crate::{ledger::Committed, processes::Process};

/// All requests so far. Processes may outlive their request in the state.
#[derive(Default)]
pub(super) struct RequestNames(BTreeMap<RequestId, KnownRequest>);

struct KnownRequest {
    created: Arc<CreateRequest>,
    /// Its id, those of its ancestors, and the type of its root.
    subjects: Vec<String>,
}

impl RequestNames {
    /// Describes an event of a request, and remembers each new request for later lines. Returns `None` for events
    /// that the timeline leaves out, such as those of no-op jobs.
    pub(super) fn of_event(&mut self, event: &WorkflowEvent, committed: &Committed) -> Option<Line> {
        let request = event.request();
        if let WorkflowEvent::RequestCreated { request: created, policy, .. } = event {
            let parent = policy.parent.map(|parent| parent.request);
            return Some(self.add(created, parent));
        }
        let job = |place: &JobPlace| self.job(request, *place);
        let news = match event {
            WorkflowEvent::RequestOwned { owner, .. } => format!("is owned by node {}", owner.node),
            WorkflowEvent::RequestSuspended { .. } => "has no owner".to_owned(),
            WorkflowEvent::JobReady { job: place, .. } => format!("lets {} wait to start", job(place)?),
            WorkflowEvent::TryStarted { job: place, try_no, .. } => {
                format!("claims try {try_no} of {}", job(place)?)
            }
            WorkflowEvent::TryEnded(ended) => {
                format!(
                    "records that try {} of {} {}",
                    ended.try_no,
                    job(&ended.job)?,
                    of_end(ended, committed)
                )
            }
            WorkflowEvent::HostChanged { of: HostOf::Job(place), host: Some(host), .. } => {
                let verb = if host.has_open_offer() { "offers" } else { "gives" };
                format!("{verb} {} to node {}", job(place)?, host.incarnation.node)
            }
            WorkflowEvent::HostChanged { of: HostOf::Workspace, host, .. } => match host {
                Some(host) => format!("has its workspace on node {}", host.incarnation.node),
                None => "has no workspace any more".to_owned(),
            },
            WorkflowEvent::SequenceFailed { .. } => "has a failed sequence, which it will retry".to_owned(),
            WorkflowEvent::SequenceReset { .. } => "begins a failed sequence again".to_owned(),
            WorkflowEvent::JobWithdrawn { job: place, .. } => format!("withdraws {}", job(place)?),
            WorkflowEvent::RequestStopped { .. } => "is being stopped".to_owned(),
            WorkflowEvent::RequestClosing { .. } => "is being stopped, except for its `finally`".to_owned(),
            WorkflowEvent::RequestPaused { .. } => "is paused".to_owned(),
            WorkflowEvent::RequestResumed { .. } => "is resumed".to_owned(),
            WorkflowEvent::RequestTimedOut { .. } => "times out".to_owned(),
            WorkflowEvent::RequestAdmitted { .. } => "gets a place in its limit".to_owned(),
            WorkflowEvent::RequestSuperseded { by, .. } => format!("is superseded by request {by}"),
            WorkflowEvent::TryOverdue { job: place, .. } => format!("records a timeout of {}", job(place)?),
            WorkflowEvent::ApprovalDecided { job: place, decision, .. } => {
                let verdict = if decision.approved { "an approval" } else { "a rejection" };
                format!("gets {verdict} of {}", job(place)?)
            }
            WorkflowEvent::RequestEnded { state, error, .. } => {
                format!("ends as {state:?}{}", because(error.as_deref().unwrap_or_default()))
            }
            _ => return None,
        };
        Some(self.line(request, format!("request {request} {news}")))
    }

    pub(super) fn of_process(&self, process: &Process, news: &str) -> Line {
        let key = process.key;
        let place = self.0.get(&key.request).and_then(|known| known.created.chain.place(key.job));
        let job = place.and_then(|place| self.job(key.request, place)).unwrap_or_else(|| key.job.to_string());
        let text = format!(
            "the process of try {} of {job} in request {} {news} on node {}",
            key.try_no, key.request, process.node
        );
        self.line(key.request, text)
    }

    /// Remembers a new request, and returns the line about its creation. The subjects of its lines are the type of its
    /// root request, the ids of its ancestors, and its own id.
    fn add(&mut self, created: &Arc<CreateRequest>, parent: Option<RequestId>) -> Line {
        let id = created.id;
        let inherited = parent.and_then(|parent| self.0.get(&parent)).map(|parent| parent.subjects.clone());
        let mut subjects = inherited.unwrap_or_else(|| vec![format!("type {}", created.request_type)]);
        subjects.push(id.to_string());
        self.0.insert(id, KnownRequest { created: Arc::clone(created), subjects });
        let origin = parent.map(|parent| format!(", as a child of request {parent}")).unwrap_or_default();
        self.line(id, format!("request {id} of the type {} is created{origin}", created.request_type))
    }

    /// The name and the id of a job. `None` for the jobs that only hold a graph together.
    fn job(&self, request: RequestId, place: JobPlace) -> Option<String> {
        let job = self.0.get(&request)?.created.chain.job(place);
        (&*job.job_type != "noop").then(|| format!("`{}` ({})", job.name, job.id))
    }

    fn line(&self, request: RequestId, text: String) -> Line {
        let subjects = self.0.get(&request).map(|known| known.subjects.clone());
        Line::new(Topic::Object, subjects.unwrap_or_else(|| vec![request.to_string()]), text)
    }
}

/// Describes how a try has ended and what its job does next, as the end of a sentence whose subject is that try.
fn of_end(ended: &EndedTry, committed: &Committed) -> String {
    let end = match ended.report.end {
        TryEnd::Complete if ended.report.skipped => return "is skipped".to_owned(),
        TryEnd::Complete if ended.then == AfterTry::Complete => return "is complete".to_owned(),
        TryEnd::Complete => "completed",
        TryEnd::Failed => "failed",
        TryEnd::Unknown => "has an unknown end",
        TryEnd::Stopped | TryEnd::StoppedItself => "stopped",
        TryEnd::KilledStopping => "was killed after a stop",
        TryEnd::CutOff => "was killed at the end of its lease",
    };
    let then = match ended.then {
        AfterTry::Complete => "counts as complete".to_owned(),
        AfterTry::Failed => "has failed for good".to_owned(),
        AfterTry::Stopped => "is stopped".to_owned(),
        AfterTry::RetryAt(at) => format!("is retried in {:.1?}", at.since(committed.after.log_time())),
        AfterTry::RetryNow => "is retried at once".to_owned(),
        AfterTry::Resumed | AfterTry::RunAgain => "runs again without using a retry".to_owned(),
    };
    format!("{end}, and the job {then}{}", because(&ended.report.error))
}
