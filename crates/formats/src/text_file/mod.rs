//! Text files as editors save them. Every reader of users' files starts here.
//!
//! * [`decode`] turns the bytes of a file into text, in any encoding that editors write.
//! * [`json_error`] describes errors in JSON, also in the bodies of calls.
//! * [`wrong_value`] rewords errors about values, for JSON and TOML.

use std::fmt;

pub use capstan_model::requests::spec::Position;

pub mod json_error;
pub mod wrong_value;

/// The reason why a file cannot be read, and the place in it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub struct ParseError {
    /// `None` if it is unknown.
    pub at: Option<Position>,
    /// The fault and the remedy.
    pub reason: String,
}

impl ParseError {
    pub(crate) fn new(at: Position, reason: impl Into<String>) -> Self {
        Self { at: Some(at), reason: reason.into() }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = self.at {
            write!(f, "line {}, column {}: ", at.line, at.column)?;
        }
        f.write_str(&self.reason)
    }
}

/// Decodes the bytes of a text file: UTF-8 with or without a byte-order mark, or UTF-16 with one. The mark is
/// not part of the text. The error names the first byte that is not text. A null byte is refused, since it
/// shows UTF-16 without a mark.
pub fn decode(bytes: &[u8]) -> Result<String, ParseError> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => decode_utf8(rest)?,
    };
    match text.split_once('\0') {
        Some((before, _)) => {
            Err(ParseError::new(Position::after(before), "a null byte is not text; save the file as UTF-8"))
        }
        None => Ok(text),
    }
}

fn decode_utf8(bytes: &[u8]) -> Result<String, ParseError> {
    let valid_bytes = match std::str::from_utf8(bytes) {
        Ok(text) => return Ok(text.to_owned()),
        Err(error) => error.valid_up_to(),
    };
    let (valid, rest) = bytes.split_at(valid_bytes);
    let byte = rest.first().copied().unwrap_or_default();
    // Below 0xa0, Latin-1 and the Windows code pages differ, so no character is shown.
    let letter = if byte >= 0xa0 { format!(" ({} in Latin-1)", char::from(byte)) } else { String::new() };
    Err(ParseError::new(
        Position::after(&String::from_utf8_lossy(valid)),
        format!("byte 0x{byte:02x}{letter} is not UTF-8; save the file as UTF-8"),
    ))
}

/// Decodes UTF-16. `unit` combines two bytes in the byte order of the file.
fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, ParseError> {
    let (pairs, odd_byte) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(bytes.len());
    for decoded in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        let unpaired_surrogate =
            |_| ParseError::new(Position::after(&text), "half a character of UTF-16; save the file as UTF-8");
        let character = decoded.map_err(unpaired_surrogate)?;
        text.push(character);
    }
    if odd_byte.is_empty() {
        return Ok(text);
    }
    Err(ParseError::new(Position::after(&text), "UTF-16 ends within a character; save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Text as UTF-16 with a byte-order mark.
    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(bytes).collect()
    }

    #[test]
    fn text_is_the_same_in_every_marked_encoding() {
        let text = "a: é\r\nb: 𝄞\n";
        let marked = [&[0xef, 0xbb, 0xbf], text.as_bytes()].concat();
        for bytes in [text.into(), marked, utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        for bytes in [&b""[..], b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"] {
            assert_eq!(decode(bytes).as_deref(), Ok(""), "{bytes:x?}");
        }
    }

    #[test]
    fn bytes_that_are_no_text_are_named_with_their_place() {
        let cases: [(&[u8], &str); 7] = [
            (
                b"a: 1\nb: caf\xe9\n",
                "line 2, column 7: byte 0xe9 (é in Latin-1) is not UTF-8; save the file as UTF-8",
            ),
            (
                "é\u{301}\n".as_bytes().split_last().unwrap().1.split_last().unwrap().1,
                "line 1, column 2: byte 0xcc",
            ),
            (b"\x93quoted\x94", "line 1, column 1: byte 0x93 is not UTF-8"),
            (b"a\0:\0", "line 1, column 2: a null byte is not text"),
            (b"\xff\xfea\0b", "line 1, column 2: UTF-16 ends within a character"),
            (b"\xff\xfea\0\n\0\0\xd8a\0", "line 2, column 1: half a character of UTF-16"),
            // UTF-32 begins like UTF-16.
            (b"\xff\xfe\0\0a\0\0\0", "line 1, column 1: a null byte"),
        ];
        for (bytes, expected) in cases {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{bytes:x?}: {error}");
        }
    }
}
