use std::io::{self, BufRead, BufReader, Read};

use bytes::BytesMut;
use capstan_model::{mutant, secrets::Key};

use crate::{
    BackupError, FIRST_LINE, Header, Row, Summary,
    frame::{FrameReader, KEYS, LAST, ROWS},
    rows::{RowDigest, take},
};

/// The first line without its format.
const MAGIC: &[u8] = b"CAPSTAN BACKUP ";
/// Formats in which people store backups: the offset of a signature, the signature, the form, and its tool.
const WRAPPERS: [(usize, &[u8], &str, &str); 11] = [
    (0, b"\x1f\x8b", "compressed", "gzip -d"),
    (0, b"\x28\xb5\x2f\xfd", "compressed", "zstd -d"),
    (0, b"\xfd7zXZ", "compressed", "xz -d"),
    (0, b"BZh", "compressed", "bzip2 -d"),
    (0, b"\x04\x22\x4d\x18", "compressed", "lz4 -d"),
    (0, b"PK\x03\x04", "an archive", "unzip"),
    (257, b"ustar", "an archive", "tar -x"),
    (0, b"age-encryption.org/", "encrypted", "age -d"),
    (0, b"-----BEGIN AGE ", "encrypted", "age -d"),
    (0, b"-----BEGIN PGP MESSAGE", "encrypted", "gpg -d"),
    (0, b"Salted__", "encrypted", "openssl enc -d"),
];
/// The most bytes of each of the two lines.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Reads a backup, row by row, in the order of the keys. After an error it returns no more rows.
///
/// Each returned row is intact. Only the end of the iteration shows whether rows are missing.
pub struct BackupReader<R> {
    header: Header,
    keys: Vec<Key>,
    frames: FrameReader<BufReader<R>>,
    /// The part of the stream after the last row that was returned.
    stream: BytesMut,
    digest: RowDigest,
    last_key: Vec<u8>,
    /// The content of the last frame, once it was read.
    summary: Option<Summary>,
    has_failed: bool,
}

impl<R: Read> BackupReader<R> {
    /// Reads the header and the first frame, whose checksum covers the header.
    pub fn new(input: R) -> Result<Self, BackupError> {
        let mut input = BufReader::new(input);
        let mut lines = Vec::new();
        let has_first_line = read_line(&mut input, &mut lines)?;
        let format = if has_first_line { lines.strip_prefix(MAGIC) } else { None };
        let Some(format) = format else {
            // If the file is compressed, archived or encrypted, name the tool that unwraps it.
            let wrapper = WRAPPERS.iter().find(|(offset, signature, ..)| {
                lines.get(*offset..).is_some_and(|rest| rest.starts_with(signature))
            });
            return Err(match wrapper {
                Some(&(_, _, form, command)) => BackupError::Wrapped { form, command },
                None => BackupError::NotABackup,
            });
        };
        if lines.trim_ascii_end() != FIRST_LINE.as_bytes() {
            let found = format.trim_ascii_end().escape_ascii().to_string();
            return Err(BackupError::NewerFormat { found });
        }

        let header_start = lines.len();
        if !read_line(&mut input, &mut lines)? {
            return Err(BackupError::Incomplete { rows: 0 });
        }
        let header = serde_json::from_slice(&lines[header_start..])
            .map_err(|error| damaged(format!("its second line is not a header: {error}")))?;

        let mut reader = Self {
            header,
            keys: Vec::new(),
            frames: FrameReader::new(input, &lines)?,
            stream: BytesMut::new(),
            digest: RowDigest::default(),
            last_key: Vec::new(),
            summary: None,
            has_failed: false,
        };
        reader.read_frame()?;
        Ok(reader)
    }

    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The keys of secrets.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Reads the remaining rows, and returns the summary. Succeeds only if the whole file is intact.
    pub fn finish(mut self) -> Result<Summary, BackupError> {
        for row in self.by_ref() {
            row?;
        }
        match self.summary {
            Some(summary) if !self.has_failed => Ok(summary),
            _ => Err(damaged("an earlier read has failed".to_owned())),
        }
    }

    /// Returns the next row, and reads frames until it is complete. After the last row, checks the rows against the
    /// summary in the last frame, and returns `None`.
    fn read_row(&mut self) -> Result<Option<Row>, BackupError> {
        loop {
            if let Some((key, value)) = take(&mut self.stream) {
                if key <= self.last_key {
                    return Err(damaged(format!("row {} is out of order", self.digest.total() + 1)));
                }
                self.last_key.clear();
                self.last_key.extend_from_slice(&key);
                self.digest.count(&key);
                return Ok(Some((key, value)));
            }
            if let Some(summary) = &self.summary {
                return if self.stream.is_empty() && *summary == self.digest.summary() {
                    Ok(None)
                } else {
                    Err(damaged("its rows are not those that its last frame describes".to_owned()))
                };
            }
            self.read_frame()?;
        }
    }

    /// Reads the next frame, and stores its content by kind: bytes of rows, the keys of secrets, or the final summary.
    fn read_frame(&mut self) -> Result<(), BackupError> {
        let content = match self.frames.read() {
            Ok(content) => content,
            Err(BackupError::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                if mutant!("last-frame-not-required") {
                    self.stream.clear();
                    self.summary = Some(self.digest.summary());
                    return Ok(());
                }
                return Err(BackupError::Incomplete { rows: self.digest.total() });
            }
            Err(error) => return Err(error),
        };
        match content.split_first() {
            Some((&ROWS, row_bytes)) => {
                self.digest.hash(row_bytes);
                self.stream.extend_from_slice(row_bytes);
                Ok(())
            }
            Some((&KEYS, keys)) => {
                self.keys = postcard::from_bytes(keys)
                    .map_err(|error| damaged(format!("its keys cannot be decoded: {error}")))?;
                Ok(())
            }
            Some((&LAST, summary)) => {
                let summary = postcard::from_bytes(summary)
                    .map_err(|error| damaged(format!("its last frame cannot be decoded: {error}")))?;
                self.summary = Some(summary);
                if self.frames.is_at_end()? {
                    Ok(())
                } else {
                    Err(damaged("there are bytes after its last frame".to_owned()))
                }
            }
            Some((kind, _)) => {
                Err(BackupError::NewerFormat { found: format!("1 with frames of kind {kind}") })
            }
            None => Err(damaged("a frame is empty".to_owned())),
        }
    }
}

impl<R: Read> Iterator for BackupReader<R> {
    type Item = Result<Row, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let row = self.read_row();
        self.has_failed = row.is_err();
        row.transpose()
    }
}

/// Appends a line with its end. Returns false if the file ends before the line does, or the line is too long.
fn read_line(input: &mut impl BufRead, lines: &mut Vec<u8>) -> io::Result<bool> {
    let bytes = input.take(LINE_BYTES_MAX).read_until(b'\n', lines)?;
    Ok(bytes > 0 && lines.ends_with(b"\n"))
}

fn damaged(reason: String) -> BackupError {
    BackupError::Damaged { reason }
}
