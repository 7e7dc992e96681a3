//! The file `worker.json`: who a worker is, and where its servers are.
//!
//! Beside its key, a worker stores nothing else about the cluster. It gets its work again at each start.

use std::{fs, io, path::Path};

use capstan_model::ids::{ClusterId, DiskId, NodeId};
use capstan_raft_store::peer::KnownPeer;
use serde::{Deserialize, Serialize};

use crate::config::directory;

pub const FILE: &str = "worker.json";

/// The stored identity of a worker. Later releases may add fields, but never change one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Generated at the join.
    pub disk: DiskId,
    /// Counts the incarnations. It is durable before an incarnation sends anything.
    pub boot: u64,
    /// The keys that this worker trusts, with their addresses.
    pub servers: Vec<KnownPeer>,
    /// The addresses of the join token. A name or a load balancer among them may outlast all addresses of
    /// `servers`.
    pub seeds: Vec<String>,
}

impl WorkerIdentity {
    /// `None` if the directory is not a worker's.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn read(data: &Path) -> io::Result<Option<Self>> {
        let bytes = match fs::read(data.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            let reason = format!("it is damaged ({error}): empty the data directory and join again");
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }

    /// Replaces the file, durably and in one step.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub fn write(&self, data: &Path) -> io::Result<()> {
        directory::write(data, FILE, &(serde_json::to_string(self)? + "\n"))
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::cluster::members::KeyHash;

    use super::*;

    #[test]
    fn an_identity_is_read_back_and_damage_is_no_empty_directory() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(WorkerIdentity::read(data.path()).unwrap(), None);
        let identity = WorkerIdentity {
            cluster: ClusterId(u128::MAX),
            node: NodeId(4),
            disk: DiskId(u128::MAX - 1),
            boot: 2,
            servers: vec![KnownPeer { node: NodeId(1), key: Some(KeyHash([1; 32])), address: "a:1".into() }],
            seeds: vec!["b:1".to_owned()],
        };
        identity.write(data.path()).unwrap();
        assert_eq!(WorkerIdentity::read(data.path()).unwrap(), Some(identity));
        fs::write(data.path().join(FILE), "{").unwrap();
        let error = WorkerIdentity::read(data.path()).unwrap_err().to_string();
        assert!(error.contains("damaged") && error.contains("join again"), "{error}");
    }
}
