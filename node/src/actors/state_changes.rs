//! Wakes the actors of instances and tasks when the state has changed.

use actix::{Actor, Addr, Context, Handler, Message, dev::ToEnvelope};
use capstan_raft_store::handle::ClusterHandle;
use tokio::sync::watch;

/// Follows changes of nodes, LRPs, tasks and the like. Changes of variables and requests do not count: the
/// owner of requests follows those. Cheap to clone.
#[derive(Clone)]
pub(super) struct StateChanges(watch::Receiver<u64>);

impl StateChanges {
    pub(super) fn of(cluster: &ClusterHandle) -> Self {
        Self(cluster.watch_nodes())
    }

    /// Sends the message that `changed` builds to an actor after each state change, until the actor or the store has
    /// stopped. Changes that happen while the actor handles a message are merged into one further message.
    pub(super) fn wake<A, M>(&self, actor: Addr<A>, changed: impl Fn() -> M + 'static)
    where
        A: Actor<Context = Context<A>> + Handler<M>,
        M: Message + Send + 'static,
        M::Result: Send,
        A::Context: ToEnvelope<A, M>,
    {
        let mut changes = self.0.clone();
        actix::spawn(async move {
            while changes.changed().await.is_ok() && actor.send(changed()).await.is_ok() {}
        });
    }
}
