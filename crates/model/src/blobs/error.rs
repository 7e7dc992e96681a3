//! Why a blob cannot be stored or read.

use serde::{Deserialize, Serialize};

use super::{BLOB_BYTES_MAX, MIB};

/// An error of the blob store. Nodes send these to each other, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BlobError {
    /// The only error after which another attempt may succeed.
    #[error("the blob store is unavailable: {0}")]
    Unavailable(String),
    #[error(
        "the blob store would have {} MiB, and its quota is {} MiB: raise the setting blob_quota_mb, lower artifact_days, or remove unused images",
        .bytes.div_ceil(MIB),
        .bytes_max / MIB
    )]
    Quota { bytes: u64, bytes_max: u64 },
    #[error("the disk of server {server} is too full: free {} MiB there", .missing_bytes.div_ceil(MIB))]
    DiskFull { server: String, missing_bytes: u64 },
    #[error("it has {} MiB; the most is {} MiB", .bytes.div_ceil(MIB), BLOB_BYTES_MAX / MIB)]
    TooLarge { bytes: u64 },
    #[error("it has expired: the setting artifact_days says how long artifacts are kept")]
    Expired,
    #[error("no server has it any more: all copies were lost, or the cluster was restored from a backup")]
    Lost,
    #[error("its content does not match its SHA-256: it has changed during the transfer")]
    Mismatch,
    #[error("no work of this machine uses it")]
    NotAssigned,
    /// The message of another rejection by apply.
    #[error("{0}")]
    Refused(String),
    /// A file cannot be read or written.
    #[error("{0}")]
    Io(String),
    #[error("the image is invalid: {0}")]
    InvalidImage(String),
    #[error(
        "{0} must be images.capstan/NAME@sha256:…, because the cluster's images have no tags: capstan image ls lists them"
    )]
    ImageReference(String),
    #[error("the cluster has no image {0}: build or push it, or choose one from capstan image ls")]
    NoSuchImage(String),
    #[error("the blobs of the image {0} are lost, or its push has not finished: build or push it again")]
    ImageIncomplete(String),
    #[error("the image is in use by {0}; an LRP also keeps the images of its earlier versions")]
    ImageInUse(String),
    #[error("the manifest of the image has no such digest")]
    NotInImage,
}

impl BlobError {
    pub fn unavailable(reason: impl ToString) -> Self {
        Self::Unavailable(reason.to_string())
    }
}
