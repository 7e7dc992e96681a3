//! One end of a connection between a worker and a gateway: messages in the frames of [`crate::net::frame`].
//!
//! Large messages travel in pieces, so that an urgent one waits for one piece at most. An idle connection
//! keeps only a small read buffer.

use std::{collections::VecDeque, mem, time::Duration};

use bytes::{Bytes, BytesMut};
use capstan_model::{buggify, machine::encoding};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    time::timeout,
};

use crate::net::{
    exchange::exchange,
    frame::{self, Frames},
};

/// The size of a piece: one record of TLS.
pub const PIECE_BYTES: usize = 16 * 1024;
/// The smallest piece that is not the last of its message.
const PIECE_BYTES_MIN: usize = 64;
/// The size of one read.
const READ_BYTES: usize = 2 * 1024;
/// The time limit for writing the last message.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// An authenticated connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The payload of a frame. A released version never changes.
#[derive(Debug, Serialize, Deserialize)]
pub enum GatewayFrame {
    V1(Piece, Bytes),
}

/// Marks a frame as a whole message, or as a part of one.
#[derive(Debug, Serialize, Deserialize)]
pub enum Piece {
    /// A whole message, which may come between the pieces of another.
    Urgent,
    /// Up to [`PIECE_BYTES`] of a message.
    More,
    /// The rest of a message.
    Last,
}

/// The failure of a connection between a worker and a server. After either error a connection is of no use.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("{0}")]
    Disconnected(String),
    /// The other end has broken the protocol.
    #[error("invalid message: {0}")]
    Invalid(String),
}

impl WireError {
    pub fn invalid(reason: impl ToString) -> Self {
        Self::Invalid(reason.to_string())
    }
}

/// One end of a framed connection between a worker and a gateway.
pub struct Wire {
    stream: Box<dyn Stream>,
    frames: Frames,
    /// The pieces of an incomplete message.
    partial: Vec<u8>,
    bytes_max: usize,
    /// Frames that the stream has not taken yet.
    out: BytesMut,
    /// Messages that are not cut into frames yet.
    queue: VecDeque<Bytes>,
}

impl Wire {
    /// Accepts messages of up to `bytes_max` bytes.
    pub fn new(stream: Box<dyn Stream>, bytes_max: usize) -> Self {
        // The 8 extra bytes leave room for the fields that precede the piece of a message in each frame.
        let frames = Frames::with_limits(PIECE_BYTES + 8, READ_BYTES);
        Self { stream, frames, partial: Vec::new(), bytes_max, out: BytesMut::new(), queue: VecDeque::new() }
    }

    /// Queues a message behind all others.
    pub fn send(&mut self, message: &impl Serialize) {
        self.queue.push_back(encoding::encode(message).into());
    }

    /// Sends a small message ahead of the queued ones. Drops the message if the output buffer is backed up because
    /// the other end is not reading.
    pub fn send_urgent(&mut self, message: &impl Serialize) {
        if self.out.len() < 3 * PIECE_BYTES {
            self.write(Piece::Urgent, encoding::encode(message).into());
        }
    }

    /// Whether messages are queued.
    pub fn is_busy(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether a large message is arriving.
    pub fn is_within_message(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Writes and reads until some bytes have moved. Returns the next message, if one is complete, with its
    /// size. Dropping the future loses nothing.
    ///
    /// # Errors
    /// See [`WireError`].
    pub async fn advance<M: DeserializeOwned>(&mut self) -> Result<Option<(M, usize)>, WireError> {
        if let Some(message) = self.take()? {
            return Ok(Some(message));
        }

        // Frame only about one piece ahead, so that an urgent message does not wait behind a large one.
        while self.out.len() < PIECE_BYTES
            && let Some(mut message) = self.queue.pop_front()
        {
            let piece_bytes = if buggify!("buggify: a piece of a message is small") {
                PIECE_BYTES_MIN
            } else {
                PIECE_BYTES
            };
            if message.len() > piece_bytes {
                self.write(Piece::More, message.split_to(piece_bytes));
                self.queue.push_front(message);
                break;
            }
            self.write(Piece::Last, message);
        }

        let may_read = true;
        let moved = exchange(&mut self.stream, &mut self.frames, &mut self.out, may_read).await;
        moved.map_err(|broken| WireError::Disconnected(broken.to_string()))?;
        if self.out.is_empty() {
            // Free the buffer, so that an idle connection holds little memory.
            self.out = BytesMut::new();
        }
        self.take()
    }

    /// Drops the queued messages, sends a last one, and ends the connection.
    pub async fn close(mut self, message: &impl Serialize) {
        self.send_urgent(message);
        let closed = async {
            self.stream.write_all(&self.out).await?;
            self.stream.shutdown().await?;
            // Closing a socket with unread bytes resets it, and the other end may lose the message.
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        // The other end may be gone.
        let _ = timeout(CLOSE_MAX, closed).await;
    }

    fn write(&mut self, piece: Piece, bytes: Bytes) {
        frame::encode(&GatewayFrame::V1(piece, bytes), &mut self.out).expect("a piece fits a frame");
    }

    /// Decodes the next message from the frames read so far, and returns it with its size. `None` if it is incomplete.
    fn take<M: DeserializeOwned>(&mut self) -> Result<Option<(M, usize)>, WireError> {
        while let Some(GatewayFrame::V1(piece, bytes)) = self.frames.take_as().map_err(WireError::invalid)? {
            if self.partial.len() + bytes.len() > self.bytes_max {
                return Err(WireError::Invalid(format!("it has more than {} bytes", self.bytes_max)));
            }
            let whole = match piece {
                Piece::More if bytes.len() < PIECE_BYTES_MIN => {
                    return Err(WireError::Invalid(format!("a piece has {} bytes", bytes.len())));
                }
                Piece::More => {
                    self.partial.extend_from_slice(&bytes);
                    continue;
                }
                Piece::Last if self.is_within_message() => {
                    self.partial.extend_from_slice(&bytes);
                    mem::take(&mut self.partial).into()
                }
                Piece::Last | Piece::Urgent => bytes,
            };
            return Ok(Some((encoding::decode(&whole).map_err(WireError::invalid)?, whole.len())));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Message {
        Of(Vec<u8>),
    }

    fn pair(bytes_max: usize) -> (Wire, Wire) {
        let (near, far) = duplex(1_000);
        (Wire::new(Box::new(near), bytes_max), Wire::new(Box::new(far), bytes_max))
    }

    async fn deliver(from: &mut Wire, to: &mut Wire) -> Result<Message, WireError> {
        loop {
            tokio::select! {
                _ = from.advance::<Message>() => {}
                received = to.advance() => if let Some((message, _)) = received? { return Ok(message) },
            }
        }
    }

    #[tokio::test]
    async fn an_urgent_message_overtakes_a_large_one_and_the_others_keep_their_order() {
        let (mut near, mut far) = pair(usize::MAX);
        // With its variant and its length, the second one has exactly one piece.
        let queued = [10 * PIECE_BYTES, PIECE_BYTES - 3, 0].map(|bytes| Message::Of(vec![7; bytes]));
        for message in &queued {
            near.send(message);
        }
        near.advance::<Message>().await.unwrap();
        near.send_urgent(&Message::Of(vec![1]));
        assert_eq!(deliver(&mut near, &mut far).await, Ok(Message::Of(vec![1])));
        assert!(far.is_within_message());
        for message in queued {
            assert_eq!(deliver(&mut near, &mut far).await, Ok(message));
        }
        assert_eq!((near.out.capacity(), far.partial.capacity()), (0, 0), "idle connections keep no buffers");
    }

    #[tokio::test]
    async fn a_message_beyond_the_limit_is_refused_before_it_is_complete() {
        let (mut near, mut far) = pair(2 * PIECE_BYTES);
        near.send(&Message::Of(vec![7; 100 * PIECE_BYTES]));
        let refused = deliver(&mut near, &mut far).await;
        assert_eq!(refused, Err(WireError::invalid("it has more than 32768 bytes")));
        assert!(near.is_busy());
    }

    #[test]
    fn urgent_messages_do_not_pile_up_for_an_end_that_does_not_read() {
        let (mut near, _far) = pair(usize::MAX);
        for _ in 0..100_000 {
            near.send_urgent(&Message::Of(vec![1]));
        }
        assert!(near.out.len() < 4 * PIECE_BYTES);
    }
}
