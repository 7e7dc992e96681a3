//! Commands about volumes, and the checks of commands that depend on volumes.

use serde::{Deserialize, Serialize};

use super::{
    Users, VOLUMES_MAX, Volume, VolumeName, pin, placed_users,
    transfer::{self, TransferKind, TransferProgress, TransferRefusal},
    users,
};
use crate::{
    ids::NodeId,
    machine::{rejection::Rejection, state::State, versions},
    processes::lrp::bindings::Bindings,
};

/// The most volumes that a refusal names.
const VOLUMES_IN_ERROR_MAX: usize = 5;

/// A command about volumes. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeCommand {
    /// Also succeeds if the volume exists on this node.
    Create {
        name: VolumeName,
        node: NodeId,
    },
    /// The cell has created the directory, durably. It starts the first user only after this has succeeded. A
    /// repeat changes nothing.
    MarkUsed {
        name: VolumeName,
        revision: u64,
    },
    /// Asks the cell to delete the directory. If its node was removed, the record goes at once.
    Remove {
        name: VolumeName,
    },
    /// The cell has deleted the directory. A repeat changes nothing.
    Removed {
        name: VolumeName,
        revision: u64,
    },
    /// Changes only the record. Operators copy the directory.
    Move {
        name: VolumeName,
        to: NodeId,
    },
    BeginTransfer {
        name: VolumeName,
        kind: TransferKind,
        ticket: u64,
        is_for_host: bool,
    },
    /// The report of a cell about the transfer with this revision. A repeat changes nothing.
    AdvanceTransfer {
        name: VolumeName,
        revision: u64,
        node: NodeId,
        progress: TransferProgress,
    },
}

/// A volume was created, changed or removed (`None`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeEvent {
    pub name: VolumeName,
    pub new_value: Option<Volume>,
}

impl VolumeCommand {
    /// Whether it is the report of a cell. Those have a natural key, and no caller may send them.
    pub fn is_report(&self) -> bool {
        matches!(self, Self::MarkUsed { .. } | Self::Removed { .. } | Self::AdvanceTransfer { .. })
    }

    pub fn name(&self) -> &VolumeName {
        let (Self::Create { name, .. }
        | Self::MarkUsed { name, .. }
        | Self::Remove { name }
        | Self::Removed { name, .. }
        | Self::Move { name, .. }
        | Self::BeginTransfer { name, .. }
        | Self::AdvanceTransfer { name, .. }) = self;
        name
    }
}

/// Returns the events of a volume command. If a cell reports that it has set an earlier directory aside, the event
/// for that directory's volume comes first.
pub(crate) fn handle(state: &State, command: &VolumeCommand) -> Result<Vec<VolumeEvent>, Rejection> {
    let set_aside = match *command {
        VolumeCommand::AdvanceTransfer { revision, node, progress: TransferProgress::SetAside, .. } => {
            transfer::set_aside(state, command.name(), revision, node)
        }
        _ => None,
    };
    Ok(set_aside.into_iter().chain(change(state, command)?).collect())
}

/// Returns the change of the volume that a command names; `None` if its record stays the same.
fn change(state: &State, command: &VolumeCommand) -> Result<Option<VolumeEvent>, Rejection> {
    let name = command.name();
    let before = state.volumes.get(name.as_str()).copied();
    let missing = || Rejection::NoSuchVolume { name: name.clone() };
    let new_value = match *command {
        VolumeCommand::Create { node, .. } => Some(create(state, name, node)?),
        VolumeCommand::MarkUsed { revision, .. } => {
            let volume = state.volumes.usable(name)?;
            if volume.revision != revision {
                return Err(missing());
            }
            Some(Volume { was_used: true, ..*volume })
        }
        VolumeCommand::Remove { .. } => {
            let volume = before.ok_or_else(missing)?;
            check_no_transfer(name, &volume)?;
            if let Some(user) = describe_first_user(&users(state, name)) {
                return Err(Rejection::VolumeInUse { name: name.clone(), user });
            }
            if state.is_gone(volume.node) {
                None
            } else {
                Some(Volume { is_removing: true, is_attached: false, ..volume })
            }
        }
        VolumeCommand::Removed { revision, .. } => {
            let ends_removal = before.is_some_and(|volume| volume.is_removing && volume.revision == revision);
            if ends_removal { None } else { before }
        }
        VolumeCommand::Move { to, .. } => Some(move_to(state, name, to)?),
        VolumeCommand::BeginTransfer { kind, ticket, is_for_host, .. } => {
            Some(transfer::begin(state, name, kind, ticket, is_for_host)?)
        }
        VolumeCommand::AdvanceTransfer { revision, node, progress, .. } => {
            before.and_then(|volume| transfer::advance(state, name, volume, revision, node, progress))
        }
    };
    if new_value == before {
        return Ok(None);
    }
    Ok(Some(VolumeEvent { name: name.clone(), new_value }))
}

/// Returns the record of a new volume on `node`. If the volume exists there already, it is made permanent instead.
pub(super) fn create(state: &State, name: &VolumeName, node: NodeId) -> Result<Volume, Rejection> {
    match state.volumes.get(name.as_str()) {
        // Its cell can no longer report the end of the removal.
        Some(old) if old.is_removing && state.is_gone(old.node) => {}
        Some(old) if old.is_removing => return Err(Rejection::VolumeRemoving { name: name.clone() }),
        Some(old) if old.node == node => return Ok(old.made_permanent()),
        Some(old) => return Err(Rejection::VolumeExists { name: name.clone(), node: old.node }),
        None if state.volumes.by_name.len() >= VOLUMES_MAX => {
            return Err(Rejection::too_many("volumes", VOLUMES_MAX));
        }
        None => {}
    }
    check_cell(state, node)?;
    Ok(Volume::new(node, state.index()))
}

/// Returns the record of a volume after a move to the node `to`. No data is copied.
fn move_to(state: &State, name: &VolumeName, to: NodeId) -> Result<Volume, Rejection> {
    let volume = *state.volumes.usable(name)?;
    check_no_transfer(name, &volume)?;
    if volume.node == to {
        return Ok(volume);
    }
    check_cell(state, to)?;
    // An attached volume belongs to an LRP index, which a worker of 0.3.0 cannot run.
    if volume.is_attached && state.workers.get(to).is_some_and(|worker| worker.newest < versions::V5) {
        return Err(Rejection::NoSuchCell { node: to });
    }
    check_unmounted(state, name, &volume)?;
    sometimes!("a volume moves");
    // A restore or a recovery removes the node, and may have lost the record of the first use.
    let was_used = volume.was_used || state.is_gone(volume.node);
    Ok(Volume { node: to, revision: state.index(), was_used, is_imported: false, ..volume })
}

pub(super) fn check_no_transfer(name: &VolumeName, volume: &Volume) -> Result<(), Rejection> {
    if volume.transfer.is_some() { Err(TransferRefusal::Busy.of(name)) } else { Ok(()) }
}

/// Fails if a volume is mounted, or its cell is unreachable. Such a cell may still run an instance that State
/// has given up.
pub(super) fn check_unmounted(state: &State, name: &VolumeName, volume: &Volume) -> Result<(), Rejection> {
    let mut is_reachable = state.lrps.cell_on(volume.node).is_some_and(|cell| !cell.silent);
    mutant!("volume-leaves-unreachable-cell", is_reachable = true);
    if !is_reachable && !state.is_gone(volume.node) {
        return Err(Rejection::VolumeUnreachable { name: name.clone(), node: volume.node });
    }
    if let Some(user) = describe_first_user(&placed_users(state, name)) {
        return Err(Rejection::VolumeMounted { name: name.clone(), user });
    }
    Ok(())
}

/// Fails unless a node has a cell and stays in the cluster. A node that is leaving would take a new volume
/// with it.
pub(super) fn check_cell(state: &State, node: NodeId) -> Result<(), Rejection> {
    let stays = state.lrps.cell_on(node).is_some() && !state.is_leaving(node);
    if stays { Ok(()) } else { Err(Rejection::NoSuchCell { node }) }
}

/// Names the first user of a volume, for an error message.
fn describe_first_user(users: &Users) -> Option<String> {
    let lrp = users.lrps.first().map(|guid| format!("LRP {guid}"));
    lrp.or_else(|| users.tasks.first().map(|guid| format!("task {guid}")))
        .or_else(|| users.requests.first().map(|id| format!("request {id}")))
}

/// Rejects work that no cell could ever run: its cell or one of its volumes is missing, or they are on different
/// nodes.
pub(crate) fn require(state: &State, bindings: Option<&Bindings>) -> Result<(), Rejection> {
    let Some(bindings) = bindings else { return Ok(()) };
    if let Some(node) = bindings.cell.filter(|node| state.record(*node).is_none() || state.is_gone(*node)) {
        return Err(Rejection::NoSuchCell { node });
    }
    pin(&state.volumes, bindings).map(drop)
}

/// Refuses the removal of a node with volumes.
pub(crate) fn check_no_volumes_on(state: &State, node: NodeId) -> Result<(), Rejection> {
    let volumes: Vec<VolumeName> =
        state.volumes.would_be_lost_with(node).take(VOLUMES_IN_ERROR_MAX).cloned().collect();
    if volumes.is_empty() {
        return Ok(());
    }
    Err(Rejection::NodeHasVolumes {
        node,
        volumes,
        count: state.volumes.would_be_lost_with(node).count() as u64,
    })
}
