//! What binds work to a cell beside its size: a pin, volumes and fixed ports.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{publish::Publish, sandbox::Sandbox};
use crate::{ids::NodeId, volumes::VolumeName};

/// A record has its own copy, because an instance holds its volumes and ports until it has stopped. Its
/// definition may be gone by then.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bindings {
    /// The field `cell` of the manifest.
    pub cell: Option<NodeId>,
    pub volumes: Vec<VolumeName>,
    pub ports: Vec<Publish>,
}

impl Bindings {
    /// `None` if there are none.
    pub(crate) fn of(sandbox: &Sandbox, publish: &[Publish]) -> Option<Arc<Self>> {
        let volumes = sandbox.volume_names().cloned().collect();
        let bindings = Self { cell: sandbox.cell, volumes, ports: publish.to_vec() };
        (bindings != Self::default()).then(|| Arc::new(bindings))
    }

    /// Whether only one cell may run the work.
    pub fn is_pinned(&self) -> bool {
        self.cell.is_some() || !self.volumes.is_empty()
    }

    /// Whether the old instance has to end before an update starts the new one.
    pub fn is_exclusive(&self) -> bool {
        !self.volumes.is_empty() || !self.ports.is_empty()
    }
}
