//! Brings the data of a restore to the cells, which keep it beside their volumes.

use std::{collections::BTreeMap, time::Duration};

use capstan_backup::index::IndexedPart;
use capstan_container::transfer::RestoreHeader;
use capstan_model::{
    backups::{command::AttemptReport, restore},
    ids::NodeId,
    processes::volumes::{VolumeName, transfer::TransferPhase},
};
use capstan_os::volume_archive;
use capstan_types::{cluster::EXEC_BYTES_MAX, words};
use tokio::time::{Instant, sleep};

use super::{attempt::Attempt, failure::JobError, parts::PartReader, session::Session};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for a cell before and after the copy. It may first have to give up the session of an earlier attempt.
const CELL_WAIT: Duration = Duration::from_secs(60);
const REMEDY: &str = "remove the cause, and run the command again; nothing was changed";

/// A volume that a restore fills.
#[derive(Debug, Clone)]
pub(super) struct RestoredVolume {
    pub(super) name: VolumeName,
    /// `None` for a volume of which the backup has no data.
    pub(super) part: Option<IndexedPart>,
    pub(super) node: NodeId,
}

/// Stages each volume on its node, except those that an earlier attempt has already staged.
pub(super) async fn stage_all(attempt: &Attempt, mut volumes: Vec<RestoredVolume>) -> Result<(), JobError> {
    let state = attempt.state();
    let phases = restore::transfers(&state, attempt.job.number);
    volumes.retain(|volume| phases.get(&volume.name) != Some(&TransferPhase::Staged));
    check_cells(attempt, &volumes).await?;
    for volume in &volumes {
        stage(attempt, volume)
            .await
            .map_err(|error| error.during(&format!("restore the volume {}", volume.name)))?;
    }
    Ok(())
}

/// Fails before any data is transferred if a node lacks the disk space for its volumes, or if the directory of a volume
/// is a mount point.
async fn check_cells(attempt: &Attempt, volumes: &[RestoredVolume]) -> Result<(), JobError> {
    let mut needed = BTreeMap::<NodeId, u64>::new();
    for RestoredVolume { name, part, node } in volumes {
        let machine = attempt.state().name(*node);
        let facts = attempt.ports.captures.survey(*node, vec![name.clone()]).await;
        let facts = facts.map_err(|error| {
            JobError::transient(format!("cannot restore the volume {name} on {machine}: {error}"))
        })?;
        let facts = facts.first().copied().unwrap_or_default();
        if facts.is_mount_point {
            let message = format!(
                "the directory of the volume {name} on {machine} is a mount point or a symlink, which no restore can replace"
            );
            return Err(JobError::failed(
                message,
                "restore it under another name with --as, and copy its files yourself",
            ));
        }
        let bytes = needed.entry(*node).or_default();
        *bytes += part.as_ref().map_or(0, |part| part.bytes);
        if *bytes > facts.room_bytes {
            let bytes = words::size(*bytes);
            let room = words::size(facts.room_bytes);
            let message = format!(
                "the backup needs {bytes} on {machine} beside the present data, and only {room} are free above the reserve"
            );
            return Err(JobError::failed(
                message,
                "make room there; for lost volumes and for --as, --node chooses another node",
            ));
        }
    }
    Ok(())
}

/// Copies the data of one volume to its cell: begins a transfer, waits for the session of the cell, sends the archive,
/// and waits until the cell reports it as staged.
async fn stage(attempt: &Attempt, volume: &RestoredVolume) -> Result<(), JobError> {
    let RestoredVolume { name, part, node } = volume;
    let ticket = attempt.tools.entropy.u64();
    attempt.report(AttemptReport::Stage { volume: name.clone(), node: *node, ticket }).await?;
    let transfer = || {
        let current = attempt.state().volumes.get(name.as_str()).and_then(|volume| volume.transfer);
        current
            .filter(|transfer| transfer.ticket == ticket)
            .ok_or_else(|| JobError::transient("its node has restarted or was lost"))
    };
    let session = Session::new(attempt, *node, transfer()?.number());
    let deadline = Instant::now() + CELL_WAIT;
    while !session.ping().await {
        // This fails if the transfer is gone.
        transfer()?;
        sleep_or_time_out(deadline).await?;
    }

    let await_exit = async {
        let mut output = session.output(0, REMEDY);
        while output.next().await?.is_some() {}
        Ok(())
    };
    let (reader, ()) = tokio::try_join!(biased; send(attempt, &session, part.as_ref()), await_exit)?;
    let deadline = Instant::now() + CELL_WAIT;
    while transfer()?.phase != TransferPhase::Staged {
        sleep_or_time_out(deadline).await?;
    }
    if let Some(reader) = reader {
        reader.log("fetched");
    }
    Ok(())
}

async fn sleep_or_time_out(deadline: Instant) -> Result<(), JobError> {
    if Instant::now() >= deadline {
        return Err(JobError::transient("its node does not respond"));
    }
    sleep(POLL_INTERVAL).await;
    Ok(())
}

/// Sends a header and the archive to the cell, or an empty archive if there is no `part`. Returns the reader of the
/// part. The cell takes an archive only after the end of its input, which is sent after the checksum has matched.
async fn send(
    attempt: &Attempt,
    session: &Session,
    part: Option<&IndexedPart>,
) -> Result<Option<PartReader>, JobError> {
    let header = part
        .map(|part| RestoreHeader { directory: part.directory.clone().into(), is_for_host: part.of_host });
    let mut preamble = serde_json::to_vec(&header.unwrap_or_default()).expect("the path is a string");
    preamble.push(b'\n');
    let mut reader = part.map(|part| PartReader::new(attempt, part));
    if reader.is_none() {
        preamble.extend(volume_archive::empty());
    }
    let mut is_open = session.write(0, &preamble).await?;
    let mut offset = preamble.len() as u64;
    // A cell that fails closes the input. That is no error here: the caller reads the reason from the output.
    while is_open && let Some(reader) = reader.as_mut() {
        let Some(piece) = reader.next(EXEC_BYTES_MAX).await? else { break };
        is_open = session.write(offset, &piece).await?;
        offset += piece.len() as u64;
    }
    if is_open {
        session.end_input(offset).await?;
    }
    Ok(reader)
}
