//! The specs that requests are built from: those of the cluster or, until it has any, those of the node.
//!
//! Building [`Specs`] from files takes long, so the result is kept until the version changes.

use std::sync::{Arc, Mutex, MutexGuard};

use capstan_model::{
    machine::state::State,
    requests::{
        spec::Specs,
        spec_store::{SpecsId, VersionRecord},
    },
};
use capstan_raft_store::runtime;
use tokio::sync::OwnedMutexGuard;

use crate::{
    context::ports::Workflows,
    http::error::{ApiError, ArchiveError, InputError, SpecsError},
};

/// Caches the request specs of the version that was built last.
#[derive(Default)]
pub struct SpecsInUse {
    built: Arc<Mutex<Option<Built>>>,
    /// Held during a build. After a push, many calls miss the cache at once.
    building: Arc<tokio::sync::Mutex<()>>,
}

/// The result of parsing the files of a version.
struct Built {
    version: SpecsId,
    /// The specs, or the first error in their files.
    specs: Result<Arc<Specs>, String>,
}

impl Built {
    fn parse(version: SpecsId, files: Files) -> Self {
        let specs = capstan_formats::spec::load(files).map(Arc::new).map_err(|findings| {
            let first = findings.iter().find(|finding| finding.is_error());
            first.map(ToString::to_string).unwrap_or_default()
        });
        Self { version, specs }
    }

    fn result(&self) -> Result<Arc<Specs>, SpecsError> {
        self.specs.clone().map_err(|reason| SpecsError::Unusable { version: self.version, reason })
    }
}

/// The path and the text of each file.
type Files = Vec<(Arc<str>, Arc<str>)>;

/// The workflow specs from which requests are built, with the id of their version.
pub(crate) struct VersionedSpecs {
    pub(crate) specs: Arc<Specs>,
    /// `None` for the specs of the node.
    pub(crate) version: Option<SpecsId>,
}

impl SpecsInUse {
    /// Returns the specs that were pushed to the cluster, or this node's own specs if none were pushed.
    ///
    /// # Errors
    /// [`InputError::SpecsUnusable`] when this release finds errors that the node which accepted them did
    /// not.
    pub(crate) async fn of(
        &self,
        state: &State,
        node_workflows: &dyn Workflows,
    ) -> Result<VersionedSpecs, ApiError> {
        let Some(current) = state.specs.current() else {
            return Ok(VersionedSpecs { specs: node_workflows.specs(), version: None });
        };
        match self.load(state, current).await {
            Ok(specs) => Ok(VersionedSpecs { specs, version: Some(current.id) }),
            Err(SpecsError::Unread(error)) => Err(error.into()),
            Err(error) => Err(InputError::SpecsUnusable(error).into()),
        }
    }

    /// A version of the cluster's specs; without `version`, the current one.
    ///
    /// # Errors
    /// There is none, or this release cannot use it.
    pub async fn version(&self, state: &State, version: Option<SpecsId>) -> Result<Arc<Specs>, SpecsError> {
        let record = version.map_or(state.specs.current(), |id| state.specs.version(id));
        self.load(state, record.ok_or(SpecsError::Missing)?).await
    }

    /// Returns the specs of a version from the cache, or parses its files on another thread and caches the result.
    async fn load(&self, state: &State, version: &VersionRecord) -> Result<Arc<Specs>, SpecsError> {
        if let Some(result) = self.cached(version.id) {
            return result;
        }
        let build_lock = Arc::clone(&self.building).lock_owned().await;
        // The previous holder of the lock may have built this version.
        if let Some(result) = self.cached(version.id) {
            return result;
        }

        let files = state.specs.files(version).map(|(path, text)| (path.clone(), text.clone())).collect();
        self.build(version.id, files, build_lock).await
    }

    /// Parses the files on another thread, which also fills the cache. So a build that outlasts its caller serves the next.
    async fn build(
        &self,
        version: SpecsId,
        files: Files,
        build_lock: OwnedMutexGuard<()>,
    ) -> Result<Arc<Specs>, SpecsError> {
        let cache = Arc::clone(&self.built);
        let build = move || {
            let built = Built::parse(version, files);
            let result = built.result();
            *lock(&cache) = Some(built);
            drop(build_lock);
            result
        };
        runtime::spawn_blocking(build).await.map_err(ArchiveError::Task)?
    }

    fn cached(&self, version: SpecsId) -> Option<Result<Arc<Specs>, SpecsError>> {
        lock(&self.built).as_ref().filter(|built| is_current(built.version, version)).map(Built::result)
    }
}

fn lock(cache: &Mutex<Option<Built>>) -> MutexGuard<'_, Option<Built>> {
    cache.lock().expect("no holder of this lock panics")
}

fn is_current(id: SpecsId, current: SpecsId) -> bool {
    capstan_model::mutant!("specs-in-use-not-compared", return true);
    id == current
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Starts the build of one file, drops its caller, and returns what the cache has after the build.
    fn cached_after_abandoned_build(text: &str) -> Option<Result<Arc<Specs>, SpecsError>> {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let _entered = runtime.enter();
        let in_use = SpecsInUse::default();
        let version = SpecsId([1; 32]);
        let files = vec![("greet.yaml".into(), text.into())];
        // The build cannot start while this task occupies the only thread.
        let (release, released) = std::sync::mpsc::channel();
        runtime.spawn_blocking(move || released.recv());

        let build_lock = Arc::clone(&in_use.building).blocking_lock_owned();
        assert!(in_use.build(version, files, build_lock).now_or_never().is_none());
        release.send(()).unwrap();

        let _build_lock = in_use.building.blocking_lock();
        in_use.cached(version)
    }

    #[test]
    fn a_build_fills_the_cache_after_its_caller_has_given_up() {
        let cached = cached_after_abandoned_build("steps: {greet: echo hello}");
        assert!(matches!(cached, Some(Ok(_))));
    }

    #[test]
    fn the_error_of_a_build_is_cached_too() {
        let cached = cached_after_abandoned_build("steps: [");
        assert!(matches!(cached, Some(Err(SpecsError::Unusable { .. }))));
    }
}
