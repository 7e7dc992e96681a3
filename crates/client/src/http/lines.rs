//! Responses that are read line by line.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{error::CallError, opened::OpenResponse};

/// The longest line of an output in bytes. Nodes send much shorter ones.
pub(super) const OUTPUT_LINE_BYTES_MAX: usize = 1024 * 1024;

/// Splits a streaming response into lines of bounded length.
#[derive(Debug)]
pub(super) struct Lines {
    opened: OpenResponse,
    /// The longest line in bytes.
    line_bytes_max: usize,
    /// The start of a line whose end is still to come.
    partial_line: Vec<u8>,
    complete_lines: VecDeque<Bytes>,
    ended: bool,
}

impl Lines {
    pub(super) fn new(opened: OpenResponse, line_bytes_max: usize) -> Self {
        Self {
            opened,
            line_bytes_max,
            partial_line: Vec::new(),
            complete_lines: VecDeque::new(),
            ended: false,
        }
    }

    /// Waits for the next line, without its line feed; `None` at the end, and after an error.
    ///
    /// # Errors
    /// The connection broke, or a line is too long.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(line) = self.complete_lines.pop_front() {
                return Ok(Some(line));
            }
            if self.ended {
                return Ok(None);
            }
            if self.partial_line.len() > self.line_bytes_max {
                return Err(self.broken(format!("a line has more than {} bytes", self.line_bytes_max)));
            }
            match self.opened.piece().await {
                Ok(Some(piece)) => self.split_into_lines(&piece),
                Ok(None) => self.ended = true,
                Err(error) => {
                    self.end();
                    return Err(error);
                }
            }
        }
    }

    /// Takes the text after the last line feed of a response that has ended.
    pub(super) fn take_rest(&mut self) -> Option<Vec<u8>> {
        let rest = std::mem::take(&mut self.partial_line);
        if rest.is_empty() { None } else { Some(rest) }
    }

    /// Ends the response with an error.
    pub(super) fn broken(&mut self, failure: String) -> CallError {
        self.end();
        self.opened.broken(failure)
    }

    fn end(&mut self) {
        self.ended = true;
        self.partial_line = Vec::new();
    }

    fn split_into_lines(&mut self, piece: &[u8]) {
        for piece in piece.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(piece);
            if self.partial_line.last() == Some(&b'\n') {
                self.partial_line.pop();
                self.complete_lines.push_back(std::mem::take(&mut self.partial_line).into());
            }
        }
    }
}
