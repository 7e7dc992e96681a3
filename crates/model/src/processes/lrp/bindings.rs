//! What binds work to a cell beside its size: a pin, volumes and fixed ports. Also its rules for restarts.

use std::sync::Arc;

use capstan_types::TIME_ZONE_PATHS;
use serde::{Deserialize, Serialize};

use super::{
    crash::Restarts,
    publish::Publish,
    sandbox::{Mount, MountOrigin, Sandbox},
};
use crate::{ids::NodeId, machine::encoding::added, processes::volumes::VolumeName};

/// What ties an instance or a task to a node: a pin, volumes and fixed ports. A record has its own copy, because an
/// instance holds its volumes and ports until it has stopped. Its definition may be gone by then.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bindings {
    /// The field `cell` of the manifest.
    pub cell: Option<NodeId>,
    pub volumes: Vec<VolumeName>,
    pub ports: Vec<Publish>,
    /// Whether the index has [a volume of its own](crate::processes::volumes::instance).
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub has_own_volume: bool,
    /// Whether it may write to a host path, with `like_docker`.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub writes_to_host: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub restarts: Option<Restarts>,
    /// Whether it is a proxy of the ingress, which visitors may still reach when the leader cannot.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_proxy: bool,
    /// Whether it may start while the old instance of its index still uses their data. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub overlaps: bool,
}

impl Bindings {
    /// The bindings of work with this sandbox and these fixed ports; `None` if it has none.
    pub(crate) fn of(sandbox: &Sandbox, publish: &[Publish]) -> Option<Arc<Self>> {
        let volumes = sandbox.volume_names().cloned().collect();
        let mut bindings = Self { cell: sandbox.cell, volumes, ports: publish.to_vec(), ..Self::default() };
        if let Some(extras) = &sandbox.extras {
            let writes_to_host_path = |mount: &Mount| {
                !mount.read_only
                    && matches!(&mount.source, MountOrigin::Host(path) if !TIME_ZONE_PATHS.contains(&&**path))
            };
            bindings.overlaps = extras.overlap;
            bindings.has_own_volume = !sandbox.kept_paths().is_empty();
            bindings.writes_to_host = extras.like_docker && sandbox.volumes.iter().any(writes_to_host_path);
            bindings.restarts = Some(Restarts {
                count_max: extras.max_restarts,
                are_quick: extras.like_docker,
                has_run: false,
            });
        }
        (bindings != Self::default()).then(|| Arc::new(bindings))
    }

    /// Whether only one cell may run the work.
    pub fn is_pinned(&self) -> bool {
        self.cell.is_some() || !self.volumes.is_empty()
    }

    /// Whether the instance stays while its cell is only silent.
    pub fn outlasts_silence(&self) -> bool {
        self.is_pinned() || self.has_own_volume || self.is_proxy
    }

    /// Whether the old instance has to end before an update starts the new one, unless that [overlaps](Self::overlaps).
    pub fn is_exclusive(&self) -> bool {
        !self.volumes.is_empty() || !self.ports.is_empty() || self.has_local_data()
    }

    /// Whether the index keeps data on its cell without a pin.
    pub fn has_local_data(&self) -> bool {
        self.has_own_volume || self.writes_to_host
    }
}
