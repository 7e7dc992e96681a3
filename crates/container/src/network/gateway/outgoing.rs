//! The machine's end of an outgoing connection. The server sees a clean end only after all that the container has sent.

use std::{
    io,
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    task::{Context, Poll, ready},
    thread,
    time::{Duration, Instant},
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use crate::relay::{self, Connection};

/// After the end of the container, its last data is given up once no server has taken any for this long.
const STALL_WAIT: Duration = Duration::from_secs(5);

/// Counts the connections whose data from the container is not complete yet.
#[derive(Default)]
pub(in crate::network) struct Uploads {
    open: AtomicUsize,
    writes: AtomicUsize,
}

/// A connection to a server. Until its shutdown it ends with a reset, even if the launcher is killed.
pub(super) struct Outgoing<'a> {
    stream: TcpStream,
    /// `None` after the shutdown.
    uploads: Option<&'a Uploads>,
}

impl Uploads {
    /// Blocks until the servers have received all that the container sent before it ended, or no write has made
    /// progress for [`STALL_WAIT`].
    pub(in crate::network) fn finish(&self) {
        let mut writes = self.writes.load(Relaxed);
        let mut progress_at = Instant::now();
        while self.open.load(Relaxed) > 0 && progress_at.elapsed() < STALL_WAIT {
            thread::sleep(Duration::from_millis(2));
            if self.writes.load(Relaxed) != writes {
                writes = self.writes.load(Relaxed);
                progress_at = Instant::now();
            }
        }
    }
}

impl<'a> Outgoing<'a> {
    pub(super) fn new(stream: TcpStream, uploads: &'a Uploads) -> Self {
        // Until its shutdown, closing the socket sends a reset, so that an incomplete stream does not look complete.
        relay::reset(&stream);
        uploads.open.fetch_add(1, Relaxed);
        Self { stream, uploads: Some(uploads) }
    }

    fn end_upload(&mut self) {
        if let Some(uploads) = self.uploads.take() {
            uploads.open.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for Outgoing<'_> {
    fn drop(&mut self) {
        self.end_upload();
    }
}

impl Connection for Outgoing<'_> {
    fn tcp(&self) -> &TcpStream {
        &self.stream
    }
}

impl AsyncRead for Outgoing<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Outgoing<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        if let Some(uploads) = self.uploads {
            uploads.writes.fetch_add(1, Relaxed);
        }
        Poll::Ready(written)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Switch from a reset to a normal close. The kernel then delivers the remaining data, even after the launcher
        // exits.
        SockRef::from(&self.stream).set_linger(None)?;
        let closed = ready!(Pin::new(&mut self.stream).poll_shutdown(context));
        self.end_upload();
        Poll::Ready(closed)
    }
}
