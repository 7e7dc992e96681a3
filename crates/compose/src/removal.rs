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
    /// Chooses the LRPs and volumes to remove. A volume stays if it has another owner, or if a remaining LRP mounts it.
    pub(crate) fn removal(&self) -> Removal<'a> {
        let mut removal = Removal::default();
        let mut staying = Vec::new();
        let wanted = Vec::from_iter(
            self.volumes.iter().filter(|volume| self.options.volumes && self.selects_volume(volume)),
        );
        let mounts = |lrp: &DeployedLrp, volume: &VolumeEntry| {
            lrp.lrp.volumes.iter().any(|mount| mount.name == volume.name)
        };
        let is_wanted = |name: &str| wanted.iter().any(|volume| volume.name == name);

        for lrp in self.lrps {
            let name = &lrp.marker.service;
            let has_data = data::instance_volume_paths(&lrp.lrp, &lrp.extras).next().is_some()
                || data::mounts(&lrp.lrp, &lrp.extras).iter().any(|mount| is_wanted(&mount.volume));
            let would_lose_data = self.options.volumes && has_data && !lrp.marker.one_off;
            if !self.options.services.is_empty() && !self.selects(name) {
                staying.push(lrp);
            } else if would_lose_data && !self.selects(name) {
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
            let other_owner = self.other_owner(&volume.name).map(|other| format!("{other} has it"));
            match other_owner.or(user) {
                Some(reason) => {
                    removal.notes.push(format!("the volume {} stays, because {reason}", volume.name));
                }
                None => removal.volumes.push(volume),
            }
        }
        removal
    }

    /// Whether the command applies to a service: by name, or else by the file, or else by the recorded profiles.
    fn selects(&self, service: &String) -> bool {
        if !self.options.services.is_empty() {
            return self.options.services.contains(service);
        }
        let Some(file) = self.file else { return record::is_active(self.record, service, self.profiles) };
        let may_be_orphan = self.options.remove_orphans && !file.inactive.contains(service);
        file.service(service).is_ok() || may_be_orphan
    }

    /// The services of the file that the command selects.
    fn selected_services(&self) -> impl Iterator<Item = &Service> {
        self.file.iter().flat_map(|file| &file.services).filter(|service| self.selects(&service.name))
    }

    /// Whether `down --volumes` applies to a volume. The file decides for the volumes that it declares, and the
    /// record for the others.
    fn selects_volume(&self, VolumeEntry { name, state, .. }: &VolumeEntry) -> bool {
        if *state == VolumeState::Removing {
            return false;
        }
        let is_deletable =
            |kind| matches!(kind, VolumeKind::Declared | VolumeKind::Named | VolumeKind::Anonymous);
        let recorded = self.record.volumes.get(name);
        if let Some(declared) = self.file.and_then(|file| file.volumes.get(name)) {
            let is_confirmed = recorded.is_some_and(|recorded| is_deletable(recorded.kind));
            let is_trusted = is_confirmed || !self.is_file_doubtful;
            let is_used = self.selected_services().flat_map(Service::volumes).any(|used| used == name);
            return is_deletable(declared.kind) && is_trusted && is_used;
        }
        if let Some(recorded) = recorded {
            if recorded.kind == VolumeKind::Instance {
                return self.selects(&recorded.source);
            }
            return self.file.is_none() && is_deletable(recorded.kind) && self.selects_user_of(name);
        }
        // An instance volume is missing from the record if its LRP is that of a `run`, or was removed before the stack
        // had a record.
        let Some(owner) = instance::owner(name) else { return false };
        let guid = owner.guid.as_str();
        let is_of_service = self.selected_services().any(|service| service.guid() == guid);
        let is_of_one_off = self.lrps.iter().any(|lrp| lrp.marker.one_off && lrp.lrp.process_guid == guid);
        is_of_service || (is_of_one_off && self.options.services.is_empty())
    }

    /// Whether the command selects the whole stack, or a recorded service that mounts this volume.
    fn selects_user_of(&self, volume: &str) -> bool {
        if self.options.services.is_empty() && self.profiles.is_empty() {
            return true;
        }
        for (name, service) in &self.record.services {
            let is_user = service.mounts.iter().any(|mount| mount.volume == volume);
            if is_user && self.selects(name) {
                return true;
            }
        }
        false
    }

    /// Another stack with a claim, or the project that has the name of an unrecorded volume.
    fn other_owner(&self, volume: &str) -> Option<&str> {
        if let Some(rival) = self.existing.other_claimant(volume, self.name) {
            return Some(rival);
        }
        let owner = self.projects.owner(&ObjectKind::Volume.named(volume))?;
        let is_recorded =
            self.record.volumes.get(volume).is_some_and(|recorded| recorded.kind == VolumeKind::Named);
        let is_same_project = Some(owner) == self.projects.owner(&ObjectKind::Domain.named(self.name));
        if is_recorded || is_same_project { None } else { Some(owner) }
    }
}

/// Drops what no longer exists from a record. Releases stay while the stack has a service or a volume.
pub(crate) fn prune_record(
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
    // A removed service stays in the record for as long as it has a volume.
    record.services.retain(|name, service| {
        is_deployed(name)
            || record.volumes.values().any(|volume| volume.source == *name)
            || service.mounts.iter().any(|mount| existing.volumes.contains(&mount.volume))
    });
}
