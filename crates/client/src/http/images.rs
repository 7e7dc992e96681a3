//! Calls about the images in the cluster's own store. Clusters before version 5 have none.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_types::Image;
use http::Method;

use super::{
    Client, ReadOptions,
    call::{HttpRequest, Repeat},
    error::CallError,
    segment,
};
use crate::cluster::{BlobUpload, ImageEntry, ImageList, ImagePush};

const IMAGES: &str = "/cluster/v1/images";
/// The time for one chunk on a slow line, or for one turn of the servers that copy a blob.
const CHUNK_TIME: Duration = Duration::from_secs(30);

/// Why an image is not in the store. Another push continues where this one has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PushError {
    /// The cluster refused the image, or is unavailable.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A file of the image is missing, unreadable or too short.
    #[error("cannot read {}: {error}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

impl Client {
    /// Lists all images by name, and then newest first.
    pub async fn images(&self) -> Result<Vec<ImageEntry>, CallError> {
        let list: ImageList = self.read_json(IMAGES.to_owned(), Vec::new(), ReadOptions::default()).await?;
        Ok(list.images)
    }

    /// Removes `images.capstan/NAME@sha256:…`. The status is 404 if there is none, and 409 while it is in use.
    pub async fn remove_image(&self, image: &str) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, format!("{IMAGES}/{}", segment(image)?)))
            .await
            .map(drop)
    }

    /// Stores the image in `dir`, which has skopeo's format `dir:`. Sends only the blobs that the cluster lacks.
    /// `progress` gets the bytes sent so far, and all bytes to send.
    pub async fn push_image(
        &self,
        name: &str,
        dir: &Path,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<ImageEntry, PushError> {
        let push =
            ImagePush::read(name, |file| with_file_error(&dir.join(file), |path| fs::read_to_string(path)))?;
        let call = HttpRequest::new(Method::POST, IMAGES.to_owned(), Repeat::Harmless);
        let mut entry: ImageEntry = self.call(&call.with_json(&push)).await?.json()?;

        let mut blobs = Vec::new();
        for digest in std::mem::take(&mut entry.missing) {
            // The digest in the reference of the image is that of its manifest, which has a fixed file name.
            let is_manifest = |hex: &str| entry.image.ends_with(hex);
            let file = match Image::hex_of(&digest) {
                Some(hex) if !is_manifest(hex) => dir.join(hex),
                _ => dir.join(ImagePush::MANIFEST_FILE),
            };
            let url_path = format!("{IMAGES}/{}/blobs/{}", segment(&entry.image)?, segment(&digest)?);
            let size = with_file_error(&file, Path::metadata)?.len();
            blobs.push((size, file, url_path));
        }

        // Longer timeouts let an upload outlast an election, a restart, or a server that hangs.
        let mut upload_client = self.clone();
        upload_client.options.timeout += 2 * CHUNK_TIME;
        upload_client.options.connect_patience += CHUNK_TIME;
        let mut sent = 0;
        let total = blobs.iter().map(|(size, ..)| size).sum();
        for (size, file, url_path) in blobs {
            // The first request has an empty body. Each response names the offset and the length of the next chunk.
            let mut upload = BlobUpload::default();
            while !upload.stored {
                let mut call = HttpRequest::new(Method::PUT, url_path.clone(), Repeat::Harmless);
                call.query.push(("offset", upload.offset.to_string()));
                call.body = with_file_error(&file, |file| read_chunk(file, upload))?.into();
                call.extra_time = CHUNK_TIME;
                upload = upload_client.call(&call).await?.json()?;
                let needs_no_more_chunks = upload.bytes == 0;
                let sent_of_blob = if needs_no_more_chunks { size } else { upload.offset };
                progress(sent + sent_of_blob, total);
            }
            sent += size;
        }
        Ok(entry)
    }
}

fn read_chunk(path: &Path, wanted: BlobUpload) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut chunk = Vec::new();
    file.seek(SeekFrom::Start(wanted.offset))?;
    if (file.take(wanted.bytes).read_to_end(&mut chunk)? as u64) < wanted.bytes {
        return Err(io::Error::other("it is shorter than the manifest says"));
    }
    Ok(chunk)
}

fn with_file_error<T>(path: &Path, read: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, PushError> {
    read(path).map_err(|error| PushError::File { path: path.to_owned(), error })
}
