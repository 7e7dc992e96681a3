//! Finds the later success after which a failed request no longer needs attention.

use super::{Filter, Page, created_head, find, terms};
use crate::{
    ids::RequestId,
    machine::{
        rows::{LoadError, RowReader},
        state::State,
    },
    requests::{command::RequestArg, request::RequestState, terms::RequestPolicy, view::RequestSummary},
};

/// The bounds of each search, because a page asks about hundreds of failures. Beyond them a failure stays.
const CANDIDATES: usize = 20;
const ROWS: usize = 1_000;

/// A complete request of the same type that was created after `failed`, and has done the same work.
///
/// Args often name the target, as `host=db7` does, so they must be equal. But each run of a pipeline has a new commit.
/// So in the steps format it is also enough to have the same caller or trigger, and the same `limit`.
pub fn superseded_by(
    state: &State,
    rows: &dyn RowReader,
    failed: &RequestSummary,
) -> Result<Option<RequestId>, LoadError> {
    let later = |filter: Filter, limit: usize| {
        let filter = Filter {
            request_type: Some(failed.request_type.to_string()),
            states: vec![RequestState::Complete],
            since: Some(failed.created_at),
            ..filter
        };
        let found = find(state, rows, &filter, Page { limit: Some(limit), ..Page::default() }, ROWS)?;
        let later = found.requests.into_iter().filter(|request| request.created_at > failed.created_at);
        Ok::<Vec<_>, LoadError>(later.map(|request| request.id).collect())
    };
    if failed.state != RequestState::Failed || later(Filter::default(), 1)?.is_empty() {
        return Ok(None);
    }
    let own = terms(state, rows, failed.id)?;
    // A file that was not pushed may have any type.
    let source = |of: &RequestPolicy| (of.project.clone(), of.frame.as_ref().is_some_and(|it| it.is_ad_hoc));
    let is_alike = |id| terms(state, rows, id).map(|it| source(&it) == source(&own) && it.limit == own.limit);
    if own.frame.is_some() {
        for id in later(Filter { user: Some(failed.user.to_string()), ..Filter::default() }, CANDIDATES)? {
            if is_alike(id)? {
                return Ok(Some(id));
            }
        }
    }
    let Some(head) = created_head(rows, failed.id)? else { return Ok(None) };
    let given = head.args.iter().filter(|arg| arg.given);
    let args = given.filter_map(|arg| Some((arg.name.to_string(), arg.value.to_text()?))).collect();
    for id in later(Filter { args, ..Filter::default() }, CANDIDATES)? {
        if is_alike(id)?
            && created_head(rows, id)?
                .is_some_and(|it| RequestArg::by_name(&it.args) == RequestArg::by_name(&head.args))
        {
            return Ok(Some(id));
        }
    }
    Ok(None)
}
