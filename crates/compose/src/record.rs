//! The cluster's record of a stack. Before cluster version 6 nothing stores it, and each command builds it anew
//! from the LRPs.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use capstan_client::{
    CallError, Client, Extras,
    cluster::{ComposeProject, ComposeRecord, ComposeRelease, ComposeVolume, VolumeEntry, VolumeState},
    receptor::DesiredLrpCreate,
};
use capstan_model::processes::volumes::instance;

use crate::{
    convert::{Project, Service, VolumeKind},
    data,
    deployed::DeployedLrp,
};

/// The volumes that all compose stacks already have in the cluster. A file must find its own, and must not take that of
/// another stack.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExistingData {
    pub(crate) volumes: BTreeSet<String>,
    /// Those that an LRP may write to, and those of recorded local directories, to which a `run` may have written.
    pub(crate) written: BTreeSet<String>,
    /// The stacks that list each volume, or mount it under a name that begins with theirs. Only a single one owns it.
    pub(crate) claims: BTreeMap<String, BTreeSet<String>>,
    /// The volumes of local directories with their sources, by stack.
    pub(crate) directories: BTreeMap<String, Vec<(String, String)>>,
    /// The files that LRPs copy into their volumes, by guid and path.
    pub(crate) copied: BTreeSet<(String, String)>,
    /// The local paths of which LRPs mount copies, likewise.
    pub(crate) copies: BTreeSet<(String, String)>,
}

impl ExistingData {
    pub(crate) async fn read(client: &Client) -> Result<Self, CallError> {
        let all_domains = None;
        let lrps = client.desired_lrps(all_domains).await?;
        let volumes = client.volumes().await?;
        let projects = ignore_not_found(client.compose_projects().await)?;
        Ok(Self::of(
            lrps.iter().map(|lrp| (&lrp.manifest, &lrp.extras)),
            &volumes,
            projects.iter().map(|project| (&project.name, &project.record)),
        ))
    }

    pub(crate) fn of<'a>(
        lrps: impl Iterator<Item = (&'a DesiredLrpCreate, &'a Extras)>,
        volumes: &[VolumeEntry],
        records: impl Iterator<Item = (&'a String, &'a ComposeRecord)>,
    ) -> Self {
        let volumes = volumes.iter().filter(|volume| volume.state != VolumeState::Removing);
        let mut existing =
            Self { volumes: volumes.map(|volume| volume.name.clone()).collect(), ..Self::default() };
        for (project, record) in BTreeMap::from_iter(records) {
            existing.add_record(project, record);
        }
        for (lrp, extras) in lrps {
            existing.add_lrp(lrp, extras);
        }
        existing
    }

    /// Notes the stack's claim to each recorded volume, and which existing volumes stand for its local directories.
    fn add_record(&mut self, project: &str, record: &ComposeRecord) {
        for (name, volume) in &record.volumes {
            self.claims.entry(name.clone()).or_default().insert(project.to_owned());
            if volume.kind == VolumeKind::Directory && self.volumes.contains(name) {
                self.written.insert(name.clone());
                let directories = self.directories.entry(project.to_owned()).or_default();
                directories.push((name.clone(), volume.source.clone()));
            }
        }
    }

    /// Notes the local paths and files that an LRP copies, the volumes that it may write to, and those that it claims.
    fn add_lrp(&mut self, lrp: &DesiredLrpCreate, extras: &Extras) {
        let is_mounted = |path: &str| extras.paths.get(path).is_some_and(|options| !options.mount.is_empty());
        for path in extras.paths.keys() {
            let has_volume = lrp.volumes.iter().any(|mount| Path::new(&mount.path).starts_with(path));
            if is_mounted(path) && !has_volume {
                self.copies.insert((lrp.process_guid.clone(), path.clone()));
            }
        }
        for mount in lrp.volumes.iter().filter(|mount| !mount.name.is_empty()) {
            let below = format!("{}/", mount.path);
            for file in &lrp.files {
                if file.path.starts_with(&below) && !is_mounted(&file.path) {
                    self.copied.insert((lrp.process_guid.clone(), file.path.clone()));
                }
            }
            if !mount.read_only {
                self.written.insert(mount.name.clone());
            }
            if mount.name.starts_with(&format!("{}-", lrp.domain)) {
                self.claims.entry(mount.name.clone()).or_default().insert(lrp.domain.clone());
            }
        }
    }

    /// Another stack that has a claim to a volume.
    pub(crate) fn other_claimant(&self, volume: &str, project: &str) -> Option<&String> {
        self.claims.get(volume)?.iter().find(|other| *other != project)
    }
}

/// Adds what the LRPs of a stack show: their mounts, and the volumes that no command has recorded.
pub(crate) fn add_deployed_state(record: &mut ComposeRecord, lrps: &[DeployedLrp], existing: &ExistingData) {
    for DeployedLrp { marker, lrp, extras, .. } in lrps.iter().filter(|lrp| !lrp.marker.one_off) {
        let service = record.services.entry(marker.service.clone()).or_default();
        let earlier_mounts = std::mem::replace(&mut service.mounts, data::mounts(lrp, extras));
        for mount in service.mounts.iter().filter(|mount| !earlier_mounts.contains(mount)) {
            if mount.volume.starts_with(&format!("{}-", lrp.domain))
                && existing.volumes.contains(&mount.volume)
            {
                record.volumes.entry(mount.volume.clone()).or_default();
            }
        }
        // The names that begin with the guid and a dot: `/` follows `.` in ASCII.
        let instance_volume_names = format!("{}.", lrp.process_guid)..format!("{}/", lrp.process_guid);
        for name in existing.volumes.range(instance_volume_names) {
            if instance::owner(name).is_some() && existing.other_claimant(name, &lrp.domain).is_none() {
                record
                    .volumes
                    .entry(name.clone())
                    .or_insert_with(|| ComposeVolume::new(VolumeKind::Instance, &marker.service));
            }
        }
    }
}

/// Records the kind and source of each volume that `service` mounts, as the compose files declare them.
pub(crate) fn declare_volumes(
    record: &mut ComposeRecord,
    project: &Project,
    service: &Service,
    existing: &ExistingData,
) {
    let is_new = |name| !existing.volumes.contains::<String>(name);
    for (name, volume) in service.volumes().filter_map(|name| project.volumes.get_key_value(name)) {
        match (volume.kind, record.volumes.get(name).map(|known| known.kind)) {
            // A recorded directory volume never changes: a compose file elsewhere would give it another source path,
            // and no declaration may make it deletable. An external volume is not recorded.
            (_, Some(VolumeKind::Directory)) | (VolumeKind::External, None) => {}
            // A rollback has no file and so no kind. It records only the volumes that it creates.
            (VolumeKind::Unknown, None) if !is_new(name) => {}
            (VolumeKind::External, Some(VolumeKind::Unknown)) => drop(record.volumes.remove(name)),
            (kind, _) => drop(record.volumes.insert(name.clone(), ComposeVolume::new(kind, &volume.source))),
        }
    }
}

/// Notes a service that is about to start, also for a `run`. Only its LRP replaces its earlier mounts, because the
/// command may end before that exists.
pub(crate) fn declare_service(record: &mut ComposeRecord, service: &Service, is_deployed: bool) {
    let recorded = record.services.entry(service.name.clone()).or_default();
    recorded.profiles.clone_from(&service.profiles);
    if !is_deployed {
        if service.is_task {
            recorded.mounts.clear();
        }
        let is_known =
            |path: &str| recorded.mounts.iter().any(|known| Path::new(path).starts_with(&known.path));
        let mut new_mounts = data::mounts(&service.manifest.lrp, &service.manifest.extras);
        new_mounts.retain(|mount| !is_known(&mount.path));
        recorded.mounts.extend(new_mounts);
    }
}

/// Whether the `active` profiles select a service. A service without profiles is always selected, and so is every
/// service if no profile is active.
pub(crate) fn is_active(record: &ComposeRecord, service: &str, active: &[String]) -> bool {
    let profiles = record.services.get(service).map_or(&[][..], |service| &service.profiles);
    profiles.is_empty()
        || active.is_empty()
        || active.iter().any(|profile| profile == "*" || profiles.contains(profile))
}

/// Reads a stack with its record. An unknown stack is empty.
pub async fn read(client: &Client, project: &str) -> Result<ComposeProject, CallError> {
    ignore_not_found(client.compose_project(project).await)
}

/// Edits the record with compare-and-swap. `None` if the cluster cannot store one yet.
pub(crate) async fn update<T>(
    client: &Client,
    project: &str,
    request: Option<&str>,
    mut edit: impl FnMut(&mut ComposeProject) -> T,
) -> Result<Option<T>, CallError> {
    loop {
        let mut stack_state = read(client, project).await?;
        let before = stack_state.record.clone();
        let result = edit(&mut stack_state);
        // The server only infers the result of a rollback without manifests, until a write stores it.
        let is_inferred = |release: &ComposeRelease| {
            release.rollback_to.is_some()
                && release.services.values().any(|service| service.manifest.is_empty())
        };
        if stack_state.record == before && before.releases.last().is_none_or(|last| !is_inferred(last)) {
            return Ok(Some(result));
        }
        // Leave out the services with a stored manifest: the cluster executed their release, and has them already.
        for release in &mut stack_state.record.releases {
            release.services.retain(|_, service| service.manifest.is_empty());
        }
        match client.put_compose_record(project, &stack_state.record, request).await {
            // Another command has changed the record, so read it and edit it again.
            Err(error) if error.code() == Some("compose_changed") => {}
            Err(error) if matches!(error.code(), Some("version_held" | "no_such_route")) => return Ok(None),
            written => return written.map(|()| Some(result)),
        }
    }
}

/// Turns a 404 into the default value: what does not exist is empty, and need not be removed.
pub(crate) fn ignore_not_found<T: Default>(called: Result<T, CallError>) -> Result<T, CallError> {
    called.or_else(|error| if error.is_not_found() { Ok(T::default()) } else { Err(error) })
}
