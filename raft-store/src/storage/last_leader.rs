//! The file `last_leader`: the last acknowledgement that this node got.
//!
//! After the loss of a majority, it shows how much of the cluster's log this node can lack. The node writes
//! it every ten seconds without a sync, because an older one is also true.

use std::{io, sync::Arc, time::Duration};

use capstan_model::{ids::NodeId, time::Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::NodeCore,
    runtime,
    storage::{
        engine::{Disk, read_file},
        rows,
    },
};

pub(crate) const FILE: &str = "last_leader";
const EVERY: Duration = Duration::from_secs(10);

/// The last heartbeat acknowledgement that this node got from a leader, kept on disk for recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastLeader {
    pub node: NodeId,
    /// The wall clock of this node when it sent the heartbeat.
    pub at: Timestamp,
    /// The last entry that the leader had committed. `None` before [`capstan_model::machine::versions::MEMBERS`].
    pub committed: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum StoredLeader {
    V1 { node: NodeId, at: Timestamp, committed: Option<u64> },
}

/// Keeps the file current until the node stops.
pub(crate) async fn keep(shared: Arc<NodeCore>) {
    let mut written = None;
    loop {
        tokio::time::sleep(EVERY).await;
        // A failed write would stop the node.
        if shared.sequencer.disk_nearly_full() {
            continue;
        }
        let Some(last) = shared.heartbeats.last_leader() else { continue };
        if written == Some(last) {
            continue;
        }
        let disk = shared.store.disk();
        if let Err(error) = runtime::spawn_blocking(move || write(&*disk, last)).await.flatten() {
            // The failed write has stopped the node, unless the runtime is shutting down.
            return tracing::error!(%error, "cannot store the last acknowledgement");
        }
        written = Some(last);
    }
}

/// Replaces the file `last_leader`. It needs no sync, because an older version of the file is still true.
pub(crate) fn write(disk: &dyn Disk, last: LastLeader) -> io::Result<()> {
    let LastLeader { node, at, committed } = last;
    let fresh = format!("{FILE}.new");
    disk.write(&fresh, &rows::seal(&StoredLeader::V1 { node, at, committed }, &[]))?;
    disk.rename(&fresh, FILE)
}

/// Reads the file. `None` if there is none, or a power cut has damaged it.
pub(crate) fn read(disk: &dyn Disk) -> io::Result<Option<LastLeader>> {
    if !disk.exists(FILE)? {
        return Ok(None);
    }
    match rows::decode(&read_file(disk, FILE)?) {
        Ok(StoredLeader::V1 { node, at, committed }) => Ok(Some(LastLeader { node, at, committed })),
        Err(error) => {
            tracing::warn!(%error, "ignoring the damaged file {FILE}");
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::engine::volatile::VolatileDisk;

    #[test]
    fn the_file_is_read_as_it_was_written_and_ignored_if_damaged() {
        let disk = VolatileDisk::default();
        assert_eq!(read(&disk).unwrap(), None);
        let first = LastLeader { node: NodeId(2), at: Timestamp(7), committed: None };
        let second = LastLeader { at: Timestamp(9), committed: Some(300), ..first };
        for last in [first, second] {
            write(&disk, last).unwrap();
            assert_eq!(read(&disk).unwrap(), Some(last));
        }
        disk.write(FILE, b"").unwrap();
        assert_eq!(read(&disk).unwrap(), None);
    }
}
