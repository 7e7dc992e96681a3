//! `GET /cluster/v1/backup`, and the release of a restored cluster.

use std::time::Duration;

use bytes::Bytes;
use http::Method;

use super::{Client, ReadOptions, call::HttpRequest, error::CallError, opened::OpenResponse};
use crate::cluster::ClusterRelease;

/// The longest wait for the beginning of a backup. The node first takes a snapshot, and reads all of it for
/// its checksums.
const BEGINS_WITHIN: Duration = Duration::from_secs(300);

/// The bytes of a backup.
#[derive(Debug)]
pub struct BackupStream(OpenResponse);

impl Client {
    /// Takes a backup that contains every write acknowledged before the call. With `stale`, the called node uses its
    /// own state instead, and needs no majority. With `without_keys`, the backup omits the keys of the secrets.
    pub async fn backup(&self, stale: bool, without_keys: bool) -> Result<BackupStream, CallError> {
        let mut call = HttpRequest::read("/cluster/v1/backup".to_owned(), ReadOptions::default());
        call.begins_within = Some(BEGINS_WITHIN);
        if stale {
            call.query.push(("stale", "true".to_owned()));
        }
        if without_keys {
            call.query.push(("without_keys", "true".to_owned()));
        }
        Ok(BackupStream(self.open(&call, None).await?))
    }

    /// Lets a restored cluster run work. The status is 409 before version 2.
    pub async fn release(&self) -> Result<ClusterRelease, CallError> {
        let call = self.idempotent_write(Method::POST, "/cluster/v1/release".to_owned());
        self.call(&call).await?.json()
    }
}

impl BackupStream {
    /// Waits for the next piece; `None` after the last.
    ///
    /// # Errors
    /// The connection broke before the end. No call continues a backup, so the pieces so far are worthless.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        self.0.piece().await
    }
}
