//! An image in the store: its reference, its row, and the reader of its manifest.

use std::{str::FromStr, sync::Arc};

use capstan_types::{Image, cluster::ImagePush};
use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::{BLOB_BYTES_MAX, BlobError, BlobId};
use crate::{ids, machine::sha256, time::Timestamp};

/// The manifest and the configuration together. They travel in one message.
pub const IMAGE_METADATA_BYTES_MAX: usize = 512 * 1024;

/// The reference of a stored image, written as `images.capstan/NAME@sha256:HEX`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{}/{}@{}", Image::STORE, self.name, self.digest())]
pub struct ImageId {
    pub name: Arc<str>,
    /// Of its manifest.
    pub sha256: [u8; 32],
}

/// The record of a container image in the cluster's blob store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredImage {
    /// Such as `amd64`.
    pub architecture: Arc<str>,
    /// The manifest, the configuration, and the layers. Each has a row.
    pub blobs: Vec<BlobId>,
    pub pushed_at: Timestamp,
    /// `None` if the last sweep has found a user.
    pub unused_since: Option<Timestamp>,
}

/// An image whose push begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewImage {
    pub id: ImageId,
    pub architecture: Arc<str>,
    /// The hash and the size of each of [`StoredImage::blobs`].
    pub contents: Vec<([u8; 32], u64)>,
}

/// The hash in `sha256:HEX`.
pub fn parse_digest(digest: &str) -> Option<[u8; 32]> {
    ids::from_hex(Image::hex_of(digest)?)
}

impl ImageId {
    /// The id of an image in the cluster's store.
    ///
    /// # Errors
    /// It is in a registry, or has no digest.
    pub fn of(image: &Image) -> Result<Self, BlobError> {
        let sha256 = if image.is_stored() { image.digest.as_deref().and_then(parse_digest) } else { None };
        let sha256 = sha256.ok_or_else(|| BlobError::ImageReference(image.to_string()))?;
        Ok(Self { name: image.repository.as_str().into(), sha256 })
    }

    pub fn digest(&self) -> String {
        format!("sha256:{}", ids::hex(self.sha256))
    }
}

impl FromStr for ImageId {
    type Err = BlobError;

    fn from_str(text: &str) -> Result<Self, BlobError> {
        let invalid = |_| BlobError::ImageReference(text.escape_debug().take(400).collect());
        Self::of(&text.parse::<Image>().map_err(invalid)?)
    }
}

impl StoredImage {
    /// # Errors
    /// None of its blobs has this hash.
    pub fn blob(&self, sha256: [u8; 32]) -> Result<BlobId, BlobError> {
        self.blobs.iter().copied().find(|blob| blob.sha256 == sha256).ok_or(BlobError::NotInImage)
    }

    /// The blob with the configuration, which follows the manifest.
    pub fn config(&self) -> Option<BlobId> {
        self.blobs.get(1).copied()
    }
}

#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    size: u64,
}

#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
}

impl NewImage {
    /// # Errors
    /// [`BlobError::InvalidImage`].
    pub fn of(push: &ImagePush) -> Result<Self, BlobError> {
        Self::read(push).map_err(|reason| BlobError::InvalidImage(format!("{reason:.400}")))
    }

    /// Validates the name, the manifest and the configuration of a pushed image, and lists its blobs. The error is a
    /// message for the user.
    fn read(ImagePush { name, manifest, config, .. }: &ImagePush) -> Result<Self, String> {
        let reference = format!("{}/{name}", Image::STORE);
        let is_valid_name = reference.parse::<Image>().is_ok_and(|image| image.repository == *name);
        if !is_valid_name {
            return Err(
                "its name must be like shop/web: at most 240 of a-z 0-9 . _ - and /, without a tag".into()
            );
        }
        if manifest.len() + config.len() > IMAGE_METADATA_BYTES_MAX {
            return Err(format!(
                "its manifest and configuration exceed {} KiB",
                IMAGE_METADATA_BYTES_MAX / 1024
            ));
        }

        let parsed_manifest: Manifest = serde_json::from_str(manifest)
            .map_err(|error| format!("expected the OCI or Docker manifest of one platform: {error}"))?;
        let manifest_hash = sha256::of(manifest);
        let config_content = (sha256::of(config), config.len() as u64);
        let mut contents = vec![(manifest_hash, manifest.len() as u64), config_content];
        if parsed_manifest.config.content()? != config_content {
            return Err("its configuration does not match its manifest; build or export it again".into());
        }

        let Platform { os, architecture } =
            serde_json::from_str(config).map_err(|error| format!("its configuration: {error}"))?;
        let is_valid_architecture =
            (1..=16).contains(&architecture.len()) && architecture.bytes().all(|b| b.is_ascii_alphanumeric());
        if os != "linux" || !is_valid_architecture {
            let found = format!("{os}/{architecture}");
            return Err(format!(
                "it is for {}; build it for a platform such as linux/amd64",
                found.escape_debug()
            ));
        }

        if !(1..=Image::LAYERS_MAX).contains(&parsed_manifest.layers.len()) {
            return Err(format!(
                "it has {} layers, and may have 1 to {}",
                parsed_manifest.layers.len(),
                Image::LAYERS_MAX
            ));
        }
        for layer in &parsed_manifest.layers {
            let (hash, size) = layer.content()?;
            // A layer may occur several times, but is stored once.
            match contents.iter().find(|(known_hash, _)| *known_hash == hash) {
                None => contents.push((hash, size)),
                Some((_, known_size)) if *known_size == size => {}
                Some(_) => return Err(format!("its manifest has two sizes for {}", layer.digest)),
            }
        }
        let id = ImageId { name: name.as_str().into(), sha256: manifest_hash };
        Ok(Self { id, architecture: architecture.into(), contents })
    }
}

impl Descriptor {
    /// The hash and the size of the blob.
    fn content(&self) -> Result<([u8; 32], u64), String> {
        let Self { digest, size } = self;
        let sha256 = parse_digest(digest).ok_or("its manifest has a digest that is not SHA-256")?;
        if !(1..=BLOB_BYTES_MAX).contains(size) {
            return Err(format!("{digest} has {size} bytes, and may have 1 to {BLOB_BYTES_MAX}"));
        }
        Ok((sha256, *size))
    }
}
