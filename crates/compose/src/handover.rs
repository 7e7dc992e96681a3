//! Finds the volumes that change hands between services. Their old writers must end before the new ones start.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use capstan_client::{Extras, Mount, receptor::DesiredLrpCreate};

use crate::{
    convert::Service,
    data,
    deployed::DeployedLrp,
    due::ServiceAction,
    plan::{ProjectPlan, planner::without_digest},
};

/// The volumes and host paths that each service writes to.
pub(crate) type Writers<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// A deployed service that a plan leaves alone, although a planned one would start to write to its volume.
pub(crate) struct WriterConflict<'a> {
    pub(crate) deployed: &'a DeployedLrp,
    pub(crate) newcomer: &'a Service,
    pub(crate) volume: &'a str,
    /// Whether the newcomer looks like the same program under another name.
    pub(crate) is_renamed: bool,
}

fn writable_mounts(lrp: &DesiredLrpCreate) -> impl Iterator<Item = (&str, &Mount)> {
    let writable = lrp.volumes.iter().filter(|mount| !mount.read_only);
    writable.map(|mount| (if mount.name.is_empty() { &*mount.host } else { &*mount.name }, mount))
}

/// The volumes and host paths that a manifest may write to.
pub(crate) fn writable_volumes(lrp: &DesiredLrpCreate) -> BTreeSet<&str> {
    writable_mounts(lrp).map(|(source, _)| source).collect()
}

/// Whether its instances keep data, which a start may convert.
pub(crate) fn keeps_data(lrp: &DesiredLrpCreate, extras: &Extras) -> bool {
    writable_mounts(lrp).next().is_some() || data::instance_volume_paths(lrp, extras).next().is_some()
}

/// Whether a service leaves a volume to another one, with which it has not shared it so far. `reachable` has the
/// volumes of all versions that it runs or may revert to.
pub(crate) fn gives_up_volume(
    service: &str,
    reachable: &BTreeSet<&str>,
    current: &Writers<'_>,
    later: &Writers<'_>,
) -> bool {
    let writes = |all: &Writers<'_>, name: &str, volume: &str| {
        all.get(name).is_some_and(|volumes| volumes.contains(volume))
    };
    let is_taken = |volume: &str| {
        let shares_already = |taker: &str| writes(current, service, volume) && writes(current, taker, volume);
        later.keys().any(|taker| writes(later, taker, volume) && !shares_already(taker))
    };
    capstan_model::mutant!("giver-keeps-running", return false);
    reachable.iter().any(|volume| !writes(later, service, volume) && is_taken(volume))
}

impl ProjectPlan {
    /// The planned services that leave a volume to another one.
    pub(crate) fn services_giving_up_volumes(&self) -> BTreeSet<&str> {
        let running = self.survey.lrps.iter().filter(|deployed| !deployed.is_stopped());
        let writers_now: Writers<'_> =
            running.map(|deployed| (&*deployed.marker.service, writable_volumes(&deployed.lrp))).collect();
        let mut writers_later = writers_now.clone();
        writers_later
            .retain(|name, _| !self.stops.contains(*name) && !self.decisions.actions.contains_key(*name));
        let tasks =
            self.actions().filter(|(service, action)| service.is_task && **action != ServiceAction::Keep);
        let writers = self.new_writers().chain(tasks.map(|(task, _)| task));
        writers_later
            .extend(writers.map(|service| (&*service.name, writable_volumes(&service.manifest.lrp))));

        let is_giver = |deployed: &&DeployedLrp| {
            let name = &deployed.marker.service;
            let other_versions = self.survey.other_versions.get(name).into_iter().flatten();
            let reachable = other_versions.chain([&deployed.lrp]).flat_map(writable_volumes).collect();
            self.decisions.actions.contains_key(name)
                && gives_up_volume(name, &reachable, &writers_now, &writers_later)
        };
        self.survey.lrps.iter().filter(is_giver).map(|deployed| &*deployed.marker.service).collect()
    }

    /// Finds the deployed services that the plan leaves alone, although a planned one would start to write to their
    /// volume. A volume that the file still gives to the deployed service does not count.
    pub(crate) fn writer_conflicts(&self) -> Vec<WriterConflict<'_>> {
        let is_left_alone = |deployed: &&DeployedLrp| {
            let name = &deployed.marker.service;
            let is_planned = self.decisions.actions.contains_key(name)
                && self.project.service(name).is_ok_and(|service| !service.is_task);
            !deployed.is_scaled_to_zero()
                && !is_planned
                && !self.stops.contains(name)
                && !self.project.inactive.contains(name)
        };
        let mut conflicts = Vec::new();
        for deployed in self.survey.lrps.iter().filter(is_left_alone) {
            let in_file =
                self.project.service(&deployed.marker.service).ok().filter(|service| !service.is_task);
            let volumes_in_file =
                in_file.map(|service| writable_volumes(&service.manifest.lrp)).unwrap_or_default();
            for (volume, mount) in
                writable_mounts(&deployed.lrp).filter(|(volume, _)| !volumes_in_file.contains(volume))
            {
                conflicts.extend(
                    self.new_writers()
                        .filter_map(|newcomer| self.writer_conflict(deployed, volume, mount, newcomer)),
                );
            }
        }
        conflicts
    }

    /// Returns the conflict if `newcomer` would start to write to `volume`, which `deployed` has at `mount`.
    fn writer_conflict<'a>(
        &self,
        deployed: &'a DeployedLrp,
        volume: &'a str,
        mount: &Mount,
        newcomer: &'a Service,
    ) -> Option<WriterConflict<'a>> {
        let new = &newcomer.manifest.lrp;
        let (_, new_mount) = writable_mounts(new).find(|(other, _)| *other == volume)?;
        let present = self.survey.lrp(newcomer.guid()).filter(|present| !present.is_scaled_to_zero());
        let shares_already = present.is_some_and(|present| writable_volumes(&present.lrp).contains(volume));

        let command = |lrp: &DesiredLrpCreate| {
            let container = lrp.container.as_ref()?;
            Some((container.entrypoint.clone(), container.args.clone()))
        };
        let repository = |lrp: &DesiredLrpCreate| {
            let tagged = without_digest(&lrp.rootfs)?;
            // In a `rootfs`, the tag follows a `#`.
            tagged.split('#').next().map(str::to_owned)
        };
        let is_same_program =
            repository(&deployed.lrp) == repository(new) && command(&deployed.lrp) == command(new);
        let is_renamed = mount.path == new_mount.path || is_same_program;
        let is_stopped_other_program = deployed.is_stopped() && !is_renamed;
        if shares_already || newcomer.manifest.extras.overlap || is_stopped_other_program {
            return None;
        }
        Some(WriterConflict { deployed, newcomer, volume, is_renamed })
    }

    /// The planned services that will have instances.
    fn new_writers(&self) -> impl Iterator<Item = &Service> {
        self.actions()
            .map(|(service, _)| service)
            .filter(|service| !service.is_task && service.manifest.own.instances != Some(0))
    }
}

impl fmt::Display for WriterConflict<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { deployed, newcomer, volume, .. } = self;
        write!(f, "{} would write to {volume}, which {} has too", newcomer.name, deployed.marker.service)
    }
}
