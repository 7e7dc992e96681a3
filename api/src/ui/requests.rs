//! `/ui/requests`: the list of requests; with `?start`, those that can be started.
//!
//! The text of the field is the parameter `find`. Links may also have its filters as parameters, with the
//! names of the API. `first` is the cursor of the first row, and `after` is the cursor behind which a later
//! part begins.

use std::{ops::RangeInclusive, sync::Arc};

use capstan_model::{
    auth::{Operation, projects::ObjectKind},
    ids::RequestId,
    machine::rows::LoadError,
    requests::{
        archive::{self as model, ArchiveCursor, Filter},
        view::RequestSummary,
    },
};
use capstan_raft_store::handle::View;
use capstan_types::{
    input::search::{Search, search_word},
    spin_cycle::UtcTime,
};
use capstan_ui::{
    page::Page,
    pages::requests::{self as ui, FoundNames, List, NAMES_MAX, NameKind, ROWS_MAX, Requests, StartableType},
};

use super::{
    PageInput,
    listed::{self, RequestCache},
};
use crate::{
    context::{
        VisibleObjects, archive,
        auth::{requests::acl_of, visible::project_of_type},
    },
    http::{
        error::{ApiError, InputError},
        query,
        times::utc,
    },
    ops::{self, requests::filters},
};

const DAY_SECS: u64 = 24 * 60 * 60;

/// The requests that a search finds.
enum RequestSearch {
    /// `None` if no id begins with the text.
    WithIds(Option<RangeInclusive<RequestId>>),
    Matching {
        /// `None` if no request can match.
        filter: Option<Filter>,
        is_of_one_type: bool,
    },
}

/// The position of a page in the list.
#[derive(Clone, Copy)]
struct PageCursors {
    first: Option<ArchiveCursor>,
    after: Option<ArchiveCursor>,
}

/// Renders the requests and names that match the search field or, with `?start`, the request types to start.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    if query::has(&input.query, "start") {
        return startable(input).await;
    }
    let find = search_text(&input.query);
    let cursors = PageCursors {
        first: parse_cursor(&input.query, "first")?,
        after: parse_cursor(&input.query, "after")?,
    };
    let list = match RequestSearch::read(&find, input.now) {
        Ok(search) => {
            let ui = Arc::clone(&input.ui);
            let visible = input.requests.clone();
            let read = move |view: &View| list(&ui.listed, view, &visible, search, cursors);
            Ok(archive::read(input.view.clone(), read).await?)
        }
        // The page shows an invalid search as a message.
        Err(message) => Err(message),
    };

    let kept_days = input.view.state().settings.archive_age_max().as_secs() / DAY_SECS;
    let names = names(input, &find);
    let specs = input.api.specs_in_use(input.view.state()).await.ok().map(|in_use| in_use.specs);
    let may_start = input.may_start_any(specs.as_deref());
    Ok(ui::page(&Requests { find, list, names, may_start, kept_days, now: input.now }))
}

/// The processes, machines and tasks whose names contain a word, in any case. The shortest names come first.
fn names(input: &PageInput, word: &str) -> FoundNames {
    let is_filter = word.contains(':');
    if word.is_empty() || is_filter {
        return FoundNames::default();
    }
    let state = input.view.state();
    let processes = state.lrps.desired_after(None).map(|lrp| (NameKind::Process, lrp.guid.as_str()));
    let machines = state.labels.iter().map(|(_, labels)| (NameKind::Machine, &*labels.name));
    let tasks = state.tasks.iter().map(|task| (NameKind::Task, task.guid.as_str()));
    let has_word = |name: &str| {
        name.as_bytes().windows(word.len()).any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
    };
    let mut found: Vec<_> =
        processes.chain(machines).chain(tasks).filter(|(_, name)| has_word(name)).collect();
    // The page needs only the permission to read requests, so check that the reader may see each object.
    found.retain(|(kind, name)| match kind {
        NameKind::Process => input.objects.has(ObjectKind::Lrp, name),
        NameKind::Task => input.objects.has(ObjectKind::Task, name),
        NameKind::Machine => input.objects.is_all(),
    });
    found.sort_by_key(|(_, name)| name.len());
    FoundNames {
        first: found.iter().take(NAMES_MAX).map(|(kind, name)| (*kind, (*name).to_owned())).collect(),
        more: found.len().saturating_sub(NAMES_MAX),
    }
}

async fn startable(input: &PageInput) -> Result<Page, ApiError> {
    let specs = input.api.specs_in_use(input.view.state()).await?.specs;
    let startable = ops::requests::types::entries(&specs, &input.requests).into_iter().map(|entry| {
        let acl = acl_of(&specs, &entry.name, input.view.state().auth.policy());
        let project = project_of_type(&specs, &entry.name);
        StartableType { entry, refused: input.refusal(Operation::Start, acl.as_ref(), project) }
    });
    Ok(ui::start_page(&startable.collect::<Vec<_>>()))
}

/// Builds the text of the search field from the parameter `find` and the filters in the query.
fn search_text(query: &str) -> String {
    let words = query::parameters(query).filter_map(|(name, value)| match &*name {
        _ if value.trim().is_empty() => None,
        "find" => Some(value.trim().to_owned()),
        "type" | "state" | "user" | "arg" | "since" | "until" => {
            Some(format!("{name}:{}", search_word(&value)))
        }
        _ => None,
    });
    words.collect::<Vec<_>>().join(" ")
}

fn parse_cursor(query: &str, name: &str) -> Result<Option<ArchiveCursor>, InputError> {
    query::parsed(query, name, "is not a cursor of a list of requests")
}

impl RequestSearch {
    /// Parses the text of the search field. The error is a message for the user.
    fn read(find: &str, now: UtcTime) -> Result<Self, String> {
        Ok(match Search::parse(find, now)? {
            Search::Id(id) => Self::WithIds(RequestId::beginning_with(&id)),
            Search::Filter(mut filter) => {
                filter.args = filters::distinct(filter.args).map_err(|error| error.to_string())?;
                let is_of_one_type = filter.kind.is_some();
                Self::Matching { filter: filters::to_model_filter(filter), is_of_one_type }
            }
        })
    }
}

/// Reads one page of the requests that match a search. The first page stays anchored at the cursor `first`: newer
/// requests are counted, but not listed.
fn list(
    cache: &RequestCache,
    view: &View,
    visible: &VisibleObjects,
    search: RequestSearch,
    cursors: PageCursors,
) -> Result<List, LoadError> {
    let (filter, is_of_one_type) = match search {
        RequestSearch::Matching { filter: Some(filter), is_of_one_type } => {
            (visible.narrow(filter), is_of_one_type)
        }
        RequestSearch::WithIds(Some(ids)) => {
            let mut found = model::requests_by_id(view.state(), view, ids, ROWS_MAX)?;
            found.retain(|request| visible.has_request(view, request.id));
            return Ok(List { requests: cache.list(view, &found)?, ..List::default() });
        }
        RequestSearch::Matching { filter: None, .. } | RequestSearch::WithIds(None) => {
            return Ok(List::default());
        }
    };

    let PageCursors { first, after } = cursors;
    // The search asks for one more row, which shows whether others follow.
    let mut found = listed::find(view, &filter, after, ROWS_MAX + 1)?;
    let mut newer = 0;
    let is_first_page = after.is_none();
    if is_first_page && let Some(first) = first {
        newer = found.requests.iter().take_while(|request| request.place() < first).count();
        if newer > 0 {
            found = listed::find(view, &filter, first.previous(), ROWS_MAX + 1)?;
        }
    }

    let has_more = found.requests.len() > ROWS_MAX;
    found.requests.truncate(ROWS_MAX);
    let first_row = found.requests.first().map(RequestSummary::place);
    let last_row = found.requests.last().map(RequestSummary::place);
    let first = if is_first_page { first.or(first_row) } else { None };
    let searched_to = if has_more { None } else { found.searched_to };
    let older = if has_more { last_row } else { searched_to };
    let cursor = |place: Option<ArchiveCursor>| place.map(|place| place.to_string());
    Ok(List {
        requests: cache.list(view, &found.requests)?,
        is_of_one_type,
        first: cursor(first),
        newer,
        after: cursor(after),
        older: cursor(older),
        searched_to: searched_to.map(|place| utc(place.created_at())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_in_the_address_appear_in_the_field() {
        let cases = [
            ("", ""),
            ("find=+type%3Aa+&first=7-x", "type:a"),
            ("type=stop-host&arg=note%3Da+b&state=FAIL&state=", "type:stop-host arg:'note=a b' state:FAIL"),
            ("find=since%3A2h&user=ann&pretty", "since:2h user:ann"),
        ];
        for (query, expected) in cases {
            assert_eq!(search_text(query), expected, "{query}");
        }
    }

    #[test]
    fn a_wrong_cursor_is_refused() {
        let cursor = "7-9m4e2mr0ui3e8a215n4g";
        let read = parse_cursor(&format!("after={cursor}"), "after").unwrap();
        assert_eq!(read.map(|place| place.to_string()).as_deref(), Some(cursor));
        assert_eq!(parse_cursor("x=1", "after").unwrap(), None);
        let refused = parse_cursor("after=3", "after").unwrap_err().to_string();
        assert_eq!(refused, "parameter after: \"3\" is not a cursor of a list of requests");
    }

    #[test]
    fn a_wrong_text_is_a_message_for_the_reader() {
        let now = UtcTime::from_unix_nanos(0);
        let error = |find: &str| RequestSearch::read(find, now).err().unwrap_or_default();
        assert!(error("state:BAD").starts_with("state:BAD: not a state"));
        let args: String = (0..65).map(|number| format!("arg:a{number}=1 ")).collect();
        assert!(error(&args).contains("at most 64"), "{}", error(&args));
        assert_eq!(error("type:a"), "");
    }
}
