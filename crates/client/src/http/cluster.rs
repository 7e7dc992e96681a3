//! Calls about nodes and cells: their status, health and use.

use http::Method;

use super::{
    Client, ReadOptions,
    call::{HttpRequest, Repeat, Target},
    error::CallError,
    requests::next_header,
    segment,
};
use crate::cluster::{CellDetail, ClusterStatus, LrpExplanation, LrpSummary, NodeBundle, NodeDrain};

/// Whether a node is ready for calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ready {
    /// Whether the node knows a leader, has caught up, and has no fault.
    pub ready: bool,
    /// The node's message: the reasons why it is not ready, or `ready`.
    pub detail: String,
}

impl Client {
    /// Reads the status of the cluster from the first node that responds. For the view of a certain node, make
    /// a client with only its address.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, CallError> {
        self.call(&HttpRequest::read("/cluster/v1/status".to_owned(), ReadOptions::default())).await?.json()
    }

    /// Reads a node's part of a support bundle, from the first node that responds.
    pub async fn node_bundle(&self) -> Result<NodeBundle, CallError> {
        let call = HttpRequest::read("/cluster/v1/bundle".to_owned(), ReadOptions::default());
        // Read it as a stream, because sending the log may take longer than the time limit of one attempt.
        self.open(&call, None).await?.json().await
    }

    /// Drains or undrains a node. Returns as soon as the change is committed, and the node hands over its
    /// work afterwards: see [`crate::cluster::NodeStatus::requests`]. The status is 404 if there is no such
    /// node.
    pub async fn drain_node(&self, node: u64, draining: bool) -> Result<NodeDrain, CallError> {
        let verb = if draining { "drain" } else { "undrain" };
        let path = format!("/cluster/v1/nodes/{node}/{verb}");
        self.call(&HttpRequest::new(Method::POST, path, Repeat::Harmless)).await?.json()
    }

    /// Drains a node, and suppresses its alerts for `hold_alerts` or until it is undrained. This needs cluster version
    /// 7: servers of 0.5.0 ignore `hold_alerts`.
    pub async fn drain_node_quietly(
        &self,
        node: u64,
        hold_alerts: std::time::Duration,
    ) -> Result<NodeDrain, CallError> {
        let mut call =
            HttpRequest::new(Method::POST, format!("/cluster/v1/nodes/{node}/drain"), Repeat::Harmless);
        call.query.push(("hold_alerts_seconds", hold_alerts.as_secs().to_string()));
        self.call(&call).await?.json()
    }

    /// Reads a cell with its instances and tasks. The status is 404 if there is none.
    pub async fn cell(&self, id: &str) -> Result<CellDetail, CallError> {
        let path = format!("/cluster/v1/cells/{}", segment(id)?);
        self.read_json(path, Vec::new(), ReadOptions::default()).await
    }

    /// Lists the instance counts of all LRPs, or only of those with problems, by guid. Reads all pages.
    pub async fn lrp_summaries(&self, only_problems: bool) -> Result<Vec<LrpSummary>, CallError> {
        let mut summaries = Vec::new();
        let mut after = None::<String>;
        loop {
            let mut call = HttpRequest::read("/cluster/v1/lrps".to_owned(), ReadOptions::default());
            if only_problems {
                call.query.push(("problem", "true".to_owned()));
            }
            call.query.extend(after.map(|after| ("after", after)));
            let response = self.call(&call).await?;
            summaries.extend(response.json::<Vec<LrpSummary>>()?);
            after = response.header(&next_header());
            if after.is_none() {
                return Ok(summaries);
            }
        }
    }

    /// Explains the placement of an LRP's instances. The status is 404 if there is no such LRP.
    pub async fn explain_lrp(&self, guid: &str) -> Result<LrpExplanation, CallError> {
        self.explain_index(guid, None).await
    }

    /// As [`Self::explain_lrp`], with the records of only one index. Nodes of older releases send all records.
    pub async fn explain_index(&self, guid: &str, index: Option<u32>) -> Result<LrpExplanation, CallError> {
        let path = format!("/cluster/v1/lrps/{}/explain", segment(guid)?);
        let query = index.map(|index| ("index", index.to_string())).into_iter().collect();
        self.read_json(path, query, ReadOptions::default()).await
    }

    /// Succeeds if any node responds.
    pub async fn health(&self) -> Result<(), CallError> {
        self.call(&HttpRequest::read("/health".to_owned(), ReadOptions::default())).await.map(drop)
    }

    /// Reads from the first node that responds whether it is ready.
    pub async fn ready(&self) -> Result<Ready, CallError> {
        let mut call = HttpRequest::new(Method::GET, "/ready".to_owned(), Repeat::Harmless);
        call.target = Target::Node;
        let response = self.call(&call).await?;
        let (detail, _code) = response.message();
        Ok(Ready { ready: response.status.is_success(), detail })
    }
}
