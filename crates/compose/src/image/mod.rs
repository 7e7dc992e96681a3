//! Builds images on this machine, and prepares them for the cluster's store.

mod archive;
mod builder;
mod packed;
mod recipe;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, BufReader, Read};

use capstan_client::{Client, Image};
use flate2::bufread::MultiGzDecoder;

pub(crate) use self::recipe::Recipe;
pub use self::{archive::is_image_archive, builder::Builder, packed::PackedImage};
use crate::Error;

/// Reads an image archive, which may be gzipped. It copies the stream to a temporary file, because the manifest comes
/// last in an archive.
pub fn read_stream(input: impl Read) -> io::Result<PackedImage> {
    let mut input = BufReader::new(input);
    let mut copy = tempfile::tempfile()?;
    let has_gzip_magic = input.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    match has_gzip_magic {
        true => io::copy(&mut MultiGzDecoder::new(input), &mut copy),
        false => io::copy(&mut input, &mut copy),
    }?;
    archive::read(copy)
}

/// The platform of the server that responds.
pub async fn platform(client: &Client) -> Result<String, Error> {
    client.cluster_status().await?.diagnosis.and_then(|facts| facts.platform).ok_or_else(|| {
        let next = "upgrade all servers, and run capstan cluster finalize";
        Error::refused("the cluster stores images only from version 5 on", next)
    })
}

/// Compares two platforms without their variants.
pub fn is_platform(written: &str, other: &str) -> bool {
    let normalized = written.replace("x86_64", "amd64").replace("aarch64", "arm64");
    normalized.trim_start_matches("linux/").split('/').next() == other.strip_prefix("linux/")
}

/// Adds the tag that a bare name stands for.
pub fn with_tag(image: Image) -> Image {
    let is_bare = image.tag.is_none() && image.digest.is_none();
    if is_bare { Image { tag: Some("latest".to_owned()), ..image } } else { image }
}

/// Turns any string into a valid image name in the cluster's store, without a tag or a digest. It keeps 200 characters
/// in lower case, and replaces each run of illegal ones by a slash.
pub fn stored_name(text: &str) -> Image {
    let text = format!("{text:.200}").to_ascii_lowercase();
    let parts = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c));
    let parts = parts.map(|part| part.trim_matches(['.', '_', '-'])).filter(|part| !part.is_empty());
    Image {
        registry: Image::STORE.to_owned(),
        repository: Vec::from_iter(parts).join("/"),
        tag: None,
        digest: None,
    }
}
