//! Why an attempt has not finished its job.

use capstan_api::ports::RepositoryError;
use capstan_backup::index::IndexError;
use capstan_model::{backups::command::JobOutcome, blobs::BlobError};
use capstan_types::cluster::BackupFailure;

#[derive(Debug, Clone)]
pub(super) enum JobError {
    /// Another attempt may get further.
    Transient(BackupFailure),
    Failed(BackupFailure),
    /// The repository responds, but the backup cannot be read back.
    Damaged(BackupFailure),
}

impl JobError {
    pub(super) fn failed(message: impl AsRef<str>, next: impl AsRef<str>) -> Self {
        Self::Failed(BackupFailure::new(message, next))
    }

    pub(super) fn transient(message: impl AsRef<str>) -> Self {
        Self::Transient(BackupFailure::new(message, "capstan cluster doctor"))
    }

    pub(super) fn damaged(message: impl AsRef<str>) -> Self {
        Self::Damaged(BackupFailure::new(message, RepositoryError::Damaged(String::new()).next_step()))
    }

    /// Prefixes the error's message with `cannot WORK: `.
    pub(super) fn during(mut self, work: &str) -> Self {
        let (Self::Transient(failure) | Self::Failed(failure) | Self::Damaged(failure)) = &mut self;
        *failure = BackupFailure::new(format!("cannot {work}: {}", failure.message), &failure.next);
        self
    }

    pub(super) fn into_transient(self) -> Self {
        let (Self::Transient(failure) | Self::Failed(failure) | Self::Damaged(failure)) = self;
        Self::Transient(failure)
    }

    pub(super) fn into_outcome(self) -> JobOutcome {
        match self {
            Self::Transient(failure) | Self::Failed(failure) => JobOutcome::Failed(failure),
            Self::Damaged(failure) => JobOutcome::Damaged(failure),
        }
    }
}

impl From<RepositoryError> for JobError {
    fn from(error: RepositoryError) -> Self {
        match error {
            RepositoryError::Damaged(_) => Self::Damaged(error.to_failure()),
            _ => Self::Failed(error.to_failure()),
        }
    }
}

impl From<IndexError> for JobError {
    fn from(error: IndexError) -> Self {
        match error {
            IndexError::Newer(_) => {
                Self::failed(error.to_string(), "upgrade the cluster, or use an earlier backup")
            }
            IndexError::Damaged(_) => Self::damaged(error.to_string()),
        }
    }
}

impl From<BlobError> for JobError {
    fn from(error: BlobError) -> Self {
        match error {
            BlobError::Unavailable(_) => Self::transient(error.to_string()),
            _ => Self::failed(error.to_string(), "capstan image ls"),
        }
    }
}

impl From<capstan_compose::Error> for JobError {
    fn from(error: capstan_compose::Error) -> Self {
        let failure = error.to_failure();
        let failure = BackupFailure::new(failure.message, failure.next);
        if error.is_transient() { Self::Transient(failure) } else { Self::Failed(failure) }
    }
}
