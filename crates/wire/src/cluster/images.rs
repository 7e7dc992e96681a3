//! The images in the cluster's own store.

use serde::{Deserialize, Serialize};

use crate::spin_cycle::UtcTime;

/// The body of `GET /cluster/v1/images`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ImageList {
    /// By name, and then newest first.
    pub images: Vec<ImageEntry>,
}

/// An image in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ImageEntry {
    /// `images.capstan/NAME@sha256:…`
    pub image: String,
    /// Such as `linux/amd64`.
    pub platform: String,
    /// The size of its blobs, with those that it shares.
    pub bytes: u64,
    /// When its last push began.
    pub pushed_at: UtcTime,
    /// The digests of the blobs that are lost or not uploaded yet. Cells can pull the image once this is empty.
    pub missing: Vec<String>,
    /// What keeps it, such as `lrp web`, `task t1`, `request ID` and `spec deploy.yaml`. Only the list has this.
    pub used_by: Vec<String>,
}

impl ImageEntry {
    /// One without blobs.
    pub fn new(image: String, platform: String, pushed_at: UtcTime) -> Self {
        Self { image, platform, bytes: 0, pushed_at, missing: Vec::new(), used_by: Vec::new() }
    }
}

/// The body of `POST /cluster/v1/images`, which begins or resumes a push.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ImagePush {
    /// Such as `shop/web`.
    pub name: String,
    /// The exact text of the OCI or Docker manifest, for one platform.
    pub manifest: String,
    /// The exact text of the configuration that the manifest names.
    pub config: String,
}

impl ImagePush {
    /// In skopeo's format `dir:`, the file of the manifest. Each other blob has its SHA-256 in hex as its name.
    pub const MANIFEST_FILE: &str = "manifest.json";

    /// Reads an image in the format `dir:`. `read` returns the text of a file by its name.
    pub fn read<E>(name: &str, read: impl Fn(&str) -> Result<String, E>) -> Result<Self, E> {
        let manifest = read(Self::MANIFEST_FILE)?;
        // An invalid manifest is sent anyway, without a config, so that the cluster reports what is wrong.
        let parsed: serde_json::Value = serde_json::from_str(&manifest).unwrap_or_default();
        let file = parsed["config"]["digest"].as_str().and_then(crate::Image::hex_of);
        let config = file.map(read).transpose()?.unwrap_or_default();
        Ok(Self { name: name.to_owned(), manifest, config })
    }
}

/// The response to a chunk of a blob.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BlobUpload {
    /// Whether a majority of the voters has the whole blob.
    pub stored: bool,
    /// Otherwise, the offset of the chunk to send next.
    pub offset: u64,
    /// The size of that chunk; 0 while other servers copy the blob.
    pub bytes: u64,
}
