//! Frames: `u32 length, u32 crc32c, payload`, both numbers little-endian, the payload a message in postcard.
//!
//! The reader checks the length of a frame before it allocates memory, and the checksum before it decodes.

use std::io;

use bytes::{Buf, BufMut, BytesMut};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The largest payload.
pub const PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest payload of a peer before its hello is checked.
pub const HELLO_BYTES_MAX: usize = 4 * 1024;

const HEADER_BYTES: usize = 8;
/// The size of one read between servers.
const READ_BYTES: usize = 64 * 1024;

/// The error for a message to another node that exceeds the size limit of a frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a message has {bytes} bytes; the most is {PAYLOAD_BYTES_MAX}")]
pub struct MessageTooLarge {
    pub bytes: usize,
}

/// Why a frame from another node cannot be read. After any of these errors a connection is of no use.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Between two frames.
    #[error("the other end closed the connection")]
    Closed,
    #[error("the connection ended within a frame, after {bytes} bytes of it")]
    Truncated { bytes: usize },
    #[error("cannot read: {0}")]
    Io(#[from] io::Error),
    #[error("the length of a frame is {bytes} bytes; the most is {limit}: it is damaged, or not from a node")]
    TooLarge { bytes: usize, limit: usize },
    #[error("the checksum of a frame does not match its {bytes} bytes")]
    Checksum { bytes: usize },
    /// The payload is intact, so the peer may run another release.
    #[error("a frame has no known message: {0}")]
    Undecodable(String),
}

/// Appends one frame to `out`.
///
/// # Errors
/// The message is too large. `out` is unchanged then.
pub fn encode(message: &impl Serialize, out: &mut BytesMut) -> Result<(), MessageTooLarge> {
    encode_with(message, &[], out)
}

/// As [`encode`], for a payload that has `trailing` bytes after the message.
pub(crate) fn encode_with(
    message: &impl Serialize,
    trailing: &[u8],
    out: &mut BytesMut,
) -> Result<(), MessageTooLarge> {
    let start = out.len();
    // Reserve the header. It is filled in once the payload is known.
    out.put_bytes(0, HEADER_BYTES);
    postcard::to_io(message, (&mut *out).writer())
        .expect("peer messages are serialisable, and memory takes every byte");
    out.put_slice(trailing);

    let payload = &out[start + HEADER_BYTES..];
    let bytes = payload.len();
    if bytes > PAYLOAD_BYTES_MAX {
        out.truncate(start);
        return Err(MessageTooLarge { bytes });
    }

    let checksum = crc32c::crc32c(payload);
    let length = u32::try_from(bytes).expect("at most 16 MiB");
    let mut header = &mut out[start..start + HEADER_BYTES];
    header.put_u32_le(length);
    header.put_u32_le(checksum);
    Ok(())
}

pub(crate) fn decode<M: DeserializeOwned>(payload: &[u8]) -> Result<M, ReadError> {
    match postcard::take_from_bytes(payload) {
        Ok((message, [])) => Ok(message),
        Ok((_, rest)) => Err(ReadError::Undecodable(format!("{} bytes too many", rest.len()))),
        Err(error) => Err(ReadError::Undecodable(error.to_string())),
    }
}

/// The reading half of a connection, cut into messages.
#[derive(Debug)]
pub struct Frames {
    buffer: BytesMut,
    limit: usize,
    /// The size of one read, and the most memory that an idle connection keeps.
    read_bytes: usize,
}

impl Default for Frames {
    /// Starts with the small limit for a peer whose hello is not checked yet.
    fn default() -> Self {
        Self::with_limits(HELLO_BYTES_MAX, READ_BYTES)
    }
}

impl Frames {
    /// Accepts payloads of up to `limit` bytes, and reads `read_bytes` at a time.
    pub fn with_limits(limit: usize, read_bytes: usize) -> Self {
        Self { buffer: BytesMut::new(), limit, read_bytes }
    }

    /// Starts like [`Self::default`], with bytes that were already read.
    pub fn after(first: &[u8]) -> Self {
        Self { buffer: first.into(), ..Self::default() }
    }

    /// Accepts frames up to [`PAYLOAD_BYTES_MAX`] from now on.
    pub fn trust(&mut self) {
        self.limit = PAYLOAD_BYTES_MAX;
    }

    /// The bytes that were read, and not yet taken as a message.
    pub(crate) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Takes the next message of any protocol; `None` if it was not read completely yet.
    ///
    /// # Errors
    /// The next bytes are not a valid frame.
    pub fn take_as<M: DeserializeOwned>(&mut self) -> Result<Option<M>, ReadError> {
        self.take_with(decode)
    }

    /// Removes the next frame from the buffer, verifies its checksum, and decodes its payload with `decode`. Returns
    /// `None` if the frame has not arrived completely.
    pub(crate) fn take_with<M>(
        &mut self,
        decode: fn(&[u8]) -> Result<M, ReadError>,
    ) -> Result<Option<M>, ReadError> {
        let Some(mut header) = self.buffer.get(..HEADER_BYTES) else { return Ok(None) };
        let bytes = header.get_u32_le() as usize;
        let checksum = header.get_u32_le();
        if bytes > self.limit {
            return Err(ReadError::TooLarge { bytes, limit: self.limit });
        }
        let Some(payload) = self.buffer.get(HEADER_BYTES..HEADER_BYTES + bytes) else {
            self.buffer.reserve(HEADER_BYTES + bytes - self.buffer.len());
            return Ok(None);
        };
        if crc32c::crc32c(payload) != checksum {
            return Err(ReadError::Checksum { bytes });
        }
        let message = decode(payload)?;
        self.buffer.advance(HEADER_BYTES + bytes);
        Ok(Some(message))
    }

    /// Waits until the socket has bytes, and reads them. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The connection ended or failed.
    pub async fn read(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> Result<(), ReadError> {
        if self.buffer.is_empty() && self.buffer.capacity() > self.read_bytes {
            // Frees the memory of a large frame.
            self.buffer = BytesMut::new();
        }
        let spare_capacity = self.buffer.capacity() - self.buffer.len();
        if spare_capacity < self.read_bytes / 4 {
            self.buffer.reserve(self.read_bytes);
        }
        let bytes = match socket.read_buf(&mut self.buffer).await {
            // TLS ended without its closing message, as when a process is killed. The frame shows whether a
            // part is missing.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            read => read?,
        };
        match bytes {
            0 if self.buffer.is_empty() => Err(ReadError::Closed),
            0 => Err(ReadError::Truncated { bytes: self.buffer.len() }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_raft_store::peer::{PeerReply, PeerRequest};

    use super::*;
    use crate::net::peer::message::{Message, PeerMessage};

    fn call(id: u64, payload: &'static [u8]) -> PeerMessage {
        PeerMessage::V1(Message::Call { id, deadline_ms: 10, request: PeerRequest::Append(payload.into()) })
    }

    fn framed(messages: &[PeerMessage]) -> BytesMut {
        let mut out = BytesMut::new();
        for message in messages {
            encode(message, &mut out).unwrap();
        }
        out
    }

    fn trusted(bytes: &[u8]) -> Frames {
        Frames { buffer: bytes.into(), limit: PAYLOAD_BYTES_MAX, ..Frames::default() }
    }

    #[test]
    fn a_frame_is_length_checksum_and_payload() {
        let message = PeerMessage::V1(Message::Reply { id: 7, reply: PeerReply::IsEmpty(true) });
        let payload = [0, 3, 7, 5, 1];
        let mut expected = vec![5, 0, 0, 0];
        expected.extend(crc32c::crc32c(&payload).to_le_bytes());
        expected.extend(payload);
        assert_eq!(framed(&[message])[..], expected[..]);
    }

    #[tokio::test]
    async fn messages_are_found_wherever_reads_cut_them() {
        let messages = [call(1, b""), call(2, &[7; 300]), call(3, b"x")];
        let bytes = framed(&messages);
        for cut in 0..bytes.len() {
            let mut socket = tokio::io::join(&bytes[..cut], tokio::io::sink());
            let mut rest = &bytes[cut..];
            let mut frames = trusted(b"");
            let mut found = Vec::new();
            while found.len() < messages.len() {
                match frames.take().unwrap() {
                    Some(message) => found.push(message),
                    None if frames.read(&mut socket).await.is_ok() => {}
                    None => frames.read(&mut rest).await.unwrap(),
                }
            }
            assert_eq!(found, messages, "cut at {cut}");
        }
    }

    #[test]
    fn a_damaged_frame_is_refused_and_never_decoded() {
        let bytes = framed(&[call(1, &[9; 40])]);
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 0x10;
            let read = trusted(&damaged).take();
            // With a damaged length the frame may look incomplete.
            let refused = matches!(read, Err(ReadError::Checksum { .. } | ReadError::TooLarge { .. }))
                || (at < 4 && matches!(read, Ok(None)));
            assert!(refused, "byte {at}: {read:?}");
        }
    }

    #[test]
    fn a_length_beyond_the_limit_allocates_nothing() {
        let mut frames = trusted(&[0xff; HEADER_BYTES]);
        let before = frames.buffer.capacity();
        assert!(matches!(frames.take(), Err(ReadError::TooLarge { bytes: 0xffff_ffff, .. })));
        assert_eq!(frames.buffer.capacity(), before);
    }

    #[test]
    fn a_peer_without_a_checked_hello_may_send_only_small_frames() {
        let bytes = framed(&[call(1, &[0; HELLO_BYTES_MAX])]);
        let mut frames = Frames { buffer: bytes, ..Frames::default() };
        assert!(matches!(frames.take(), Err(ReadError::TooLarge { limit: HELLO_BYTES_MAX, .. })));
        frames.trust();
        assert!(matches!(frames.take(), Ok(Some(_))));
    }

    #[test]
    fn bytes_behind_a_message_are_refused() {
        let payload = [0, 3, 7, 5, 1, 99];
        let mut bytes = vec![6, 0, 0, 0];
        bytes.extend(crc32c::crc32c(&payload).to_le_bytes());
        bytes.extend(payload);
        assert!(matches!(trusted(&bytes).take(), Err(ReadError::Undecodable(_))));
    }

    #[test]
    fn a_message_that_is_too_large_leaves_the_buffer_as_it_was() {
        let mut out = framed(&[call(1, b"a")]);
        let before = out.clone();
        let huge = PeerMessage::V1(Message::Call {
            id: 2,
            deadline_ms: 1,
            request: PeerRequest::Append(vec![0; PAYLOAD_BYTES_MAX + 1].into()),
        });
        assert!(encode(&huge, &mut out).is_err());
        assert_eq!(out, before);
    }
}
