//! The socket through which pulls read the images of the cluster. They run as the work user, who has no key of the node.
//!
//! Only they know its directory, as with the files of networks. [`ChunkRequest`] describes the protocol.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::{fs::PermissionsExt, net},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use capstan_container::request::{ChunkRequest, ChunkResponse};
use capstan_model::blobs::{BlobError, parse_digest};
use futures::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};

use crate::{
    net::{
        blobs::{BlobCall, BlobReply},
        link::Link,
    },
    os::files::secret_directory,
};

const NAME: &str = "socket";
/// The chunks in memory at a time. Further pulls wait in the backlog of the socket.
const CONNECTIONS: usize = 8;
const REQUEST_BYTES: u64 = 4096;

/// The Unix socket through which image pulls read from the cluster's own image store.
#[derive(Debug)]
pub(crate) struct ImageSocket {
    pub(super) path: PathBuf,
    listener: net::UnixListener,
}

impl ImageSocket {
    /// Binds the socket in a secret directory below `above`. It keeps the path of an earlier incarnation, whose
    /// pulls may still run.
    pub(super) fn bind(above: &Path) -> io::Result<Self> {
        let directory = secret_directory(above)?;
        let path = directory.join(NAME);
        let opened = File::open(&directory)?;
        if path.try_exists()? {
            fs::remove_file(&path)?;
        }
        // Binds through the open directory, because every user can read the address of a socket in /proc/net/unix.
        let listener = net::UnixListener::bind(capstan_os::path_of(&opened).join(NAME))?;
        listener.set_nonblocking(true)?;
        fs::set_permissions(&path, Permissions::from_mode(0o666))?;
        Ok(Self { path, listener })
    }

    /// Serves as long as the future is polled.
    pub(crate) async fn serve(&self, link: &dyn Link) {
        let accept_loop = || async move {
            while let Err(error) = self.accept(link).await {
                tracing::warn!(%error, "cannot serve the images of the cluster to pulls: retrying");
                sleep(Duration::from_secs(5)).await;
            }
        };
        join_all(std::iter::repeat_with(accept_loop).take(CONNECTIONS)).await;
    }

    async fn accept(&self, link: &dyn Link) -> io::Result<()> {
        let listener = UnixListener::from_std(self.listener.try_clone()?)?;
        loop {
            let (stream, _) = listener.accept().await?;
            // The pull reports a broken connection, and tries again.
            _ = timeout(ChunkRequest::TIMEOUT, respond(stream, link)).await;
        }
    }
}

/// Serves one connection: reads a [`ChunkRequest`] to the end of the stream, and writes a line of JSON with the
/// result, followed by the bytes of the chunk.
async fn respond(mut stream: UnixStream, link: &dyn Link) -> io::Result<()> {
    let mut request = Vec::new();
    (&mut stream).take(REQUEST_BYTES).read_to_end(&mut request).await?;
    let chunk = read(serde_json::from_slice(&request)?, link).await;
    let response = match &chunk {
        Ok(chunk) => ChunkResponse::Bytes(chunk.len()),
        Err(error @ BlobError::ImageIncomplete(_)) => ChunkResponse::Incomplete(error.to_string()),
        Err(error @ (BlobError::NoSuchImage(_) | BlobError::ImageReference(_) | BlobError::NotInImage)) => {
            ChunkResponse::Refused(error.to_string())
        }
        Err(error) => ChunkResponse::Unavailable(error.to_string()),
    };
    stream.write_all((serde_json::to_string(&response)? + "\n").as_bytes()).await?;
    stream.write_all(&chunk.unwrap_or_default()).await
}

async fn read(
    ChunkRequest { image, digest, offset }: ChunkRequest,
    link: &dyn Link,
) -> Result<Bytes, BlobError> {
    let sha256 = parse_digest(&digest).ok_or(BlobError::NotInImage)?;
    match link.blob(BlobCall::ReadImage { image: image.parse()?, sha256, offset }).await? {
        BlobReply::Chunk(chunk) => Ok(chunk),
        _ => Err(BlobError::unavailable("the server has sent no chunk")),
    }
}
