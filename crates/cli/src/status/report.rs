//! The report of `capstan status`, which is also its JSON.

use capstan_client::{
    CallError,
    attention::Attention,
    cluster::ClusterWait,
    cluster::LrpSummary,
    spin_cycle::{State, UtcTime},
};
use serde::Serialize;

use super::{
    items::{approval, failed_release, failure, finding, missed, mixed, paused, process, update},
    read::{Responses, UnfinishedRequests},
};
use crate::cluster::doctor::DoctorReport;

/// The report of `capstan status`. A count is `None` if its part is in `unchecked`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) cluster: Option<Machines>,
    pub(super) processes: Option<Processes>,
    pub(super) requests: Option<Requests>,
    /// In the order of [`Part`].
    pub(super) attention: Vec<Item>,
    /// The operations that continue by themselves.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) waits: Vec<ClusterWait>,
    /// The parts that have more than the report counts or lists.
    pub(super) truncated: Vec<Part>,
    pub(super) unchecked: Vec<UncheckedPart>,
}

/// A section of the status report, with its own API call. The most urgent comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Part {
    Cluster,
    Approvals,
    Updates,
    Processes,
    FailedRequests,
    Triggers,
    Requests,
}

/// The counts of servers and workers in the status report.
#[derive(Debug, Serialize)]
pub(super) struct Machines {
    pub(super) servers: usize,
    pub(super) responding: usize,
    pub(super) workers: u64,
}

/// The counts of long-running processes and their instances in the status report.
#[derive(Debug, Serialize)]
pub(super) struct Processes {
    pub(super) count: usize,
    pub(super) instances_wanted: u64,
    pub(super) instances_running: u64,
}

/// The counts of unfinished requests in the status report.
#[derive(Debug, Serialize)]
pub(super) struct Requests {
    pub(super) running: usize,
    /// Pending or suspended.
    pub(super) waiting: usize,
    /// The types of the running ones, each once, the newest first.
    pub(super) types: Vec<String>,
}

/// A problem in the status report that needs a person, with the next step.
#[derive(Debug, Serialize)]
pub(super) struct Item {
    pub(super) part: Part,
    pub(super) problem: String,
    pub(super) next: String,
    /// The problems that follow from this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) consequences: Vec<String>,
}

/// A part of the report that could not be read, with the reason and the next step.
#[derive(Debug, Serialize)]
pub(super) struct UncheckedPart {
    pub(super) part: Part,
    pub(super) reason: String,
    pub(super) next: String,
}

impl Report {
    /// Builds the report from the responses, and lists each part whose call has failed as unchecked. Fails if every
    /// call has failed.
    pub(super) fn of(responses: Responses, now: UtcTime) -> Result<Self, CallError> {
        let Responses { cluster, processes, updates, requests, approvals, failures, triggers, stacks } =
            responses;
        let has_other_response = cluster.is_ok()
            || processes.is_ok()
            || updates.is_ok()
            || approvals.is_ok()
            || failures.is_ok()
            || triggers.is_ok();
        let requests = match requests {
            Err(error) if !has_other_response => return Err(error),
            requests => requests,
        };

        let mut report = Self::default();
        let cluster = report.ok_or_mark_unchecked(Part::Cluster, cluster);
        let approvals = report.ok_or_mark_unchecked(Part::Approvals, approvals).unwrap_or_default();
        let updates = report.ok_or_mark_unchecked(Part::Updates, updates);
        // Updates and stacks share a part, which must be listed as unchecked only once.
        let stacks =
            if updates.is_some() { report.ok_or_mark_unchecked(Part::Updates, stacks) } else { stacks.ok() };
        let stacks = stacks.unwrap_or_default();
        let updates = updates.unwrap_or_default();
        let processes = report.ok_or_mark_unchecked(Part::Processes, processes);
        let failures = report.ok_or_mark_unchecked(Part::FailedRequests, failures);
        let triggers = report
            .ok_or_mark_unchecked(Part::Triggers, triggers)
            .map(|list| list.triggers)
            .unwrap_or_default();
        let requests = report.ok_or_mark_unchecked(Part::Requests, requests);

        let has_more_by_part = [
            (Part::Approvals, approvals.next.is_some()),
            (Part::Updates, updates.has_more),
            (Part::FailedRequests, failures.as_ref().is_some_and(|failures| failures.has_more)),
            (Part::Requests, requests.as_ref().is_some_and(|requests| requests.has_more)),
        ];
        report.truncated =
            has_more_by_part.into_iter().filter_map(|(part, has_more)| has_more.then_some(part)).collect();
        report.cluster = cluster.as_ref().map(Machines::of);
        report.processes = processes.as_deref().map(Processes::of);
        report.requests = requests.as_ref().map(Requests::of);

        report.waits = cluster.as_ref().map(DoctorReport::waits).unwrap_or_default();
        let findings = cluster.map(|cluster| cluster.findings).unwrap_or_default();
        let attention = Attention::of(findings, updates.updates, processes.unwrap_or_default(), triggers);
        report.attention.extend(attention.findings.iter().map(finding));
        report.attention.extend(approvals.approvals.iter().map(|awaited| approval(awaited, now)));
        report.attention.extend(stacks.iter().filter_map(|stack| mixed(stack, now)));
        report.attention.extend(stacks.iter().filter_map(|stack| failed_release(stack, &attention, now)));
        report.attention.extend(attention.updates.iter().map(|(open, _)| update(open, &stacks, now)));
        report.attention.extend(attention.processes.iter().map(|lrp| process(lrp, &stacks)));
        let failed = failures.iter().flat_map(|failures| &failures.requests);
        report.attention.extend(failed.map(|request| failure(request, now)));
        let stalled =
            attention.triggers.iter().filter_map(|entry| paused(entry, now).or_else(|| missed(entry, now)));
        report.attention.extend(stalled);
        Ok(report)
    }

    pub(super) fn is_healthy(&self) -> bool {
        // A truncated list may hide a problem, unless it only lists unfinished requests.
        let hides_problems = self.truncated.iter().any(|part| *part != Part::Requests);
        self.attention.is_empty() && self.unchecked.is_empty() && !hides_problems
    }

    /// Returns the value of a successful `response`. After an error, it records `part` as unchecked and returns `None`.
    fn ok_or_mark_unchecked<T>(&mut self, part: Part, response: Result<T, CallError>) -> Option<T> {
        if let Err(error) = &response {
            self.unchecked.push(UncheckedPart::of(part, error));
        }
        response.ok()
    }
}

impl UncheckedPart {
    /// Describes why `part` could not be checked. Common errors get a short, fixed reason, so that several parts can
    /// share it.
    fn of(part: Part, error: &CallError) -> Self {
        let message = error.to_string();
        let (reason, next) = match error {
            CallError::Refused { status: 401, .. } => ("this needs a valid token", "capstan login --help"),
            CallError::Refused { status: 403, .. } => {
                ("the token may not read this", "use a token with the role reader")
            }
            CallError::Refused { status: 404, .. } => {
                ("the node runs an older release", "install this version of capstan on all nodes")
            }
            CallError::Timeout { .. } | CallError::Refused { status: 503, .. } => {
                ("the cluster did not respond in time", "capstan cluster status")
            }
            _ => (message.as_str(), error.next_step()),
        };
        Self { part, reason: reason.to_owned(), next: next.to_owned() }
    }
}

impl Machines {
    fn of(cluster: &DoctorReport) -> Self {
        let (servers, workers) = cluster.machines();
        let responding = cluster.responding();
        Self { servers: servers.max(responding), responding, workers }
    }
}

impl Processes {
    fn of(lrps: &[LrpSummary]) -> Self {
        Self {
            count: lrps.len(),
            instances_wanted: lrps.iter().map(|lrp| u64::from(lrp.wanted)).sum(),
            instances_running: lrps.iter().map(|lrp| u64::from(lrp.running)).sum(),
        }
    }
}

impl Requests {
    fn of(unfinished: &UnfinishedRequests) -> Self {
        let mut running = 0;
        let mut types = Vec::new();
        for (kind, _) in unfinished.requests.iter().filter(|(_, state)| *state == State::Running) {
            running += 1;
            if !types.contains(kind) {
                types.push(kind.clone());
            }
        }
        Self { running, waiting: unfinished.requests.len() - running, types }
    }
}
