//! Handles the reports of the guardian: the start of an incarnation, the end of a process, and its own end.

use std::{collections::BTreeSet, io, sync::Arc};

use capstan_guardian::{
    client::{JobReport, Reports},
    kill_marked,
    protocol::{EndReport, InheritedJobs},
    scratch,
};
use capstan_model::requests::command::TryEnd;
use capstan_raft_store::runtime::result_of;
use tokio::task::spawn_blocking;

use super::{ExecutorState, KnownProcesses};
use crate::work::executor::{ExecEvent, Outcome, ProcessKey, outcome::Context, result_file};

impl ExecutorState {
    /// Handles every report of the guardian until it is gone.
    pub(super) async fn follow(self: Arc<Self>, mut reports: Reports) {
        loop {
            match reports.next().await {
                Ok(Some(JobReport::Begun(inheritance))) => self.inherit(inheritance).await,
                Ok(Some(JobReport::Ended { key, report })) => self.note_end(key, report).await,
                Ok(None) => break,
                Err(error) => {
                    tracing::error!("{error}");
                    break;
                }
            }
        }
        self.guardian_gone(reports).await;
    }

    /// Forgets the jobs of earlier incarnations that the guardian has killed, and removes their directories. Jobs of
    /// this incarnation start after that.
    async fn inherit(self: &Arc<Self>, inheritance: InheritedJobs) {
        let tries: BTreeSet<String> = inheritance.tries.keys().map(ProcessKey::to_string).collect();
        let is_continued = inheritance.is_continued;
        {
            let mut known = self.known();
            let node = known.node;
            let has_begun = known.has_begun;
            let started = inheritance.tries.clone();
            *known = KnownProcesses { node, has_begun, started, inheritance, ..KnownProcesses::default() };
        }
        let shared = Arc::clone(self);
        // Removing a directory does not panic.
        let _ = spawn_blocking(move || shared.inherit_directories(&tries, is_continued)).await;
    }

    /// Decides the outcome of an ended process. That of a try is stored and broadcast, and that of a call goes to
    /// its caller.
    async fn note_end(self: &Arc<Self>, key: ProcessKey, report: EndReport) {
        let result = if report.is_scratch_removed {
            self.known().removed.insert(key);
            Ok(None)
        } else {
            let path = scratch::result_file(self.scratch_parent(), &key);
            result_of(spawn_blocking(move || result_file::read(&path))).await
        };

        let (outcome, call) = {
            let mut known = self.known();
            let origin = known.started.remove(&key).unwrap_or_default();
            let context =
                Context { node: known.node, program: &origin.program, directory: &origin.directory };
            let mut outcome = Outcome::decide(&context, report, result);
            if let Some(error) = known.evicted.remove(&key) {
                outcome.end = TryEnd::Failed;
                outcome.error = error;
            }
            let outcome = Arc::new(outcome);
            if matches!(key, ProcessKey::Try(_)) {
                known.ended.insert(key, Arc::clone(&outcome));
            }
            (outcome, known.calls.remove(&key))
        };

        match key {
            ProcessKey::Try(_) => {
                // Without a receiver nothing is lost: new receivers read the register first.
                let _ = self.events.send(ExecEvent::Ended { key, outcome });
            }
            ProcessKey::Call(_) => {
                let Some((caller, keeps_directory)) = call else { return self.discard(key) };
                let is_caller_gone = caller.send(outcome).is_err();
                if is_caller_gone || !keeps_directory {
                    self.discard(key);
                }
            }
        }
    }

    /// Handles the end of the connection to the guardian: kills the processes that it left, fails all calls, and
    /// broadcasts [`ExecEvent::Gone`]. If this node has hung up on a guardian service, it only fails the calls.
    async fn guardian_gone(&self, reports: Reports) {
        if self.is_service() && self.has_hung_up() {
            // The instances continue. If their processes seemed to end now, this node would report crashes.
            return self.known().calls.clear();
        }

        let data = self.data.clone();
        let has_begun = self.known().has_begun;
        // Before an incarnation has begun, the processes in the data directory may belong to another node.
        let kill = move || if has_begun { kill_marked(&data) } else { Ok(0) };
        match spawn_blocking(kill).await.map_err(io::Error::other) {
            Ok(Ok(0)) => {}
            Ok(Ok(killed)) => tracing::error!(killed, "killed the processes of the dead guardian"),
            Ok(Err(error)) | Err(error) => {
                tracing::error!(%error, "cannot kill the processes of the dead guardian");
            }
        }

        reports.close();
        self.known().calls.clear();
        // Without a receiver nothing is lost: every call fails from now on.
        let _ = self.events.send(ExecEvent::Gone);
    }
}
