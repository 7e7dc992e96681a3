//! The owner of a data directory, and its boot count.
//!
//! The file `identity` names the node, the disk and, once it is known, the cluster. Its boot count is raised
//! durably each time the directory is opened, before the node sends anything, so that no two incarnations of
//! a node are confused.
//!
//! A node that joins a cluster gets its id from a member. [`adopt`] writes it down before the first start.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use capstan_model::ids::{ClusterId, DiskId, NodeId};
use serde::{Deserialize, Serialize};

use crate::{
    membership::known_peers,
    peer::JoinResult,
    storage::{
        engine::{Disk, replace_file},
        rows,
    },
};

pub(crate) const FILE: &str = "identity";

/// The identity of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster whose data it holds; `None` before the node has met one.
    pub cluster: Option<ClusterId>,
    pub node: NodeId,
    /// Generated when the directory was first opened.
    pub disk: DiskId,
    /// Counts the incarnations of the node, from 1.
    pub boot: u64,
}

#[derive(Serialize, Deserialize)]
enum StoredIdentity {
    V1 { cluster: Option<ClusterId>, node: NodeId, disk: DiskId, boot: u64 },
}

/// Why the cluster id cannot be recorded in the identity file of a data directory.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory belongs to another cluster. Its data must not be mixed with this one's.
    #[error("the data directory belongs to cluster {here}, not to {other}")]
    OtherCluster { here: ClusterId, other: ClusterId },
    #[error("cannot write the identity")]
    Disk(#[source] io::Error),
}

/// Writes the identity and the peers of a new member into an empty data directory. If the node has its identity there
/// already, only the peers are written. Fails if the directory belongs to another node or cluster.
pub fn adopt(disk: &dyn Disk, joined: &JoinResult, new_disk: DiskId) -> io::Result<()> {
    let &JoinResult { cluster, node, ref peers, learner: _ } = joined;
    let known = identity_of(disk)?;
    if let Some(known) = known
        && (known.node != node || known.cluster.is_some_and(|known_cluster| known_cluster != cluster))
    {
        let owner = known.cluster.map_or_else(String::new, |cluster| format!(" of cluster {cluster}"));
        let reason = format!(
            "the data directory belongs to node {}{owner}, not to node {node} of cluster {cluster}",
            known.node
        );
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }

    known_peers::store(disk, cluster, peers)?;
    match known {
        Some(_) => Ok(()),
        None => write(disk, &Identity { cluster: None, node, disk: new_disk, boot: 0 }),
    }
}

pub(crate) fn write(disk: &dyn Disk, identity: &Identity) -> io::Result<()> {
    let &Identity { cluster, node, disk: id, boot } = identity;
    replace_file(disk, "", FILE, &rows::seal(&StoredIdentity::V1 { cluster, node, disk: id, boot }, &[]))
}

/// The identity file of an open data directory.
pub(crate) struct IdentityFile {
    disk: Arc<dyn Disk>,
    current: Mutex<Identity>,
}

/// Reads the identity of a data directory; `None` if it belongs to no node yet.
pub fn identity_of(disk: &dyn Disk) -> io::Result<Option<Identity>> {
    if !disk.exists(FILE)? {
        return Ok(None);
    }
    let StoredIdentity::V1 { cluster, node, disk, boot } = rows::read_sealed(disk, FILE)?;
    Ok(Some(Identity { cluster, node, disk, boot }))
}

impl IdentityFile {
    /// Takes the identity that was read, or that of a new directory. Writes nothing.
    pub(crate) fn new(disk: Arc<dyn Disk>, identity: Identity) -> Self {
        Self { disk, current: Mutex::new(identity) }
    }

    pub(crate) fn get(&self) -> Identity {
        *self.lock()
    }

    /// Begins a new incarnation: raises the boot count durably and returns the new identity.
    pub(crate) fn raise_boot(&self) -> io::Result<Identity> {
        let mut current = self.lock();
        let raised = Identity { boot: current.boot + 1, ..*current };
        if capstan_model::mutant!("boot-count-not-stored") && current.boot > 0 {
            *current = raised;
            return Ok(raised);
        }
        write(&*self.disk, &raised)?;
        *current = raised;
        Ok(raised)
    }

    /// Records the cluster of the data. Repeats change nothing; another cluster is refused.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) -> Result<(), IdentityError> {
        let mut current = self.lock();
        match current.cluster {
            Some(here) if here == cluster => Ok(()),
            Some(here) => Err(IdentityError::OtherCluster { here, other: cluster }),
            None => {
                let joined = Identity { cluster: Some(cluster), ..*current };
                write(&*self.disk, &joined).map_err(IdentityError::Disk)?;
                *current = joined;
                Ok(())
            }
        }
    }

    /// Durably removes the cluster id from the identity, so that the next start takes the id from the replicated state.
    pub(crate) fn forget_cluster(&self) -> io::Result<()> {
        let mut current = self.lock();
        let free = Identity { cluster: None, ..*current };
        write(&*self.disk, &free)?;
        *current = free;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Identity> {
        self.current.lock().expect("nothing panics while holding it")
    }
}
