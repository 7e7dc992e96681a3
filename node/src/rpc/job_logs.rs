//! The logs of tries in the files of this machine.

use std::{collections::BTreeSet, io, time::Duration};

use capstan_api::ports::{JobOutputPiece, OutputStream, ReadJobLog};
use capstan_guardian::{
    client::Client,
    logs::LogDirectory,
    output::Stream,
    protocol::{OutputPiece, OutputPlace},
};
use capstan_model::ids::RequestId;
use tokio::task::spawn_blocking;

/// The time limit of a call about logs, which may wait for a disk.
pub(super) const LOG_CALL_MAX: Duration = Duration::from_secs(5);
/// The most requests that a machine lists. They are its oldest, which the cluster deletes first.
const LISTED_MAX: usize = 4_096;

/// The logs of this machine.
#[derive(Clone)]
pub struct JobLogs {
    pub directory: LogDirectory,
    pub guardian: Client,
}

impl JobLogs {
    /// Reads a page. After an empty one, the log has nothing more that the try wrote before this call.
    pub(super) async fn read(self, selection: ReadJobLog) -> io::Result<Vec<JobOutputPiece>> {
        let ReadJobLog { request, job, try_no, after } = selection;
        let after = OutputPlace { stdout: after.stdout, stderr: after.stderr };
        let read = |logs: LogDirectory| spawn_blocking(move || logs.read((request, job, try_no), after));
        let mut pieces = read(self.directory.clone()).await??;
        if pieces.is_empty() && self.guardian.flush_logs().await.is_ok() {
            pieces = read(self.directory).await??;
        }
        Ok(pieces.into_iter().map(piece).collect())
    }

    /// Removes the logs of these requests, and lists requests that still have one.
    pub(super) async fn prune(self, deleted: BTreeSet<RequestId>) -> io::Result<BTreeSet<RequestId>> {
        let kept = spawn_blocking(move || self.directory.prune(&deleted)).await??;
        Ok(kept.into_iter().take(LISTED_MAX).collect())
    }
}

pub(super) fn piece(OutputPiece { at, stream, start, bytes }: OutputPiece) -> JobOutputPiece {
    let stream = match stream {
        Stream::Stdout => OutputStream::Stdout,
        Stream::Stderr => OutputStream::Stderr,
    };
    JobOutputPiece { at, stream, start, bytes: bytes.into() }
}
