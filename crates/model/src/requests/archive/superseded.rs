//! Finds the later run that has taken the place of a request. A failure then needs no attention, and an approval might
//! bring back an older version.

use super::{Filter, Page, created_head, extras, find, policy};
use crate::{
    ids::RequestId,
    machine::{
        rows::{LoadError, RowReader},
        state::State,
    },
    requests::{
        command::RequestArg, json::JsonMap, policy::RequestPolicy, request::RequestState,
        view::RequestSummary,
    },
};

/// Limits for each search, because one page checks hundreds of failures. If the later run is beyond these limits, the
/// failure does not count as superseded.
const CANDIDATES_MAX: usize = 20;
const ROWS_MAX: usize = 1_000;
/// The endings of the names of args that say what a request ships, and not where to.
const REVISIONS: [&str; 6] = ["commit", "sha", "revision", "version", "tag", "image"];

/// Returns the request that supersedes this one. For a stopped request, that is the one that displaced it at its
/// concurrency limit. For a failed one, it is a later complete run for the same target. For one that waits for an
/// approval, it may also be a later run with more approvals.
///
/// Any arg may name the target, as `host=db7` or `stage=production` do. So all must be equal, except [`REVISIONS`].
/// A limit with `supersede` names the target itself.
pub fn superseded_by(
    state: &State,
    rows: &dyn RowReader,
    request: &RequestSummary,
) -> Result<Option<RequestId>, LoadError> {
    let awaits_approval = state.requests.family(request.id).any(|live| live.awaiting().next().is_some());
    match request.state {
        RequestState::Stopped => return Ok(extras(state, rows, request.id)?.control.superseded_by),
        RequestState::Failed => {}
        _ if awaits_approval => {}
        _ => return Ok(None),
    }

    let count_approvals = |id| {
        let decisions = extras(state, rows, id)?.decisions;
        Ok::<_, LoadError>(decisions.iter().filter(|(.., decision)| decision.approved).count())
    };
    let args = |id| match state.requests.get(&id) {
        Some(live) => Ok(Some(live.created.args.to_vec())),
        None => created_head(rows, id).map(|head| head.map(|head| head.args.to_vec())),
    };
    let request_policy = policy(state, rows, request.id)?;
    let Some(own_args) = args(request.id)? else { return Ok(None) };
    let supersede_group = |policy: &RequestPolicy| {
        policy.limit.clone().filter(|limit| limit.supersede.is_some()).map(|limit| limit.name)
    };
    let has_supersede_group = supersede_group(&request_policy).is_some();
    // A retry deploys the same revision as its original, so compare with the time of the original.
    let is_retry = awaits_approval && request_policy.retry_of.is_some();
    let since = if is_retry { request_policy.scheduled_at(request.created_at) } else { request.created_at };
    let target_args =
        own_args.iter().filter(|arg| arg.given && !is_revision(&arg.name) && !has_supersede_group);

    let filter = Filter {
        request_type: Some(request.request_type.to_string()),
        states: if awaits_approval { Vec::new() } else { vec![RequestState::Complete] },
        since: Some(since),
        args: target_args.filter_map(|arg| Some((arg.name.to_string(), arg.value.to_text()?))).collect(),
        ..Filter::default()
    };
    let candidates =
        find(state, rows, &filter, Page { limit: Some(CANDIDATES_MAX), ..Page::default() }, ROWS_MAX)?;

    // An ad hoc file may use any request type, so an equal type does not prove that it is the same pipeline.
    let source = |policy: &RequestPolicy| {
        let is_ad_hoc = policy.frame.as_ref().is_some_and(|frame| frame.is_ad_hoc);
        (policy.project.clone(), is_ad_hoc, supersede_group(policy))
    };
    for later in candidates.requests.iter().filter(|later| later.created_at > since) {
        let later_policy = policy(state, rows, later.id)?;
        if source(&later_policy) != source(&request_policy) {
            continue;
        }
        if awaits_approval && later_policy.scheduled_at(later.created_at) <= since {
            continue;
        }
        let has_same_target =
            has_supersede_group || args(later.id)?.is_some_and(|args| target(&args) == target(&own_args));
        if !has_same_target {
            continue;
        }
        let is_ahead = later.state == RequestState::Complete
            || (awaits_approval && count_approvals(later.id)? > count_approvals(request.id)?);
        if is_ahead {
            return Ok(Some(later.id));
        }
    }
    Ok(None)
}

/// Returns the args that say what a request acts on, which are all except those that name a revision, such as
/// `git_commit`.
fn target(args: &[RequestArg]) -> JsonMap {
    let mut args = RequestArg::by_name(args);
    args.retain(|name, _| !is_revision(name));
    args
}

/// Whether the name of an arg ends with one of [`REVISIONS`] in any case, as `git_commit`, `appVersion` and
/// `IMAGE` do.
fn is_revision(arg: &str) -> bool {
    let arg = arg.to_ascii_lowercase();
    REVISIONS.iter().any(|ending| arg.ends_with(ending))
}
