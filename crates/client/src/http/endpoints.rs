//! Calls about the healthy endpoints of LRPs.

use std::time::Duration;

use super::{Client, ReadOptions, call::HttpRequest, error::CallError, segment};
use crate::cluster::{EndpointList, IngressRoute, NetworkReport};

/// Selects a version of a list. The default is the present one of the first node that responds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EndpointQuery {
    /// Waits for a newer version than this one: the `index` of an earlier response.
    pub after: Option<u64>,
    /// The longest wait. The node then responds with the same version.
    pub wait: Duration,
    /// Skips nodes that have not heard from a leader for longer.
    pub max_stale: Option<Duration>,
}

impl Client {
    /// Lists the routes of the ingress, also those that it leaves out.
    pub async fn ingress_routes(&self) -> Result<Vec<IngressRoute>, CallError> {
        self.read_json("/cluster/v1/ingress/routes".to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// The traffic that is unencrypted or unfiltered.
    pub async fn network(&self) -> Result<NetworkReport, CallError> {
        self.read_json("/cluster/v1/network".to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// Reads the healthy endpoints under a name. With `query.after`, it long-polls for a newer version of the list. The
    /// status is 404 if no LRP has the name.
    pub async fn endpoints(&self, name: &str, query: EndpointQuery) -> Result<EndpointList, CallError> {
        let EndpointQuery { after, wait, max_stale } = query;
        let path = format!("/cluster/v1/endpoints/{}", segment(name)?);
        let mut call = HttpRequest::read(path, ReadOptions::default());
        let as_millis = |time: Duration| format!("{}ms", time.as_millis());
        if let Some(after) = after {
            call.query.extend([("after", after.to_string()), ("wait", as_millis(wait))]);
            call.begins_within = Some(wait + self.options.attempt_timeout);
        }
        call.query.extend(max_stale.map(|time| ("max_stale", as_millis(time))));

        let opened = self.open(&call, None).await;
        if matches!(opened, Err(CallError::Unreachable { .. } | CallError::Timeout { .. })) {
            // A node without power may have used up the whole time. The next call begins at another node.
            if let Some(next) = self.nodes.in_order().nth(1) {
                self.nodes.prefer(next);
            }
        }
        opened?.json().await
    }
}
