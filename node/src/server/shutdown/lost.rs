//! The restart of a node that the cluster has declared lost.
//!
//! The cluster ignores proposals of a lost incarnation and has given its requests to other nodes, so the node
//! needs a new incarnation. It executes its program again in the same process: a supervisor sees no end, and
//! no state of the old incarnation remains. Its guardian keeps the instances meanwhile, and the new
//! incarnation ends those that the cluster has replaced.

use std::{io, os::unix::process::CommandExt, process::Command, time::Duration};

use capstan_model::placement::assignment::IncarnationStatus;
use capstan_raft_store::handle::ClusterHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the cluster state shows that this server's incarnation was declared lost. Workers do not use this:
/// they learn it from their connection.
pub async fn declared(cluster: ClusterHandle) {
    let me = cluster.incarnation();
    let mut polls = tokio::time::interval(POLL_INTERVAL);
    loop {
        polls.tick().await;
        if IncarnationStatus::of(cluster.view().state(), me).is_lost {
            return;
        }
    }
}

/// Executes this binary again with the same arguments. Returns only if that fails.
pub fn restart() -> io::Error {
    Command::new("/proc/self/exe").arg0("capstan").args(std::env::args_os().skip(1)).exec()
}
