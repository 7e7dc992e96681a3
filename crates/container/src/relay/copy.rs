//! Copies bytes between two connections, so that each side sees how the other has ended.

use std::{
    future::poll_fn,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::timeout,
};

use super::{PROBE_INTERVAL, reset, set_nodelay_and_keepalive};

/// The size of one read.
const BUFFER_BYTES: usize = 32 * 1024;
/// The longest wait to pass on what a peer has sent before its reset.
const DRAIN_WAIT: Duration = Duration::from_secs(1);

/// A TCP connection, with or without TLS.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Unpin + Send {
    fn tcp(&self) -> &TcpStream;
}

impl Connection for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

/// The copying of one direction. An idle one has no buffer, because the relay shares the memory limit of its instance.
#[derive(Default)]
struct Direction {
    /// What the receiver has not taken yet.
    unsent: Vec<u8>,
    needs_flush: bool,
    has_read_all: bool,
    /// A failed write has taken the error of the sender's socket, so a read would show a clean end.
    is_sender_broken: bool,
}

/// How the copying of one direction has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Complete,
    ReadFailed,
    WriteFailed,
}

/// Copies bytes both ways until both sides have ended their streams. One side may end earlier than the other. If one
/// connection breaks, the other gets a reset.
pub(crate) async fn pass(one: &mut dyn Connection, other: &mut dyn Connection) {
    set_nodelay_and_keepalive(one.tcp());
    set_nodelay_and_keepalive(other.tcp());
    let mut forward = Direction::default();
    let mut backward = Direction::default();
    let (forward_ended_first, end) = poll_fn(|context| match forward.poll_copy(context, one, other) {
        Poll::Ready(end) => Poll::Ready((true, end)),
        Poll::Pending => backward.poll_copy(context, other, one).map(|end| (false, end)),
    })
    .await;
    let is_complete = if forward_ended_first {
        backward.finish(end, other, one).await
    } else {
        forward.finish(end, one, other).await
    };
    if !is_complete {
        reset(one.tcp());
        reset(other.tcp());
    }
}

impl Direction {
    /// Copies the rest after the opposite direction has ended. Returns whether both are complete.
    async fn finish(mut self, opposite: End, from: &mut dyn Connection, to: &mut dyn Connection) -> bool {
        match opposite {
            End::ReadFailed => false,
            // A server may respond before it has read the whole request.
            End::WriteFailed => {
                self.is_sender_broken = true;
                let _ = timeout(DRAIN_WAIT, poll_fn(|context| self.poll_copy(context, from, to))).await;
                false
            }
            End::Complete => loop {
                let copying = poll_fn(|context| self.poll_copy(context, from, to));
                if let Ok(end) = timeout(PROBE_INTERVAL, copying).await {
                    return end == End::Complete;
                }
                // Nothing reads from the receiver any more, so only this shows that it has gone.
                if !matches!(to.tcp().take_error(), Ok(None)) {
                    return false;
                }
            },
        }
    }

    /// Copies until `from` ends its stream, and then shuts down the writing side of `to`. What `to` does not take at
    /// once is kept in `unsent`, and is written before the next read.
    fn poll_copy(
        &mut self,
        context: &mut Context<'_>,
        from: &mut dyn Connection,
        to: &mut dyn Connection,
    ) -> Poll<End> {
        let mut space = [MaybeUninit::uninit(); BUFFER_BYTES];
        while !self.has_read_all {
            if ready!(self.poll_flush(context, to)).is_none() {
                return Poll::Ready(End::WriteFailed);
            }

            let mut buffer = ReadBuf::uninit(&mut space);
            if ready!(Pin::new(&mut *from).poll_read(context, &mut buffer)).is_err() {
                return Poll::Ready(End::ReadFailed);
            }
            self.has_read_all = buffer.filled().is_empty();
            if self.has_read_all {
                break;
            }

            let written = match Pin::new(&mut *to).poll_write(context, buffer.filled()) {
                Poll::Ready(Ok(written)) => written,
                Poll::Ready(Err(_)) => return Poll::Ready(End::WriteFailed),
                Poll::Pending => 0,
            };
            self.unsent = buffer.filled()[written..].to_vec();
            self.needs_flush = true;
        }
        if self.is_sender_broken {
            return Poll::Ready(End::ReadFailed);
        }
        let closed = ready!(Pin::new(to).poll_shutdown(context));
        Poll::Ready(if closed.is_ok() { End::Complete } else { End::WriteFailed })
    }

    /// Writes the unsent bytes and flushes them. Returns `None` if the receiver's connection is broken.
    fn poll_flush(&mut self, context: &mut Context<'_>, to: &mut dyn Connection) -> Poll<Option<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut *to).poll_write(context, &self.unsent)) {
                Ok(written @ 1..) => self.unsent = self.unsent.split_off(written),
                Ok(0) | Err(_) => return Poll::Ready(None),
            }
        }
        if self.needs_flush && ready!(Pin::new(to).poll_flush(context)).is_err() {
            return Poll::Ready(None);
        }
        self.needs_flush = false;
        Poll::Ready(Some(()))
    }
}
