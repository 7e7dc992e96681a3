//! Volumes: directories on one cell that outlive instances and tasks.
//!
//! State has only a record of each. A volume *pins* the work that mounts it: no other cell may run that work.
//! So a partition creates no second writer, and no lease is needed. `docs/design/adr/0041-pins.md` has the reasons.

mod handle;
pub mod instance;
pub mod transfer;

use std::{borrow::Borrow, collections::BTreeSet, str::FromStr, sync::Arc};

use derive_more::{Display, Into};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use self::handle::{VolumeCommand, VolumeEvent};
pub(crate) use self::handle::{check_no_volumes_on, handle, require};
use crate::{
    ids::{NodeId, RequestId},
    machine::{
        encoding::added,
        invariant::{Violation, violation},
        maps::diff,
        rejection::Rejection,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
        state::State,
    },
    processes::lrp::{bindings::Bindings, guid::Guid},
};

pub const VOLUMES_MAX: usize = 10_000;
pub const VOLUME_NAME_BYTES_MAX: usize = 128;

/// The name of a volume, such as `shop-data`. It is safe as the name of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Into, Display)]
#[serde(try_from = "Arc<str>", into = "Arc<str>")]
pub struct VolumeName(Arc<str>);

/// A string that is not a valid name of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a volume's name has 1 to {VOLUME_NAME_BYTES_MAX} characters of A-Z a-z 0-9 _ . - and begins with a letter or digit"
)]
pub struct InvalidVolumeName;

/// The record of a persistent volume, a directory on one node that outlives instances and tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The node whose cell has the directory.
    pub node: NodeId,
    /// The log index at which it was created or last moved. Reports name it, so that a late one cannot change
    /// a later volume of the same name.
    pub revision: u64,
    /// Whether a cell may have created the directory. From then on, a missing directory is an error.
    pub was_used: bool,
    /// Whether its cell has to delete the directory. Nothing else allows that.
    pub is_removing: bool,
    /// Whether it is the present [volume of an index](instance).
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_attached: bool,
    /// Whether the revision is that of the transfer which brought the data.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_imported: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub transfer: Option<transfer::Transfer>,
    /// Whether the only instance of an LRP had it, and has moved to another cell. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub was_left: bool,
}

/// The records of all persistent volumes in the replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volumes {
    by_name: OrdMap<VolumeName, Volume>,
    /// Follows from `by_name`.
    by_node: OrdSet<(NodeId, VolumeName)>,
}

/// The work that mounts a volume, or may do so.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Users {
    /// Also LRPs whose last instance is stopping, or whose update may return to a version with the volume.
    pub lrps: BTreeSet<Guid>,
    /// Tasks that have not ended.
    pub tasks: BTreeSet<Guid>,
    /// Requests with a running step or a workspace that mounts it.
    pub requests: BTreeSet<RequestId>,
}

impl Volume {
    pub fn new(node: NodeId, revision: u64) -> Self {
        Self {
            node,
            revision,
            was_used: false,
            is_removing: false,
            is_attached: false,
            is_imported: false,
            transfer: None,
            was_left: false,
        }
    }
}

impl Volumes {
    pub fn get(&self, name: &str) -> Option<&Volume> {
        self.by_name.get(name)
    }

    /// Ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&VolumeName, &Volume)> {
        self.by_name.iter()
    }

    /// The volumes of a node, ordered by name.
    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = (&VolumeName, &Volume)> {
        self.assigned_to(node).filter(move |(_, volume)| volume.node == node)
    }

    /// The volumes of a node, and those in whose transfer it has work.
    pub fn assigned_to(&self, node: NodeId) -> impl Iterator<Item = (&VolumeName, &Volume)> {
        let from = self.by_node.range((node, VolumeName(Arc::default()))..);
        from.take_while(move |(on, _)| *on == node).filter_map(|(_, name)| self.by_name.get_key_value(name))
    }

    /// The nodes whose volumes differ. A node may come several times.
    pub(crate) fn nodes_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = NodeId> {
        let volumes =
            diff(&before.by_name, &self.by_name).flat_map(|(_, old, new)| old.into_iter().chain(new));
        volumes.flat_map(Volume::nodes)
    }

    /// The volumes that would be lost with a node.
    pub fn would_be_lost_with(&self, node: NodeId) -> impl Iterator<Item = &VolumeName> {
        self.on_node(node).filter(|(_, volume)| !volume.is_removing).map(|(name, _)| name)
    }

    /// Whether no volume has changed between two states. Compares only pointers.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.by_name.ptr_eq(&before.by_name)
    }

    pub fn is_held(&self, name: &VolumeName) -> bool {
        self.by_name.get(name).is_some_and(Volume::is_held)
    }

    /// A volume that work may mount.
    fn usable(&self, name: &VolumeName) -> Result<&Volume, Rejection> {
        match self.by_name.get(name) {
            None => Err(Rejection::NoSuchVolume { name: name.clone() }),
            Some(volume) if volume.is_removing => Err(Rejection::VolumeRemoving { name: name.clone() }),
            Some(volume) => Ok(volume),
        }
    }

    pub(crate) fn evolve(&mut self, VolumeEvent { name, new_value }: &VolumeEvent, sink: &mut RowSink) {
        let before = self.set(name, *new_value);
        sink.replace(&key(name), before.as_ref(), new_value.as_ref());
    }

    /// Stores or removes a volume, updates the index by node, and returns the previous record.
    fn set(&mut self, name: &VolumeName, after: Option<Volume>) -> Option<Volume> {
        let before = self.by_name.remove(name);
        for node in before.iter().flat_map(Volume::nodes) {
            self.by_node.remove(&(node, name.clone()));
        }
        if let Some(after) = after {
            self.by_name.insert(name.clone(), after);
            self.by_node.extend(after.nodes().map(|node| (node, name.clone())));
        }
        before
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let name = str::from_utf8(KeyReader::new(key).rest()).ok().and_then(|name| name.parse().ok());
        self.set(&name.ok_or_else(|| LoadError::unknown_key(key))?, Some(rows::decode(key, value)?));
        Ok(())
    }

    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (name, volume) in self.iter() {
            sink.replace(&key(name), None, Some(volume));
        }
    }
}

fn key(name: &VolumeName) -> Key {
    Key::new(Table::Volume).fixed(name.0.as_bytes())
}

/// The only node that may run work with these bindings; `None` if any may.
///
/// # Errors
/// A volume is missing, or the work is pinned to two cells.
pub fn pin(volumes: &Volumes, bindings: &Bindings) -> Result<Option<NodeId>, Rejection> {
    let mut pinned = bindings.cell;
    for name in &bindings.volumes {
        let node = volumes.usable(name)?.node;
        let other = *pinned.get_or_insert(node);
        if other != node {
            return Err(Rejection::VolumeElsewhere { name: name.clone(), node, pinned_to: other });
        }
    }
    Ok(pinned)
}

/// Returns everything that uses a volume: the work on its cell, the LRPs and pending tasks that mount it, and the LRP
/// whose index has it attached as its own volume.
pub fn users(state: &State, name: &VolumeName) -> Users {
    let mut users = placed_users(state, name);
    users.lrps.extend(state.lrps.mounting(name).cloned());
    let is_attached = state.volumes.get(name.as_str()).is_some_and(|volume| volume.is_attached);
    let owner = instance::owner(name.as_str()).filter(|key| is_attached && state.lrps.group(key).is_some());
    users.lrps.extend(owner.map(|key| key.guid));
    let pending = state.tasks.pending().filter(|task| task.definition.sandbox.mounts(name));
    users.tasks.extend(pending.map(|task| task.guid.clone()));
    users
}

/// The users that a cell has been told to run, and that have not ended.
pub fn placed_users(state: &State, name: &VolumeName) -> Users {
    let Some(volume) = state.volumes.get(name.as_str()) else { return Users::default() };
    let records = state.lrps.bound_to(volume.node).filter(|record| record.actual.volumes().contains(name));
    let tasks = state.tasks.on_node(volume.node).filter(|task| task.definition.sandbox.mounts(name));
    // The volume of an instance is not among its mounts, so its user is found by the name of the volume.
    let owner = instance::owner(name.as_str()).filter(|key| {
        let Some(group) = state.lrps.group(key) else { return false };
        let mut instances = group.records().filter_map(|(_, actual)| actual.instance());
        let runs_on_node = instances.any(|instance| instance.cell.node == volume.node);
        runs_on_node
            && instance::in_use(state.volumes.on_node(volume.node), key).is_some_and(|(used, _)| used == name)
    });
    Users {
        lrps: records.map(|record| record.key.guid.clone()).chain(owner.map(|key| key.guid)).collect(),
        tasks: tasks.map(|task| task.guid.clone()).collect(),
        requests: state.requests.mounting(volume.node, name),
    }
}

/// Returns the first instance or task that is on another cell than its pin or its volumes, or mounts a held one.
pub(crate) fn check(state: &State) -> Result<(), Violation> {
    check_all(state).map_err(|found| violation("pinned work is on its cell", found))
}

/// Checks that each placed instance and task is on the node to which it is pinned, and that no volume is mounted
/// while a transfer holds it.
fn check_all(state: &State) -> Result<(), String> {
    let records =
        state.lrps.groups().flat_map(|(key, group)| group.records().map(move |(_, actual)| (key, actual)));
    let instances = records
        .filter_map(|(key, actual)| Some((&key.guid, actual.instance()?.cell, actual.bindings.clone()?)));
    let running = state.tasks.iter().filter(|task| task.completed().is_none());
    let tasks = running.filter_map(|task| Some((&task.guid, task.cell()?, task.definition.bindings()?)));
    for (guid, cell, bindings) in instances.chain(tasks) {
        let pinned = pin(&state.volumes, &bindings).map_err(|rejection| format!("{guid}: {rejection}"))?;
        if let Some(node) = pinned.filter(|node| *node != cell.node) {
            return Err(format!("{guid} is pinned to node {node}, and runs on {cell}"));
        }
    }
    for (name, volume) in state.volumes.iter() {
        if volume.is_held() && placed_users(state, name) != Users::default() {
            return Err(format!("{name} is mounted during its transfer"));
        }
    }
    Ok(())
}

impl VolumeName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<Arc<str>> for VolumeName {
    type Error = InvalidVolumeName;

    fn try_from(text: Arc<str>) -> Result<Self, InvalidVolumeName> {
        let is_name = text.len() <= VOLUME_NAME_BYTES_MAX
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        if is_name { Ok(Self(text)) } else { Err(InvalidVolumeName) }
    }
}

impl FromStr for VolumeName {
    type Err = InvalidVolumeName;

    fn from_str(text: &str) -> Result<Self, InvalidVolumeName> {
        Arc::<str>::from(text).try_into()
    }
}

impl Borrow<str> for VolumeName {
    fn borrow(&self) -> &str {
        &self.0
    }
}
