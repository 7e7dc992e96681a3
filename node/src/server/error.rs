//! The errors that end a node, or keep it from starting, and their exit codes.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use capstan_client::spin_cycle::UtcTime;
use capstan_guardian::{ServiceError, protocol::NotIsolated};
use capstan_model::{
    cluster::members::RemovedMember,
    ids::{ClusterId, NodeId},
    machine::rejection::Rejection,
};
use capstan_os::Space;
use capstan_raft_store::{
    cluster::{OpenError, StartError},
    restore::RestoreError,
};

use super::startup::restoring::{FetchError, FilesError};
use crate::{
    config::EXIT_CONFIG,
    net::peer::join::JoinError,
    server::specs::directory::SpecsDirError,
    work::{executor::GuardianGone, jobs::plugin},
};

/// The exit code of a node whose guardian died, or refuses it.
pub const EXIT_GUARDIAN: u8 = 70;
/// The exit code of a node whose storage failed or cannot be trusted (EX_IOERR of sysexits.h).
pub const EXIT_STORAGE: u8 = 74;

/// An error that stops a node, or keeps it from starting.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address} ({setting}): {source}")]
    Listen { setting: &'static str, address: SocketAddr, source: io::Error },
    /// At boot, the network may come up after the node. So a restart may help.
    #[error("cannot listen on {address} ({setting}): this machine does not have that IP address, or not yet")]
    NoAddress { setting: &'static str, address: SocketAddr },
    /// As [`Self::NoAddress`], for a name.
    #[error("cannot resolve {origin}: {source}")]
    Unresolved { origin: String, source: io::Error },
    /// As [`Self::Unresolved`], but the network is up.
    #[error(
        "cannot resolve {origin}: {source}\nnext: correct the name, or use an IP address; the token stays valid"
    )]
    UnknownName { origin: String, source: io::Error },
    #[error("{origin} is a network interface, not a host: use its IP address, which ip address shows")]
    Interface { origin: String },
    /// Other machines could call without authentication.
    #[error(
        "http.listen = {address} can be reached from other machines, and auth is not required: listen on \
         loopback, run capstan auth require, and then use this address; or use --insecure on a network that \
         you trust"
    )]
    Unguarded { address: SocketAddr },
    #[error("cannot use the data directory {}: {source}", path.display())]
    Data { path: PathBuf, source: io::Error },
    #[error("cannot join the cluster: {0}")]
    Join(#[from] JoinError),
    #[error(
        "cannot join: {owner}, and the cluster of the join token refuses it ({address} says: {reason})\n\
         next: to join, empty the data directory and give the node the token again; to keep the data, start \
         without the token"
    )]
    OtherCluster { owner: String, address: String, reason: String },
    #[error("cannot restore a cluster: {0}")]
    Backups(#[from] FilesError),
    #[error("cannot restore a cluster: {0}")]
    Repository(#[from] FetchError),
    #[error("cannot restore {}: {source}", backup.display())]
    Restore { backup: PathBuf, source: Box<RestoreError> },
    /// The new cluster refuses a command of its bootstrap node.
    #[error("cannot bootstrap the cluster: {0}")]
    Found(#[from] Rejection),
    #[error("{}\nnext: empty {} and join again", removal(.node, .cluster, .removed), data.display())]
    Removed { node: NodeId, cluster: Option<ClusterId>, removed: Box<RemovedMember>, data: PathBuf },
    /// Another member reports that the cluster has removed this node. This node was away, so its own log does
    /// not have the removal.
    #[error("{reason}")]
    Refused { reason: String },
    #[error("worker {node} was removed from its cluster\nnext: empty {} and join again", data.display())]
    WorkerRemoved { node: NodeId, data: PathBuf },
    /// For example, a copy of its data directory is connected.
    #[error("the cluster refuses this worker: {reason}")]
    WorkerRefused { reason: String },
    #[error(transparent)]
    Specs(#[from] SpecsDirError),
    #[error(transparent)]
    Jobs(#[from] plugin::DiscoverError),
    #[error("the store in {} did not start: {source}", path.display())]
    Store {
        path: PathBuf,
        #[source]
        source: StartError,
    },
    #[error("cannot end the processes of an earlier incarnation of this node: {0}")]
    EarlierProcesses(#[source] io::Error),
    #[error("the guardian has ended, and all processes of this node with it")]
    Guardian,
    /// It refuses this node, or does not respond.
    #[error("cannot use the guardian service: {0}")]
    GuardianService(#[from] ServiceError),
    #[error("bug: an actor has panicked; the log has the details")]
    Actors,
    #[error("cell.netns = true, but this node cannot make networks: {0}; run it as root, or set it to false")]
    Networks(#[source] io::Error),
    /// The trial container has failed. Its message names the remedy.
    #[error("cell.images = true, but this node cannot run containers: {0}")]
    Containers(String),
    #[error(
        "cannot run work as another user: {0}\nnext: to let work read the keys of this node instead, set work.isolate = false"
    )]
    Work(#[source] NotIsolated),
    /// An error that would otherwise count as one of the configuration. A restart helps once there is room.
    #[error("the disk of {} is full: {source}", path.display())]
    DiskFull { path: PathBuf, source: Box<Self> },
    #[error("cannot {attempt}: {source}")]
    System { attempt: &'static str, source: io::Error },
}

impl ServerError {
    /// Adds the failed `attempt` to an error of the system.
    pub(super) fn system(attempt: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::System { attempt, source }
    }

    /// For `map_err`: the data directory at `path` cannot be used.
    pub(super) fn data(path: &Path) -> impl Copy + Fn(io::Error) -> Self {
        move |source| Self::Data { path: path.to_owned(), source }
    }

    /// Wraps an error that a failed write can cause in [`Self::DiskFull`], if one of `directories` is on a full disk.
    /// For a missing directory, its nearest existing ancestor counts.
    pub(super) fn or_disk_full(self, directories: &[PathBuf]) -> Self {
        let is_full = |path: &&PathBuf| {
            path.ancestors().find_map(|ancestor| Space::at(ancestor).ok()).is_some_and(Space::is_low)
        };
        match (&self, directories.iter().find(is_full)) {
            (Self::Data { .. } | Self::Work(_) | Self::Containers(_), Some(path)) => {
                Self::DiskFull { path: path.clone(), source: Box::new(self) }
            }
            _ => self,
        }
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Listen { .. }
            | Self::Interface { .. }
            | Self::UnknownName { .. }
            | Self::Unguarded { .. }
            | Self::Data { .. }
            | Self::Join(JoinError::Refused { .. })
            | Self::OtherCluster { .. }
            | Self::Backups(_)
            | Self::Removed { .. }
            | Self::Refused { .. }
            | Self::WorkerRemoved { .. }
            | Self::WorkerRefused { .. }
            | Self::Repository(_)
            | Self::Specs(_)
            | Self::Jobs(_)
            | Self::Work(_)
            | Self::Containers(_)
            | Self::Networks(_) => EXIT_CONFIG,
            Self::Store {
                source:
                    StartError::Timing(_)
                    | StartError::Open(OpenError::OtherNode { .. } | OpenError::NewerVersion { .. }),
                ..
            } => EXIT_CONFIG,
            Self::Restore { source, .. } => match **source {
                RestoreError::Disk { .. } | RestoreError::InUse(_) => EXIT_STORAGE,
                _ => EXIT_CONFIG,
            },
            Self::Store { .. } | Self::DiskFull { .. } => EXIT_STORAGE,
            Self::Guardian | Self::GuardianService(_) | Self::EarlierProcesses(_) => EXIT_GUARDIAN,
            Self::Join(JoinError::NoAnswer { .. } | JoinError::NotNow { .. })
            | Self::NoAddress { .. }
            | Self::Unresolved { .. }
            | Self::Found(_)
            | Self::Actors
            | Self::System { .. } => 1,
        }
    }
}

fn removal(node: &NodeId, cluster: &Option<ClusterId>, removed: &RemovedMember) -> String {
    let cluster = cluster.map_or_else(|| "its cluster".to_owned(), |id| format!("cluster {}", id.short()));
    let date: String = UtcTime::from_unix_nanos(removed.at.0).to_string().chars().take(10).collect();
    let by = if removed.by.is_empty() { String::new() } else { format!(" by {}", removed.by) };
    format!("node {node} was removed from {cluster} on {date}{by}")
}

impl From<GuardianGone> for ServerError {
    fn from(GuardianGone: GuardianGone) -> Self {
        Self::Guardian
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::{cluster::members::KeyHash, time::Timestamp};

    use super::*;

    #[test]
    fn a_removed_node_says_when_and_by_whom() {
        let removed = |by: &str| RemovedMember {
            key: KeyHash([1; 32]),
            at: Timestamp(1_797_552_000_000_000_000),
            by: by.into(),
            changed: 7,
        };
        let error = |by| ServerError::Removed {
            node: NodeId(3),
            cluster: Some(ClusterId(0x4c53_2f13 << 96)),
            removed: Box::new(removed(by)),
            data: "/var/lib/capstan".into(),
        };
        let text = "node 3 was removed from cluster 4c532f13 on 2026-12-18 by ann\n\
                    next: empty /var/lib/capstan and join again";
        assert_eq!(error("ann").to_string(), text);
        assert_eq!(error("").to_string(), text.replace(" by ann", ""));
        assert_eq!(error("").exit_code(), EXIT_CONFIG);
    }
}
