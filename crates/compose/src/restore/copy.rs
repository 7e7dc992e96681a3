//! Turns the backup of a stack into that of a copy, which shares nothing with the original and cannot reach the outside.

use std::mem;

use capstan_client::{
    Extended,
    cluster::{ComposeVolume, ComposeVolumeKind, LrpManifest},
};
use capstan_model::processes::compose::guid_of;

use super::StackBackup;
use crate::{convert::secret_prefix, deployed::Marker};

/// The name that a volume of the stack `source` has in the stack `target`.
pub fn volume_name(name: &str, source: &str, target: &str) -> String {
    renamed(name, source, target, '-')
}

/// Returns the name that a volume or network of the stack `source` gets in the stack `target`. `separator` is `-` for
/// volumes and `_` for networks.
fn renamed(name: &str, source: &str, target: &str, separator: char) -> String {
    if source == target {
        return name.to_owned();
    }
    if let Some(rest) = name.strip_prefix(source) {
        let is_default_network = rest.is_empty() && separator == '_';
        if is_default_network || rest.starts_with(separator) {
            return format!("{target}{rest}");
        }
    }
    // The name lacks the prefix of `source`. The dot keeps such a volume apart from the names that `target` generates.
    if separator == '-' { format!("{target}-from.{name}") } else { format!("{target}_from_{name}") }
}

fn secret_name(name: &str, source: &str, target: &str) -> String {
    name.strip_prefix(&secret_prefix(source))
        .map_or_else(|| name.to_owned(), |key| secret_prefix(target) + key)
}

impl StackBackup {
    /// Converts this backup of the stack `source` so that it can be restored as the stack `target`. The copy gets its
    /// own names, and is isolated from the outside.
    pub fn for_stack(mut self, source: &str, target: &str) -> Self {
        if source == target {
            return self;
        }
        for manifest in &mut self.manifests {
            rename(manifest, source, target);
            isolate(manifest);
        }
        let secrets = mem::take(&mut self.secrets).into_iter();
        self.secrets = secrets.map(|(name, value)| (secret_name(&name, source, target), value)).collect();

        let record = &mut self.record;
        for (name, mut volume) in mem::take(&mut record.volumes) {
            // The copy owns all its volumes, so `down --volumes` deletes them.
            match volume.kind {
                ComposeVolumeKind::Instance => continue,
                ComposeVolumeKind::Directory | ComposeVolumeKind::Anonymous => {}
                _ => volume.kind = ComposeVolumeKind::Declared,
            }
            record.volumes.insert(volume_name(&name, source, target), volume);
        }
        for name in self.manifests.iter().flat_map(super::volumes_of) {
            let declared = ComposeVolume::new(ComposeVolumeKind::Declared, "");
            record.volumes.entry(name.to_owned()).or_insert(declared);
        }
        record.services.clear();
        record.builds.clear();
        self
    }
}

/// Moves a manifest from the stack `source` to `target`: renames its guids, domain, volumes, networks and secrets, and
/// marks it as a rehearsal.
fn rename(manifest: &mut Extended<LrpManifest>, source: &str, target: &str) {
    let mut marker = Marker::of(&manifest.lrp.annotation).unwrap_or_default();
    marker.rehearsal = true;
    let Extended { base, extras, .. } = manifest;
    let lrp = &mut base.lrp;
    let original = mem::replace(&mut lrp.process_guid, guid_of(target, &marker.service));
    for guid in [&mut lrp.log_guid, &mut lrp.metrics_guid].into_iter().filter(|guid| **guid == original) {
        guid.clone_from(&lrp.process_guid);
    }
    target.clone_into(&mut lrp.domain);
    lrp.annotation = marker.annotation();
    for mount in lrp.volumes.iter_mut().filter(|mount| !mount.name.is_empty()) {
        mount.name = volume_name(&mount.name, source, target);
    }
    for network in lrp.network.iter_mut().chain(&mut extras.networks) {
        network.name = renamed(&network.name, source, target, '_');
    }
    for secret in lrp.secrets.values_mut().chain(lrp.secret_files.values_mut()) {
        *secret = secret_name(secret, source, target);
    }
}

/// Cuts a copy off from the outside: removes its routes, fixed ports, pin, host paths and devices, and makes it
/// internal.
fn isolate(manifest: &mut Extended<LrpManifest>) {
    let Extended { base, extras, .. } = manifest;
    let lrp = &mut base.lrp;
    lrp.routes.clear();
    lrp.publish.clear();
    lrp.cell.clear();
    for mount in lrp.volumes.extract_if(.., |mount| mount.name.is_empty()) {
        extras.paths.remove(&mount.path);
    }
    if lrp.everywhere.take().is_some() {
        base.own.instances = Some(1);
    }
    extras.devices.clear();
    extras.sockets.clear();
    extras.extra_hosts.clear();
    extras.dns.clear();
    extras.internal = true;
}
