//! Makes files with correct checksums, so that the fuzzer reaches the decoders behind them.

use std::io;

use bytes::Bytes;

use crate::{FIRST_LINE, frame::FrameWriter};

/// A file with correct checksums around any header and any contents of frames. Fails if a content is too
/// large for a frame.
pub fn framed(header: &str, contents: &[Bytes]) -> io::Result<Vec<u8>> {
    let lines = format!("{FIRST_LINE}\n{header}\n");
    let mut frames = FrameWriter::new(Vec::new(), lines.as_bytes())?;
    contents.iter().try_for_each(|content| frames.write(content))?;
    Ok(frames.output)
}
