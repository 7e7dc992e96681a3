//! [`HostExecutor`] as the actors see it.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use capstan_container::request::Build;
use capstan_guardian::scratch;
use capstan_model::{
    blobs::BlobId,
    ids::{Incarnation, RequestId},
};
use capstan_raft_store::engine::Space;
use futures::future::{BoxFuture, FutureExt};
use tokio::{sync::broadcast, task::spawn_blocking};

use super::{HostExecutor, space_at};
use crate::{
    net::blobs::{BlobSource, ImageFiles},
    work::executor::{
        BootTime, ExecEvent, Executor, GuardianGone, InheritedJobs, Outcome, OutputPiece, OutputPlace,
        ProcessKey, RegisterEntry, StartOutcome, StartRefused, StartSpec, TryKey,
        artifacts::{self, ArtifactError, Chunks},
        result_file,
    },
};

impl Executor for HostExecutor {
    fn begin(&self, incarnation: Incarnation) -> BoxFuture<'static, Result<(), GuardianGone>> {
        let shared = Arc::clone(&self.shared);
        let keeps_instances = false;
        async move { shared.begin(incarnation, keeps_instances).await }.boxed()
    }

    fn inheritance(&self) -> InheritedJobs {
        self.shared.known().inheritance.clone()
    }

    fn adopt(&self, keys: Vec<ProcessKey>) {
        self.shared.client.adopt(keys);
    }

    fn is_traced(&self) -> bool {
        self.is_traced
    }

    fn lacks_space(&self) -> BoxFuture<'static, bool> {
        let Some(work) = self.work_directory() else { return async { false }.boxed() };
        space_at(work.to_owned()).map(|space| space.is_some_and(Space::is_low)).boxed()
    }

    fn start(&self, spec: StartSpec) -> BoxFuture<'static, Result<StartOutcome, StartRefused>> {
        Arc::clone(&self.shared).start(spec).boxed()
    }

    fn stop(&self, key: ProcessKey, grace: Duration) {
        self.shared.client.stop(key, grace);
    }

    fn forget(&self, key: ProcessKey) {
        if self.shared.known().ended.remove(&key).is_some() {
            self.shared.discard(key);
        }
    }

    fn register(&self) -> BoxFuture<'static, Result<Vec<RegisterEntry>, GuardianGone>> {
        let shared = Arc::clone(&self.shared);
        async move {
            let entries = shared.client.register().await?;
            Ok(shared.known().to_register_entries(entries))
        }
        .boxed()
    }

    fn status(&self, key: ProcessKey) -> BoxFuture<'static, Option<String>> {
        let paths = scratch::status_files(self.shared.scratch_parent(), &key);
        let read = move || paths.iter().rev().find_map(|path| result_file::last_status(path).ok().flatten());
        async move { spawn_blocking(read).await.ok().flatten() }.boxed()
    }

    fn output(&self, key: ProcessKey, after: OutputPlace) -> BoxFuture<'static, Vec<OutputPiece>> {
        let shared = Arc::clone(&self.shared);
        async move {
            match shared.client.output(key, after).await {
                Ok(Some(pieces)) => pieces,
                // The guardian reports the end of a process before it sends this response, so the outcome of an
                // ended process is already stored here.
                Ok(None) | Err(GuardianGone) => shared.known().output_after(key, after),
            }
        }
        .boxed()
    }

    fn write_log(&self, key: TryKey, outcome: &Outcome) {
        self.shared.client.write_log(key.into(), outcome.output(OutputPlace::default()));
    }

    fn call(
        &self,
        spec: StartSpec,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Arc<Outcome>, StartRefused>> {
        let keeps_directory = false;
        let call = Arc::clone(&self.shared).call(spec, deadline, keeps_directory);
        call.map(|result| result.map(|(_key, outcome)| outcome)).boxed()
    }

    fn workspace(&self, request: RequestId) -> BoxFuture<'static, io::Result<String>> {
        self.shared.workspace(request)
    }

    fn keep_workspaces(&self, is_kept: &dyn Fn(RequestId) -> bool) {
        self.shared.keep_workspaces(is_kept);
    }

    fn stage_input(
        &self,
        key: TryKey,
        blob: BlobId,
        chunks: Chunks,
    ) -> BoxFuture<'static, Result<PathBuf, ArtifactError>> {
        artifacts::stage(artifacts::inputs_directory(self.shared.scratch_parent(), key), blob, chunks).boxed()
    }

    fn remove_inputs(&self, key: TryKey) {
        let shared = Arc::clone(&self.shared);
        spawn_blocking(move || {
            shared.remove_directory(&artifacts::inputs_directory(shared.scratch_parent(), key));
        });
    }

    fn packed_artifacts(
        &self,
        key: TryKey,
    ) -> BoxFuture<'static, Result<Arc<dyn BlobSource>, ArtifactError>> {
        let scratch = scratch::directory(self.shared.scratch_parent(), &ProcessKey::Try(key));
        async { Ok(Arc::new(artifacts::open_artifacts_archive(scratch).await?) as Arc<dyn BlobSource>) }
            .boxed()
    }

    fn built_image(&self, key: TryKey) -> ImageFiles {
        let scratch = scratch::directory(self.shared.scratch_parent(), &ProcessKey::Try(key));
        Arc::new(move |name: &str| {
            let file = result_file::open(&Build::file(&scratch, name))?.ok_or(io::ErrorKind::NotFound)?;
            Ok(Arc::new(file) as Arc<dyn BlobSource>)
        })
    }

    fn renew_lease(&self, until: BootTime) {
        self.shared.client.renew_lease(until);
    }

    fn events(&self) -> broadcast::Receiver<ExecEvent> {
        self.shared.events.subscribe()
    }
}
