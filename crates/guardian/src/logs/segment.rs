//! The files of a log. A segment has consecutive bytes of one stream, and the name `STREAM-OFFSET`.
//!
//! It is a sequence of records: a time and a length, each in 8 bytes little endian, and then the output. Readers
//! ignore an incomplete last record.

use std::{
    fs, io, iter,
    path::{Path, PathBuf},
};

use capstan_base::time::Timestamp;

use super::entries;
use crate::{forwarding::ignore_missing, output::Stream, protocol::OutputPiece};

const HEADER_BYTES: usize = 16;

pub(super) fn path(log: &Path, stream: Stream, start: u64) -> PathBuf {
    log.join(format!("{}{start}", prefix(stream)))
}

/// The offsets of the segments of a stream, in order.
pub(super) fn list(log: &Path, stream: Stream) -> io::Result<Vec<u64>> {
    let start =
        |file: &fs::DirEntry| file.file_name().to_str()?.strip_prefix(prefix(stream))?.parse::<u64>().ok();
    let mut starts: Vec<u64> = entries(log)?.iter().filter_map(start).collect();
    starts.sort_unstable();
    Ok(starts)
}

fn prefix(stream: Stream) -> &'static str {
    match stream {
        Stream::Stdout => "stdout-",
        Stream::Stderr => "stderr-",
    }
}

pub(super) fn stored_bytes(piece: &OutputPiece) -> usize {
    HEADER_BYTES + piece.bytes.len()
}

pub(super) fn encode(pieces: &[OutputPiece]) -> Vec<u8> {
    let mut records = Vec::with_capacity(pieces.iter().map(stored_bytes).sum());
    for piece in pieces {
        records.extend_from_slice(&piece.at.0.to_le_bytes());
        records.extend_from_slice(&(piece.bytes.len() as u64).to_le_bytes());
        records.extend_from_slice(&piece.bytes);
    }
    records
}

/// Iterates over the records of a segment, each as its time and its output. Stops at an incomplete record.
fn decode(mut records: &[u8]) -> impl Iterator<Item = (Timestamp, &[u8])> {
    iter::from_fn(move || {
        let (at, rest) = records.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        // Stop at a length of zero: a power cut may leave zeros at the end of the file.
        let length = usize::try_from(u64::from_le_bytes(*length)).ok().filter(|length| *length > 0)?;
        let (bytes, rest) = rest.split_at_checked(length)?;
        records = rest;
        Some((Timestamp(u64::from_le_bytes(*at)), bytes))
    })
}

/// Reads the pieces of a stream from the offset `after` on, until their stored size reaches `wanted_bytes` or the
/// stream ends.
pub(super) fn read(
    log: &Path,
    stream: Stream,
    after: u64,
    wanted_bytes: usize,
) -> io::Result<Vec<OutputPiece>> {
    let segment_starts = list(log, stream)?;
    // Begin with the last segment that starts at or before `after`.
    let first_segment = segment_starts.partition_point(|start| *start <= after).saturating_sub(1);
    let mut pieces = Vec::new();
    let mut page_bytes = 0;
    for mut offset in segment_starts.into_iter().skip(first_segment) {
        let records = ignore_missing(fs::read(path(log, stream, offset)))?;
        for (at, bytes) in decode(&records) {
            let bytes_to_skip = usize::try_from(after.saturating_sub(offset)).unwrap_or(usize::MAX);
            if bytes_to_skip < bytes.len() {
                let piece = OutputPiece {
                    at,
                    stream,
                    start: offset.max(after),
                    bytes: bytes[bytes_to_skip..].to_vec(),
                };
                page_bytes += stored_bytes(&piece);
                pieces.push(piece);
            }
            if page_bytes >= wanted_bytes {
                return Ok(pieces);
            }
            offset = offset.saturating_add(bytes.len() as u64);
        }
    }
    Ok(pieces)
}
