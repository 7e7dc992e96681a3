//! Reads the volumes of this machine for backups, with `capstan __volume` and the guardian's freezer.

use std::{sync::Arc, time::Duration};

use capstan_container::{
    PROGRAM,
    transfer::{TransferMode, VolumeSurvey},
};
use capstan_guardian::protocol::{FreezeFailure, instance::InstanceId};
use capstan_model::{
    auth::Author,
    backups::method::{SMALL_VOLUME_BYTES_MAX, VolumeFacts},
};
use capstan_types::cluster::{EXEC_WAIT_MAX, ExecBytes, ExecEnd, ExecInput};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::{sessions::Session, streams::ExecStreams, transfers::HostTransfers};
use crate::work::cell::captures::{VolumeReader, VolumeReaders};

const SURVEY_TIME_MAX: Duration = Duration::from_secs(20);

impl VolumeReaders for HostTransfers {
    /// Runs the helper process on a volume, and returns its findings, such as the free space and support for
    /// reflinks.
    fn survey<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<VolumeFacts, String>> {
        async move {
            let request =
                self.request(name, TransferMode::Survey { small_bytes_max: SMALL_VOLUME_BYTES_MAX });
            let user = self.user();
            // The first helper on a cell creates the directory of the volumes, which must belong to the work user.
            self.volumes.exists(name).await.map_err(|error| error.to_string())?;
            let output =
                user.run(PROGRAM, request.invocation(), &self.volumes.directory, SURVEY_TIME_MAX).await;
            let survey = serde_json::from_str(&output.map_err(|failed| failed.message)?);
            let VolumeSurvey { has_reflinks, is_small, is_mount_point, room_bytes } =
                survey.map_err(|error| error.to_string())?;
            Ok(VolumeFacts { has_reflinks, is_small, is_mount_point, room_bytes })
        }
        .boxed()
    }

    fn open(&self, name: &str, session: u128, owner: Author, is_copy: bool) -> Arc<dyn VolumeReader> {
        let mode = if is_copy { TransferMode::Snapshot } else { TransferMode::Export };
        self.open_session(&self.request(name, mode), session, Some(owner), None)
    }

    fn freeze(&self, guids: Vec<u128>, within: Duration) -> BoxFuture<'_, Result<(), FreezeFailure>> {
        let frozen = self.volumes.user.guardian.freeze(guids.into_iter().map(InstanceId).collect(), within);
        frozen.map(|frozen| frozen.unwrap_or(Err(FreezeFailure::Unsupported))).boxed()
    }

    fn thaw(&self) -> BoxFuture<'_, bool> {
        self.volumes.user.guardian.thaw().map(|stayed_frozen| stayed_frozen.unwrap_or(false)).boxed()
    }
}

/// The steps are those of [`TransferMode::Snapshot`].
impl VolumeReader for Session {
    fn prepare(&self) -> BoxFuture<'_, Result<(), String>> {
        self.unless_closed(async { await_byte(&*self.started().await?, 0).await }).boxed()
    }

    /// Sends the first input byte, which tells the helper to complete its copy, and waits for the second output byte,
    /// which confirms that.
    fn copy(&self) -> BoxFuture<'_, Result<(), String>> {
        let copy = async {
            let streams = self.started().await?;
            send_byte(&streams, 0).await?;
            await_byte(&streams, 1).await
        };
        self.unless_closed(copy).boxed()
    }

    /// Sends the second input byte, which tells the helper to begin the archive. Returns the archive's offset in the
    /// output.
    fn release(&self) -> BoxFuture<'_, Result<u64, String>> {
        let release = async {
            let streams = self.started().await?;
            send_byte(&streams, 1).await?;
            // The archive follows the two bytes that `prepare` and `copy` have awaited.
            Ok(2)
        };
        self.unless_closed(release).boxed()
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        self.closed.cancelled().boxed()
    }
}

impl Session {
    async fn started(&self) -> Result<Arc<ExecStreams>, String> {
        self.streams.clone().await.map_err(|end| describe(&end, &[]))
    }

    async fn unless_closed<T>(&self, step: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let ended = self.closed.run_until_cancelled(step).await;
        ended.unwrap_or_else(|| Err("the leader has given the backup up".to_owned()))
    }
}

async fn send_byte(streams: &ExecStreams, offset: u64) -> Result<(), String> {
    let input = ExecInput { offset, data: ExecBytes(vec![0]), ..ExecInput::default() };
    streams.write(&input, Instant::now() + EXEC_WAIT_MAX).await.map(drop).map_err(|error| error.to_string())
}

/// Waits for the helper's output at `offset`. If the helper prints an error, this waits for its end and returns the
/// error.
async fn await_byte(streams: &ExecStreams, mut offset: u64) -> Result<(), String> {
    let mut errors = Vec::new();
    loop {
        let output = streams.read(offset).await.map_err(|error| error.to_string())?;
        offset = output.offset;
        errors.extend(output.stderr.0);
        match output.end {
            Some(end) => return Err(describe(&end, &errors)),
            None if errors.is_empty() => return Ok(()),
            None => {}
        }
    }
}

fn describe(end: &ExecEnd, errors: &[u8]) -> String {
    match end {
        ExecEnd::Failure(reason) => reason.clone(),
        ExecEnd::ExitCode(_) if errors.is_empty() => "its process on the node was killed".to_owned(),
        ExecEnd::ExitCode(_) => String::from_utf8_lossy(errors).trim().to_owned(),
    }
}
