//! `/v1/actual_lrps`: the instances of LRPs, one record for each index.

use capstan_model::{
    auth::projects::ObjectKind,
    machine::{budget::StatePart, command::Command},
    processes::lrp::{
        actual::{ActualKey, Group},
        command::LrpCommand,
    },
};
use capstan_raft_store::handle::View;
use capstan_types::receptor::ActualLrp;
use http::StatusCode;

use super::{at_index, error, page::PageQuery, propose};
use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        error::{ApiError, lrps::LrpRefusal},
        request::{RequestHead, decode_segment},
        response::{Response, empty},
    },
    ops::lrps::{generate, shapes},
    receptor::response,
};

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let page_query = PageQuery::of(head.query)?;
    let after = page_query.after.as_deref().map(page_key).transpose()?;
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let build = move |view: &View| page(view, &page_query, after.as_ref(), &visible);
    api.build_list(head, view, StatePart::Lrps, build).await
}

fn page(
    view: &View,
    page_query: &PageQuery,
    after: Option<&ActualKey>,
    visible: &VisibleObjects,
) -> Response {
    let groups = view.state().lrps.groups_after(after);
    let groups = groups.filter(|(key, _)| visible.has(ObjectKind::Lrp, key.guid.as_str()));
    let records = groups.filter_map(|(key, group)| {
        let (presence, actual) = group.resolved(page_query.domain())?;
        Some((format!("{}/{}", key.guid, key.index), shapes::actual(key, presence, actual)))
    });
    at_index(page_query.response(records), view.index())
}

/// Lists the instances of one LRP. An unknown LRP, or a malformed guid, has an empty list.
pub(crate) async fn of_lrp(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let guid = decode_segment(guid)?.parse().ok();
    let view = read::view(&api.parts.cluster, head).await?;
    let groups = guid.iter().flat_map(|guid| view.state().lrps.groups_of(guid));
    let shown: Vec<ActualLrp> = groups.filter_map(|(key, group)| to_wire(key, group)).collect();
    Ok(at_index(response::json(StatusCode::OK, &shown), view.index()))
}

pub(crate) async fn get(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    index: &str,
) -> Result<Response, ApiError> {
    let path = InstancePath::of(guid, index)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let found = path.key.as_ref().and_then(|key| to_wire(key, view.state().lrps.group(key)?));
    let response = match found {
        Some(actual) => response::json(StatusCode::OK, &actual),
        None => {
            let nothing = LrpRefusal::NothingAtIndex { guid: path.guid, index: path.index };
            error::response(&nothing.into(), &api.names())
        }
    };
    Ok(at_index(response, view.index()))
}

/// Stops the instance. A new one replaces it.
pub(crate) async fn kill(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    index: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let InstancePath { guid, index, key } = InstancePath::of(guid, index)?;
    let key = key.ok_or(LrpRefusal::NothingToKill { guid, index })?;
    let command = Command::Lrp(LrpCommand::Kill { key, draw: generate(&*api.parts.entropy) });
    propose(api, head, body, command, empty(StatusCode::NO_CONTENT)).await
}

fn to_wire(key: &ActualKey, group: &Group) -> Option<ActualLrp> {
    let (presence, actual) = group.resolved(None)?;
    Some(shapes::actual(key, presence, actual))
}

/// The value of `after`: a guid, a slash and an index.
fn page_key(text: &str) -> Result<ActualKey, LrpRefusal> {
    let key = text
        .split_once('/')
        .and_then(|(guid, index)| Some(ActualKey::new(&guid.parse().ok()?, index.parse().ok()?)));
    key.ok_or_else(|| LrpRefusal::Request("after must be a guid, a slash and an index".to_owned()))
}

/// The instance in a path.
pub(super) struct InstancePath {
    pub(super) guid: String,
    pub(super) index: i64,
    /// `None` if no instance can have this guid and index.
    pub(super) key: Option<ActualKey>,
}

impl InstancePath {
    /// # Errors
    /// Malformed segments.
    pub(super) fn of(guid: &str, index: &str) -> Result<Self, ApiError> {
        let not_a_number = || LrpRefusal::Request("index not a number".to_owned());
        let index: i64 = decode_segment(index)?.parse().map_err(|_| not_a_number())?;
        let guid = decode_segment(guid)?;
        let key = match (guid.parse(), u32::try_from(index)) {
            (Ok(guid), Ok(index)) => Some(ActualKey::new(&guid, index)),
            _ => None,
        };
        Ok(Self { guid: guid.into_owned(), index, key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_a_whole_number() {
        for (text, expected) in
            [("0", Some(0)), ("+07", Some(7)), ("4294967295", Some(u32::MAX)), ("-0", Some(0))]
        {
            assert_eq!(InstancePath::of("p", text).unwrap().key.map(|key| key.index), expected, "{text}");
        }
        // Whole numbers that no instance can have.
        for text in ["-1", "4294967296", "9223372036854775807"] {
            assert!(InstancePath::of("p", text).unwrap().key.is_none(), "{text}");
        }
        for text in ["", "x", "1.5", "1e3", "%201", "9223372036854775808"] {
            assert!(InstancePath::of("p", text).is_err(), "{text}");
        }
        assert!(InstancePath::of("a%20b", "0").unwrap().key.is_none());
    }
}
