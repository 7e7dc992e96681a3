//! The volumes of instances, which keep the paths of `image_volumes` (ADR 48).
//!
//! An index has at most one *attached* volume, `LRP.INDEX.NUMBER`. It gets a new one when it is placed on another cell.
//! The old one is detached then, and so are all when their LRP is removed. A detached volume is an ordinary one: only
//! an operator deletes it, and no index gets it again.

use std::sync::Arc;

use super::{VOLUMES_MAX, Volume, VolumeEvent, VolumeName, Volumes};
use crate::{
    ids::NodeId,
    machine::{event::Event, state::State, versions},
    processes::lrp::{
        actual::{ActualKey, ActualRecord},
        definition::Definition,
        event::LrpEvent,
        sandbox::{Mount, MountOrigin},
    },
};

/// The longest name of an LRP whose instances have volumes. The rest of a volume's name is for the two numbers.
pub const OWNER_BYTES_MAX: usize = 96;

/// Returns the index that owns a volume with a name of the form `GUID.INDEX.NUMBER`, or `None` for any other name.
pub fn owner(name: &str) -> Option<ActualKey> {
    let (guid, numbers) = name.split_once('.')?;
    let (index, number) = numbers.split_once('.')?;
    number.parse::<u64>().ok()?;
    Some(ActualKey { guid: guid.parse().ok()?, index: index.parse().ok()? })
}

pub fn attached<'a>(volumes: &'a Volumes, key: &ActualKey) -> Option<(&'a VolumeName, &'a Volume)> {
    attached_with_prefix(volumes, format!("{}.{}.", key.guid, key.index)).next()
}

fn attached_with_prefix(volumes: &Volumes, prefix: String) -> impl Iterator<Item = (&VolumeName, &Volume)> {
    let from = volumes.by_name.range(VolumeName(prefix.as_str().into())..);
    from.take_while(move |(name, _)| name.0.starts_with(&prefix)).filter(|(_, volume)| volume.is_attached)
}

/// The node that an index stays on, because a program may have written to its volume there (ADR 70). Other labels do
/// not move it. A drain does, and so does an update of its selector. If it is the only instance, it also waits for a
/// node that has stopped or was lost.
pub fn home(state: &State, key: &ActualKey, definition: &Definition) -> Option<NodeId> {
    let (_, volume) = attached(&state.volumes, key)?;
    if !volume.was_used || !state.allows(versions::V6) {
        return None;
    }
    let node = volume.node;
    let record = state.record(volume.node)?;

    let is_deselected =
        || !state.matches(node, definition.selector()) && changes_selector(state, key, definition);
    let may_move = record.draining
        || state.is_leaving(node)
        || state.is_gone(node)
        || definition.everywhere.is_some()
        || definition.sandbox.kept_paths().is_empty()
        || is_deselected();

    let mut waits_for_node = match state.settings.instance_volume_wait() {
        Some(wait) if has_single_instance(state, key) => {
            !record.lost || record.lost_at.is_some_and(|at| !state.has_waited(at, wait, state.log_time()))
        }
        _ => false,
    };
    mutant!("own-volume-not-awaited", waits_for_node = false);

    let accepts_work = state.lrps.cell_on(node).is_some_and(|cell| !cell.evacuating);
    let stays = !may_move && (accepts_work || waits_for_node);
    stays.then_some(node)
}

/// Whether an update or its revert leads from another selector to that of `definition`.
fn changes_selector(state: &State, key: &ActualKey, definition: &Definition) -> bool {
    let Some(rollout) = state.lrps.rollout(key.guid.as_str()).filter(|rollout| rollout.is_active()) else {
        return false;
    };
    let failed = rollout.failed.as_ref().map(|failed| failed.version);
    let earlier_version = failed.or(rollout.good).unwrap_or(rollout.wanted - 1);
    let earlier = state.lrps.program(&key.guid, earlier_version);
    earlier.is_some_and(|program| program.definition.selector() != definition.selector())
}

fn has_single_instance(state: &State, key: &ActualKey) -> bool {
    state.lrps.desired(key.guid.as_str()).is_some_and(|lrp| lrp.instances() == 1)
}

/// Whether an instance runs on its [`home`], the node that its index stays on because its own volume is there.
pub(crate) fn is_at_home(state: &State, key: &ActualKey, actual: &ActualRecord) -> bool {
    let Some(instance) = actual.instance() else { return false };
    let Some(program) = state.lrps.program(&key.guid, actual.version) else { return false };
    home(state, key, &program.definition) == Some(instance.cell.node)
}

/// If the event marks a volume as left, returns the index that owned it, provided that the index is placed and has
/// no attached volume yet. It gets its next one with the following event.
pub(crate) fn index_that_left(
    state: &State,
    VolumeEvent { name, new_value }: &VolumeEvent,
) -> Option<ActualKey> {
    let key = owner(name.as_str())?;
    if !new_value.is_some_and(|volume| volume.was_left) {
        return None;
    }
    let actual = state.lrps.group(&key)?.instance.as_ref().filter(|actual| actual.instance().is_some())?;
    let lacks_volume = actual.bindings.as_ref()?.has_own_volume && attached(&state.volumes, &key).is_none();
    lacks_volume.then_some(key)
}

/// The name of a kept path in the volume. They are side by side, because one path may be below another.
pub fn subpath(path: &str) -> String {
    path.trim_matches('/').replace('%', "%25").replace('-', "%2d").replace('/', "-")
}

/// Finds the volume that a running instance uses among `of_cell`, the volumes of its cell. Prefers an attached
/// volume, and then the newest one, because the volume of an evacuating copy may be detached already.
pub fn in_use<'a>(
    of_cell: impl Iterator<Item = (&'a VolumeName, &'a Volume)>,
    key: &ActualKey,
) -> Option<(&'a VolumeName, &'a Volume)> {
    let prefix = format!("{}.{}.", key.guid, key.index);
    let of_index = of_cell.filter(|(name, _)| name.0.starts_with(&prefix));
    of_index.max_by_key(|(_, volume)| (volume.is_attached, volume.revision))
}

/// Returns the definition that a cell runs for an instance with its own `volume`. Each path that the instance keeps
/// becomes a writable mount of a subpath of that volume.
pub fn mounted(definition: &Definition, volume: &VolumeName) -> Arc<Definition> {
    let mut mounted = definition.clone();
    let mut extras = definition.sandbox.to_extras();
    for path in definition.sandbox.kept_paths() {
        let options = extras.paths.entry(path.to_owned()).or_default();
        options.subpath = subpath(path);
        options.mount = String::new();
        let source = MountOrigin::Volume(volume.clone());
        mounted.sandbox.volumes.push(Mount { source, path: path.into(), read_only: false });
    }
    mounted.sandbox.set_extras(&extras);
    Arc::new(mounted)
}

/// Returns the changes of volumes that an event causes. The removal of an LRP detaches the volumes of its indexes,
/// and the placement of an instance that needs its own volume attaches one.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<VolumeEvent> {
    match event {
        Event::Lrp(LrpEvent::DesiredRemoved(desired)) => {
            attached_with_prefix(&state.volumes, format!("{}.", desired.guid)).map(detach).collect()
        }
        Event::Lrp(LrpEvent::ActualChanged { key, before, after, .. })
            if before.instance().is_none()
                && after.bindings.as_ref().is_some_and(|bindings| bindings.has_own_volume) =>
        {
            after.instance().map(|instance| attach(state, key, instance.cell.node)).unwrap_or_default()
        }
        _ => Vec::new(),
    }
}

/// Gives an index a new volume on `node` and detaches its old one, unless that is there already. At the limit
/// of volumes it does nothing: the cell then finds no volume, and reports a crash.
fn attach(state: &State, key: &ActualKey, node: NodeId) -> Vec<VolumeEvent> {
    let volumes = &state.volumes;
    let revision = state.index();
    let old = attached(volumes, key);
    if old.is_some_and(|(_, old)| old.node == node) || volumes.by_name.len() >= VOLUMES_MAX {
        return Vec::new();
    }

    // The name ends in the first unused number from the revision on.
    let mut names =
        (revision..).map_while(|number| format!("{}.{}.{number}", key.guid, key.index).parse().ok());
    let Some(name) = names.find(|name: &VolumeName| volumes.get(name.as_str()).is_none()) else {
        return Vec::new();
    };
    let new_value = Some(Volume { is_attached: true, ..Volume::new(node, revision) });

    let mut detach_event = old.map(detach);
    if let Some(VolumeEvent { new_value: Some(old), .. }) = &mut detach_event {
        old.was_left = old.was_used && has_single_instance(state, key) && state.allows(versions::V6);
    }
    detach_event.into_iter().chain([VolumeEvent { name, new_value }]).collect()
}

fn detach((name, volume): (&VolumeName, &Volume)) -> VolumeEvent {
    VolumeEvent { name: name.clone(), new_value: Some(Volume { is_attached: false, ..*volume }) }
}
