//! Decides which services and volumes `down` removes. It is pure.

use capstan_client::cluster::{ComposeRecord, VolumeEntry, VolumeState};
use capstan_model::{
    auth::projects::{ObjectKind, Projects},
    processes::volumes::instance,
};

use crate::{
    convert::{Project, Service, VolumeKind},
    data,
    deployed::DeployedLrp,
    down::DownOptions,
    record::{self, ExistingData},
};

/// The inputs from which `compose down` decides what to remove.
pub(crate) struct Inventory<'a> {
    pub(crate) options: &'a DownOptions,
    pub(crate) name: &'a str,
    /// `None` if the command has only the name.
    pub(crate) file: Option<&'a Project>,
    /// Whether the file has errors, so that only the record can say what is external.
    pub(crate) is_file_doubtful: bool,
    pub(crate) profiles: &'a [String],
    pub(crate) record: &'a ComposeRecord,
    pub(crate) lrps: &'a [DeployedLrp],
    pub(crate) volumes: &'a [VolumeEntry],
    pub(crate) existing: &'a ExistingData,
    pub(crate) projects: &'a Projects,
}

/// The LRPs and volumes that `down` removes.
#[derive(Default)]
pub(crate) struct Removal<'a> {
    pub(crate) lrps: Vec<DeployedLrp>,
    pub(crate) volumes: Vec<&'a VolumeEntry>,
    /// What stays although the user may expect it to go, with the reason.
    pub(crate) notes: Vec<String>,
}

impl<'a> Inventory<'a> {
    pub(crate) fn removal(&self) -> Removal<'a> {
        let mut removal = Removal::default();
        let mut staying = Vec::new();
        let wanted = Vec::from_iter(
            self.volumes.iter().filter(|volume| self.options.volumes && self.selects_volume(volume)),
        );
        let mounts = |lrp: &DeployedLrp, volume: &VolumeEntry| {
            lrp.lrp.volumes.iter().any(|mount| mount.name == volume.name)
        };
        for lrp in self.lrps {
            let name = &lrp.marker.service;
            let has_data = data::own_paths(&lrp.lrp, &lrp.extras).next().is_some()
                || data::mounts(&lrp.lrp, &lrp.extras)
                    .iter()
                    .any(|mount| wanted.iter().any(|it| it.name == mount.volume));
            if !self.options.services.is_empty() && !self.selects(name) {
                staying.push(lrp);
            } else if self.options.volumes && has_data && !lrp.marker.one_off && !self.selects(name) {
                removal
                    .notes
                    .push(format!("{name} of another profile or file stays, because it would lose data"));
                staying.push(lrp);
            } else {
                removal.lrps.push(lrp.clone());
            }
        }
        for volume in wanted {
            let user = staying
                .iter()
                .find(|lrp| mounts(lrp, volume))
                .map(|lrp| format!("{} uses it", lrp.marker.service));
            match self.other_owner(&volume.name).map(|other| format!("{other} has it")).or(user) {
                Some(reason) => {
                    removal.notes.push(format!("the volume {} stays, because {reason}", volume.name));
                }
                None => removal.volumes.push(volume),
            }
        }
        removal
    }

    fn selects(&self, service: &String) -> bool {
        match self.file {
            _ if !self.options.services.is_empty() => self.options.services.contains(service),
            Some(file) => {
                file.service(service).is_ok()
                    || self.options.remove_orphans && !file.inactive.contains(service)
            }
            None => record::is_active(self.record, service, self.profiles),
        }
    }

    fn selects_volume(&self, VolumeEntry { name, state, .. }: &VolumeEntry) -> bool {
        let is_deletable =
            |kind| matches!(kind, VolumeKind::Declared | VolumeKind::Named | VolumeKind::Anonymous);
        let recorded = self.record.volumes.get(name);
        let of_file =
            || self.file.iter().flat_map(|file| &file.services).filter(|service| self.selects(&service.name));
        match (self.file.and_then(|file| file.volumes.get(name)), recorded, instance::owner(name)) {
            _ if *state == VolumeState::Removing => false,
            (Some(declared), _, _) => {
                let is_confirmed = recorded.is_some_and(|it| is_deletable(it.kind));
                is_deletable(declared.kind)
                    && (is_confirmed || !self.is_file_doubtful)
                    && of_file().any(|service| service.volumes().any(|used| used == name))
            }
            (None, Some(recorded), _) if recorded.kind == VolumeKind::Instance => {
                self.selects(&recorded.source)
            }
            (None, Some(recorded), _) => {
                let selects_all = self.options.services.is_empty() && self.profiles.is_empty();
                let mut users = self
                    .record
                    .services
                    .iter()
                    .filter(|(_, it)| it.mounts.iter().any(|mount| mount.volume == *name));
                self.file.is_none()
                    && is_deletable(recorded.kind)
                    && (selects_all || users.any(|(user, _)| self.selects(user)))
            }
            // Its LRP was removed before the stack had a record, or is that of a `run`.
            (None, None, Some(owner)) => {
                let one_offs =
                    self.lrps.iter().filter(|lrp| lrp.marker.one_off && self.options.services.is_empty());
                of_file()
                    .map(Service::guid)
                    .chain(one_offs.map(|it| &*it.lrp.process_guid))
                    .any(|guid| guid == owner.guid.as_str())
            }
            (None, None, None) => false,
        }
    }

    /// Another stack with a claim, or the project that has the name of an unrecorded volume.
    fn other_owner(&self, volume: &str) -> Option<&str> {
        let by_name = self.projects.owner(&ObjectKind::Volume.named(volume)).filter(|owner| {
            let is_known = self.record.volumes.get(volume).is_some_and(|it| it.kind == VolumeKind::Named);
            !is_known && Some(*owner) != self.projects.owner(&ObjectKind::Domain.named(self.name))
        });
        self.existing.rival(volume, self.name).map(String::as_str).or(by_name)
    }
}

/// Drops what no longer exists from a record. Releases stay while the stack has a service or a volume.
pub(crate) fn forget(
    record: &mut ComposeRecord,
    is_deployed: impl Fn(&String) -> bool,
    existing: &ExistingData,
) {
    if !record.services.keys().any(&is_deployed) {
        record.volumes.retain(|name, _| existing.volumes.contains(name));
        record.tasks.clear();
        if record.volumes.is_empty() {
            record.releases.clear();
        }
    }
    record.services.retain(|name, service| {
        is_deployed(name)
            || record.volumes.values().any(|volume| volume.source == *name)
            || service.mounts.iter().any(|mount| existing.volumes.contains(&mount.volume))
    });
}
