//! The link of a server: its own state, and its own proposals.

use std::sync::{Arc, Mutex, MutexGuard};

use capstan_api::ports::{SecretError, SecretKeys};
use capstan_model::{
    blobs::BlobError,
    ids::Incarnation,
    machine::state::State,
    placement::assignment::{Assignment, HostReport, Networks},
    processes::lrp::{
        network,
        network_policy::{self, NetworkPolicy},
    },
    secrets::SecretName,
};
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeOptions},
    ports::Entropy,
};
use futures::future::{BoxFuture, FutureExt};
use tokio::sync::watch;

use super::{CellInputs, Link, LinkError, ReportOutcome};
use crate::net::blobs::{BlobCall, BlobReply, BlobStore};

/// Gives the actors that run work on a server their assignment, directly from its replicated state. Computes the
/// assignment when an actor asks for it. So it is always as new as the state, and log entries about variables or other
/// requests cost nothing.
pub struct ServerLink {
    cluster: ClusterHandle,
    secret_keys: Arc<dyn SecretKeys>,
    blobs: BlobStore,
    entropy: Arc<dyn Entropy>,
    newest: Mutex<CachedAssignment>,
    changes: watch::Sender<u64>,
}

/// An assignment, and the parts of the state that its instances and tasks come from.
#[derive(Default)]
struct CachedAssignment {
    assignment: Arc<Assignment>,
    cell_inputs: CellInputs,
}

impl ServerLink {
    pub fn new(
        cluster: ClusterHandle,
        secret_keys: Arc<dyn SecretKeys>,
        blobs: BlobStore,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        Self {
            cluster,
            secret_keys,
            blobs,
            entropy,
            newest: Mutex::default(),
            changes: watch::Sender::new(0),
        }
    }

    /// Notifies the watchers of this link of every state change, until the store stops. Changes of requests are left
    /// to [`Self::announce_request_changes`].
    pub(crate) async fn follow(&self) {
        let mut nodes = self.cluster.watch_nodes();
        while nodes.changed().await.is_ok() {
            self.changes.send_replace(*nodes.borrow_and_update());
        }
    }

    /// Notifies the watchers of this link if the tries or workspaces on this server have changed. The owner of
    /// requests calls this after each change, so that no separate task has to wake up for every job.
    pub(crate) fn announce_request_changes(&self, state: &State) {
        let me = self.cluster.incarnation();
        let is_host = state.placed_under(me).next().is_some() || state.workspaces_of(me).next().is_some();
        let was_host = |known: &Assignment| !known.tries.is_empty() || !known.workspaces.is_empty();
        if is_host || was_host(&self.newest().assignment) {
            // Refreshing the assignment announces its changes.
            self.assignment();
        }
    }

    fn newest(&self) -> MutexGuard<'_, CachedAssignment> {
        self.newest.lock().expect("no holder panics")
    }
}

impl Link for ServerLink {
    fn incarnation(&self) -> Incarnation {
        self.cluster.incarnation()
    }

    /// Returns the assignment for the newest state, from the cache if the log index is the same. Recomputes instances
    /// and tasks only if their inputs have changed. Notifies watchers if tries or workspaces have changed.
    fn assignment(&self) -> Arc<Assignment> {
        // The view is taken under the lock, so that it is not older than the last one.
        let mut newest = self.newest();
        let view = self.cluster.view();
        let me = self.incarnation();
        let cached = Arc::clone(&newest.assignment);
        let state = view.state();
        if state.index() == cached.index {
            return cached;
        }

        let has_cell_changed = newest.cell_inputs.update(state);
        let refreshed = if has_cell_changed {
            cached.refreshed(state, me)
        } else {
            cached.refreshed_without_cell(state, me)
        };

        if !refreshed.tries.ptr_eq(&cached.tries) || refreshed.workspaces != cached.workspaces {
            self.changes.send_replace(refreshed.index);
        }
        newest.assignment = Arc::new(refreshed);
        Arc::clone(&newest.assignment)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// All of them, because the assignment lacks the jobs that this node runs as an owner.
    fn networks(&self) -> Networks {
        let view = self.cluster.view();
        network::all(&view.state().lrps).map(|(name, members)| (name, Arc::new(members))).collect()
    }

    fn network_policy(&self) -> Option<Arc<NetworkPolicy>> {
        let assignment = self.assignment();
        network_policy::of(self.cluster.view().state(), self.incarnation().node, &assignment).map(Arc::new)
    }

    fn report(&self, report: HostReport) -> BoxFuture<'static, Result<ReportOutcome, LinkError>> {
        let needs_random = matches!(report, HostReport::Crashed { .. } | HostReport::Stopped { .. });
        let cluster = self.cluster.clone();
        let random = if needs_random { self.entropy.u128() } else { 0 };
        async move {
            let (outcome, _index) = propose(&cluster, report, cluster.incarnation(), random).await?;
            Ok(outcome)
        }
        .boxed()
    }

    fn secret(&self, name: SecretName) -> BoxFuture<'static, Result<Vec<u8>, SecretError>> {
        let view = self.cluster.view();
        let keys = Arc::clone(&self.secret_keys);
        async move { keys.reveal(view.state(), &name).await }.boxed()
    }

    fn blob(&self, call: BlobCall) -> BoxFuture<'static, Result<BlobReply, BlobError>> {
        self.blobs.serve(call)
    }
}

/// Proposes the report of a server or a worker, and waits until this node has applied it. Returns the result with
/// its log index. Only `Crashed` and `Stopped` use the number `random`.
///
/// # Errors
/// The report is not committed yet.
pub async fn propose(
    cluster: &ClusterHandle,
    report: HostReport,
    from: Incarnation,
    random: u128,
) -> Result<(ReportOutcome, u64), LinkError> {
    let command = {
        let view = cluster.view();
        if let Some(rejection) = report.oversized_output_rejection(view.state()) {
            return Ok((ReportOutcome::Rejected(rejection), view.index()));
        }
        match report.into_command(view.state(), from, random) {
            Ok(command) => command,
            Err(foreign) => return Ok((ReportOutcome::Foreign(foreign), view.index())),
        }
    };
    let committed = cluster.propose(command, ProposeOptions::progress()).await?;
    Ok((committed.reply.map_or_else(ReportOutcome::Rejected, |_| ReportOutcome::Accepted), committed.index))
}
