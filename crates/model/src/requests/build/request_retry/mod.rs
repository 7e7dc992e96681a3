//! Plans the retry of a finished request: a new request that keeps the complete jobs and runs the rest.
//!
//! With the same args, the chain is the old one. With other args, the graph is built again from the current
//! specs, and must contain each complete job: at the same place, with the same type and args. So the retry
//! keeps only jobs that the new request would have run in the same way. Each approval then needs a new
//! decision. `child` continues the child requests of steps.

mod approvals;
mod child;
mod matching;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use self::matching::{ChainMatch, Mismatch};
use super::{
    chain::{JobPlace, ValidChain},
    graph::BuiltRequest,
};
use crate::{
    ids::RequestId,
    machine::{command::Command, state::State, versions},
    requests::{
        archive_rows::FinishedDataRow,
        command::{CreateRequest, CreateWithTerms, RequestArg},
        job::{JobState, Mark},
        json::JsonMap,
        policy::{InvalidTerms, JobData, RequestPolicy, RetryOf, StepEnds},
        request::RequestState,
        spec_store::SpecsId,
        steps::{FrameShape, Workspace},
        triggers::TriggerOrigin,
        view::RequestDetail,
    },
};

/// A finished request, as the archive has it.
#[derive(Debug, Clone)]
pub struct ArchivedRequest {
    /// Its args, chain, and the results of its jobs.
    pub detail: RequestDetail,
    /// The parts that Spin Cycle does not have.
    pub policy: Arc<RequestPolicy>,
    pub data: FinishedDataRow,
    /// By the job of each complete step.
    pub ends: BTreeMap<JobPlace, StepEnds>,
}

/// The retry of a finished request, without its id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestRetry {
    request_type: Arc<str>,
    /// As they are recorded.
    pub args: Vec<RequestArg>,
    pub chain: ValidChain,
    /// Its policy, which also names the kept jobs.
    pub policy: RequestPolicy,
    data: JobData,
    /// The specs from which its graph was built again; `None` for the old chain, which does not depend on
    /// specs.
    specs: Option<SpecsId>,
}

/// The reason why a request cannot be retried, and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RetryRefusal {
    /// Every job is complete.
    #[error("request {0} is complete: no job is left to run; start a new request")]
    Complete(RequestId),
    /// Its job data exceeded the bound, and was not kept.
    #[error(
        "the jobs of request {request} had at least {bytes} bytes of job data, more than is kept of a finished request; start a new request"
    )]
    DataTooLarge {
        request: RequestId,
        /// See [`FinishedDataRow::TooLarge`].
        bytes: u64,
    },
    /// The request has no such arg.
    #[error("request type {request_type} has no arg '{arg}'; its args are: {}", known.join(", "))]
    UnknownArg {
        request_type: Arc<str>,
        arg: Arc<str>,
        /// The args it has.
        known: Vec<Arc<str>>,
    },
    /// Only jobs that are complete use the changed args.
    #[error("no job that is left to run uses {}: leave it out, or start a new request", args.join(", "))]
    NoUse { args: Vec<Arc<str>> },
    /// A complete job would differ.
    #[error("job {job} is complete, but {mismatch}, so it cannot be kept; start a new request")]
    Other {
        /// From the request inwards.
        job: String,
        mismatch: Mismatch,
    },
    /// A complete job follows an approval that would need a new decision.
    #[error(
        "job {job} is complete, and follows approval {approval}, which new args require again, so it cannot be kept; start a new request"
    )]
    Approved {
        /// From the request inwards.
        job: String,
        /// From the request inwards.
        approval: String,
    },
    /// The kept jobs do not fit the new graph.
    #[error("the complete jobs do not fit the new request: {0}; start a new request")]
    Unfit(#[from] InvalidTerms),
    /// Every step gets all args, so none that is complete could be kept.
    #[error(
        "request {0} is in the steps format, where every step gets all args; start a new request with the new ones"
    )]
    ArgsOfSteps(RequestId),
}

impl ArchivedRequest {
    /// Returns the args with which a retry builds its graph: those that the original caller gave, overridden by
    /// `given`.
    pub fn args_with(&self, given: &JsonMap) -> JsonMap {
        let mut args: JsonMap = self
            .detail
            .created
            .args
            .iter()
            .filter(|arg| arg.given)
            .map(|arg| (arg.name.clone(), arg.value.clone()))
            .collect();
        args.extend(given.iter().map(|(name, value)| (name.clone(), value.clone())));
        args
    }

    /// Whether it already has these args. Then [`Self::retry`] applies.
    pub fn has_args(&self, given: &JsonMap) -> bool {
        let args = &self.detail.created.args;
        given.iter().all(|(name, value)| args.iter().any(|arg| arg.name == *name && arg.value == *value))
    }

    /// A retry with the old chain; approvals stay valid. Fails if nothing is left to run, or the job data was
    /// not kept.
    pub fn retry(&self) -> Result<RequestRetry, RetryRefusal> {
        let kept = self.complete_jobs()?;
        let data = self.kept_data()?;
        let CreateRequest { request_type, args, chain, .. } = &*self.detail.created;
        let request_type = request_type.clone();
        let args = args.clone();
        let chain = chain.clone();
        let same_places: BTreeMap<JobPlace, JobPlace> = kept.into_iter().map(|job| (job, job)).collect();
        let retry_of = Some(self.retry_of(&same_places));
        let policy = RequestPolicy {
            retry_of,
            parent: None,
            not_before: None,
            origin: self.origin(),
            ..(*self.policy).clone()
        };
        policy.check(&chain)?;
        // A step that runs again must not see its own earlier outputs.
        let data_of_kept_jobs = || {
            JobData::new(
                data.iter().filter(|(job, _)| policy.keeps(*job)).map(|(job, map)| (job, map.clone())),
            )
        };
        let data = if policy.frame.is_some() { data_of_kept_jobs() } else { data.clone() };
        Ok(RequestRetry { request_type, args, chain, policy, data, specs: None })
    }

    /// A retry with a graph that was built again with [`Self::args_with`]; approvals need new decisions.
    /// Fails if a complete job is missing in it or follows an approval, or if the args change nothing.
    pub fn retry_with(&self, built: BuiltRequest, given: &JsonMap) -> Result<RequestRetry, RetryRefusal> {
        let complete = self.complete_jobs()?;
        let data = self.kept_data()?;
        if self.policy.frame.is_some() || built.policy.frame.is_some() {
            return Err(RetryRefusal::ArgsOfSteps(self.detail.summary.id));
        }
        let is_known = |name: &Arc<str>| built.args.iter().any(|arg| arg.name == *name);
        if let Some(arg) = given.keys().find(|name| !is_known(name)) {
            let known = built.args.iter().map(|arg| arg.name.clone()).collect();
            return Err(RetryRefusal::UnknownArg {
                request_type: built.request_type,
                arg: arg.clone(),
                known,
            });
        }

        // Each kept job must be in the new chain, and run on the same machines.
        let old = &self.detail.created.chain;
        let matching = ChainMatch::new(old, &built.chain);
        let new_places = matching
            .find(&approvals::without_approvals(old, complete)?)
            .map_err(|(job, mismatch)| RetryRefusal::Other { job: matching::path(old, job), mismatch })?;
        let changed = changed_args(&self.detail.created.args, &built.args);
        let selector = |policy: &RequestPolicy, job| policy.part(job).map(|part| part.needs.selector.clone());
        let moved_job = new_places
            .iter()
            .find(|(old, new)| selector(&self.policy, **old) != selector(&built.policy, **new));
        if let Some((job, _)) = moved_job {
            return Err(RetryRefusal::Other { job: matching::path(old, *job), mismatch: Mismatch::Machine });
        }

        let has_no_effect = !changed.is_empty()
            && matching.are_other_jobs_equal(&new_places)
            && self.policy.parts == built.policy.parts;
        if has_no_effect {
            return Err(RetryRefusal::NoUse { args: changed });
        }

        let data = JobData::new(
            data.iter().filter_map(|(place, map)| Some((*new_places.get(&place)?, map.clone()))),
        );
        let policy = RequestPolicy {
            retry_of: Some(self.retry_of(&new_places)),
            origin: self.origin(),
            ..built.policy
        };
        policy.check(&built.chain)?;
        let BuiltRequest { request_type, args, chain, specs, .. } = built;
        Ok(RequestRetry { request_type, args, chain, policy, data, specs })
    }

    /// Builds the link from a retry to this request. `kept` maps the old place of each kept job to its new
    /// one.
    fn retry_of(&self, kept: &BTreeMap<JobPlace, JobPlace>) -> RetryOf {
        let ends = self.ends.iter().filter_map(|(job, ends)| Some((*kept.get(job)?, ends.clone()))).collect();
        RetryOf { request: self.detail.summary.id, kept: kept.values().copied().collect(), ends }
    }

    /// Returns the origin of a retry of this request. The retry belongs to the same triggers, and its steps read the
    /// same `request.scheduled_at`. Returns `None` if there are neither triggers nor steps.
    fn origin(&self) -> Option<TriggerOrigin> {
        let triggers = self.policy.origin.as_ref().map(|origin| origin.triggers.clone()).unwrap_or_default();
        let due = Some(self.policy.scheduled_at(self.detail.summary.created_at));
        let is_needed = self.policy.frame.is_some() || !triggers.is_empty();
        is_needed.then_some(TriggerOrigin { triggers, due, cascade: None })
    }

    /// Returns the complete jobs that a retry keeps. Fails if the whole request is complete.
    fn complete_jobs(&self) -> Result<BTreeSet<JobPlace>, RetryRefusal> {
        if self.detail.summary.state == RequestState::Complete {
            return Err(RetryRefusal::Complete(self.detail.summary.id));
        }
        let places = self.detail.created.chain.places().zip(&self.detail.jobs);
        let complete = places.filter(|(_, job)| job.state == JobState::Complete);
        let kept = complete.filter(|(place, job)| match self.policy.frame.as_deref() {
            // The files of a workspace are gone, so only the first job is kept, which precedes all steps.
            Some(_) if self.needs_its_workspace() => place.0 == 0,
            // `finally` always runs again.
            Some(frame) if frame.shape == FrameShape::Guarded => {
                let is_before_finally = place.0 <= 1;
                let is_really_complete = matches!(job.mark, None | Some(Mark::Skipped));
                is_before_finally && is_really_complete
            }
            _ => true,
        });
        Ok(kept.map(|(place, _)| place).collect())
    }

    /// Whether the remaining steps need the files that earlier steps left in the workspace. Steps of `finally` do not
    /// count: rebuilding the workspace for them would repeat the complete steps, such as a deployment.
    fn needs_its_workspace(&self) -> bool {
        let Some(frame) = self.policy.frame.as_deref() else { return false };
        // Job 1 of a guarded request is the group of all steps before `finally`.
        let is_only_finally_left =
            || frame.shape == FrameShape::Guarded && self.detail.jobs[1].real_state() == JobState::Complete;
        frame.workspace != Workspace::None && !is_only_finally_left()
    }

    fn kept_data(&self) -> Result<&JobData, RetryRefusal> {
        match &self.data {
            FinishedDataRow::Kept(data) => Ok(data),
            FinishedDataRow::TooLarge { bytes } => {
                Err(RetryRefusal::DataTooLarge { request: self.detail.summary.id, bytes: *bytes })
            }
        }
    }
}

impl RequestRetry {
    /// Drops `retry_of.ends` if the cluster version is below 5, because its nodes could not decode that field.
    pub fn for_cluster(mut self, state: &State) -> Self {
        if !state.allows(versions::V5)
            && let Some(retry_of) = &mut self.policy.retry_of
        {
            retry_of.ends.clear();
        }
        self
    }

    pub fn into_command(self, id: RequestId, user: Arc<str>) -> Command {
        Command::CreateWithTerms(self.with_policy(id, user))
    }

    /// Converts the retry into the payload of a command that creates a request with its policy and job data.
    pub fn with_policy(self, id: RequestId, user: Arc<str>) -> CreateWithTerms {
        let Self { request_type, args, chain, policy, data, specs } = self;
        let create =
            Arc::new(CreateRequest { id, request_type, user, args, chain, specs, trace_parent: None });
        CreateWithTerms { create, policy: Arc::new(policy), data: Arc::new(data) }
    }
}

/// The names of the args whose values differ.
fn changed_args(before: &[RequestArg], after: &[RequestArg]) -> Vec<Arc<str>> {
    let is_same = |arg: &RequestArg| before.iter().any(|old| old.name == arg.name && old.value == arg.value);
    after.iter().filter(|arg| !is_same(arg)).map(|arg| arg.name.clone()).collect()
}
