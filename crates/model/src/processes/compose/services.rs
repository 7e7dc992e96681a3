//! The LRPs that are services of stacks.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::cluster::ReleasedService;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use super::manifest::Manifest;
use crate::{
    ingress::declared::HOSTS,
    machine::{encoding, state::State},
    processes::lrp::{
        definition::{Definition, Update},
        desired::DesiredRecord,
        rollout::{self, RolloutStage},
        version::{self, Health},
    },
};

/// The part of an annotation that makes an LRP a service. `capstan-compose` writes it.
#[derive(Deserialize)]
struct Marker {
    compose_service: String,
    /// The number of instances before `compose stop`.
    stopped: Option<u32>,
    #[serde(default)]
    one_off: bool,
    #[serde(default)]
    rehearsal: bool,
}

/// The LRP of a service.
pub(super) struct Service<'a> {
    pub(super) state: &'a State,
    pub(super) lrp: &'a Arc<DesiredRecord>,
    /// The number of instances before `compose stop`.
    pub(super) stopped: Option<u32>,
}

/// The name of the service that an LRP runs. Its stack is the domain.
pub fn service_of(lrp: &DesiredRecord) -> Option<String> {
    marker(lrp).map(|marker| marker.compose_service)
}

/// Whether an LRP is a service of a copy that `compose restore --as` has made.
pub fn is_rehearsal(lrp: &DesiredRecord) -> bool {
    marker(lrp).is_some_and(|marker| marker.rehearsal)
}

/// The manifests that would create the services of a stack as they are now.
pub fn present_manifests(state: &State, stack: &str) -> Vec<Manifest> {
    Service::all(state, stack).values().map(Service::manifest).collect()
}

fn marker(lrp: &DesiredRecord) -> Option<Marker> {
    serde_json::from_str::<Marker>(&lrp.changeable.annotation).ok().filter(|marker| !marker.one_off)
}

/// Identifies the content of a version. A value has the same encoding in every later binary (ADR 34).
pub fn fingerprint(definition: &Definition, health: Option<&Health>) -> String {
    format!("{:016x}", xxh3_64(&encoding::encode(&(definition, health))))
}

impl<'a> Service<'a> {
    /// Returns the compose service that an LRP runs, with its name. Returns `None` if the LRP is not a compose
    /// service.
    pub(super) fn of(state: &'a State, lrp: &'a Arc<DesiredRecord>) -> Option<(String, Self)> {
        let Marker { compose_service, stopped, .. } = marker(lrp)?;
        // `stopped` is the number of instances before `compose stop`. It is stale once the LRP has instances again.
        let stopped = if lrp.instances() == 0 { stopped } else { None };
        Some((compose_service, Self { state, lrp, stopped }))
    }

    /// The services of one stack, by name.
    pub(super) fn all(state: &'a State, stack: &str) -> BTreeMap<String, Self> {
        let lrps = state.lrps.all_desired().filter(|lrp| *lrp.definition.domain == *stack);
        lrps.filter_map(|lrp| Self::of(state, lrp)).collect()
    }

    /// The number of the target version of its LRP.
    pub(super) fn target_version(&self) -> u32 {
        self.state.lrps.rollout(self.lrp.guid.as_str()).map_or(version::FIRST, |rollout| rollout.wanted)
    }

    /// The service as a release records it, without the id of a manifest.
    pub(super) fn to_released(&self) -> ReleasedService {
        let lrp = self.lrp;
        let stored =
            self.state.lrps.versions_of(&lrp.guid).find(|(number, _)| *number == self.target_version());
        let mut released = ReleasedService::default();
        released.process_guid = lrp.guid.to_string();
        released.version = self.target_version();
        released.fingerprint = stored
            .map(|(_, version)| fingerprint(&version.definition, version.health.as_ref()))
            .unwrap_or_default();
        released.rootfs = lrp.definition.rootfs.to_string();
        // A system LRP has no count. A stopped service records the count that it had before `compose stop`.
        released.instances = (!lrp.is_system()).then(|| self.stopped.unwrap_or(lrp.instances()));
        released.hosts = lrp.changeable.routes.get(HOSTS).map(ToString::to_string);
        released
    }

    /// The manifest that would create the LRP as it is now.
    pub(super) fn manifest(&self) -> Manifest {
        let DesiredRecord { guid, definition, changeable, .. } = &**self.lrp;
        let lrps = &self.state.lrps;
        Manifest {
            guid: guid.clone(),
            definition: Arc::clone(definition),
            health: lrps.program(guid, self.target_version()).and_then(|program| program.health),
            changeable: Update {
                instances: (!self.lrp.is_system()).then_some(changeable.instances),
                routes: Some(changeable.routes.clone()),
                annotation: Some(Arc::clone(&changeable.annotation)),
            },
            rules: lrps.rollout(guid.as_str()).map(|rollout| rollout.rules).unwrap_or_default(),
            label: lrps.label(guid, self.target_version()),
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        let rollout = self.state.lrps.rollout(self.lrp.guid.as_str());
        let is_complete = rollout.is_some_and(|rollout| rollout.stage == RolloutStage::Complete);
        let status = rollout::status(self.state, self.lrp, self.state.log_time());
        let are_all_updated = status.is_some_and(|status| status.updated >= self.lrp.instances());
        self.lrp.instances() == 0 || (is_complete && are_all_updated)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.state.lrps.rollout(self.lrp.guid.as_str()).is_some_and(|rollout| rollout.failed.is_some())
    }
}
