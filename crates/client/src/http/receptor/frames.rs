//! Reads server-sent events from the bytes of a stream (WHATWG HTML, 9.2.6).

/// The longest event in bytes. It may have an LRP before and after a change, each with at most 1 MiB of JSON,
/// which escapes make up to six times longer.
pub(super) const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A frame is too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an event has more than {FRAME_BYTES_MAX} bytes")]
pub(super) struct FrameTooLong;

/// One server-sent event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// Resumes the stream after this event; empty if the server sent none.
    pub id: String,
    /// The name of the event.
    pub name: String,
    /// JSON.
    pub data: String,
}

/// An incremental parser of server-sent events. Takes bytes in pieces of any size, returns events, and remembers the
/// last id. Frames without data are not events, but their ids count.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// The start of a line whose end is still to come.
    line: Vec<u8>,
    /// The size of the current frame so far.
    bytes: usize,
    last_id: String,
    /// The id of the current frame. It counts only at the end of the frame; otherwise half a frame would
    /// count as seen.
    id: Option<String>,
    name: String,
    data: String,
}

impl Frames {
    /// Drops an unfinished frame, and keeps the last id.
    pub(super) fn restart(&mut self) {
        *self = Self { last_id: std::mem::take(&mut self.last_id), ..Self::default() };
    }

    /// The id after which the stream can resume; empty before the first.
    pub(super) fn last_id(&self) -> &str {
        &self.last_id
    }

    /// Starts after this id.
    pub(super) fn resume_after(&mut self, id: String) {
        self.last_id = id;
    }

    /// Takes a piece of the stream, and appends the events that end in it.
    ///
    /// # Errors
    /// A frame has more than [`FRAME_BYTES_MAX`] bytes. The rest of the stream is unreadable.
    pub(super) fn take(
        &mut self,
        piece: &[u8],
        events: &mut impl Extend<Notice>,
    ) -> Result<(), FrameTooLong> {
        for byte in piece {
            self.bytes += 1;
            if self.bytes > FRAME_BYTES_MAX {
                self.restart();
                return Err(FrameTooLong);
            }
            if *byte != b'\n' {
                self.line.push(*byte);
                continue;
            }
            let line = std::mem::take(&mut self.line);
            let text = String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(&line)).into_owned();
            events.extend(self.parse_line(&text));
        }
        Ok(())
    }

    /// Parses one line. An empty line ends the frame, and returns its event if it has data.
    fn parse_line(&mut self, line: &str) -> Option<Notice> {
        if line.is_empty() {
            self.bytes = 0;
            if let Some(id) = self.id.take() {
                self.last_id = id;
            }
            let name = std::mem::take(&mut self.name);
            let mut data = std::mem::take(&mut self.data);
            if data.is_empty() {
                return None;
            }
            // Removes the line feed after the last data line.
            data.pop();
            return Some(Notice { id: self.last_id.clone(), name, data });
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "id" => self.id = Some(value.to_owned()),
            "event" => value.clone_into(&mut self.name),
            "data" => {
                self.data.push_str(value);
                self.data.push('\n');
            }
            // A comment, or a field without a use here.
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(id: &str, name: &str, data: &str) -> Notice {
        Notice { id: id.to_owned(), name: name.to_owned(), data: data.to_owned() }
    }

    #[test]
    fn frames_come_out_whole_however_they_come_in() {
        let text = ": ping\n\nid: 7-0\nevent: a\ndata: {}\n\nid:7-1\r\nevent:b\r\ndata: 1\r\ndata: 2\r\n\r\nid: 8-0\n\ndata: x\n";
        for size in [1, 2, 7, text.len()] {
            let mut frames = Frames::default();
            let mut events = Vec::new();
            for piece in text.as_bytes().chunks(size) {
                frames.take(piece, &mut events).unwrap();
            }
            assert_eq!(events, [notice("7-0", "a", "{}"), notice("7-1", "b", "1\n2")], "in pieces of {size}");
            assert_eq!(frames.last_id(), "8-0", "an id counts without data");
        }
    }

    #[test]
    fn half_a_frame_is_forgotten_with_its_connection() {
        let mut frames = Frames::default();
        let mut events = Vec::new();
        frames.take(b"id: 1-0\nevent: a\ndata: {}\n\nid: 2-0\nevent: lost\ndata: hal", &mut events).unwrap();
        frames.restart();
        assert_eq!(frames.last_id(), "1-0");
        frames.take(b"id: 2-0\nevent: b\ndata: {}\n\n", &mut events).unwrap();
        assert_eq!(events, [notice("1-0", "a", "{}"), notice("2-0", "b", "{}")]);
    }
    #[test]
    fn a_frame_without_end_is_dropped_and_the_last_id_kept() {
        let line = [b"data: ".as_slice(), &[b'x'; 1_000], b"\n"].concat();
        for endless in [&line[..], &line[..1_000], b": a comment\n"] {
            let mut frames = Frames::default();
            let mut events = Vec::new();
            frames.take(b"id: 1-0\ndata: a\n\n", &mut events).unwrap();
            let mut taken = 0;
            while frames.take(endless, &mut events).is_ok() {
                taken += endless.len();
                assert!(taken <= FRAME_BYTES_MAX, "it is still taken after {taken} bytes");
            }
            assert_eq!(
                (events.len(), frames.last_id(), frames.line.len(), frames.data.len()),
                (1, "1-0", 0, 0)
            );
        }
    }

    #[test]
    fn frames_may_have_any_length_together() {
        let mut frames = Frames::default();
        let mut events = Vec::new();
        let frame = [b"data: ".as_slice(), &vec![b'x'; FRAME_BYTES_MAX / 2], b"\n\n"].concat();
        for _ in 0..3 {
            frames.take(&frame, &mut events).unwrap();
        }
        assert_eq!(events.len(), 3);
    }
}
