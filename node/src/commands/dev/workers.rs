//! The workers of a development cluster. They start once the servers are ready, and join as any worker does.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_client::{
    Client,
    cluster::{InvitationCreate, MachineState},
};
use capstan_model::ids::NodeId;

use super::DevError;
use crate::config::{
    directory::{self, JOIN_WANTED},
    worker_identity::WorkerIdentity,
};

/// The most workers. They share the host ports of one machine.
pub(super) const WORKERS_MAX: usize = 32;
/// A worker that has stopped looks like a drained one until its next process has connected, which takes less.
const DRAINED_AFTER: Duration = Duration::from_secs(10);

/// The number and directory of one worker in a `capstan dev` cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WorkerLayout {
    /// From 1. The cluster chooses its id.
    pub(super) number: usize,
    /// Has the data and the configuration file.
    pub(super) directory: PathBuf,
}

impl WorkerLayout {
    pub(super) fn name(&self) -> String {
        format!("w{}", self.number)
    }

    /// `None` before it has joined.
    pub(super) fn id(&self) -> Option<NodeId> {
        let identity = WorkerIdentity::read(&self.directory).ok().flatten()?;
        Some(identity.node)
    }

    /// Whether the cluster shows this worker as up. `age` is the time since its process started. If the API needs a
    /// token, it is enough that the worker has joined.
    pub(super) async fn is_ready(&self, client: &Client, age: Duration) -> bool {
        let Some(id) = self.id() else { return false };
        match client.machine(&id.to_string()).await {
            // A stopped worker also looks drained until its new process has connected, so allow time for that.
            Ok(machine) if machine.state == MachineState::Draining => age > DRAINED_AFTER,
            Ok(machine) => machine.state == MachineState::Up,
            Err(error) => matches!(error.status(), Some(401 | 403)),
        }
    }

    /// Creates a join token and writes it to the worker's directory, unless the worker has already joined.
    pub(super) async fn invite(&self, client: &Client) -> Result<(), DevError> {
        if self.id().is_some() {
            return Ok(());
        }
        let invitation =
            client.invite(&InvitationCreate { worker: true, ..InvitationCreate::default() }).await;
        let token =
            invitation.map_err(|source| DevError::Invite { name: self.name(), source: source.into() })?.token;
        let written = directory::write_private(&self.directory, JOIN_WANTED, &token);
        written.map_err(|source| DevError::File { path: self.directory.clone(), source })
    }
}

/// Returns the layouts of the first `wanted` workers in `directory`. Without `wanted`, returns those whose directories
/// already exist.
pub(super) fn plan(directory: &Path, wanted: Option<usize>) -> Result<Vec<WorkerLayout>, DevError> {
    let all = (1..=WORKERS_MAX)
        .map(|number| WorkerLayout { number, directory: directory.join(format!("w{number}")) });
    match wanted {
        Some(workers) if workers > WORKERS_MAX => Err(DevError::WorkerCount { workers }),
        Some(workers) => Ok(all.take(workers).collect()),
        None => Ok(all.filter(|worker| worker.directory.is_dir()).collect()),
    }
}
