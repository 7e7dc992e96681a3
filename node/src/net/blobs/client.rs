//! Uploads and downloads on any machine. Both retry while the store is unavailable, so their
//! errors are final. Drop a transfer to cancel it.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    blobs::{BLOB_BYTES_MAX, BlobError, BlobHasher, BlobId, IMAGE_METADATA_BYTES_MAX, ImageId},
    ids::{RequestId, hex},
    sometimes,
};
use capstan_raft_store::runtime;
use capstan_types::cluster::ImagePush;
use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::time::{Instant, sleep};

use super::{BlobCall, BlobReply, CHUNK_BYTES};

/// A transfer fails if the store is unavailable for so long.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(300);
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// Makes one attempt at a call.
pub type BlobCaller = Arc<dyn Fn(BlobCall) -> BoxFuture<'static, Result<BlobReply, BlobError>> + Send + Sync>;

/// Opens a file of an image in skopeo's format `dir:`, by its name. It may block.
pub type ImageFiles = Arc<dyn Fn(&str) -> io::Result<Arc<dyn BlobSource>> + Send + Sync>;

/// The content of an upload, which may be read several times. Both functions may block.
pub trait BlobSource: Send + Sync + 'static {
    fn size(&self) -> io::Result<u64>;

    fn read_range(&self, range: Range<u64>) -> io::Result<Bytes>;
}

impl BlobSource for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_range(&self, range: Range<u64>) -> io::Result<Bytes> {
        let mut chunk = vec![0; (range.end - range.start) as usize];
        self.read_exact_at(&mut chunk, range.start)?;
        Ok(chunk.into())
    }
}

impl BlobSource for Bytes {
    fn size(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read_range(&self, range: Range<u64>) -> io::Result<Bytes> {
        Ok(self.slice(range.start as usize..range.end as usize))
    }
}

/// Stores a blob for a live request. Returns once a majority of the voters has it.
///
/// # Errors
/// See [`BlobError`].
pub async fn put(
    caller: BlobCaller,
    request: RequestId,
    source: Arc<dyn BlobSource>,
) -> Result<BlobId, BlobError> {
    let blob = hash(request, &source).await?;
    upload(&caller, &source, blob.bytes, |offset, chunk| BlobCall::Put { blob, offset, chunk }).await?;
    Ok(blob)
}

/// Stores an image. Sends only the blobs that the cluster lacks.
///
/// # Errors
/// See [`BlobError`].
pub async fn put_image(caller: BlobCaller, name: &str, open: ImageFiles) -> Result<ImageId, BlobError> {
    let name = name.to_owned();
    let open_metadata = Arc::clone(&open);
    let read_metadata = move |file: &str| -> io::Result<String> {
        let source = open_metadata(file)?;
        let bytes = source.read_range(0..source.size()?.min(IMAGE_METADATA_BYTES_MAX as u64 + 1))?;
        String::from_utf8(bytes.to_vec()).map_err(io::Error::other)
    };
    let push = blocking(move || ImagePush::read(&name, read_metadata)).await?;

    let declared = call_with_retries(&caller, BlobCall::DeclareImage(push), UNAVAILABLE_MAX).await?;
    let BlobReply::Declared { image, missing } = declared else { return Err(unexpected()) };

    for BlobId { sha256, bytes, .. } in missing {
        let file = if sha256 == image.sha256 { ImagePush::MANIFEST_FILE.to_owned() } else { hex(sha256) };
        let open = Arc::clone(&open);
        let source = blocking(move || open(&file)).await?;
        let put_chunk = |offset, chunk| BlobCall::PutImage { image: image.clone(), sha256, offset, chunk };
        upload(&caller, &source, bytes, put_chunk).await?;
    }
    Ok(image)
}

/// Sends the chunks that the server wants, until it has committed the blob.
async fn upload(
    caller: &BlobCaller,
    source: &Arc<dyn BlobSource>,
    bytes: u64,
    call: impl Fn(u64, Bytes) -> BlobCall,
) -> Result<(), BlobError> {
    // The first call carries no bytes. Its reply says where to begin.
    let mut wanted = 0..0;
    loop {
        let offset = wanted.start;
        let chunk = with_source(source, move |source| source.read_range(wanted)).await?;
        match call_with_retries(caller, call(offset, chunk), UNAVAILABLE_MAX).await? {
            BlobReply::Committed => return Ok(()),
            BlobReply::Wanted(next) if next.start <= next.end && next.end <= bytes => wanted = next,
            _ => return Err(unexpected()),
        }
    }
}

/// Reads a blob. The last chunk comes only if the whole content matches its id.
pub fn get(caller: BlobCaller, blob: BlobId) -> BoxStream<'static, Result<Bytes, BlobError>> {
    download(caller, blob, UNAVAILABLE_MAX)
}

/// As [`get`]: streams a blob, and verifies its hash before the last chunk. Retries each read for up to `timeout`.
pub(super) fn download(
    caller: BlobCaller,
    blob: BlobId,
    timeout: Duration,
) -> BoxStream<'static, Result<Bytes, BlobError>> {
    let next_chunk = move |(caller, mut hasher): (BlobCaller, BlobHasher)| async move {
        if hasher.bytes() >= blob.bytes {
            return Ok(None);
        }
        let call = BlobCall::Read { blob, offset: hasher.bytes() };
        let chunk = match call_with_retries(&caller, call, timeout).await? {
            BlobReply::Chunk(chunk) if !chunk.is_empty() => chunk,
            _ => return Err(unexpected()),
        };
        hasher.update(&chunk);
        let is_last_chunk = hasher.bytes() >= blob.bytes;
        if is_last_chunk && hasher.id(blob.request) != blob {
            return Err(BlobError::Mismatch);
        }
        Ok(Some((chunk, (caller, hasher))))
    };
    stream::try_unfold((caller, BlobHasher::default()), next_chunk).boxed()
}

fn unexpected() -> BlobError {
    BlobError::unavailable("the reply of the server does not fit the call")
}

async fn call_with_retries(
    caller: &BlobCaller,
    call: BlobCall,
    timeout: Duration,
) -> Result<BlobReply, BlobError> {
    let until = Instant::now() + timeout;
    loop {
        match caller(call.clone()).await {
            Err(BlobError::Unavailable(reason)) if Instant::now() < until => {
                sometimes!("the transfer of a blob is interrupted");
                tracing::debug!(reason, "the blob store is unavailable: retrying");
            }
            result => return result,
        }
        sleep(RETRY_EVERY).await;
    }
}

/// Computes the id of a blob by hashing its content, one chunk at a time. Rejects a blob that is too large.
async fn hash(request: RequestId, source: &Arc<dyn BlobSource>) -> Result<BlobId, BlobError> {
    let bytes = with_source(source, BlobSource::size).await?;
    if bytes > BLOB_BYTES_MAX {
        return Err(BlobError::TooLarge { bytes });
    }
    let mut hasher = BlobHasher::default();
    while hasher.bytes() < bytes {
        let range = hasher.bytes()..bytes.min(hasher.bytes() + CHUNK_BYTES);
        // The hasher moves to the blocking thread and back.
        let hashing = with_source(source, move |source| {
            hasher.update(&source.read_range(range)?);
            Ok(hasher)
        });
        hasher = hashing.await?;
    }
    Ok(hasher.id(request))
}

fn with_source<T: Send + 'static>(
    source: &Arc<dyn BlobSource>,
    read: impl FnOnce(&dyn BlobSource) -> io::Result<T> + Send + 'static,
) -> BoxFuture<'static, Result<T, BlobError>> {
    let source = Arc::clone(source);
    blocking(move || read(&*source))
}

fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> BoxFuture<'static, Result<T, BlobError>> {
    let read = runtime::spawn_blocking(read);
    Box::pin(async {
        read.await.flatten().map_err(|error| BlobError::Io(format!("cannot read it: {error}")))
    })
}
