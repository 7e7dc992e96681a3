//! Downloads an image without unpacking it, as the base of a build.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use super::{
    ImageError, RETRY_PREFIX, parse,
    pull::{Pull, read_image_record},
    store::remove_all,
    tag,
};
use crate::{failure::report, request::Store};

/// Downloads the image into `dir`, unless that already has its current digest. Returns the digest, and a directory for
/// the transport `dir:` of containers-transports(5).
pub(crate) fn export(store: &Store, reference: &str, dir: &Path) -> Result<(String, PathBuf), ImageError> {
    let image = parse(reference)?;
    let blobs = dir.join("blobs/sha256");
    let digest_file = dir.join("digest");
    let cached_digest = fs::read_to_string(&digest_file).ok();
    let resolved = match &image.digest {
        Some(digest) => Ok(digest.clone()),
        None => tag::resolve(store, &image, cached_digest.is_some()),
    };
    let digest = match (resolved, &cached_digest) {
        (Err(error), Some(cached_digest)) if !matches!(error, ImageError::Refused(_)) => {
            report(format_args!("using the last digest of {image}: {error}"));
            cached_digest.clone()
        }
        (resolved, _) => resolved?,
    };
    if cached_digest.as_ref() != Some(&digest) {
        remove_all(dir)?;
        fs::create_dir_all(&blobs)?;
        let manifest = download_with_retries(Pull::new(store, image, Box::new(io::stderr())), &digest, dir)?;
        // Fails if the image is for another platform.
        read_image_record(&blobs, &manifest)?;
        fs::rename(blobs.join(manifest), blobs.join("manifest.json"))?;
        fs::write(digest_file, &digest)?;
    }
    Ok((digest, blobs))
}

/// Downloads the image, and retries temporary errors for a minute, to outlast a restart of the node or the registry.
fn download_with_retries(mut pull: Pull<'_>, digest: &str, dir: &Path) -> Result<String, ImageError> {
    for seconds in [1, 4, 15, 40] {
        match pull.download(digest, dir) {
            Err(ImageError::Temporary(reason)) => report(format_args!("{RETRY_PREFIX}{reason}")),
            ended => return ended,
        }
        thread::sleep(Duration::from_secs(seconds));
    }
    pull.download(digest, dir)
}
