//! Tells the cluster how much state this node can hold. See [`capstan_model::machine::budget`].

use capstan_model::machine::{command::Command, versions};
use capstan_raft_store::handle::ClusterHandle;

use super::leader::proposals;

/// Proposes `bytes_max` until the record of this node has it, or the store has stopped.
pub(super) async fn report(cluster: ClusterHandle, bytes_max: u64) {
    let mut changes = cluster.watch_nodes();
    loop {
        let incarnation = cluster.incarnation();
        // `None` until this incarnation has a record, and the cluster's version has `ReportBudget`.
        let is_recorded = {
            let view = cluster.view();
            let record = view.state().nodes.get(&incarnation.node);
            match record {
                Some(record) if record.incarnation == incarnation && view.state().allows(versions::V4) => {
                    Some(record.state_bytes_max == Some(bytes_max))
                }
                _ => None,
            }
        };
        match is_recorded {
            Some(true) => return,
            Some(false) => {
                let report = Command::ReportBudget { incarnation, bytes_max };
                proposals::commit(&cluster, vec![report], "the budget of this node").await;
            }
            None => {
                let has_store_stopped = changes.changed().await.is_err();
                if has_store_stopped {
                    return;
                }
            }
        }
    }
}
