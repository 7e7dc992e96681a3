//! Calls about the whole cluster: approvals, open updates, past events, and the view of each node.

use http::{HeaderValue, header};

use super::{Client, ReadOptions, call::HttpRequest, error::CallError};
use crate::{
    cluster::{ApprovalList, EventPage, NodeView, OpenUpdateList},
    spin_cycle::UtcTime,
};

/// Selects past events. The default is the newest of all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventQuery {
    /// Only events of these kinds, which are among [`crate::cluster::ALL_EVENT_KINDS`]; empty for all.
    pub kinds: Vec<String>,
    /// Only events of the request with this id, and of its jobs.
    pub request: Option<String>,
    /// Only events of the LRP with this guid, and of its instances.
    pub process: Option<String>,
    /// Only events of this node, and of work that it gets, runs or loses.
    pub node: Option<u64>,
    /// Only events at this time or later.
    pub since: Option<UtcTime>,
    /// Only events before the one with this id: the `next` of another page.
    pub before: Option<String>,
    /// Only events after the one with this id: the `newer` of another page. Excludes `before`.
    pub after: Option<String>,
    /// The events around this time. Excludes `before` and `after`.
    pub at: Option<UtcTime>,
    /// The most events, up to 1,000, which is also the default.
    pub limit: Option<u64>,
}

impl Client {
    /// Lists one page of the jobs that wait for an approval, the oldest first. `after` is the `next` of the
    /// page before.
    pub async fn approvals(
        &self,
        after: Option<&str>,
        options: ReadOptions,
    ) -> Result<ApprovalList, CallError> {
        let query = after.map(|after| ("after", after.to_owned())).into_iter().collect();
        self.read_json("/cluster/v1/approvals".to_owned(), query, options).await
    }

    /// Lists the updates of LRPs that need a person. The status is 404 at nodes before release 0.3.0.
    pub async fn open_updates(&self, options: ReadOptions) -> Result<OpenUpdateList, CallError> {
        self.read_json("/cluster/v1/updates".to_owned(), Vec::new(), options).await
    }

    /// Lists one page of past events, the newest first.
    pub async fn past_events(
        &self,
        query: &EventQuery,
        options: ReadOptions,
    ) -> Result<EventPage, CallError> {
        let mut call = HttpRequest::read("/cluster/v1/events".to_owned(), options);
        // Without this header the node streams events.
        call.headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        let EventQuery { kinds, request, process, node, since, before, after, at, limit } = query;
        let parameters = [
            ("kind", (!kinds.is_empty()).then(|| kinds.join(","))),
            ("request", request.clone()),
            ("process", process.clone()),
            ("before", before.clone()),
            ("after", after.clone()),
            ("since", since.map(|time| time.to_string())),
            ("at", at.map(|time| time.to_string())),
            ("node", node.map(|node| node.to_string())),
            ("limit", limit.map(|limit| limit.to_string())),
        ];
        call.query.extend(parameters.into_iter().filter_map(|(name, value)| Some((name, value?))));
        self.call(&call).await?.json()
    }

    /// Asks one node for the status of all nodes, ordered by id.
    pub async fn nodes(&self) -> Result<Vec<NodeView>, CallError> {
        self.read_json("/cluster/v1/nodes".to_owned(), Vec::new(), ReadOptions::default()).await
    }
}
