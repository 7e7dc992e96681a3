//! Follows the events of a cluster and reports each instance that starts to run.

use std::net::SocketAddr;

use anyhow::Context;
use capstan_client::{
    Client, EventStream,
    receptor::{ACTUAL_LRP_CHANGED, ActualLrp, ActualLrpChange, ActualLrpState},
};
use tokio::time::timeout;

use super::TIMEOUT;

/// Sees all events from its start on.
pub(crate) struct Follower(EventStream);

impl Follower {
    /// Connects to the first of these nodes that responds.
    pub(crate) async fn start(nodes: &[SocketAddr]) -> anyhow::Result<Self> {
        let client = Client::new(nodes.iter().map(ToString::to_string).collect())?;
        Ok(Self(client.lrp_events(None).await?))
    }

    /// The next instance that began to run.
    pub(crate) async fn next_running(&mut self) -> anyhow::Result<ActualLrp> {
        timeout(TIMEOUT, self.next()).await.context("timed out: no further instance runs")?
    }

    /// Skips events until an instance changes to `RUNNING`, and returns that instance.
    async fn next(&mut self) -> anyhow::Result<ActualLrp> {
        loop {
            let notice = self.0.next().await?;
            if notice.name != ACTUAL_LRP_CHANGED {
                continue;
            }
            let change: ActualLrpChange = serde_json::from_str(&notice.data)?;
            let before = change.actual_lrp_before;
            let after = change.actual_lrp_after;
            if after.state == ActualLrpState::Running && before.state != ActualLrpState::Running {
                return Ok(after);
            }
        }
    }
}
