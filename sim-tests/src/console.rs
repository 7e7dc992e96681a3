//! The work of operators at a node, beside its HTTP API.

use std::time::Duration;

use capstan_model::machine::command::Command;
use capstan_raft_store::handle::{ClusterHandle, CommittedReply, ProposeError, ProposeOptions};
use tokio::{sync::oneshot, time::timeout};

use crate::{
    net::{Job, Place},
    world::World,
};

/// An operator waits this long for a result. The node waits less.
const PATIENCE: Duration = Duration::from_secs(8);

/// Runs `work` as a task of the node, and returns its result. Returns `None` if the node is down or does not finish
/// in time, in which case the work may still run later.
pub(crate) async fn at<T, F>(
    world: &World,
    node: Place,
    work: impl FnOnce(ClusterHandle) -> F + Send + 'static,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let handle = world.machines.handle(node)?;
    let (sender, done) = oneshot::channel();
    let job: Job = Box::new(move || {
        Box::pin(async move {
            // The operator may have given up.
            drop(sender.send(work(handle).await));
        })
    });
    world.machines.net.give(node, job);
    timeout(PATIENCE, done).await.ok()?.ok()
}

/// Proposes a command through a node.
pub(crate) async fn propose(
    world: &World,
    node: Place,
    command: Command,
) -> Option<Result<CommittedReply, ProposeError>> {
    at(world, node, |handle| async move { handle.propose(command, ProposeOptions::client()).await }).await
}
