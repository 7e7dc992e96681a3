//! The volumes of instances, which keep the paths of `image_volumes` (ADR 48).
//!
//! An index has at most one *attached* volume, `LRP.INDEX.NUMBER`. It gets a new one when it is placed on another cell.
//! The old one is detached then, and so are all when their LRP is removed. A detached volume is an ordinary one: only
//! an operator deletes it, and no index gets it again.

use std::sync::Arc;

use super::{VOLUMES_MAX, Volume, VolumeEvent, VolumeName, Volumes};
use crate::{
    ids::NodeId,
    machine::{event::Event, state::State},
    processes::lrp::{
        actual::ActualKey,
        definition::Definition,
        event::LrpEvent,
        sandbox::{Mount, Source},
    },
};

/// The longest name of an LRP whose instances have volumes. The rest of a volume's name is for the two numbers.
pub const OWNER_BYTES_MAX: usize = 96;

/// The index that a volume is named after.
pub fn owner(name: &str) -> Option<ActualKey> {
    let (guid, numbers) = name.split_once('.')?;
    let (index, number) = numbers.split_once('.')?;
    number.parse::<u64>().ok()?;
    Some(ActualKey { guid: guid.parse().ok()?, index: index.parse().ok()? })
}

pub fn attached<'a>(volumes: &'a Volumes, key: &ActualKey) -> Option<(&'a VolumeName, &'a Volume)> {
    attached_with(volumes, format!("{}.{}.", key.guid, key.index)).next()
}

fn attached_with(volumes: &Volumes, prefix: String) -> impl Iterator<Item = (&VolumeName, &Volume)> {
    let from = volumes.by_name.range(VolumeName(prefix.as_str().into())..);
    from.take_while(move |(name, _)| name.0.starts_with(&prefix)).filter(|(_, volume)| volume.is_attached)
}

/// Finds the volume of a running instance among those of its cell. That of an evacuating copy may be detached.
pub fn in_use<'a>(
    of_cell: impl Iterator<Item = (&'a VolumeName, &'a Volume)>,
    key: &ActualKey,
) -> Option<(&'a VolumeName, &'a Volume)> {
    let prefix = format!("{}.{}.", key.guid, key.index);
    let own = of_cell.filter(|(name, _)| name.0.starts_with(&prefix));
    own.max_by_key(|(_, volume)| (volume.is_attached, volume.revision))
}

/// The definition as a cell runs it: each kept path is a directory or a file in the volume.
pub fn mounted(definition: &Definition, volume: &VolumeName) -> Arc<Definition> {
    let (mut mounted, mut extras) = (definition.clone(), definition.sandbox.to_extras());
    for path in definition.sandbox.kept_paths() {
        // Side by side, because one path may be below another.
        let name = path.trim_matches('/').replace('%', "%25").replace('-', "%2d").replace('/', "-");
        let options = extras.paths.entry(path.to_owned()).or_default();
        (options.subpath, options.mount) = (name, String::new());
        let source = Source::Volume(volume.clone());
        mounted.sandbox.volumes.push(Mount { source, path: path.into(), read_only: false });
    }
    mounted.sandbox.set_extras(&extras);
    Arc::new(mounted)
}

/// The changes of volumes that an event causes.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<VolumeEvent> {
    match event {
        Event::Lrp(LrpEvent::DesiredRemoved(desired)) => {
            attached_with(&state.volumes, format!("{}.", desired.guid)).map(detach).collect()
        }
        Event::Lrp(LrpEvent::ActualChanged { key, before, after, .. })
            if before.instance().is_none() && after.bindings.as_ref().is_some_and(|it| it.has_own_volume) =>
        {
            after.instance().map(|instance| attach(state, key, instance.cell.node)).unwrap_or_default()
        }
        _ => Vec::new(),
    }
}

/// At the limit of volumes, the cell finds none, and reports a crash.
fn attach(state: &State, key: &ActualKey, node: NodeId) -> Vec<VolumeEvent> {
    let (volumes, revision) = (&state.volumes, state.index());
    let old = attached(volumes, key);
    if old.is_some_and(|(_, old)| old.node == node) || volumes.by_name.len() >= VOLUMES_MAX {
        return Vec::new();
    }
    let mut names =
        (revision..).map_while(|number| format!("{}.{}.{number}", key.guid, key.index).parse().ok());
    let Some(name) = names.find(|name: &VolumeName| volumes.get(name.as_str()).is_none()) else {
        return Vec::new();
    };
    let now = Some(Volume { is_attached: true, ..Volume::new(node, revision) });
    old.map(detach).into_iter().chain([VolumeEvent { name, now }]).collect()
}

fn detach((name, volume): (&VolumeName, &Volume)) -> VolumeEvent {
    VolumeEvent { name: name.clone(), now: Some(Volume { is_attached: false, ..*volume }) }
}
