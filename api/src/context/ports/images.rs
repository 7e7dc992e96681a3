//! Resolves the tags of images. Only cells with images have the tools and the logins for that.

use capstan_types::cluster::ImageDefaults;
use futures::future::{BoxFuture, ready};
use serde::{Deserialize, Serialize};

/// Resolves the tags of container images to digests, and reads their configurations.
pub trait ImageTags: Send + Sync + 'static {
    /// The present digest of a reference such as `postgres:16`, as `sha256:` and 64 hex digits.
    fn resolve(&self, image: String) -> BoxFuture<'static, Result<String, ResolveError>>;

    /// The configuration of an image with a digest. A bare tag means the image that a cell has for it.
    fn inspect(&self, _image: String) -> BoxFuture<'static, Result<ImageDefaults, ResolveError>> {
        Box::pin(ready(Err(ResolveError::NoCell)))
    }
}

/// Why a tag has no digest. Nodes exchange it, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ResolveError {
    /// The registry has no such image, or wants another login. Registries do not tell these apart.
    #[error("{0}")]
    Refused(String),
    /// The registry or the cells do not respond. Another attempt may succeed.
    #[error("{0}")]
    Unreachable(String),
    #[error("no live node runs images")]
    NoCell,
}
