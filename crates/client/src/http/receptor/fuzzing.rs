//! Gives the fuzzer access to the private reader of streams.

use super::{Notice, frames::Frames};

/// The result of parsing a stream of server-sent events, for the fuzzer.
#[derive(Debug, PartialEq, Eq)]
pub struct Read {
    /// The events of the stream.
    pub notices: Vec<Notice>,
    /// The id after which the stream can resume; empty before the first.
    pub last_id: String,
    /// Whether reading ended at a frame that is too long.
    pub is_too_long: bool,
}

/// Reads the bytes of a stream in pieces of `portion` bytes.
pub fn read_stream(bytes: &[u8], portion: usize) -> Read {
    let mut frames = Frames::default();
    let mut notices = Vec::new();
    let is_too_long = bytes.chunks(portion.max(1)).any(|piece| frames.take(piece, &mut notices).is_err());
    Read { notices, last_id: frames.last_id().to_owned(), is_too_long }
}
