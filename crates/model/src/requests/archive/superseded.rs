//! Finds the later success after which a failed request no longer needs attention.

use super::{Filter, Page, created_head, find, terms};
use crate::{
    ids::RequestId,
    machine::{
        rows::{LoadError, RowReader},
        state::State,
    },
    requests::{command::RequestArg, json::JsonMap, request::RequestState, view::RequestSummary},
};

/// The bounds of each search, because a page asks about hundreds of failures. Beyond them a failure stays.
const CANDIDATES: usize = 20;
const ROWS: usize = 1_000;
/// The endings of the names of args that say what a request ships, and not where to.
const REVISIONS: [&str; 6] = ["commit", "sha", "revision", "version", "tag", "image"];

/// A complete request of the same type that was created after `failed`, for the same target.
///
/// Any arg may name the target, as `host=db7` or `stage=production` do. So all must be equal, except [`REVISIONS`].
pub fn superseded_by(
    state: &State,
    rows: &dyn RowReader,
    failed: &RequestSummary,
) -> Result<Option<RequestId>, LoadError> {
    if failed.state != RequestState::Failed {
        return Ok(None);
    }
    let Some(head) = created_head(rows, failed.id)? else { return Ok(None) };
    let given = head.args.iter().filter(|arg| arg.given && !is_revision(&arg.name));
    let filter = Filter {
        request_type: Some(failed.request_type.to_string()),
        states: vec![RequestState::Complete],
        since: Some(failed.created_at),
        args: given.filter_map(|arg| Some((arg.name.to_string(), arg.value.to_text()?))).collect(),
        ..Filter::default()
    };
    let found = find(state, rows, &filter, Page { limit: Some(CANDIDATES), ..Page::default() }, ROWS)?;
    // A file that was not pushed may have any type.
    let source = |id| {
        terms(state, rows, id)
            .map(|it| (it.project.clone(), it.frame.as_ref().is_some_and(|it| it.is_ad_hoc)))
    };
    for later in found.requests.iter().filter(|request| request.created_at > failed.created_at) {
        if source(later.id)? == source(failed.id)?
            && created_head(rows, later.id)?.is_some_and(|it| target(&it.args) == target(&head.args))
        {
            return Ok(Some(later.id));
        }
    }
    Ok(None)
}

fn target(args: &[RequestArg]) -> JsonMap {
    let mut args = RequestArg::by_name(args);
    args.retain(|name, _| !is_revision(name));
    args
}

/// Also for `git_commit`, `appVersion` and `IMAGE`.
fn is_revision(arg: &str) -> bool {
    let arg = arg.to_ascii_lowercase();
    REVISIONS.iter().any(|ending| arg.ends_with(ending))
}
