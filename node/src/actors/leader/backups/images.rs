//! Stored images as parts of backups. Each is a tar archive of the image in skopeo's format `dir:`: the manifest, the
//! configuration, and then the layers.

use std::sync::Arc;

use bytes::Bytes;
use capstan_backup::index::IndexedPart;
use capstan_model::{
    backups::catalog::{Part, PartKind},
    blobs::{BlobId, IMAGE_METADATA_BYTES_MAX, ImageId},
    ids,
};
use capstan_types::cluster::ImagePush;
use futures::TryStreamExt;

use super::{
    attempt::Attempt,
    failure::JobError,
    parts::{PartReader, PartWriter},
};
use crate::net::blobs::{self, BlobCall, BlobCaller, BlobReply};

const BLOCK_BYTES: u64 = 512;

/// Writes the blobs of an image to the repository as one tar archive.
pub(super) async fn save(attempt: &Attempt, id: &ImageId, blobs: &[BlobId]) -> Result<Part, JobError> {
    let store = attempt.tools.blobs.clone();
    let caller: BlobCaller = Arc::new(move |call| store.serve(call));
    let mut writer = PartWriter::begin(attempt, PartKind::Image, &id.to_string()).await?;
    for blob in blobs {
        let name = if blob.sha256 == id.sha256 {
            ImagePush::MANIFEST_FILE.to_owned()
        } else {
            ids::hex(blob.sha256)
        };
        let mut header = tar::Header::new_gnu();
        header.set_path(name).expect("the name is short and relative");
        header.set_size(blob.bytes);
        header.set_mode(0o644);
        header.set_cksum();
        writer.write(Bytes::copy_from_slice(header.as_bytes())).await?;
        let mut chunks = blobs::get(Arc::clone(&caller), *blob);
        while let Some(chunk) = chunks.try_next().await? {
            writer.write(chunk).await?;
        }
        writer.write(vec![0; padding(blob.bytes)].into()).await?;
    }
    // Two empty blocks end a tar archive.
    writer.write(vec![0; 2 * BLOCK_BYTES as usize].into()).await?;
    writer.finish().await
}

/// Uploads the blobs that the cluster lacks. The store checks the hash of each.
pub(super) async fn restore(attempt: &Attempt, id: &ImageId, part: &IndexedPart) -> Result<(), JobError> {
    let store = &attempt.tools.blobs;
    let mut reader = PartReader::new(attempt, part);
    let manifest = read_small_file(&mut reader).await?;
    let config = read_small_file(&mut reader).await?;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let file = |name: &str| {
        Ok::<_, JobError>(text(if name == ImagePush::MANIFEST_FILE { &manifest } else { &config }))
    };
    let missing = match store.serve(BlobCall::DeclareImage(ImagePush::read(&id.name, file)?)).await? {
        BlobReply::Declared { image, missing } if image == *id => missing,
        _ => return Err(JobError::damaged("its archive has another image")),
    };

    let blobs = attempt.state().blobs.image(id)?.blobs.clone();
    // The manifest and the configuration are the first two blobs. The layers are still in the archive.
    let mut small_files = [manifest, config].into_iter();
    for blob in blobs {
        let mut source = match small_files.next() {
            Some(content) => BlobContent::Read(content),
            None if read_header(&mut reader).await? == blob.bytes => {
                BlobContent::Unread { reader: &mut reader, offset: 0 }
            }
            None => return Err(JobError::damaged("a layer has another size than its manifest says")),
        };
        // Only a missing blob is uploaded. The store replies to each chunk with the range that it wants next, so the
        // first chunk is empty. The loop ends when it wants no further range.
        let mut wanted_range = 0..0;
        while missing.contains(&blob) {
            let chunk = source.read(wanted_range.start, wanted_range.end).await?;
            let put = BlobCall::PutImage {
                image: id.clone(),
                sha256: blob.sha256,
                offset: wanted_range.start,
                chunk,
            };
            match store.serve(put).await? {
                BlobReply::Wanted(next) if next.start <= next.end && next.end <= blob.bytes => {
                    wanted_range = next;
                }
                _ => break,
            }
        }
        let end = blob.bytes + padding(blob.bytes) as u64;
        source.skip_to(end).await?;
    }
    reader.drain().await?;
    reader.log("restored");
    Ok(())
}

enum BlobContent<'a> {
    Read(Bytes),
    Unread { reader: &'a mut PartReader, offset: u64 },
}

impl BlobContent<'_> {
    /// Returns the bytes `start..end` of the blob. Fails if the stream has already passed `start`.
    async fn read(&mut self, start: u64, end: u64) -> Result<Bytes, JobError> {
        if start == end {
            return Ok(Bytes::new());
        }
        self.skip_to(start).await?;
        match self {
            Self::Read(content) => Ok(content.slice(start as usize..end as usize)),
            Self::Unread { offset, .. } if *offset > start => {
                Err(JobError::transient("the upload of a layer has begun again"))
            }
            Self::Unread { reader, offset } => {
                *offset = end;
                reader.read_exact((end - start) as usize).await
            }
        }
    }

    /// Reads and discards the blob's bytes up to the offset `end`. Does nothing if the blob is already in memory.
    async fn skip_to(&mut self, end: u64) -> Result<(), JobError> {
        let Self::Unread { reader, offset } = self else { return Ok(()) };
        while *offset < end {
            let piece = reader.next(usize::try_from(end - *offset).unwrap_or(usize::MAX)).await?;
            *offset += piece.ok_or_else(|| JobError::damaged("its archive ends too early"))?.len() as u64;
        }
        Ok(())
    }
}

/// Returns the size of the next file.
async fn read_header(reader: &mut PartReader) -> Result<u64, JobError> {
    let block = reader.read_exact(BLOCK_BYTES as usize).await?;
    tar::Header::from_byte_slice(&block).entry_size().map_err(|_| JobError::damaged("it is no tar archive"))
}

async fn read_small_file(reader: &mut PartReader) -> Result<Bytes, JobError> {
    let size = read_header(reader).await?;
    if size > IMAGE_METADATA_BYTES_MAX as u64 {
        return Err(JobError::damaged("its archive does not begin with a manifest and a configuration"));
    }
    Ok(reader.read_exact(size as usize + padding(size)).await?.slice(..size as usize))
}

/// The number of bytes from the end of a file to the next block boundary.
fn padding(size: u64) -> usize {
    (size.wrapping_neg() % BLOCK_BYTES) as usize
}
