//! Downloads an image of the cluster's own store, through the socket of the node.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Seek, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::Path,
};

use capstan_types::Image;
use ring::digest::{Context, SHA256};
use rustix::fs::{Mode, OFlags};

use super::{ImageError, hex, pull};
use crate::request::{ChunkRequest, ChunkResponse, Store};

/// Downloads the blobs of an image that the directory `blobs` lacks, and returns the file name of its manifest. An
/// error from `progress` aborts the download.
pub(super) fn download(
    store: &Store,
    image: &Image,
    blobs: &Path,
    mut progress: impl FnMut() -> io::Result<u64>,
) -> Result<String, ImageError> {
    let manifest = image.digest.as_deref().and_then(Image::hex_of).unwrap_or_default();
    let mut get = |name: &str| download_blob(store, image, blobs, name, &mut progress);
    get(manifest)?;
    get(&pull::config_blob_name(blobs, manifest)?)?;
    // An image for another platform fails here, before any layer is downloaded.
    let record = pull::read_image_record(blobs, manifest)?;
    for layer in &record.layers {
        get(layer)?;
    }
    Ok(manifest.to_owned())
}

/// Downloads a blob into `blobs` unless it is there, and verifies that `name` is its SHA-256. Resumes the partial
/// download of an earlier attempt.
fn download_blob(
    store: &Store,
    image: &Image,
    blobs: &Path,
    name: &str,
    progress: &mut impl FnMut() -> io::Result<u64>,
) -> Result<(), ImageError> {
    let path = blobs.join(name);
    let part = blobs.join(format!("{name}.part"));
    if path.try_exists()? {
        return Ok(());
    }
    let mut file = File::options().read(true).append(true).create(true).open(&part)?;
    loop {
        let offset = file.metadata()?.len();
        let chunk = read_chunk(
            store,
            &ChunkRequest { image: image.to_string(), digest: format!("sha256:{name}"), offset },
        )?;
        if chunk.is_empty() {
            break;
        }
        file.write_all(&chunk)?;
        progress()?;
    }
    if hash(file)? != name {
        fs::remove_file(part)?;
        return Err(ImageError::Temporary(format!("the blob sha256:{name:.12} has arrived damaged")));
    }
    Ok(fs::rename(part, path)?)
}

/// Asks the node for one chunk of a blob over its Unix socket. The response is a line of JSON, followed by the bytes.
/// An IO error counts as temporary.
fn read_chunk(store: &Store, request: &ChunkRequest) -> Result<Vec<u8>, ImageError> {
    let socket = store.socket.as_ref().ok_or_else(|| ImageError::Refused("there is no cluster".into()))?;
    let exchange = || -> io::Result<Result<Vec<u8>, ImageError>> {
        let socket = rustix::fs::open(socket, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let mut stream = UnixStream::connect(capstan_os::path_of(&socket))?;
        stream.set_read_timeout(Some(2 * ChunkRequest::TIMEOUT))?;
        stream.write_all(&serde_json::to_vec(request)?)?;
        stream.shutdown(Shutdown::Write)?;
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        stream.read_line(&mut line)?;
        Ok(match serde_json::from_str(&line)? {
            ChunkResponse::Bytes(bytes) => {
                let mut chunk = vec![0; bytes];
                stream.read_exact(&mut chunk)?;
                Ok(chunk)
            }
            ChunkResponse::Refused(reason) => Err(ImageError::Refused(reason)),
            ChunkResponse::Incomplete(reason) => Err(ImageError::Incomplete(reason)),
            ChunkResponse::Unavailable(reason) => Err(ImageError::Temporary(reason)),
        })
    };
    exchange()
        .map_err(|error| ImageError::Temporary(format!("the node does not respond: {}", error.kind())))?
}

fn hash(mut file: File) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];
    file.rewind()?;
    while let read @ 1.. = file.read(&mut buffer)? {
        context.update(&buffer[..read]);
    }
    Ok(hex(context.finish()))
}
