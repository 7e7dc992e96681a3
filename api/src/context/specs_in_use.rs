//! The specs that requests are built from: those of the cluster or, until it has any, those of the node.
//!
//! Building [`Specs`] from files takes long, so the result is kept until the version changes.

use std::sync::{Arc, Mutex};

use capstan_model::{
    machine::state::State,
    requests::{
        spec::Specs,
        spec_store::{SpecsId, VersionRecord},
    },
};
use capstan_raft_store::runtime;

use crate::{
    context::ports::Workflows,
    http::error::{ApiError, ArchiveError, InputError, SpecsError},
};

/// Caches the request specs of the version that was built last.
#[derive(Default)]
pub struct SpecsInUse {
    built: Mutex<Option<(SpecsId, Arc<Specs>)>>,
    /// Held during a build. After a push, many calls miss the cache at once.
    building: Arc<tokio::sync::Mutex<()>>,
}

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
        if let Some(specs) = self.cached(version.id) {
            return Ok(specs);
        }
        let build_lock = Arc::clone(&self.building).lock_owned().await;
        // The previous holder of the lock may have built this version.
        if let Some(specs) = self.cached(version.id) {
            return Ok(specs);
        }

        let files: Vec<_> =
            state.specs.files(version).map(|(path, text)| (path.clone(), text.clone())).collect();
        let (built, _build_lock) =
            runtime::spawn_blocking(move || (capstan_formats::spec::load(files), build_lock))
                .await
                .map_err(ArchiveError::Task)?;
        let specs = Arc::new(built.map_err(|findings| {
            let first = findings.iter().find(|finding| finding.is_error());
            let reason = first.map(ToString::to_string).unwrap_or_default();
            SpecsError::Unusable { version: version.id, reason }
        })?);
        *self.lock() = Some((version.id, Arc::clone(&specs)));
        Ok(specs)
    }

    fn cached(&self, version: SpecsId) -> Option<Arc<Specs>> {
        self.lock().as_ref().filter(|(id, _)| is_current(*id, version)).map(|(_, specs)| Arc::clone(specs))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(SpecsId, Arc<Specs>)>> {
        self.built.lock().expect("no holder of this lock panics")
    }
}

fn is_current(id: SpecsId, current: SpecsId) -> bool {
    capstan_model::mutant!("specs-in-use-not-compared", return true);
    id == current
}
