//! `GET /cluster/v1/requests/{id}/artifacts`: the files that the steps of a request have kept.

use bytes::Bytes;

use super::{Client, ReadOptions, call::HttpRequest, error::CallError, opened::OpenResponse, segment};
use crate::cluster::ArtifactEntry;

/// The bytes of an artifact: a tar archive with gzip.
#[derive(Debug)]
pub struct ArtifactStream(OpenResponse);

impl Client {
    /// Lists the artifacts of a request by name. The status is 404 if there is no such request.
    pub async fn artifacts(&self, id: &str, options: ReadOptions) -> Result<Vec<ArtifactEntry>, CallError> {
        self.read_json(format!("/cluster/v1/requests/{}/artifacts", segment(id)?), Vec::new(), options).await
    }

    /// Downloads an artifact. The status is 410 if it is no longer stored.
    pub async fn artifact(&self, id: &str, name: &str) -> Result<ArtifactStream, CallError> {
        let path = format!("/cluster/v1/requests/{}/artifacts/{}", segment(id)?, segment(name)?);
        Ok(ArtifactStream(self.open(&HttpRequest::read(path, ReadOptions::default()), None).await?))
    }
}

impl ArtifactStream {
    /// Waits for the next piece; `None` after the last.
    ///
    /// # Errors
    /// The connection broke before the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        self.0.piece().await
    }
}
