//! The jobs that a request would keep and run, for dry runs and previews of retries.

use std::collections::{BTreeMap, BTreeSet};

use capstan_types::cluster::PlannedJob;

use super::{
    chain::{JobPlace, ValidChain},
    graph::BuiltRequest,
    request_retry::{ArchivedRequest, RequestRetry},
};
use crate::{
    machine::rows::{LoadError, RowReader},
    requests::{
        archive::EarlierChildren,
        command::RequestArg,
        job::is_child,
        json::JsonMap,
        outline::{Outline, StepKind},
        policy::RequestPolicy,
        spec::{Backoff, Specs, Wait},
        steps::{self, Action, Step},
    },
};

pub fn of_built(built: &BuiltRequest) -> Vec<PlannedJob> {
    jobs(&built.chain, &built.policy, &built.args, &BTreeSet::new()).into_iter().map(|(_, job)| job).collect()
}

/// Lists the jobs that a retry would keep and run, including those of its children. `specs` are those from which
/// its `request` steps would build their children.
pub fn of_retry(
    rows: &dyn RowReader,
    specs: &Specs,
    finished: &ArchivedRequest,
    retry: &RequestRetry,
) -> Result<Vec<PlannedJob>, LoadError> {
    let kept = retry.policy.retry_of.as_ref().map(|of| of.kept.clone()).unwrap_or_default();
    let mut jobs = jobs(&retry.chain, &retry.policy, &retry.args, &kept);
    add_children(rows, specs, finished, &retry.args, &mut jobs)?;
    Ok(jobs.into_iter().map(|(_, job)| job).collect())
}

/// For each job that runs again and would continue an earlier child request, replaces its `steps` with the jobs of
/// that child, recursively. So the preview shows which of them are kept. `parent` is the request that is retried.
fn add_children(
    rows: &dyn RowReader,
    specs: &Specs,
    parent: &ArchivedRequest,
    args: &[RequestArg],
    jobs: &mut Jobs,
) -> Result<(), LoadError> {
    let mut earlier = EarlierChildren::of(rows, parent.detail.summary.id);
    let has_child = |place: JobPlace| {
        parent.policy.frame.is_some() && is_child(&parent.detail.created.chain.job(place).job_type)
    };
    for (place, job) in jobs.iter_mut().filter(|(place, job)| !job.kept && has_child(*place)) {
        let Some(child) = earlier.get(*place)? else { continue };
        let frame = match &*job.kind {
            steps::REQUEST => {
                specs.sequence(&child.detail.summary.request_type).and_then(|spec| spec.frame.as_deref())
            }
            _ => child.policy.frame.as_deref(),
        };
        let Some(kept) = child.kept_jobs(frame) else { continue };
        let args = if job.kind == steps::REQUEST { &child.detail.created.args } else { args };
        let mut inner = self::jobs(&child.detail.created.chain, &child.policy, args, &kept);
        add_children(rows, specs, &child, args, &mut inner)?;
        job.steps = inner.into_iter().map(|(_, job)| job).collect();
    }
    Ok(())
}

/// Each after those that it depends on.
type Jobs = Vec<(JobPlace, PlannedJob)>;

/// Describes each job of a chain for a preview, in topological order. `kept` are the jobs that a retry keeps. Jobs
/// that the builder has added, and that the spec does not have, are marked as `added`.
fn jobs(chain: &ValidChain, policy: &RequestPolicy, args: &[RequestArg], kept: &BTreeSet<JobPlace>) -> Jobs {
    let args = RequestArg::by_name(args);
    let mut parents = BTreeMap::<JobPlace, Vec<String>>::new();
    for spec in chain.jobs() {
        for next in &spec.successors {
            parents.entry(*next).or_default().push(spec.id.to_string());
        }
    }
    let steps = Outline::of(chain).steps.into_iter();
    let spec_jobs: BTreeSet<JobPlace> =
        steps.filter(|step| step.kind == StepKind::Job).map(|step| step.first).collect();

    let describe = |place: JobPlace| {
        let spec = chain.job(place);
        let frame = policy.frame.as_deref();
        let item = if spec_jobs.contains(&place) { frame.and_then(|frame| frame.item(place)) } else { None };
        let suffix = item.map(|item| format!("[{:.100}]", item.to_plain())).unwrap_or_default();
        let backoff = policy.jobs.get(&place).and_then(|policy| policy.backoff.as_ref());
        let mut job = PlannedJob {
            id: spec.id.to_string(),
            name: format!("{}{suffix}", spec.name),
            kind: spec.job_type.to_string(),
            args: spec.args.iter().map(|(name, value)| (name.to_string(), value.to_value())).collect(),
            sequence_id: chain.sequence_id(spec).to_string(),
            after: parents.remove(&place).unwrap_or_default(),
            kept: kept.contains(&place),
            added: !spec_jobs.contains(&place),
            ..retry_settings(spec.retry, spec.retry_wait.as_ref(), backoff, policy.try_timeout(place))
        };
        if let Some(step) = frame.and_then(|frame| frame.step(place)) {
            job.skipped = step.is_skipped_with(&args);
            job.steps = group_steps(step, &suffix, &args, &job);
            // The job of a step with a condition may be a group around it.
            if job.kind == steps::GROUP {
                job.kind = job_type(step).to_owned();
            }
        }
        (place, job)
    };
    chain.in_order().into_iter().map(describe).collect()
}

/// Describes the steps of a group from its spec, because they have no jobs before it starts. Returns none for a
/// step with `each`. `suffix` names the group's item, and `outer` is the group's own entry.
fn group_steps(group: &Step, suffix: &str, args: &JsonMap, outer: &PlannedJob) -> Vec<PlannedJob> {
    if group.each.is_some() {
        return Vec::new();
    }
    let steps = (0_u32..).zip(group.inner());
    let job = |(number, step): (u32, &Step)| {
        let job = PlannedJob {
            id: number.to_string(),
            name: format!("{}{suffix}", step.name),
            kind: job_type(step).to_owned(),
            after: step.needs.iter().map(u32::to_string).collect(),
            kept: outer.kept,
            skipped: outer.skipped || step.is_skipped_with(args),
            ..retry_settings(
                step.retry.times,
                step.retry.wait.as_ref(),
                step.retry.backoff.as_ref(),
                step.timeout.as_ref(),
            )
        };
        PlannedJob { steps: group_steps(step, suffix, args, &job), ..job }
    };
    steps.map(job).collect()
}

fn job_type(step: &Step) -> &str {
    match &step.action {
        _ if step.each.is_some() => steps::EACH,
        Action::Script(_) | Action::Program(_) => steps::RUN,
        Action::Approve(_) => "approval",
        Action::Sleep(_) => "sleep",
        Action::Job { job_type, .. } => job_type,
        Action::Request { .. } => steps::REQUEST,
        Action::Group { .. } => steps::GROUP,
    }
}

/// A job with only the fields about its tries.
fn retry_settings(
    retry: u32,
    wait: Option<&Wait>,
    backoff: Option<&Backoff>,
    timeout: Option<&Wait>,
) -> PlannedJob {
    PlannedJob {
        retry,
        retry_wait: if retry > 0 { wait.map(ToString::to_string) } else { None },
        retry_backoff: backoff.map(|backoff| backoff.factor.to_string()),
        retry_wait_max: backoff.and_then(|backoff| backoff.wait_max.as_ref()).map(ToString::to_string),
        timeout: timeout.map(ToString::to_string),
        ..PlannedJob::default()
    }
}
