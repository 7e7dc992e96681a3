//! The specs that requests are built from: those of the cluster or, until it has any, those of the node.
//!
//! Building [`Specs`] from files takes long, so the result is kept until the version changes.

use std::sync::{Arc, Mutex};

use capstan_model::{spec::Specs, spec_store::SpecsId, state::State};
use capstan_raft_store::runtime;

use crate::{
    context::ports::Workflows,
    http::error::{ApiError, ArchiveError, InputError},
};

/// The newest version that was built.
#[derive(Default)]
pub(crate) struct SpecsInUse(Mutex<Option<(SpecsId, Arc<Specs>)>>);

pub(crate) struct Versioned {
    pub(crate) specs: Arc<Specs>,
    /// `None` for the specs of the node.
    pub(crate) version: Option<SpecsId>,
}

impl SpecsInUse {
    /// The current specs.
    ///
    /// # Errors
    /// [`InputError::SpecsUnusable`] when this release finds errors that the node which accepted them did
    /// not.
    pub(crate) async fn of(&self, state: &State, own: &dyn Workflows) -> Result<Versioned, ApiError> {
        let Some(current) = state.specs.current() else {
            return Ok(Versioned { specs: own.specs(), version: None });
        };
        let version = Some(current.id);
        if let Some((id, specs)) = &*self.lock()
            && is_current(*id, current.id)
        {
            return Ok(Versioned { specs: Arc::clone(specs), version });
        }
        let files: Vec<_> =
            state.specs.files(current).map(|(path, text)| (path.clone(), text.clone())).collect();
        let built = runtime::spawn_blocking(move || Specs::load(files)).await.map_err(ArchiveError::Task)?;
        let specs = Arc::new(built.map_err(|findings| {
            let first = findings.iter().find(|finding| finding.is_error());
            let reason = first.map(ToString::to_string).unwrap_or_default();
            InputError::SpecsUnusable { version: current.id.short(), reason }
        })?);
        *self.lock() = Some((current.id, Arc::clone(&specs)));
        Ok(Versioned { specs, version })
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(SpecsId, Arc<Specs>)>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

fn is_current(id: SpecsId, current: SpecsId) -> bool {
    if capstan_model::mutant!("specs-in-use-not-compared") {
        return true;
    }
    id == current
}
