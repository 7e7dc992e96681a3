//! The time limits of a connection, one for each phase.
//!
//! The stream records its progress, and the server checks it every few seconds. So an HTTP request costs two
//! stores instead of a timer.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::body::{Body, Frame, SizeHint};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::Instant,
};

pub(super) const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The longest time between two calls on one connection.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(75);
/// The longest time from the first byte of a head to its last.
pub(super) const HEAD_MAX: Duration = Duration::from_secs(10);
/// The longest time without progress while a client reads a response.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The longest wait for the rest of a refused body, as for a body that is read.
const REST_OF_BODY_MAX: Duration = Duration::from_secs(30);
/// The largest rest that is read and dropped, in bytes.
const REST_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The largest rest that usually arrives together with its head, in bytes. hyper drops it and keeps the
/// connection.
const REST_WITH_HEAD_MAX: u64 = 4 * 1024;

/// The phase of an HTTP connection, which selects its timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ConnectionPhase {
    /// Between calls, and before the first one.
    Idle,
    Head,
    /// The time limit of the body applies where it is read.
    Serving,
    Answering,
    /// The response is a stream, which may have nothing to send for a while.
    Streaming,
    /// The last response is sent, but the client may still be sending its body.
    Closing,
}

/// The phase of a connection, and the time of its last progress.
#[derive(Debug)]
pub(super) struct Activity {
    opened: Instant,
    phase: AtomicU8,
    /// Milliseconds after `opened`.
    since: AtomicU64,
    /// The unread bytes of the last body; the maximum when unknown.
    unread_bytes: AtomicU64,
    /// Whether the client takes the end of the connection for the end of the response.
    is_open_ended: AtomicBool,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self {
            opened: Instant::now(),
            phase: AtomicU8::new(ConnectionPhase::Idle as u8),
            since: AtomicU64::new(0),
            unread_bytes: AtomicU64::new(0),
            is_open_ended: AtomicBool::new(false),
        }
    }

    /// Switches to `phase`, and starts its timeout.
    pub(super) fn enter(&self, phase: ConnectionPhase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
        // `Serving` has no time limit.
        if phase != ConnectionPhase::Serving {
            self.touch();
        }
    }

    pub(super) fn phase(&self) -> ConnectionPhase {
        let phases = [
            ConnectionPhase::Idle,
            ConnectionPhase::Head,
            ConnectionPhase::Serving,
            ConnectionPhase::Answering,
            ConnectionPhase::Streaming,
            ConnectionPhase::Closing,
        ];
        phases[usize::from(self.phase.load(Ordering::Relaxed))]
    }

    /// Whether the client has exceeded the limit of this phase.
    pub(super) fn is_overdue(&self) -> bool {
        let limit = match self.phase() {
            ConnectionPhase::Idle => IDLE_MAX,
            ConnectionPhase::Head => HEAD_MAX,
            ConnectionPhase::Serving => return false,
            // An idle stream does not stall, because it sends heartbeats more often than this.
            ConnectionPhase::Answering | ConnectionPhase::Streaming => STALL_MAX,
            ConnectionPhase::Closing => REST_OF_BODY_MAX,
        };
        self.opened.elapsed() >= Duration::from_millis(self.since.load(Ordering::Relaxed)) + limit
    }

    /// Whether a part of the last request body was left unread.
    pub(super) fn has_unread_body(&self) -> bool {
        self.unread_bytes.load(Ordering::Relaxed) > 0
    }

    /// Whether the unread rest is too long to reuse the connection.
    pub(super) fn has_large_unread_body(&self) -> bool {
        self.unread_bytes.load(Ordering::Relaxed) > REST_WITH_HEAD_MAX
    }

    /// Forgets unread bytes. The client has sent them all if the connection is in use again or idle.
    pub(super) fn clear_unread_body(&self) {
        self.unread_bytes.store(0, Ordering::Relaxed);
    }

    fn touch(&self) {
        let since = u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.since.store(since, Ordering::Relaxed);
    }

    /// Records that bytes have arrived. On an idle connection they begin the head of a request. Later bytes do not
    /// extend the timeout.
    fn note_read(&self) {
        if self.phase() == ConnectionPhase::Idle {
            self.enter(ConnectionPhase::Head);
        }
    }

    /// Records that bytes of a response were written, which restarts the timeout.
    fn note_written(&self) {
        if matches!(self.phase(), ConnectionPhase::Answering | ConnectionPhase::Streaming) {
            self.touch();
        }
    }

    /// Records a flush, which completes a response that is not streamed.
    fn note_flushed(&self) {
        if self.phase() == ConnectionPhase::Answering {
            self.enter(ConnectionPhase::Idle);
        }
    }
}

/// Controls how a connection closes.
pub(super) trait ResetOnClose {
    /// Makes the client see a reset instead of an end, however this process ends.
    fn close_with_reset(&self, wanted: bool) -> io::Result<()>;
}

impl ResetOnClose for TcpStream {
    fn close_with_reset(&self, wanted: bool) -> io::Result<()> {
        // A linger time of zero makes closing the socket send a reset. `None` restores the normal close.
        #[expect(
            deprecated,
            reason = "it blocks only for times above zero, and nothing else takes a zero back"
        )]
        self.set_linger(wanted.then_some(Duration::ZERO))
    }
}

/// A stream that records progress, and closes so that the client gets the last response and can tell whether it
/// is complete.
#[derive(Debug)]
pub(super) struct WatchedStream<S> {
    stream: S,
    activity: Arc<Activity>,
    closes_with_reset: bool,
    /// The most bytes that the client may still send after the last response.
    drain_bytes_left: usize,
}

impl<S: ResetOnClose> WatchedStream<S> {
    pub(super) fn new(stream: S, activity: Arc<Activity>) -> Self {
        Self { stream, activity, closes_with_reset: false, drain_bytes_left: REST_BYTES_MAX }
    }

    /// Makes closing the connection send a reset while a response is being sent whose end only the close would mark.
    /// The client can then tell a broken response from a complete one.
    fn update_reset_on_close(&mut self) {
        let wanted = self.activity.is_open_ended.load(Ordering::Relaxed);
        if wanted != self.closes_with_reset {
            self.closes_with_reset = wanted;
            if let Err(error) = self.stream.close_with_reset(wanted) {
                tracing::debug!(%error, "a client left before its response was sent");
            }
        }
    }
}

impl<S: AsyncRead + Unpin> WatchedStream<S> {
    /// Reads and discards the rest of a request body, until the client closes or `drain_bytes_left` is used up. Closing
    /// with unread bytes would reset the connection, and the client could lose the response.
    fn poll_drain_body(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut dropped = [0; 16 * 1024];
        loop {
            let mut dropped = ReadBuf::new(&mut dropped);
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut dropped));
            let bytes = dropped.filled().len();
            // A client that is gone has its response, or does not want it.
            if read.is_err() || bytes == 0 || bytes >= self.drain_bytes_left {
                return Poll::Ready(Ok(()));
            }
            self.drain_bytes_left -= bytes;
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if buf.filled().len() > before {
            self.activity.note_read();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + ResetOnClose + Unpin> WatchedStream<S> {
    fn poll_progress(
        &mut self,
        write: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        self.update_reset_on_close();
        let written = ready!(write(Pin::new(&mut self.stream)))?;
        self.activity.note_written();
        Poll::Ready(Ok(written))
    }
}

impl<S: AsyncRead + AsyncWrite + ResetOnClose + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_progress(|stream| stream.poll_write(cx, buf))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.update_reset_on_close();
        self.activity.note_flushed();
        Poll::Ready(Ok(()))
    }

    /// Shuts down the write side. If a request body is still unread, it then drains that body, so that closing does not
    /// reset the connection. The phase `Closing` tells later polls that only the draining is left.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.activity.phase() != ConnectionPhase::Closing {
            self.update_reset_on_close();
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            if !self.activity.has_unread_body() {
                return Poll::Ready(Ok(()));
            }
            self.activity.enter(ConnectionPhase::Closing);
        }
        self.poll_drain_body(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_progress(|stream| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

enum Sender {
    Client,
    Node,
}

/// The body of an HTTP request or of a response. When dropped, it records how it ended.
pub(super) struct WatchedBody<B: Body> {
    body: B,
    sender: Sender,
    has_ended: bool,
    activity: Arc<Activity>,
}

impl<B: Body> WatchedBody<B> {
    /// The body of an HTTP request. Records the number of unread bytes.
    pub(super) fn received(body: B, activity: Arc<Activity>) -> Self {
        activity.clear_unread_body();
        Self { body, sender: Sender::Client, has_ended: false, activity }
    }

    /// Wraps the body of a streamed response. The connection is in the streaming phase until the body is dropped.
    /// `open_ended` means that only closing the connection marks the end of the body.
    pub(super) fn streamed(body: B, activity: Arc<Activity>, open_ended: bool) -> Self {
        activity.enter(ConnectionPhase::Streaming);
        activity.is_open_ended.store(open_ended, Ordering::Relaxed);
        Self { body, sender: Sender::Node, has_ended: false, activity }
    }
}

impl<B: Body + Unpin> Body for WatchedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        // A chunked body does not know by itself that it has ended.
        self.has_ended |= frame.is_none();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B: Body> Drop for WatchedBody<B> {
    /// Records how the body ended. For a request, that is the number of unread bytes, or `u64::MAX` if unknown. For a
    /// response, only a complete body lets the connection close without a reset.
    fn drop(&mut self) {
        let has_ended = self.has_ended || self.body.is_end_stream();
        match self.sender {
            Sender::Client => {
                let unread_bytes = if has_ended { Some(0) } else { self.body.size_hint().exact() };
                self.activity.unread_bytes.store(unread_bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
            }
            Sender::Node => {
                if has_ended {
                    self.activity.is_open_ended.store(false, Ordering::Relaxed);
                }
                // The last bytes are still to be flushed.
                self.activity.enter(ConnectionPhase::Answering);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::Full;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
        time::advance,
    };

    use super::*;

    impl ResetOnClose for DuplexStream {
        fn close_with_reset(&self, _: bool) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_head_ends_its_connection() {
        let (ours, mut theirs) = duplex(64);
        let activity = Arc::new(Activity::new());
        let mut stream = WatchedStream::new(ours, Arc::clone(&activity));
        advance(IDLE_MAX - Duration::from_secs(1)).await;
        assert!(!activity.is_overdue(), "it may be idle");
        for _ in 0..HEAD_MAX.as_secs() {
            assert!(!activity.is_overdue());
            theirs.write_all(b"x").await.unwrap();
            stream.read_u8().await.unwrap();
            advance(Duration::from_secs(1)).await;
        }
        assert!(activity.is_overdue(), "more bytes buy no more time");
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_may_take_long_but_not_stall() {
        let (ours, mut theirs) = duplex(1);
        let activity = Arc::new(Activity::new());
        let mut stream = WatchedStream::new(ours, Arc::clone(&activity));
        activity.enter(ConnectionPhase::Serving);
        advance(Duration::from_secs(3_600)).await;
        assert!(!activity.is_overdue(), "serving is bounded elsewhere");
        activity.enter(ConnectionPhase::Answering);
        for _ in 0..3 {
            advance(STALL_MAX - Duration::from_secs(1)).await;
            stream.write_all(b"x").await.unwrap();
            theirs.read_u8().await.unwrap();
            assert!(!activity.is_overdue());
        }
        advance(STALL_MAX).await;
        assert!(activity.is_overdue());
        stream.flush().await.unwrap();
        assert_eq!(activity.phase(), ConnectionPhase::Idle, "the response is out");
        assert!(!activity.is_overdue());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_may_last_for_ever_but_not_stall() {
        let (ours, mut theirs) = duplex(1);
        let activity = Arc::new(Activity::new());
        let mut stream = WatchedStream::new(ours, Arc::clone(&activity));
        let body = WatchedBody::streamed(Full::<Bytes>::default(), Arc::clone(&activity), false);
        for _ in 0..5 {
            stream.write_all(b"x").await.unwrap();
            stream.flush().await.unwrap();
            theirs.read_u8().await.unwrap();
            assert_eq!(activity.phase(), ConnectionPhase::Streaming, "more is to come");
            advance(STALL_MAX - Duration::from_secs(1)).await;
            assert!(!activity.is_overdue());
        }
        advance(STALL_MAX).await;
        assert!(activity.is_overdue());
        drop(body);
        stream.flush().await.unwrap();
        assert_eq!(activity.phase(), ConnectionPhase::Idle, "the connection may be used again");
    }
}
