//! Moves bytes in both directions of a connection, within one task.
//!
//! Both directions of TLS change the same state. Two tasks, or two halves of a socket, would need a lock.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::Poll,
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite};

use super::frame::{Frames, ReadError};

/// The reason that a connection is of no use any more.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Read(ReadError),
    #[error("cannot write: {0}")]
    Write(io::Error),
}

impl ConnectionError {
    /// Whether the other end has gone away, rather than sent something wrong.
    pub(super) fn is_disconnect(&self) -> bool {
        match self {
            Self::Read(ReadError::Closed | ReadError::Truncated { .. }) => true,
            // TLS reports damaged bytes as invalid data.
            Self::Read(ReadError::Io(error)) => error.kind() != io::ErrorKind::InvalidData,
            Self::Read(_) | Self::Write(_) => false,
        }
    }
}

/// Writes from `out`, and reads into `frames` if `may_read`. Returns as soon as any bytes have moved.
/// Dropping the future loses nothing.
///
/// # Errors
/// The connection ended or failed.
pub(crate) async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
    frames: &mut Frames,
    out: &mut BytesMut,
    may_read: bool,
) -> Result<(), ConnectionError> {
    poll_fn(|cx| {
        let mut moved = false;
        while !out.is_empty() {
            match Pin::new(&mut *socket).poll_write(cx, &out[..]) {
                Poll::Ready(Ok(0)) => {
                    return Poll::Ready(Err(ConnectionError::Write(io::ErrorKind::WriteZero.into())));
                }
                Poll::Ready(Ok(bytes)) => {
                    out.advance(bytes);
                    moved = true;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(ConnectionError::Write(error))),
                Poll::Pending => break,
            }
        }
        // TLS may still hold a part that it has encrypted.
        if out.is_empty()
            && let Poll::Ready(Err(error)) = Pin::new(&mut *socket).poll_flush(cx)
        {
            return Poll::Ready(Err(ConnectionError::Write(error)));
        }
        if may_read && let Poll::Ready(read) = pin!(frames.read(&mut *socket)).poll(cx) {
            if let Err(error) = read {
                return Poll::Ready(Err(ConnectionError::Read(error)));
            }
            moved = true;
        }
        if moved { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use capstan_raft_store::peer::PeerReply;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        time::timeout,
    };

    use super::*;
    use crate::net::{
        frame,
        peer::message::{Message, PeerMessage},
    };

    #[tokio::test]
    async fn a_full_socket_does_not_stop_the_reading() {
        let (mut near, mut far) = duplex(64);
        let mut frames = Frames::default();
        let mut out = BytesMut::from(&[7; 100][..]);
        exchange(&mut near, &mut frames, &mut out, true).await.unwrap();
        assert_eq!(out.len(), 36, "the rest does not fit the socket");

        let message = PeerMessage::V1(Message::Reply { id: 7, reply: PeerReply::IsEmpty(true) });
        let mut frame = BytesMut::new();
        frame::encode(&message, &mut frame).unwrap();
        far.write_all(&frame).await.unwrap();
        exchange(&mut near, &mut frames, &mut out, true).await.unwrap();
        assert_eq!((frames.take().unwrap(), out.len()), (Some(message), 36));

        let mut arrived = [0; 100];
        far.read_exact(&mut arrived[..64]).await.unwrap();
        exchange(&mut near, &mut frames, &mut out, true).await.unwrap();
        far.read_exact(&mut arrived[64..]).await.unwrap();
        assert!(out.is_empty() && arrived == [7; 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_waits_until_it_ends() {
        let (mut near, far) = duplex(64);
        let mut frames = Frames::default();
        let mut out = BytesMut::new();
        let idle = exchange(&mut near, &mut frames, &mut out, true);
        assert!(timeout(Duration::from_secs(1), idle).await.is_err());
        drop(far);
        let end = exchange(&mut near, &mut frames, &mut out, true).await.unwrap_err();
        assert!(matches!(end, ConnectionError::Read(ReadError::Closed)) && end.is_disconnect());
    }
}
