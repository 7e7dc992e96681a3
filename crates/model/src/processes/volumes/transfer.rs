//! Exports, imports and moves of a volume's data, as a two-phase commit (ADR 64).
//!
//! A client carries an archive from the *sender* to the *receiver*, which unpacks it beside its volumes. Until the
//! receiver reports that, any failure ends the transfer, and nothing has changed. Afterwards the cells finish alone.

use capstan_types::Image;
use serde::{Deserialize, Serialize};

use super::{
    Users, Volume, VolumeEvent, VolumeName,
    handle::{check_cell, check_no_transfer, check_unmounted, create},
    users,
};
use crate::{
    ids::NodeId,
    machine::{event::Event, rejection::Rejection, state::State, versions},
};

/// Precedes the revision in the name of a volume whose data a restore has replaced.
const SET_ASIDE: &str = ".before-";

/// The kind of a transfer of a volume's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferKind {
    Export,
    /// An export that does not hold the volume.
    LiveExport,
    /// The only kind that deletes the directory which the receiver had.
    Import,
    /// An import that gives the volume of a removed node a new cell, or an unused volume its first data.
    Recover {
        to: NodeId,
    },
    Move {
        to: NodeId,
    },
    /// An import that adds the record, and removes it if it fails.
    Create {
        to: NodeId,
    },
    /// Stages the data of a backup while the volume is in use. The [restore](crate::backups::restore) commits it, and the
    /// directory that it replaces becomes a volume. Since version 7.
    Restore {
        to: NodeId,
        job: u64,
        /// Whether it has added the record.
        is_new: bool,
    },
}

/// The phase of a transfer of a volume's data, which is a two-phase commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferPhase {
    Copying,
    /// The receiver renames the new directory.
    Installing,
    /// The sender deletes the old directory.
    Discarding,
    /// The receiver keeps the new directory until the restore commits it.
    Staged,
}

/// A transfer of a volume's data that is in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The log index of its start, and the revision of the volume with the new data.
    pub revision: u64,
    /// The client's secret, which gives access to the sessions.
    pub ticket: u64,
    pub kind: TransferKind,
    /// The volume's node at the start.
    pub from: NodeId,
    pub phase: TransferPhase,
    /// Whether the files of a foreign archive are for host processes.
    pub is_for_host: bool,
}

/// A node's progress report on a transfer of a volume's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferProgress {
    /// Its session has ended without new data.
    Closed,
    /// The new data is complete and durable.
    Received,
    Installed,
    Discarded,
    /// As `Installed`, and the receiver has renamed the earlier directory to [`set_aside_name`].
    SetAside,
}

/// Why a command about the transfer of a volume's data is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransferRefusal {
    #[error("is being copied: wait until that has ended, which capstan volume ls shows")]
    Busy,
    #[error("was lost with its node: use capstan volume import --cell, or capstan volume move --empty")]
    Lost,
    #[error("is not lost: to take its data to another cell, use capstan volume move --copy")]
    NotLost,
    #[error("is on that cell already")]
    AlreadyThere,
    #[error("cannot be copied by a worker of an earlier release: upgrade that first")]
    OldWorker,
    #[error("was not copied, because the transfer ended at its start: try again")]
    Ended,
}

impl TransferRefusal {
    pub fn of(self, name: &VolumeName) -> Rejection {
        Rejection::VolumeTransfer { name: name.clone(), refusal: self }
    }
}

impl Transfer {
    /// The number of its session on each cell. The high half orders transfers.
    pub fn number(&self) -> u128 {
        u128::from(self.revision) << 64 | u128::from(self.ticket)
    }

    pub fn sender(&self) -> Option<NodeId> {
        matches!(self.kind, TransferKind::Export | TransferKind::LiveExport | TransferKind::Move { .. })
            .then_some(self.from)
    }

    pub fn receiver(&self) -> Option<NodeId> {
        match self.kind {
            TransferKind::Export | TransferKind::LiveExport => None,
            TransferKind::Import => Some(self.from),
            TransferKind::Recover { to }
            | TransferKind::Move { to }
            | TransferKind::Create { to }
            | TransferKind::Restore { to, .. } => Some(to),
        }
    }

    pub fn restore_job(&self) -> Option<u64> {
        match self.kind {
            TransferKind::Restore { job, .. } => Some(job),
            _ => None,
        }
    }

    /// The nodes that have work in the present phase.
    pub fn actors(&self) -> impl Iterator<Item = NodeId> + use<> {
        let sender = if self.phase == TransferPhase::Installing { None } else { self.sender() };
        let receiver = if self.phase == TransferPhase::Discarding { None } else { self.receiver() };
        sender.into_iter().chain(receiver)
    }
}

impl Volume {
    /// Whether a transfer blocks the volume, so that no work that mounts it may start.
    pub fn is_held(&self) -> bool {
        self.transfer.is_some_and(|transfer| match transfer.kind {
            TransferKind::LiveExport => false,
            TransferKind::Restore { is_new, .. } => is_new || transfer.phase == TransferPhase::Installing,
            _ => transfer.phase != TransferPhase::Discarding,
        })
    }

    /// Keeps this volume even if the import that is creating it fails. A failed `Create` transfer removes the record,
    /// so this turns it into a `Recover` transfer.
    pub(super) fn made_permanent(mut self) -> Self {
        if let Some(transfer) = &mut self.transfer
            && let TransferKind::Create { to } = transfer.kind
        {
            transfer.kind = TransferKind::Recover { to };
        }
        self
    }

    /// The nodes whose assignments have it.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.transfer.into_iter().flat_map(|transfer| transfer.actors()).chain([self.node])
    }
}

/// Checks that a transfer of this kind may begin, and returns the volume with the transfer in its first phase.
/// `Create` adds the record. `Restore` is refused, because it begins in [`begin_restore`].
pub(super) fn begin(
    state: &State,
    name: &VolumeName,
    kind: TransferKind,
    ticket: u64,
    is_for_host: bool,
) -> Result<Volume, Rejection> {
    let volume = match (kind, state.volumes.get(name.as_str())) {
        (TransferKind::Restore { .. }, _) => return Err(TransferRefusal::Ended.of(name)),
        (TransferKind::Create { to }, None) => create(state, name, to)?,
        (TransferKind::Create { .. }, Some(old)) => {
            return Err(Rejection::VolumeExists { name: name.clone(), node: old.node });
        }
        _ => *state.volumes.usable(name)?,
    };
    check_no_transfer(name, &volume)?;

    let is_lost = state.is_gone(volume.node);
    match (kind, is_lost) {
        (TransferKind::Recover { .. }, true) => {}
        (TransferKind::Recover { .. }, false) => return Err(TransferRefusal::NotLost.of(name)),
        (_, true) => return Err(TransferRefusal::Lost.of(name)),
        (TransferKind::Move { to }, _) if to == volume.node => {
            return Err(TransferRefusal::AlreadyThere.of(name));
        }
        _ => {}
    }
    if kind != TransferKind::LiveExport {
        check_unmounted(state, name, &volume)?;
    }

    let lrps = state.lrps.mounting(name).filter_map(|guid| state.lrps.desired(guid.as_str()));
    // `None` if no LRP mounts the volume.
    let any_has_image = lrps.map(|lrp| Image::from_rootfs(&lrp.definition.rootfs).is_some()).max();
    let has_only_host_processes = any_has_image == Some(false);
    let is_for_host = is_for_host || has_only_host_processes;

    // An unused volume may have a directory with data that the cluster does not know, as after a restore.
    // `Import` would delete that directory, and `Recover` does not.
    let is_first_import = kind == TransferKind::Import && !volume.was_used;
    let kind = if is_first_import { TransferKind::Recover { to: volume.node } } else { kind };
    let transfer = Transfer {
        revision: state.index(),
        ticket,
        kind,
        from: volume.node,
        phase: TransferPhase::Copying,
        is_for_host,
    };
    check_participants(state, name, &transfer, versions::V5)?;
    Ok(Volume { transfer: Some(transfer), ..volume })
}

/// Fails unless the sender and the receiver of a transfer have reachable cells that support the cluster `version`.
fn check_participants(
    state: &State,
    name: &VolumeName,
    transfer: &Transfer,
    version: u32,
) -> Result<(), Rejection> {
    if let Some(receiver) = transfer.receiver() {
        check_cell(state, receiver)?;
    }
    for node in transfer.actors() {
        if state.lrps.cell_on(node).is_none_or(|cell| cell.silent) {
            return Err(Rejection::NoSuchCell { node });
        }
        if !state.allows_on(node, version) {
            return Err(TransferRefusal::OldWorker.of(name));
        }
    }
    Ok(())
}

/// The volume that gets the data which a restore replaces.
pub fn set_aside_name(name: &VolumeName, revision: u64) -> VolumeName {
    VolumeName(format!("{:.100}{SET_ASIDE}{revision}", name.as_str()).into())
}

pub fn is_set_aside(name: &str) -> bool {
    name.rsplit_once(SET_ASIDE).is_some_and(|(_, revision)| revision.parse::<u64>().is_ok())
}

/// Returns the volume with a new transfer that stages the data of the restore `job` on the node `to`. Adds the record
/// if it is missing, and replaces an earlier transfer of the same job.
pub(crate) fn begin_restore(
    state: &State,
    name: &VolumeName,
    to: NodeId,
    job: u64,
    ticket: u64,
) -> Result<Volume, Rejection> {
    let (volume, is_new) = match state.volumes.get(name.as_str()) {
        None => (create(state, name, to)?, true),
        Some(_) => {
            let volume = *state.volumes.usable(name)?;
            match volume.transfer.map(|transfer| transfer.kind) {
                Some(TransferKind::Restore { job: running_job, is_new, .. }) if running_job == job => {
                    (volume, is_new)
                }
                Some(_) => return Err(TransferRefusal::Busy.of(name)),
                None => (volume, false),
            }
        }
    };
    if volume.node != to && !state.is_gone(volume.node) {
        return Err(TransferRefusal::NotLost.of(name));
    }
    let kind = TransferKind::Restore { to, job, is_new };
    let transfer = Transfer {
        revision: state.index(),
        ticket,
        kind,
        from: volume.node,
        phase: TransferPhase::Copying,
        is_for_host: false,
    };
    check_participants(state, name, &transfer, versions::V7)?;
    Ok(Volume { transfer: Some(transfer), ..volume })
}

/// Commits the data that the restore `job` has staged: the returned volume belongs to the receiver, which installs
/// the data next. Fails if the volume is mounted.
pub(crate) fn commit_restore(state: &State, name: &VolumeName, job: u64) -> Result<Volume, Rejection> {
    let volume = *state.volumes.usable(name)?;
    let staged = volume
        .transfer
        .filter(|transfer| transfer.restore_job() == Some(job) && transfer.phase == TransferPhase::Staged);
    let Some((transfer, node)) = staged.and_then(|transfer| Some((transfer, transfer.receiver()?))) else {
        return Err(TransferRefusal::Ended.of(name));
    };
    if !mutant!("restore-commits-a-mounted-volume") {
        check_unmounted(state, name, &volume)?;
    }
    let transfer = Transfer { phase: TransferPhase::Installing, ..transfer };
    Ok(Volume {
        node,
        revision: transfer.revision,
        was_used: true,
        is_imported: true,
        transfer: Some(transfer),
        ..volume
    })
}

/// Ends a transfer whose data is not committed.
pub(crate) fn abort(state: &State, name: &VolumeName) -> VolumeEvent {
    let new_value = state.volumes.get(name.as_str()).and_then(|volume| end_transfer(state, name, *volume));
    VolumeEvent { name: name.clone(), new_value }
}

/// Returns the event that records the directory which a restore has replaced, as a volume of its own. `None` if the
/// report of `node` does not match a restore that is installing, or if that volume exists already.
pub(super) fn set_aside(
    state: &State,
    name: &VolumeName,
    revision: u64,
    node: NodeId,
) -> Option<VolumeEvent> {
    let transfer = state.volumes.get(name.as_str())?.transfer?;
    let matches_report = transfer.revision == revision
        && transfer.phase == TransferPhase::Installing
        && transfer.receiver() == Some(node);
    let name = set_aside_name(name, revision);
    let is_free = state.volumes.get(name.as_str()).is_none();
    mutant!("replaced-data-not-recorded", return None);
    if !matches_report || !is_free || transfer.restore_job().is_none() {
        return None;
    }
    let new_value = Some(Volume { was_used: true, ..Volume::new(node, revision) });
    Some(VolumeEvent { name, new_value })
}

/// Returns the volume after a node's report on its transfer; `None` if its record is removed. A late report
/// changes nothing, nor does that of another node.
pub(super) fn advance(
    state: &State,
    name: &VolumeName,
    volume: Volume,
    revision: u64,
    node: NodeId,
    progress: TransferProgress,
) -> Option<Volume> {
    use TransferPhase::{Copying, Discarding, Installing};
    let matches_report =
        |transfer: &Transfer| transfer.revision == revision && transfer.actors().any(|actor| actor == node);
    let Some(transfer) = volume.transfer.filter(matches_report) else { return Some(volume) };
    let in_phase = |phase| Volume { transfer: Some(Transfer { phase, ..transfer }), ..volume };
    match (transfer.phase, progress) {
        (Copying, TransferProgress::Received) if transfer.restore_job().is_some() => {
            Some(in_phase(TransferPhase::Staged))
        }
        (Copying, TransferProgress::Received) if transfer.receiver() == Some(node) => {
            Some(Volume { node, revision, was_used: true, is_imported: true, ..in_phase(Installing) })
        }
        (Installing, TransferProgress::Installed)
            if transfer.sender().is_some_and(|sender| !state.is_gone(sender)) =>
        {
            Some(in_phase(Discarding))
        }
        (Copying, TransferProgress::Closed)
        | (Installing, TransferProgress::Installed | TransferProgress::SetAside)
        | (Discarding, TransferProgress::Discarded) => end_transfer(state, name, volume),
        _ => Some(volume),
    }
}

/// Returns the volume without its transfer, or `None` if the transfer has added it and nothing uses it.
/// Unlike `volume rm`, that asks no cell to delete a directory.
fn end_transfer(state: &State, name: &VolumeName, volume: Volume) -> Option<Volume> {
    let is_new = volume.transfer.is_some_and(|transfer| {
        matches!(transfer.kind, TransferKind::Create { .. } | TransferKind::Restore { is_new: true, .. })
    });
    let stays = !is_new || volume.was_used || users(state, name) != Users::default();
    stays.then_some(Volume { transfer: None, ..volume })
}

/// Ends the transfers that wait for a removed node, and those whose sessions have ended with an incarnation.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<VolumeEvent> {
    let restarted_or_lost = match event {
        Event::NodeJoined(joined) => Some(joined.node()),
        Event::NodeLost { incarnation } => Some(incarnation.node),
        Event::Members(_) | Event::WorkerChanged { .. } | Event::NewCluster { .. } => None,
        _ => return Vec::new(),
    };
    let is_new_cluster = matches!(event, Event::NewCluster { .. });
    // A restored state may be older than the disks, so it must not ask a worker to delete anything.
    let must_end = |transfer: Transfer| {
        if is_new_cluster && transfer.phase != TransferPhase::Installing {
            return true;
        }
        let lost_session = |node| transfer.phase == TransferPhase::Copying && restarted_or_lost == Some(node);
        transfer.actors().any(|node| state.is_gone(node) || lost_session(node))
    };
    let event_for = |(name, volume): (&VolumeName, &Volume)| {
        let new_value = match volume.transfer? {
            transfer if must_end(transfer) => end_transfer(state, name, *volume),
            // Unlike a move, a recovery has no sender that would delete its directory.
            transfer @ Transfer { kind: TransferKind::Move { to }, .. } if is_new_cluster => {
                let transfer = Some(Transfer { kind: TransferKind::Recover { to }, ..transfer });
                Some(Volume { transfer, ..*volume })
            }
            _ => return None,
        };
        Some(VolumeEvent { name: name.clone(), new_value })
    };
    state.volumes.iter().filter_map(event_for).collect()
}
