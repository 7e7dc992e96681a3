//! Passes the lease of the node to its executor.

use std::{sync::Arc, time::Duration};

use capstan_model::buggify;
use tokio::sync::watch;

use super::{BootTime, Executor};

/// The delay of a late lease in simulations.
const LATE: Duration = Duration::from_millis(20);

/// Passes each renewal of the node's lease to the executor, until the sender is dropped. `lease` holds the time at
/// which the lease expires, measured on CLOCK_BOOTTIME.
///
/// The call itself sets an expired lease, before the future is polled. So a node runs no jobs before it has a
/// lease, even if the cluster knows it already.
pub fn follow(
    mut lease: watch::Receiver<Option<Duration>>,
    executor: Arc<dyn Executor>,
) -> impl Future<Output = ()> {
    if !capstan_model::mutant!("lease-unlimited-at-start") {
        let expired = BootTime(0);
        executor.renew_lease(expired);
    }
    async move {
        loop {
            let until = *lease.borrow_and_update();
            if buggify!("buggify: a lease reaches the executor late") {
                tokio::time::sleep(LATE).await;
            }
            if let Some(until) = until {
                executor.renew_lease(BootTime(0).after(until));
            }
            if lease.changed().await.is_err() {
                return;
            }
        }
    }
}
