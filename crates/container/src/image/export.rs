//! Downloads an image without unpacking it, as the base of a build.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use super::{
    ImageError, RETRY_PREFIX, parse,
    pull::{Pull, read_download},
    store::remove_all,
    tag,
};
use crate::{failure::report, request::Store};

/// Keeps the image in `dir`, unless that has its present digest. Returns the digest, and a directory for the transport
/// `dir:` of containers-transports(5).
pub(crate) fn export(store: &Store, reference: &str, dir: &Path) -> Result<(String, PathBuf), ImageError> {
    let image = parse(reference)?;
    let blobs = dir.join("blobs/sha256");
    let note = dir.join("digest");
    let last = fs::read_to_string(&note).ok();
    let resolved = match &image.digest {
        Some(digest) => Ok(digest.clone()),
        None => tag::resolve(store, &image, last.is_some()),
    };
    let digest = match (resolved, &last) {
        (Err(error), Some(last)) if !matches!(error, ImageError::Refused(_)) => {
            report(format_args!("using the last digest of {image}: {error}"));
            last.clone()
        }
        (resolved, _) => resolved?,
    };
    if last.as_ref() != Some(&digest) {
        remove_all(dir)?;
        fs::create_dir_all(&blobs)?;
        let manifest = download(Pull::new(store, image, Box::new(io::stderr())), &digest, dir)?;
        // It refuses another platform.
        read_download(&blobs, &manifest)?;
        fs::rename(blobs.join(manifest), blobs.join("manifest.json"))?;
        fs::write(note, &digest)?;
    }
    Ok((digest, blobs))
}

/// Outlasts a restart of the node or the registry.
fn download(mut pull: Pull<'_>, digest: &str, dir: &Path) -> Result<String, ImageError> {
    for seconds in [1, 4, 15, 40] {
        match pull.download(digest, dir) {
            Err(ImageError::Temporary(reason)) => report(format_args!("{RETRY_PREFIX}{reason}")),
            ended => return ended,
        }
        thread::sleep(Duration::from_secs(seconds));
    }
    pull.download(digest, dir)
}
