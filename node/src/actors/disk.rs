//! Tells the cluster whether a disk of this server is nearly full, so that jobs avoid it.

use capstan_model::machine::{command::Command, versions};
use tokio::time::sleep;

use super::{Tools, leader::proposals};
use crate::work::executor::DISK_POLL_EVERY;

/// Polls the disks, and proposes each change between impaired and healthy. Never returns.
pub(super) async fn report(Tools { cluster, executor, .. }: &Tools) {
    let incarnation = cluster.incarnation();
    loop {
        sleep(DISK_POLL_EVERY).await;
        let is_impaired = !cluster.readiness().disk_ok || executor.lacks_space().await;
        let must_report = {
            let view = cluster.view();
            let record = view.state().record(incarnation.node);
            let record_differs = record
                .is_some_and(|record| record.incarnation == incarnation && record.is_impaired != is_impaired);
            record_differs && view.state().allows(versions::V5)
        };
        if must_report {
            let report = Command::SetImpaired { incarnation, is_impaired };
            proposals::commit(cluster, vec![report], "the state of this node's disk").await;
        }
    }
}
