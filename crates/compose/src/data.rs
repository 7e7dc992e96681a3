//! Finds the data that a deployment may hide or replace. These functions are pure; `consent` asks the cells and the user.

use std::{collections::BTreeMap, path::Path};

use capstan_client::{Extras, File, PathOptions, cluster::ComposeMount, receptor::DesiredLrpCreate};
use capstan_model::processes::volumes::instance;

use crate::{
    convert::{Service, VolumeKind},
    deployed::DeployedLrp,
    survey::Survey,
};

/// A part of a volume, with the local files that a service copies there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VolumePart {
    pub(crate) mount: ComposeMount,
    pub(crate) files: Vec<File>,
    /// The image with the files that do not fit into the manifest.
    pub(crate) image: String,
    pub(crate) directories: BTreeMap<String, PathOptions>,
    /// The paths below it at which the service mounts something else.
    pub(crate) covered: Vec<String>,
}

impl VolumePart {
    /// Creates the volume part of `mount`, without local files. `all` has all mounts of the same service; those below
    /// `mount` cover paths of it.
    fn without_files(mount: ComposeMount, all: &[ComposeMount]) -> Self {
        let covered = all
            .iter()
            .filter(|other| is_below(&other.path, &mount.path))
            .map(|other| other.path.clone())
            .collect();
        Self { mount, covered, ..Self::default() }
    }

    /// Whether this part copies local files to the same volume and subpath as `other`, and those files differ.
    pub(crate) fn changes_files_of(&self, other: &Self) -> bool {
        let is_same_place =
            self.mount.volume == other.mount.volume && self.mount.subpath == other.mount.subpath;
        if !self.has_files() || !is_same_place {
            return false;
        }
        self.relative_files() != other.relative_files() || self.image_digest() != other.image_digest()
    }

    /// Returns the local files of this part, with paths relative to its mount point.
    fn relative_files(&self) -> Vec<File> {
        let relative =
            |file: &File| File { path: file.path[self.mount.path.len()..].to_owned(), ..file.clone() };
        self.files.iter().map(relative).collect()
    }

    fn image_digest(&self) -> Option<&str> {
        self.image.split_once('@').map(|(_, digest)| digest)
    }

    /// Whether another mount covers this path in the container.
    fn is_covered(&self, path: &str) -> bool {
        self.covered.iter().any(|top| Path::new(path).starts_with(top))
    }

    pub(crate) fn has_files(&self) -> bool {
        !self.files.is_empty() || !self.image.is_empty()
    }
}

fn is_below(path: &str, top: &str) -> bool {
    path != top && Path::new(path).starts_with(top)
}

/// Whether `outer` mounts all of the volume that `inner` does.
fn contains(outer: &ComposeMount, inner: &ComposeMount) -> bool {
    outer.volume == inner.volume && Path::new(&inner.subpath).starts_with(&outer.subpath)
}

fn subpath<'a>(extras: &'a Extras, path: &str) -> &'a str {
    extras.paths.get(path).map_or("", |options| &options.subpath)
}

/// Returns all mounts of a manifest, sorted by path. The volume name is empty except for writable named volumes.
pub(crate) fn mounts(lrp: &DesiredLrpCreate, extras: &Extras) -> Vec<ComposeMount> {
    let tmpfs = lrp
        .container
        .iter()
        .flat_map(|container| &container.tmpfs)
        .filter_map(|tmpfs| tmpfs.split(':').next());
    let mut volume_by_path = BTreeMap::<&str, &str>::new();
    for path in tmpfs {
        volume_by_path.insert(path, "");
    }
    for (path, options) in &extras.paths {
        if !options.mount.is_empty() || !options.secret.is_empty() {
            volume_by_path.insert(path.as_str(), "");
        }
    }
    for mount in &lrp.volumes {
        let volume = if mount.read_only { "" } else { &*mount.name };
        volume_by_path.insert(&*mount.path, volume);
    }
    volume_by_path
        .into_iter()
        .map(|(path, volume)| ComposeMount::new(volume, subpath(extras, path), path))
        .collect()
}

/// The local files that each instance may write to, by path in the container.
pub(crate) fn writable_files(extras: &Extras) -> impl Iterator<Item = &str> {
    extras.paths.iter().filter(|(_, options)| options.mount == "rw").map(|(path, _)| &**path)
}

/// The paths that each instance keeps in a volume of its own.
pub(crate) fn instance_volume_paths<'a>(
    lrp: &DesiredLrpCreate,
    extras: &'a Extras,
) -> impl Iterator<Item = &'a str> + use<'a> {
    extras.kept_paths(&lrp.volumes, lrp.container.as_ref()).into_iter().chain(writable_files(extras))
}

pub(crate) fn instance_volume_mount(volume: &str, path: &str) -> ComposeMount {
    ComposeMount::new(volume, &instance::subpath(path), path)
}

/// Returns the parts of volumes that a manifest mounts, with their local files. It assumes that the instances keep the
/// instance volumes that they have now.
pub(crate) fn parts(lrp: &DesiredLrpCreate, extras: &Extras, survey: &Survey) -> Vec<VolumePart> {
    let named = lrp.volumes.iter().filter(|mount| !mount.name.is_empty());
    let named = named.map(|mount| ComposeMount::new(&mount.name, subpath(extras, &mount.path), &mount.path));
    let instance_mounts = survey.instance_volumes(&lrp.process_guid).into_iter().flat_map(|volume| {
        instance_volume_paths(lrp, extras).map(|path| instance_volume_mount(&volume.name, path))
    });
    let all_mounts = mounts(lrp, extras);
    let with_files = |mount| {
        let part = VolumePart::without_files(mount, &all_mounts);
        let holds = |path: &str| Path::new(path).starts_with(&part.mount.path) && !part.is_covered(path);
        let directories = extras.paths.iter().filter(|(path, options)| options.directory && holds(path));
        let directories = directories.map(|(path, options)| (path.clone(), options.clone())).collect();
        let files = lrp.files.iter().filter(|file| holds(&file.path)).cloned().collect();
        let image =
            extras.paths.get(&part.mount.path).map(|options| options.image.clone()).unwrap_or_default();
        VolumePart { files, image, directories, ..part }
    };
    named.chain(instance_mounts).map(with_files).collect()
}

/// Returns the parts of used volumes whose local files differ from those of the deployed service. With `all`, it
/// returns every part that has or had local files.
pub(crate) fn parts_to_copy(service: &Service, survey: &Survey, all: bool) -> Vec<VolumePart> {
    let before = survey
        .lrp(service.guid())
        .map(|deployed| parts(&deployed.lrp, &deployed.extras, survey))
        .unwrap_or_default();
    let mut after = parts(&service.manifest.lrp, &service.manifest.extras, survey);
    after.retain(|part| {
        let had_files = before.iter().any(|old| old.mount == part.mount && old.has_files());
        let involves_files = part.has_files() || had_files;
        let is_used = survey.used_volume(&part.mount.volume).is_some();
        let needs_copy = all || !before.contains(part);
        involves_files && is_used && needs_copy
    });
    after
}

/// The parts of used volumes that a service could write to, and would no longer see. `planned` has all services that get
/// a manifest, and `cells` those that this one will run on, if they are known.
pub(crate) fn parts_to_hide(
    service: &Service,
    planned: &[&Service],
    cells: &[String],
    survey: &Survey,
) -> Vec<VolumePart> {
    let lrp = &service.manifest.lrp;
    let extras = &service.manifest.extras;
    let mut visible_parts = parts(lrp, extras, survey);
    if !cells.is_empty() {
        let is_reachable =
            |name: &str| survey.used_volume(name).is_some_and(|volume| cells.contains(&volume.cell));
        visible_parts.retain(|part| is_reachable(&part.mount.volume));
    }
    let is_visible = |mount: &ComposeMount| visible_parts.iter().any(|part| part.mount == *mount);
    let new_mounts = mounts(lrp, extras);
    let new_mount_paths =
        Vec::from_iter(new_mounts.iter().map(|mount| &*mount.path).chain(instance_volume_paths(lrp, extras)));
    let later_parts = parts_after_deployment(planned, survey);
    let recorded = survey.record.services.get(&service.name).map_or(&[][..], |recorded| &recorded.mounts);

    let mut hidden = Vec::new();
    for old in earlier_parts(service, recorded, survey) {
        let Some(enclosing) = visible_parts.iter().find(|part| contains(&part.mount, &old.mount)) else {
            // The service no longer mounts this data. That counts as hidden if something else is mounted at its path,
            // or if no other service mounts all of it.
            let is_new_mount_inside =
                |path: &str| is_below(path, &old.mount.path) && old.covered.iter().all(|known| known != path);
            let is_replaced = new_mount_paths
                .iter()
                .any(|path| Path::new(&old.mount.path).starts_with(path) || is_new_mount_inside(path));
            let sees_all = |part: &VolumePart| {
                contains(&part.mount, &old.mount) && (part.covered.is_empty() || *part == old)
            };
            if is_replaced || !later_parts.iter().any(sees_all) {
                hidden.push(old);
            }
            continue;
        };
        // The data has another path, and the program would find an empty directory at the old one.
        if new_mount_paths.contains(&&*old.mount.path) && !is_visible(&old.mount) {
            hidden.push(old);
            continue;
        }
        // A new mount covers what the volume has at its path.
        for path in enclosing.covered.iter().filter(|path| !old.is_covered(path)) {
            let relative = path[enclosing.mount.path.len()..].trim_start_matches('/');
            let subpath = Path::new(&enclosing.mount.subpath).join(relative);
            let below = ComposeMount::new(&old.mount.volume, &subpath.to_string_lossy(), path);
            if contains(&old.mount, &below) && !is_visible(&below) {
                hidden.push(VolumePart::without_files(below, recorded));
            }
        }
    }
    hidden
}

/// Returns the volume parts that the stack's LRPs will mount after the deployment: those of the `planned` services, and
/// those of the deployed services that it leaves alone.
fn parts_after_deployment(planned: &[&Service], survey: &Survey) -> Vec<VolumePart> {
    let mut parts = Vec::new();
    let mut add = |all: Vec<ComposeMount>| {
        for mount in &all {
            parts.push(VolumePart::without_files(mount.clone(), &all));
        }
    };
    for service in planned.iter().filter(|service| !service.is_task) {
        add(mounts(&service.manifest.lrp, &service.manifest.extras));
    }
    for deployed in &survey.lrps {
        let is_planned = planned.iter().any(|service| service.name == deployed.marker.service);
        if !is_planned {
            add(mounts(&deployed.lrp, &deployed.extras));
        }
    }
    parts
}

/// Returns the volume parts to which a service may have written before this deployment: its `recorded` mounts of
/// volumes that have been used, and the volumes of its instances.
fn earlier_parts(service: &Service, recorded: &[ComposeMount], survey: &Survey) -> Vec<VolumePart> {
    let deployed = survey.lrp(service.guid());
    let mut parts = Vec::new();
    for mount in recorded {
        // The cluster checks permissions for the volumes of an LRP and `record.volumes`, but not for recorded mounts.
        let is_authorised = deployed.is_some() || survey.record.volumes.contains_key(&mount.volume);
        if is_authorised && survey.used_volume(&mount.volume).is_some() {
            parts.push(VolumePart::without_files(mount.clone(), recorded));
        }
    }
    if let Some(deployed) = deployed {
        parts.extend(instance_volume_parts(deployed, survey));
    }
    parts
}

/// Returns the data that no service sees once `orphan` is removed or renamed: its anonymous and instance volumes.
pub(crate) fn parts_lost_by_removal(orphan: &DeployedLrp, survey: &Survey) -> Vec<VolumePart> {
    let all_mounts = mounts(&orphan.lrp, &orphan.extras);
    let is_anonymous =
        |name| survey.record.volumes.get(name).is_some_and(|volume| volume.kind == VolumeKind::Anonymous);
    let anonymous = all_mounts
        .iter()
        .filter(|mount| is_anonymous(&mount.volume) && survey.used_volume(&mount.volume).is_some());
    anonymous
        .map(|mount| VolumePart::without_files(mount.clone(), &all_mounts))
        .chain(instance_volume_parts(orphan, survey))
        .collect()
}

/// Returns the parts of a service's per-instance volumes. The service loses access to them when its LRP is removed.
fn instance_volume_parts(DeployedLrp { lrp, extras, .. }: &DeployedLrp, survey: &Survey) -> Vec<VolumePart> {
    let instance_volumes = survey.instance_volumes(&lrp.process_guid);
    let all_mounts = mounts(lrp, extras);
    let mounts = instance_volumes.iter().flat_map(|volume| {
        instance_volume_paths(lrp, extras).map(|path| instance_volume_mount(&volume.name, path))
    });
    mounts.map(|mount| VolumePart::without_files(mount, &all_mounts)).collect()
}
