//! One line of a file: `NANOSECONDS STREAM[,VERSION[,EVENT]] SOURCE TEXT` and a line feed.
//!
//! The time is that of the cell's wall clock. The stream is `out` or `err`. Whitespace, control characters and
//! `%` in the event and the source become `%XX`. So people can read the files without Capstan. Release 0.3.0
//! skips lines with a version.

use std::fmt::Write;

use capstan_base::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The standard stream from which a line of output came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Stream {
    Stdout,
    Stderr,
}

/// One stored line of an instance's output, with its time and origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutputRecord {
    pub at: Timestamp,
    pub stream: Stream,
    /// The version of the LRP that the instance ran.
    pub version: Option<u32>,
    /// The event that the node reports with the line, in its encoding. Stored only with a version.
    pub event: Option<String>,
    /// The name of the part of the instance that wrote it.
    pub source: String,
    /// Without the line ending.
    pub text: String,
}

impl OutputRecord {
    /// Appends the record to `out` as `NANOSECONDS STREAM[,VERSION[,EVENT]] SOURCE TEXT` and a line feed.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let stream = match self.stream {
            Stream::Stdout => "out",
            Stream::Stderr => "err",
        };
        let tags = match (self.version, &self.event) {
            (None, _) => String::new(),
            (Some(version), None) => format!(",{version}"),
            (Some(version), Some(event)) => format!(",{version},{}", escape(event)),
        };
        let source = escape(&self.source);
        let line = format!("{} {stream}{tags} {source} {}\n", self.at.0, self.text);
        out.extend_from_slice(line.as_bytes());
    }

    /// Parses `NANOSECONDS STREAM[,VERSION[,EVENT]] SOURCE TEXT`, without a line ending; `None` if it is damaged.
    pub fn decode(line: &str) -> Option<Self> {
        let mut fields = line.splitn(4, ' ');
        let at = Timestamp(fields.next()?.parse().ok()?);
        let mut tags = fields.next()?.splitn(3, ',');
        let stream = match tags.next()? {
            "out" => Stream::Stdout,
            "err" => Stream::Stderr,
            _ => return None,
        };
        let version = tags.next().map(str::parse).transpose().ok()?;
        let event = tags.next().and_then(unescape);
        let source = unescape(fields.next()?)?;
        let text = fields.next()?.to_owned();
        Some(Self { at, stream, version, event, source, text })
    }
}

/// Percent-encodes whitespace, control characters and `%`, so that the string is a single field of a line.
fn escape(source: &str) -> String {
    let mut escaped = String::new();
    for character in source.chars() {
        if character.is_whitespace() || character.is_control() || character == '%' {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                write!(escaped, "%{byte:02X}").expect("texts can be written to");
            }
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Decodes the `%XX` escapes of a field; `None` if one is malformed, or the result is not UTF-8.
fn unescape(escaped: &str) -> Option<String> {
    let mut parts = escaped.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_survive_the_file() {
        for source in ["APP", "", "my app/%41\n", "naïve\u{2028}"] {
            for text in ["", "hello  world ", "%20", "日本"] {
                let record = OutputRecord {
                    at: Timestamp(1_700_000_000_123_456_789),
                    stream: Stream::Stderr,
                    version: None,
                    event: None,
                    source: source.to_owned(),
                    text: text.to_owned(),
                };
                let mut line = Vec::new();
                record.encode(&mut line);
                let line = String::from_utf8(line).unwrap();
                assert_eq!(line.matches('\n').count(), 1, "{line:?}");
                assert_eq!(OutputRecord::decode(line.strip_suffix('\n').unwrap()), Some(record));
            }
        }
    }

    #[test]
    fn stored_lines_keep_their_bytes() {
        let cases = [
            ("5 out A b c", None, None),
            ("5 out,7 A b c", Some(7), None),
            ("5 err,7,x,%20y A b c", Some(7), Some("x, y")),
        ];
        for (line, version, event) in cases {
            let record = OutputRecord::decode(line).unwrap();
            let mut encoded = Vec::new();
            assert_eq!((record.version, record.event.as_deref(), &*record.text), (version, event, "b c"));
            record.encode(&mut encoded);
            assert_eq!(encoded, format!("{line}\n").as_bytes());
        }
    }

    #[test]
    fn damaged_lines_are_none() {
        for line in
            ["", "x out A b", "1 side A b", "1 out", "1 out %4", "1 out %ZZ b", "1 out A", "1 out,x A b"]
        {
            assert_eq!(OutputRecord::decode(line), None, "{line:?}");
        }
    }
}
