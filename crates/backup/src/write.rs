use std::io::{self, Write};

use capstan_model::secrets::Key;

use crate::{
    FIRST_LINE, Header,
    frame::{CONTENT_BYTES_MAX, FrameWriter, KEYS, LAST, ROWS},
    rows::{RowDigest, head},
};

/// Writes a backup, frame by frame. The file is complete only after [`Writer::finish`].
pub struct Writer<W> {
    frames: FrameWriter<W>,
    /// The content of the next frame, with its kind.
    content: Vec<u8>,
    /// The most bytes in `content`. Tests write smaller frames.
    pub(crate) content_bytes_max: usize,
    digest: RowDigest,
}

impl<W: Write> Writer<W> {
    pub fn new(output: W, header: &Header) -> io::Result<Self> {
        let lines = format!("{FIRST_LINE}\n{}\n", serde_json::to_string(header)?);
        Ok(Self {
            frames: FrameWriter::new(output, lines.as_bytes())?,
            content: vec![ROWS],
            content_bytes_max: CONTENT_BYTES_MAX,
            digest: RowDigest::default(),
        })
    }

    /// Writes the encryption keys of the secrets. Call this before the first row. An empty list writes no frame, so
    /// that older binaries can read the file.
    pub fn keys(&mut self, keys: &[Key]) -> io::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        self.frames.write(&postcard::to_extend(keys, vec![KEYS]).expect("keys are serialisable"))
    }

    /// Adds a row. Rows must come in the order of their keys.
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.digest.count(key);
        self.append(&head(key, value))?;
        self.append(key)?;
        self.append(value)
    }

    /// The output. It has only whole frames.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.frames.output
    }

    /// Writes the last frame, and returns the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.end_frame()?;
        let last = postcard::to_extend(&self.digest.summary(), vec![LAST]);
        self.frames.write(&last.expect("summaries are serialisable"))?;
        self.frames.output.flush()?;
        Ok(self.frames.output)
    }

    /// Buffers bytes of rows, and writes a frame whenever the buffer is full.
    fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let room = self.content_bytes_max - self.content.len();
            let (chunk, rest) = bytes.split_at(bytes.len().min(room));
            self.content.extend_from_slice(chunk);
            bytes = rest;
            if self.content.len() == self.content_bytes_max {
                self.end_frame()?;
            }
        }
        Ok(())
    }

    /// Writes the buffered rows as a frame, if there are any. The first byte of `content` is the kind, and stays.
    fn end_frame(&mut self) -> io::Result<()> {
        if self.content.len() > 1 {
            self.digest.hash(&self.content[1..]);
            self.frames.write(&self.content)?;
            self.content.truncate(1);
        }
        Ok(())
    }
}
