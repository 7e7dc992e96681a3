//! Finds what gets backups: the cluster, each stack that has services, and each other named volume.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_types::cluster::{BackupMethod, BackupSubject, ComposeVolumeKind};

use super::{INTERVAL_DEFAULT, Repository};
use crate::{
    machine::state::State,
    processes::{
        compose::{is_rehearsal, service_of},
        volumes::{self, Users, Volume, VolumeName, instance, transfer},
    },
};

/// The volumes of each subject, by name. They include those without data, and those with the method `off`.
pub type Subjects = BTreeMap<BackupSubject, Vec<VolumeName>>;

/// Finds all subjects with their volumes. It reads all LRPs and volumes.
pub fn all(state: &State) -> Subjects {
    let mut stacks = BTreeSet::new();
    for lrp in state.lrps.all_desired().filter(|lrp| service_of(lrp).is_some() && !is_rehearsal(lrp)) {
        stacks.insert(&*lrp.definition.domain);
    }
    let mut stacks_by_volume = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (name, stack) in state.compose.iter().filter(|(name, _)| stacks.contains(&name[..])) {
        let volumes = stack.record().into_iter().flat_map(|record| &record.volumes);
        for (volume, _) in volumes.filter(|(_, declaration)| declaration.kind != ComposeVolumeKind::External)
        {
            stacks_by_volume.entry(volume).or_default().insert(name);
        }
    }

    let mut subjects = Subjects::from([(BackupSubject::Cluster, Vec::new())]);
    subjects.extend(stacks.iter().map(|name| (BackupSubject::Stack((*name).to_owned()), Vec::new())));
    for (name, volume) in state.volumes.iter().filter(|(name, volume)| is_named(state, name, volume)) {
        let mounting_lrps = state.lrps.mounting(name).filter_map(|guid| state.lrps.desired(guid.as_str()));
        let mounting_stacks =
            mounting_lrps.map(|lrp| &*lrp.definition.domain).filter(|domain| stacks.contains(domain));
        // A volume belongs to the stacks that declare it, or else to those that mount it.
        let owners = stacks_by_volume.remove(name.as_str()).unwrap_or_else(|| mounting_stacks.collect());
        // A volume that several stacks share is a subject by itself. Otherwise a restore of one stack would revert the
        // data of the others.
        let subject = match Vec::from_iter(owners)[..] {
            [stack] => BackupSubject::Stack(stack.to_owned()),
            _ if has_content(state, name, volume) => BackupSubject::Volume(name.to_string()),
            _ => continue,
        };
        subjects.entry(subject).or_default().push(name.clone());
    }
    subjects
}

/// Whether a volume counts as a named volume. A volume with a generated name, which belongs to an instance or was set
/// aside by a restore, counts only while something mounts it by that name.
fn is_named(state: &State, name: &VolumeName, volume: &Volume) -> bool {
    let is_generated = instance::owner(name.as_str()).is_some() || transfer::is_set_aside(name.as_str());
    let is_mounted_by_name = || !volume.is_attached && volumes::users(state, name) != Users::default();
    !volume.is_removing && (!is_generated || is_mounted_by_name())
}

/// Whether a backup has to read a volume.
pub fn has_content(state: &State, name: &VolumeName, volume: &Volume) -> bool {
    let is_off = state.backups.policy(name.as_str()).is_some_and(|it| it.method == Some(BackupMethod::Off));
    volume.was_used && !is_off
}

/// Those of these volumes that were on a removed node.
pub fn lost<'a>(state: &'a State, volumes: &'a [VolumeName]) -> impl Iterator<Item = &'a VolumeName> {
    volumes.iter().filter(|name| state.volumes.get(name.as_str()).is_some_and(|it| state.is_gone(it.node)))
}

/// The number of the newest release of a stack.
pub fn release_of(state: &State, subject: &BackupSubject) -> Option<u32> {
    Some(state.compose.get(subject.stack()?)?.entries().last()?.number)
}

pub fn interval_of(state: &State, volume: &VolumeName) -> Duration {
    let policy_secs = state.backups.policy(volume.as_str()).and_then(|policy| policy.every_seconds);
    policy_secs.map_or_else(|| default_interval(state), Duration::from_secs)
}

/// Returns the shortest backup interval among the `volumes` that have content, or the default interval if none has.
pub fn shortest_interval(state: &State, volumes: &[VolumeName]) -> Duration {
    let with_content = volumes.iter().filter(|name| {
        state.volumes.get(name.as_str()).is_some_and(|volume| has_content(state, name, volume))
    });
    with_content.map(|name| interval_of(state, name)).min().unwrap_or_else(|| default_interval(state))
}

fn default_interval(state: &State) -> Duration {
    state.backups.repository().map_or(INTERVAL_DEFAULT, Repository::interval)
}
