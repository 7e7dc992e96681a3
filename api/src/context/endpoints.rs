//! Keeps the table of endpoints of this node up to date.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use capstan_model::processes::lrp::endpoints::{EndpointTable, Endpoints};
use capstan_raft_store::{
    handle::{CLIENT_DEADLINE, ClusterHandle, Consistency, ReadError},
    runtime,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// Follows the lists of healthy endpoints. `None` until the node has caught up with the cluster.
pub type Tables = watch::Receiver<Option<Arc<EndpointTable>>>;

/// The pause after a read that found no leader.
const RETRY_WAIT: Duration = Duration::from_millis(500);
/// The pause after each new table. A new table may wake thousands of waiting calls, and changes come in
/// groups.
const PAUSE: Duration = Duration::from_millis(10);

/// This node's table of healthy service endpoints. Its first reader starts the task that keeps it.
#[derive(Default)]
pub(crate) struct EndpointCache(OnceLock<TableSubscription>);

#[derive(Clone)]
struct TableSubscription {
    tables: Tables,
    /// The log index of the state that the newest table shows; 0 before the first table. Most states change
    /// no list.
    index: watch::Receiver<u64>,
}

impl EndpointCache {
    pub(crate) fn tables(&self, cluster: &ClusterHandle) -> Tables {
        self.subscription(cluster).tables
    }

    /// Waits until the table shows everything that this node has applied by now, and at least the log index
    /// `after`. So a caller that has a list from another node gets no older one here.
    ///
    /// # Errors
    /// As [`ClusterHandle::read`].
    pub(crate) async fn wait_for_index(
        &self,
        cluster: &ClusterHandle,
        after: u64,
    ) -> Result<Tables, ReadError> {
        let TableSubscription { tables, mut index } = self.subscription(cluster);
        // Index 0 means that there is no table yet, so wait for at least 1.
        let wanted = after.max(cluster.view().index()).max(1);
        let reached = async { index.wait_for(|index| *index >= wanted).await.map(drop) };
        let reached = timeout(CLIENT_DEADLINE, reached).await;
        let applied = *index.borrow();
        match reached {
            Ok(Ok(())) => Ok(tables),
            Ok(Err(_closed)) => Err(ReadError::ShuttingDown),
            Err(_elapsed) if applied == 0 => Err(ReadError::NoLeader { waited: CLIENT_DEADLINE }),
            Err(_elapsed) => Err(ReadError::NotReached { index: wanted, applied }),
        }
    }

    /// Subscribes to the endpoint table. The first call starts the task that keeps the table up to date.
    fn subscription(&self, cluster: &ClusterHandle) -> TableSubscription {
        let start = || {
            let (table_sender, tables) = watch::channel(None);
            let (index_sender, index) = watch::channel(0);
            drop(runtime::spawn(follow(cluster.clone(), table_sender, index_sender)));
            TableSubscription { tables, index }
        };
        self.0.get_or_init(start).clone()
    }
}

/// Updates the endpoint table whenever the node applies entries, until it stops. Publishes each changed table on
/// `table_sender`, and then the log index that it reflects on `index_sender`.
async fn follow(
    cluster: ClusterHandle,
    table_sender: watch::Sender<Option<Arc<EndpointTable>>>,
    index_sender: watch::Sender<u64>,
) {
    if !has_caught_up(&cluster).await {
        return;
    }
    let mut applied = cluster.watch();
    let mut endpoints = Endpoints::default();
    loop {
        // Marks earlier changes as seen before it reads the state, so that any later change wakes this task.
        applied.borrow_and_update();
        let view = cluster.view();
        let index = view.index();
        let mut has_changed = false;
        if endpoints.may_differ(view.state()) {
            // The first table of a large cluster takes a while, and so does the one after a snapshot.
            let followed = runtime::spawn_blocking(move || {
                let has_changed = endpoints.follow(view.state());
                (endpoints, has_changed)
            });
            (endpoints, has_changed) = match followed.await {
                Ok(followed) => followed,
                Err(error) => {
                    tracing::error!(%error, "this node no longer updates its lists of endpoints");
                    return;
                }
            };
        } else {
            drop(view);
        }
        if has_changed {
            table_sender.send_replace(Some(Arc::new(endpoints.table().clone())));
        }
        // The index is sent after the table, so that `EndpointCache::wait_for_index` never returns an older table.
        index_sender.send_replace(index);
        if has_changed {
            sleep(PAUSE).await;
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until this node has all writes that were acknowledged before the call. After a start its state may be
/// old, and name instances that ended long ago. Returns false if the node stops meanwhile.
async fn has_caught_up(cluster: &ClusterHandle) -> bool {
    loop {
        match cluster.read(Consistency::Linearizable).await {
            Ok(_) => return true,
            Err(ReadError::ShuttingDown) => return false,
            Err(error) => tracing::debug!(%error, "this node has no lists of endpoints yet"),
        }
        sleep(RETRY_WAIT).await;
    }
}
