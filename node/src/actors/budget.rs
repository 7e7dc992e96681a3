//! Tells the cluster how much state this node can hold. See [`capstan_model::machine::budget`].

use capstan_model::machine::{command::Command, versions};
use capstan_raft_store::handle::ClusterHandle;

use super::leader::proposals;

/// Returns once the record of this node has the figure, or the store has stopped.
pub(super) async fn report(cluster: ClusterHandle, bytes_max: u64) {
    let mut changes = cluster.watch_nodes();
    loop {
        let incarnation = cluster.incarnation();
        let recorded = {
            let view = cluster.view();
            let record = view.state().nodes.get(&incarnation.node);
            record
                .filter(|record| record.incarnation == incarnation && view.state().allows(versions::V4))
                .map(|record| record.state_bytes_max)
        };
        match recorded {
            Some(Some(recorded)) if recorded == bytes_max => return,
            Some(_) => {
                let report = Command::ReportBudget { incarnation, bytes_max };
                proposals::commit(&cluster, vec![report], "the budget of this node").await;
            }
            None if changes.changed().await.is_err() => return,
            None => {}
        }
    }
}
