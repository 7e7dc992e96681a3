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
use futures::future::BoxFuture;
use tokio::task::spawn_blocking;

/// The time limit of a call about logs, which may wait for a disk.
pub(super) const LOG_CALL_MAX: Duration = Duration::from_secs(5);
/// The most requests that a machine lists. They are its oldest, which the cluster deletes first.
const LISTED_MAX: usize = 4_096;

/// The logs of this machine.
pub trait JobLogs: Send + Sync {
    /// Reads a page. After an empty one, the log has nothing more that the try wrote before this call.
    fn read(&self, selection: ReadJobLog) -> BoxFuture<'static, io::Result<Vec<JobOutputPiece>>>;

    /// Removes the logs of these requests, and lists requests that still have one.
    fn prune(&self, deleted: BTreeSet<RequestId>) -> BoxFuture<'static, io::Result<BTreeSet<RequestId>>>;
}

/// Access to the output logs of jobs in the files of this machine.
#[derive(Clone)]
pub struct LogFiles {
    pub directory: LogDirectory,
    pub guardian: Client,
}

impl JobLogs for LogFiles {
    fn read(&self, selection: ReadJobLog) -> BoxFuture<'static, io::Result<Vec<JobOutputPiece>>> {
        let Self { directory, guardian } = self.clone();
        let ReadJobLog { request, job, try_no, after } = selection;
        let after = OutputPlace { stdout: after.stdout, stderr: after.stderr };
        let read = move |logs: LogDirectory| spawn_blocking(move || logs.read((request, job, try_no), after));
        Box::pin(async move {
            let mut pieces = read(directory.clone()).await??;
            // An empty page means that there is no more, so have the guardian flush what it holds, and read again.
            if pieces.is_empty() && guardian.flush_logs().await.is_ok() {
                pieces = read(directory).await??;
            }
            Ok(pieces.into_iter().map(piece).collect())
        })
    }

    fn prune(&self, deleted: BTreeSet<RequestId>) -> BoxFuture<'static, io::Result<BTreeSet<RequestId>>> {
        let directory = self.directory.clone();
        let kept = spawn_blocking(move || directory.prune(&deleted));
        Box::pin(async { Ok(kept.await??.into_iter().take(LISTED_MAX).collect()) })
    }
}

pub fn piece(OutputPiece { at, stream, start, bytes }: OutputPiece) -> JobOutputPiece {
    let stream = match stream {
        Stream::Stdout => OutputStream::Stdout,
        Stream::Stderr => OutputStream::Stderr,
    };
    JobOutputPiece { at, stream, start, bytes: bytes.into() }
}
