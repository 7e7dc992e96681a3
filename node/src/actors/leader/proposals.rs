//! Proposes the plans of the leader's actors.

use std::time::Duration;

use capstan_model::machine::command::Command;
use capstan_raft_store::handle::{ClusterHandle, ProposeOptions};
use futures::future::join_all;

/// The wait before a new plan for changes that were not committed.
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// Proposes commands at the same time, and waits until each is committed, refused, or left to the next plan.
/// `what` describes them in the node's log.
pub(crate) async fn commit(cluster: &ClusterHandle, commands: Vec<Command>, what: &'static str) {
    let proposed = commands.into_iter().map(|command| cluster.propose(command, ProposeOptions::progress()));
    let mut all_committed = true;
    for outcome in join_all(proposed).await {
        match outcome {
            Ok(committed) => match committed.reply {
                Ok(_) => tracing::debug!(what, index = committed.index, "committed"),
                Err(rejection) => {
                    tracing::warn!(what, %rejection, "refused");
                    all_committed = false;
                }
            },
            Err(error) => {
                tracing::debug!(what, %error, "not committed yet");
                all_committed = false;
            }
        }
    }
    if !all_committed {
        tokio::time::sleep(TRY_AGAIN).await;
    }
}
