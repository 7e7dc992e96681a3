//! The output of tries, as nodes exchange it. Nodes of several releases read these types, so released
//! fields and variants never change.

use bytes::Bytes;
use capstan_model::{
    ids::{JobId, RequestId, TryNo},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::OutputStream;

/// Selects output of a try that runs on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadJobOutput {
    pub request: RequestId,
    pub job: JobId,
    pub try_no: TryNo,
    /// Only output after this place.
    pub after: JobOutputPlace,
    /// The log index at which the caller saw the try run.
    pub index: u64,
}

/// Selects a page of the log of a try, which may have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadJobLog {
    pub request: RequestId,
    pub job: JobId,
    pub try_no: TryNo,
    pub after: JobOutputPlace,
}

/// A position in the output of a job's try: the number of bytes of each stream before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOutputPlace {
    pub stdout: u64,
    pub stderr: u64,
}

/// The result of reading the output of a job's try from the node that runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOutputRead {
    /// In the order in which the node read it. At most the last 64 KiB of each stream; nothing for a job
    /// without a process.
    Written(Vec<JobOutputPiece>),
    /// The try had ended at this log index. The archive has its output.
    Ended { index: u64 },
}

/// Output that the node read at one time. It may end in the middle of a line, or of a character.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOutputPiece {
    /// By the clock of the node.
    pub at: Timestamp,
    pub stream: OutputStream,
    /// The number of bytes of the stream before it.
    pub start: u64,
    pub bytes: Bytes,
}
