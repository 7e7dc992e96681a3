//! Frames: the compressed parts of a file, each with a checksum.
//!
//! Each checksum continues that of the frame before, and the first one that of the two lines at the start. So
//! the reader detects a frame that is missing, repeated or from another file at once.

use std::io::{self, Read, Write};

use crc32c::{crc32c, crc32c_append};
use zstd::{
    bulk::{Compressor, Decompressor},
    zstd_safe::compress_bound,
};

use crate::BackupError;

/// The kind of a frame with a part of the rows.
pub(crate) const ROWS: u8 = 1;
/// The kind of the last frame.
pub(crate) const LAST: u8 = 2;
/// The kind of the frame with the keys of secrets.
pub(crate) const KEYS: u8 = 3;
/// The most content of a frame, with its kind.
pub(crate) const CONTENT_BYTES_MAX: usize = 1 << 20;
/// The fastest of zstd's ordinary levels, because a backup shares its CPU with the cluster.
const LEVEL: i32 = 1;

/// Writes the compressed, checksummed frames of a backup file.
pub(crate) struct FrameWriter<W> {
    pub(crate) output: W,
    /// The checksum of the lines and of all compressed content so far.
    crc: u32,
    compressor: Compressor<'static>,
    compressed: Vec<u8>,
}

impl<W: Write> FrameWriter<W> {
    /// Writes the lines before the first frame.
    pub(crate) fn new(mut output: W, lines: &[u8]) -> io::Result<Self> {
        output.write_all(lines)?;
        Ok(Self {
            output,
            crc: crc32c(lines),
            compressor: Compressor::new(LEVEL)?,
            compressed: Vec::with_capacity(compress_bound(CONTENT_BYTES_MAX)),
        })
    }

    /// Writes a frame with at most [`CONTENT_BYTES_MAX`] of content.
    pub(crate) fn write(&mut self, content: &[u8]) -> io::Result<()> {
        self.compressor.compress_to_buffer(content, &mut self.compressed)?;
        self.crc = crc32c_append(self.crc, &self.compressed);
        let length = u32::try_from(self.compressed.len()).expect("a frame has little more than 1 MiB");
        self.output.write_all(&length.to_le_bytes())?;
        self.output.write_all(&self.crc.to_le_bytes())?;
        self.output.write_all(&self.compressed)
    }
}

/// Reads, verifies and decompresses the frames of a backup file.
pub(crate) struct FrameReader<R> {
    input: R,
    /// As in [`FrameWriter`].
    crc: u32,
    decompressor: Decompressor<'static>,
    compressed: Vec<u8>,
    content: Vec<u8>,
    /// The number of the frame that was read last, from 1.
    number: u64,
}

impl<R: Read> FrameReader<R> {
    /// Creates a reader of frames. `lines` are the lines at the start of the file, which the caller has already read
    /// from `input`. The checksum of the first frame covers them too.
    pub(crate) fn new(input: R, lines: &[u8]) -> io::Result<Self> {
        Ok(Self {
            input,
            crc: crc32c(lines),
            decompressor: Decompressor::new()?,
            compressed: Vec::new(),
            content: Vec::with_capacity(CONTENT_BYTES_MAX),
            number: 0,
        })
    }

    /// Reads the next frame and returns its content. If the file ends before or in it, the error is an
    /// [`io::ErrorKind::UnexpectedEof`].
    pub(crate) fn read(&mut self) -> Result<&[u8], BackupError> {
        self.number += 1;
        let mut length = [0; 4];
        let mut crc = [0; 4];
        self.input.read_exact(&mut length)?;
        self.input.read_exact(&mut crc)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > compress_bound(CONTENT_BYTES_MAX) {
            return Err(self.damaged(&format!("cannot have {length} bytes")));
        }
        self.compressed.resize(length, 0);
        self.input.read_exact(&mut self.compressed)?;
        self.crc = crc32c_append(self.crc, &self.compressed);
        if self.crc != u32::from_le_bytes(crc) {
            return Err(self.damaged("has a wrong checksum"));
        }
        match self.decompressor.decompress_to_buffer(&self.compressed, &mut self.content) {
            Ok(_bytes) => Ok(&self.content),
            Err(error) => Err(self.damaged(&format!("cannot be decompressed: {error}"))),
        }
    }

    /// Whether the file ends here.
    pub(crate) fn is_at_end(&mut self) -> io::Result<bool> {
        match self.input.read_exact(&mut [0]) {
            Ok(()) => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(true),
            Err(error) => Err(error),
        }
    }

    fn damaged(&self, reason: &str) -> BackupError {
        BackupError::Damaged { reason: format!("frame {} {reason}", self.number) }
    }
}
