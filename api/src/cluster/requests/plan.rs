//! Plans of requests, for dry runs and previews of retries.

use std::collections::BTreeMap;

use capstan_model::{
    machine::rows::{LoadError, RowReader},
    requests::{
        build::{
            graph::BuiltRequest,
            preview,
            request_retry::{ArchivedRequest, RequestRetry},
        },
        command::RequestArg,
        policy::RequestPolicy,
        spec::Specs,
    },
};
use capstan_types::cluster::{PlannedJob, RequestPlan};

use crate::ops::requests::shapes::arg;

pub(super) fn of_built(built: &BuiltRequest) -> RequestPlan {
    let jobs = preview::of_built(built);
    plan(&built.request_type, &built.args, &built.policy, jobs)
}

/// Returns the plan for a retry of the `finished` request. Its `request` steps would build their children from `specs`.
pub(super) fn of_retry(
    rows: &dyn RowReader,
    specs: &Specs,
    finished: &ArchivedRequest,
    retry: &RequestRetry,
) -> Result<RequestPlan, LoadError> {
    let jobs = preview::of_retry(rows, specs, finished, retry)?;
    Ok(plan(&finished.detail.summary.request_type, &retry.args, &retry.policy, jobs))
}

fn plan(kind: &str, args: &[RequestArg], policy: &RequestPolicy, jobs: Vec<PlannedJob>) -> RequestPlan {
    let mut types = BTreeMap::new();
    for job in jobs.iter().filter(|job| !job.kept) {
        *types.entry(job.kind.clone()).or_insert(0) += 1;
    }
    let count = |count: usize| u32::try_from(count).expect("a chain is bounded");
    RequestPlan {
        kind: kind.to_owned(),
        args: args.iter().map(arg).collect(),
        timeout: policy.request_timeout().map(ToString::to_string),
        retry_of: policy.retry_of.as_ref().map(|retry_of| retry_of.request.to_string()),
        total_jobs: count(jobs.len()),
        kept_jobs: count(jobs.iter().filter(|job| job.kept).count()),
        types,
        jobs,
    }
}
