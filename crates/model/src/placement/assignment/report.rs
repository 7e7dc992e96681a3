//! The reports of a machine about its work.
//!
//! A report names no sender. The server that knows the sender makes the command, so a worker can change only its
//! own work. All these commands have natural keys: repeats are harmless, and workers need no sessions.

use std::sync::Arc;

use capstan_types::{cluster::CrashCause, legacy};
use serde::{Deserialize, Serialize};

use crate::{
    ids::{Epoch, GuardianId, Incarnation, JobId, RequestId, TryNo},
    machine::{command::Command, encoding, rejection::Rejection, state::State, versions},
    processes::{
        lrp::{
            REASON_BYTES_MAX,
            actual::{ActualKey, Group, InstanceKey, NetInfo},
            addresses::Attach,
            cell::{Announcement, Capacity, CellNetwork, RootfsProviders},
            command::LrpCommand,
            guid::Guid,
            isolation::Isolation,
        },
        task::{TaskResult, command::TaskCommand},
        volumes::{VolumeCommand, VolumeName, transfer::TransferProgress},
    },
    requests::{
        command::{FinishTry, TryId, TryReport},
        job::{ERROR_BYTES_MAX, Job},
        json, output,
        placement::adoption::AdoptionCommand,
        steps::ARTIFACT,
    },
    time::Timestamp,
};

/// The largest report, in encoded bytes. A result file has at most half of it.
pub const REPORT_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The largest announcement of a cell, address of an instance, or outcome of a task, in encoded bytes.
const REPORTED_VALUE_BYTES_MAX: usize = 64 * 1024;
/// The longest DNS name. The address of an instance goes to every worker in its network.
const HOST_BYTES_MAX: usize = 255;

/// A report of a host to the cluster. Workers of older releases send these, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostReport {
    /// The machine is a cell.
    Announce {
        zone: Arc<str>,
        capacity: Capacity,
        rootfs: RootfsProviders,
        isolation: Isolation,
        /// The guids of the instances and tasks that its guardian has kept.
        kept: Vec<u128>,
        /// Since version 7.
        #[serde(default, skip_serializing_if = "encoding::added::is_unset", with = "encoding::added")]
        network: Option<Arc<CellNetwork>>,
    },
    /// An instance is healthy, or idle.
    Running {
        key: ActualKey,
        instance_guid: u128,
        net: Arc<NetInfo>,
    },
    /// An instance has ended by itself, or could not start.
    Crashed {
        key: ActualKey,
        instance_guid: u128,
        reason: Arc<str>,
        /// Since version 5.
        #[serde(default, skip_serializing_if = "encoding::added::is_unset", with = "encoding::added")]
        cause: Option<CrashCause>,
    },
    /// An instance was stopped, or the cell does not have it.
    Stopped {
        key: ActualKey,
        instance_guid: u128,
    },
    TaskEnded {
        guid: Guid,
        created_at: Timestamp,
        outcome: TaskResult,
    },
    TryEnded {
        request: RequestId,
        job: JobId,
        try_no: TryNo,
        epoch: Epoch,
        report: Box<TryReport>,
    },
    /// The directory of a volume exists.
    VolumeUsed {
        name: VolumeName,
        revision: u64,
    },
    /// The directory of a volume is deleted.
    VolumeRemoved {
        name: VolumeName,
        revision: u64,
    },
    /// The node restarts, and its guardian keeps the instances and tasks.
    Away,
    /// The node shuts down.
    Leaving,
    /// The machine is about to start a try that it was [offered](crate::requests::placement::offers).
    TryAccepted {
        request: RequestId,
        job: JobId,
        try_no: TryNo,
        epoch: Epoch,
    },
    /// An instance needs its address.
    Attach {
        key: ActualKey,
        instance_guid: u128,
        attach: Box<Attach>,
    },
    /// The guardian of this incarnation, for [adoption](crate::requests::placement::adoption); `None` if it is not a
    /// service.
    Guardian(Option<GuardianId>),
    /// The node restarts, and its guardian keeps the steps and workspaces.
    Restarting,
    VolumeTransfer {
        name: VolumeName,
        revision: u64,
        progress: TransferProgress,
    },
    /// See [`LrpCommand::Healed`].
    Healed {
        key: ActualKey,
        instance_guid: u128,
        crash_count: u32,
        reason: Arc<str>,
    },
    /// See [`LrpCommand::Prepared`].
    Prepared {
        key: ActualKey,
        instance_guid: u128,
        version: u32,
        error: Option<Arc<str>>,
    },
    /// See [`LrpCommand::SetCellNetwork`].
    Network(Arc<CellNetwork>),
}

/// Why a machine's report about its work must not enter the log. An honest machine may send one too: the repeat of a
/// [`HostReport::VolumeRemoved`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ForeignReport {
    #[error("the report is about the work of another machine")]
    NotOwn,
    #[error("the report has a value of {bytes} bytes; the most is {bytes_max}")]
    TooLarge { bytes: u64, bytes_max: u64 },
}

impl HostReport {
    /// Rejects a `TryEnded` report if the request has used up its quota of output, which hosts do not know. The host
    /// then keeps the output in a log, and reports again with only its tail.
    pub fn oversized_output_rejection(&self, state: &State) -> Option<Rejection> {
        let Self::TryEnded { request, report, .. } = self else { return None };
        let bytes_max = output::stored_bytes_max(output::STREAM_BYTES_LEFT);
        let is_quota_used_up = || {
            let live = state.requests.get(request);
            live.is_some_and(|live| live.tally().output_bytes >= output::REQUEST_OUTPUT_BYTES_MAX)
        };
        let (stream_name, stream) =
            [("stdout", &report.stdout), ("stderr", &report.stderr)].into_iter().find(|(_, stream)| {
                stream.stored_bytes() > bytes_max && is_quota_used_up() && !stream.is_cut_to_minimum()
            })?;
        Some(Rejection::too_large(stream_name, stream.stored_bytes(), bytes_max))
    }

    /// The command for a report of `from`. `draw` is a random number. Apply refuses the command if the work is
    /// over, so `state` need not be the newest.
    ///
    /// # Errors
    /// The work is on another node, a value is too large, or the cluster version does not allow the report.
    pub fn into_command(
        self,
        state: &State,
        from: Incarnation,
        draw: u128,
    ) -> Result<Command, ForeignReport> {
        let own_instance = |key: &ActualKey, instance_guid| {
            let records = state.lrps.group(key).into_iter().flat_map(Group::records);
            let mut instances = records.filter_map(|(_, actual)| actual.instance());
            let holder = instances.find(|known| known.instance_guid == instance_guid).map(|known| known.cell);
            check_sender(from, holder).map(|cell| InstanceKey { instance_guid, cell })
        };
        let own_volume = |name: &VolumeName| {
            let is_on_sender =
                state.volumes.get(name.as_str()).is_some_and(|volume| volume.node == from.node);
            if is_on_sender { Ok(name.clone()) } else { Err(ForeignReport::NotOwn) }
        };
        Ok(match self {
            Self::Announce { zone, capacity, rootfs, isolation, kept, network } => {
                let network = if state.allows(versions::V7) { network } else { None };
                let announcement =
                    Box::new(Announcement { incarnation: from, zone, capacity, rootfs, isolation, network });
                check_value(&announcement)?;
                check_size(size_of_val(kept.as_slice()), REPORT_BYTES_MAX)?;
                if state.allows(versions::UPDATES) {
                    Command::Lrp(LrpCommand::AnnounceKept { announcement, kept })
                } else {
                    Command::Lrp(LrpCommand::AnnounceCell(announcement))
                }
            }
            Self::Network(_) if !state.allows(versions::V7) => return Err(ForeignReport::NotOwn),
            Self::Network(network) => {
                check_value(&network)?;
                Command::Lrp(LrpCommand::SetCellNetwork { incarnation: from, network })
            }
            Self::Attach { key, instance_guid, attach } => {
                check_size(attach.cell.len(), HOST_BYTES_MAX)?;
                Command::Lrp(LrpCommand::Attach { instance: own_instance(&key, instance_guid)?, key, attach })
            }
            Self::Running { key, instance_guid, net } => {
                check_value(&net)?;
                check_size(net.address.len(), HOST_BYTES_MAX)?;
                Command::Lrp(LrpCommand::Running { instance: own_instance(&key, instance_guid)?, key, net })
            }
            Self::Crashed { key, instance_guid, reason, cause } => {
                // An older node tells the cause only in the text of the reason.
                let cause = if state.allows_on(from.node, versions::V5) {
                    cause
                } else {
                    legacy::node_without_key(&reason).map(|_| CrashCause::NoKey)
                };
                let reason = shortened(&reason);
                Command::Lrp(LrpCommand::Crashed {
                    instance: own_instance(&key, instance_guid)?,
                    key,
                    reason,
                    draw,
                    cause: if state.allows(versions::V5) { cause } else { None },
                })
            }
            Self::Stopped { key, instance_guid } => {
                Command::Lrp(LrpCommand::Stopped { instance: own_instance(&key, instance_guid)?, key, draw })
            }
            Self::Healed { .. } | Self::Prepared { .. } if !state.allows(versions::V6) => {
                return Err(ForeignReport::NotOwn);
            }
            Self::Healed { key, instance_guid, crash_count, reason } => {
                let instance = own_instance(&key, instance_guid)?;
                let reason = shortened(&reason);
                Command::Lrp(LrpCommand::Healed { key, instance, crash_count, reason })
            }
            Self::Prepared { key, instance_guid, version, error } => {
                let instance = own_instance(&key, instance_guid)?;
                let error = error.as_deref().map(shortened);
                Command::Lrp(LrpCommand::Prepared { key, instance, version, error })
            }
            Self::TaskEnded { guid, created_at, outcome } => {
                check_value(&outcome)?;
                let task = state.tasks.get(guid.as_str()).filter(|task| task.created_at == created_at);
                let cell = check_sender(from, task.and_then(|task| task.cell()))?;
                let created_at = state.allows(versions::V4).then_some(created_at);
                Command::Task(TaskCommand::Ended { guid, cell, outcome, created_at })
            }
            Self::TryEnded { request, job, try_no, epoch, report } => {
                try_ended(state, TryId { request, job, try_no, epoch, incarnation: from }, *report)?
            }
            Self::TryAccepted { request, job, try_no, epoch } => {
                Command::AcceptTry(TryId { request, job, try_no, epoch, incarnation: from })
            }
            Self::VolumeUsed { name, revision } => {
                Command::Volume(VolumeCommand::MarkUsed { name: own_volume(&name)?, revision })
            }
            Self::VolumeRemoved { name, revision } => {
                Command::Volume(VolumeCommand::Removed { name: own_volume(&name)?, revision })
            }
            Self::VolumeTransfer { progress: TransferProgress::SetAside, .. }
                if !state.allows(versions::V7) =>
            {
                return Err(ForeignReport::NotOwn);
            }
            Self::VolumeTransfer { .. } if !state.allows(versions::V5) => return Err(ForeignReport::NotOwn),
            Self::VolumeTransfer { name, revision, progress } => {
                Command::Volume(VolumeCommand::AdvanceTransfer { name, revision, node: from.node, progress })
            }
            Self::Guardian(guardian) => {
                Command::Adoption(AdoptionCommand::Adopt { incarnation: from, guardian })
            }
            Self::Restarting => Command::Adoption(AdoptionCommand::Restart { incarnation: from }),
            Self::Away => Command::Lrp(LrpCommand::CellAway { incarnation: from }),
            Self::Leaving => Command::NodeLeaving { incarnation: from },
        })
    }
}

/// The command for the end of a try. It cuts output that apply would refuse: bytes that are not UTF-8 grow after the host
/// has cut them.
fn try_ended(state: &State, mut id: TryId, mut report: TryReport) -> Result<Command, ForeignReport> {
    check_size(report.error.len(), ERROR_BYTES_MAX)?;
    check_size(json::size(&report.job_data), REPORT_BYTES_MAX)?;
    if report.artifact.as_ref().is_some_and(|blob| blob.request != id.request) {
        return Err(ForeignReport::NotOwn);
    }

    let live = state.requests.get(&id.request);
    let runner = live.and_then(|live| {
        let is_this_try = |job: &Job| job.try_no == id.try_no && job.phase.runs();
        let place = live.chain().place(id.job).filter(|place| is_this_try(live.job_at(*place)))?;
        live.runs_on(place)
    });
    id.incarnation = check_sender(id.incarnation, runner)?;

    if let Some(step) = live.and_then(|live| live.step(live.chain().place(id.job)?)) {
        // Keep only the outputs of this step. Later steps would take other keys for the outputs of other steps, or for
        // an artifact.
        let prefix = step.output_key("");
        report.job_data.retain(|key, _| key.strip_prefix(&*prefix).is_some_and(|name| name != ARTIFACT));
    }

    let bytes_max = output::stream_bytes_max(live.map_or(0, |live| live.tally().output_bytes));
    report.stdout.cut_to(bytes_max);
    report.stderr.cut_to(bytes_max);
    Ok(Command::FinishTry(Box::new(FinishTry { id, report })))
}

/// Rejects a report if its sender `from` is on another node than `holder`, which has the work. Otherwise returns the
/// sender. Instances, tasks and tries never move to another node, so even a stale State rejects no honest report.
fn check_sender(from: Incarnation, holder: Option<Incarnation>) -> Result<Incarnation, ForeignReport> {
    match holder.filter(|holder| holder.node != from.node) {
        Some(holder) if mutant!("report-sender-unchecked") => Ok(holder),
        Some(_) => Err(ForeignReport::NotOwn),
        None => Ok(from),
    }
}

fn shortened(reason: &str) -> Arc<str> {
    reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into()
}

fn check_value(value: &impl Serialize) -> Result<(), ForeignReport> {
    check_size(encoding::encode(value).len(), REPORTED_VALUE_BYTES_MAX)
}

fn check_size(bytes: usize, bytes_max: usize) -> Result<(), ForeignReport> {
    if bytes > bytes_max {
        return Err(ForeignReport::TooLarge { bytes: bytes as u64, bytes_max: bytes_max as u64 });
    }
    Ok(())
}
