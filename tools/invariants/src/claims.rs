//! Tries according to the log, for the invariants about them.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    ids::{Epoch, Incarnation, JobId, RequestId, TryNo},
    requests::{
        build::chain::{JobPlace, JobSpec},
        command::{CreateRequest, TryEnd},
        event::{AfterTry, EndedTry, WorkflowEvent},
        placement::hosts::{Host, HostOf},
        policy::RequestPolicy,
        steps::FrameShape,
    },
};

/// Identifies a try under any owner.
pub type Try = (RequestId, JobId, TryNo);

/// A try that was recorded as running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The node that has to run it: the owner of its request, or its host.
    pub owner: Incarnation,
    /// The epoch of that owner or host.
    pub epoch: Epoch,
    /// The index of the claim.
    pub index: u64,
    /// Whether its host has yet to accept it.
    pub is_offered: bool,
    /// The index of its end.
    pub ended: Option<u64>,
}

/// All requests and claims so far, recorded without the rules of the model.
#[derive(Default)]
pub struct Claims {
    requests: BTreeMap<RequestId, TrackedRequest>,
    tries: BTreeMap<Try, Claim>,
}

struct TrackedRequest {
    created: Arc<CreateRequest>,
    policy: Arc<RequestPolicy>,
    owner: Option<Incarnation>,
    epoch: Epoch,
    /// The hosts for the next tries of placed jobs.
    hosts: BTreeMap<JobPlace, Host>,
}

impl Claims {
    /// Updates the tracked requests, hosts and claims with an event of the log entry at `index`. Fails if the event
    /// ends or starts a try a second time.
    pub fn record(&mut self, index: u64, event: &WorkflowEvent) -> Result<(), String> {
        match event {
            WorkflowEvent::RequestCreated { request, policy, .. } => {
                let created = Arc::clone(request);
                let policy = Arc::clone(policy);
                self.requests.insert(
                    request.id,
                    TrackedRequest { created, policy, owner: None, epoch: Epoch(0), hosts: BTreeMap::new() },
                );
            }
            WorkflowEvent::RequestOwned { request, owner, .. } => {
                if let Some(known) = self.requests.get_mut(request) {
                    known.owner = Some(*owner);
                    known.epoch.0 += 1;
                }
            }
            WorkflowEvent::TryStarted { request, job, try_no, .. } => {
                let name = self.name(*request, *job, *try_no);
                let Some(claim) = self.new_claim(*request, *job, index) else { return Ok(()) };
                if let Some(known) = self.tries.insert(name, claim) {
                    return Err(format!("index {index} claims {name:?}, which has been claimed: {known:?}"));
                }
            }
            WorkflowEvent::TryEnded(ended) => {
                let name = self.name(ended.request, ended.job, ended.try_no);
                // A noop ends without a claim.
                let claim = self.new_claim(ended.request, ended.job, index);
                self.set_host(ended.request, ended.job, None);
                match (self.tries.get_mut(&name), claim) {
                    (Some(known), _) => {
                        if let Some(before) = known.ended.replace(index) {
                            return Err(format!(
                                "{name:?} has ended at index {before}, and again at {index}"
                            ));
                        }
                    }
                    (None, Some(claim)) => {
                        self.tries.insert(name, Claim { ended: Some(index), ..claim });
                    }
                    (None, None) => {}
                }
            }
            WorkflowEvent::HostChanged { request, of: HostOf::Job(job), host } => {
                self.set_host(*request, *job, *host);
                // A try that has not ended follows the job to its new host.
                let newest = self.newest_try(*request, *job).map(|(job, try_no)| (*request, job, try_no));
                if let Some(name) = newest
                    && let Some(running) = self.tries.get_mut(&name)
                    && running.ended.is_none()
                {
                    running.owner = host.map_or(running.owner, |host| host.incarnation);
                    running.is_offered = host.is_some_and(|host| host.has_open_offer());
                }
            }
            WorkflowEvent::JobWithdrawn { request, job } => self.set_host(*request, *job, None),
            WorkflowEvent::SequenceFailed { request, sequence } => {
                // The jobs of the failed sequence lose their hosts.
                if let Some(TrackedRequest { created, hosts, .. }) = self.requests.get_mut(request) {
                    hosts.retain(|job, _| {
                        !created.chain.encloses(*sequence, created.chain.job(*job).sequence)
                    });
                }
            }
            WorkflowEvent::RequestSuspended { .. }
            | WorkflowEvent::HostChanged { .. }
            | WorkflowEvent::PauseLimited { .. }
            | WorkflowEvent::FailureNoted { .. }
            | WorkflowEvent::RequestDue { .. }
            | WorkflowEvent::RequestAdmitted { .. }
            | WorkflowEvent::RequestClosing { .. }
            | WorkflowEvent::RequestSuperseded { .. }
            | WorkflowEvent::TryDelegated { .. }
            | WorkflowEvent::FamilyGrew { .. }
            | WorkflowEvent::ChildRejected { .. }
            | WorkflowEvent::JobReady { .. }
            | WorkflowEvent::ExpansionsAdmitted { .. }
            | WorkflowEvent::ParallelClosed { .. }
            | WorkflowEvent::SequenceReset { .. }
            | WorkflowEvent::RequestStopped { .. }
            | WorkflowEvent::RequestPaused { .. }
            | WorkflowEvent::RequestResumed { .. }
            | WorkflowEvent::RequestTimedOut { .. }
            | WorkflowEvent::TryOverdue { .. }
            | WorkflowEvent::ApprovalDecided { .. }
            | WorkflowEvent::RequestEnded { .. } => {}
        }
        Ok(())
    }

    pub fn of(&self, name: &Try) -> Option<&Claim> {
        self.tries.get(name)
    }

    /// A job with its newest try, if any was claimed.
    pub fn newest_try(&self, request: RequestId, job: JobPlace) -> Option<(JobId, TryNo)> {
        let id = self.spec(request, job).id;
        let of_job = (request, id, TryNo(0))..=(request, id, TryNo(u32::MAX));
        self.tries.range(of_job).next_back().map(|((.., try_no), _)| (id, *try_no))
    }

    /// The job at a place of a request's chain.
    pub fn spec(&self, request: RequestId, job: JobPlace) -> &JobSpec {
        self.requests[&request].created.chain.job(job)
    }

    /// The command that created the request.
    pub fn created(&self, request: RequestId) -> &CreateRequest {
        &self.requests[&request].created
    }

    /// The parts of a request that Spin Cycle does not have.
    pub fn policy(&self, request: RequestId) -> &RequestPolicy {
        &self.requests[&request].policy
    }

    /// The jobs that are complete from the start, in a retry of another request.
    pub fn kept(&self, request: RequestId) -> impl Iterator<Item = JobPlace> + '_ {
        kept(self.policy(request))
    }

    /// Returns how a job has really ended. Some steps count as complete although they have failed: one with
    /// `continue_on_error`, one of `finally`, and the group of all steps before `finally`.
    pub fn real_end(&self, ended: &EndedTry) -> AfterTry {
        let Some(frame) = &self.policy(ended.request).frame else { return ended.then };
        if ended.then != AfterTry::Complete {
            return ended.then;
        }
        let Some(step) = frame.step(ended.job) else { return ended.then };
        let is_group_before_finally = frame.shape == FrameShape::Guarded && ended.job == JobPlace(1);
        let may_fail =
            is_group_before_finally || step.continue_on_error || frame.shape == FrameShape::Finally;
        match ended.report.end {
            TryEnd::Stopped if is_group_before_finally => AfterTry::Stopped,
            TryEnd::Failed | TryEnd::Unknown | TryEnd::KilledStopping if may_fail => AfterTry::Failed,
            _ => ended.then,
        }
    }

    /// The name of a try at a place of a request's chain.
    pub fn name(&self, request: RequestId, job: JobPlace, try_no: TryNo) -> Try {
        (request, self.spec(request, job).id, try_no)
    }

    /// The host on which the next try of a placed job starts.
    pub fn host(&self, request: RequestId, job: JobPlace) -> Option<Host> {
        self.requests.get(&request)?.hosts.get(&job).copied()
    }

    fn set_host(&mut self, request: RequestId, job: JobPlace, host: Option<Host>) {
        if let Some(known) = self.requests.get_mut(&request) {
            match host {
                Some(host) => known.hosts.insert(job, host),
                None => known.hosts.remove(&job),
            };
        }
    }

    /// Returns the claim of a try that starts at `index`. `None` if the request has no owner, or a placed job no host.
    fn new_claim(&self, request: RequestId, job: JobPlace, index: u64) -> Option<Claim> {
        let known = self.requests.get(&request)?;
        let is_placed = known.policy.part(job).is_some();
        if is_placed {
            let host @ Host { incarnation, epoch, .. } = self.host(request, job)?;
            return Some(Claim {
                owner: incarnation,
                epoch,
                index,
                is_offered: host.has_open_offer(),
                ended: None,
            });
        }
        Some(Claim { owner: known.owner?, epoch: known.epoch, index, is_offered: false, ended: None })
    }
}

/// The jobs that are complete from the start under this policy.
pub fn kept(policy: &RequestPolicy) -> impl Iterator<Item = JobPlace> + '_ {
    policy.retry_of.iter().flat_map(|retry_of| retry_of.kept.iter().copied())
}
