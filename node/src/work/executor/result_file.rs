//! The two files that a process can write for its node: its result and its real-time status.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::Arc,
};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use capstan_formats::text_file::{self, ParseError, json_error};
use capstan_model::requests::{
    command::TryEnd,
    json::{JsonMap, JsonText},
};
use nix::fcntl::OFlag;
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::value::RawValue;

/// The largest result file.
pub const RESULT_BYTES_MAX: u64 = 1024 * 1024;
/// A longer status is cut.
pub const STATUS_CHARS_MAX: usize = 1_024;

/// The part of a status file that is read, from its end.
const STATUS_BYTES: u64 = 4 * 1_024;

/// The content of the file that `CAPSTAN_RESULT` names. Every field may be missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase", expecting = "an object such as {\"exit\":3}")]
pub struct ResultFile {
    /// The args that `create` sets.
    #[serde(deserialize_with = "json_map")]
    pub args: JsonMap,
    /// The bytes from `create` for `run`, in base64.
    #[serde(deserialize_with = "base64")]
    pub bytes: Bytes,
    /// The end of the try. It wins over the exit status.
    #[serde(deserialize_with = "end")]
    pub state: Option<TryEnd>,
    /// Replaces the exit status of the process.
    pub exit: Option<i64>,
    pub error: Option<String>,
    /// For later jobs of the request.
    #[serde(deserialize_with = "json_map")]
    pub job_data: JsonMap,
}

/// An invalid result file. The try fails with this message.
#[derive(Debug, thiserror::Error)]
pub enum ResultError {
    #[error("the result file cannot be read: {0}")]
    Unreadable(#[source] io::Error),
    #[error("the result file has more than {RESULT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the result file cannot be read: {0}")]
    NoText(#[source] ParseError),
    #[error("the result file is not valid: {0}")]
    Malformed(String),
}

/// Reads a result file; `None` if it is missing or empty.
///
/// # Errors
/// See [`ResultError`].
pub fn read(path: &Path) -> Result<Option<ResultFile>, ResultError> {
    let Some(file) = open(path).map_err(ResultError::Unreadable)? else { return Ok(None) };
    let mut bytes = Vec::new();
    file.take(RESULT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(ResultError::Unreadable)?;
    parse(&bytes)
}

/// Decodes a result file; `None` if it is empty.
///
/// # Errors
/// [`ResultError::TooLarge`], [`ResultError::NoText`] or [`ResultError::Malformed`].
pub fn parse(bytes: &[u8]) -> Result<Option<ResultFile>, ResultError> {
    if bytes.len() as u64 > RESULT_BYTES_MAX {
        return Err(ResultError::TooLarge);
    }
    let text = text_file::decode(bytes).map_err(ResultError::NoText)?;
    if text.trim_ascii().is_empty() {
        return Ok(None);
    }
    let malformed = |error| ResultError::Malformed(json_error::describe(text.as_bytes(), &error));
    serde_json::from_str(&text).map(Some).map_err(malformed)
}

/// Reads the last line of a status file that is not blank; `None` if there is none.
///
/// # Errors
/// The file exists and cannot be read.
pub fn last_status(path: &Path) -> io::Result<Option<String>> {
    let Some(mut file) = open(path)? else { return Ok(None) };
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(STATUS_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(STATUS_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let text = text.trim_start_matches('\u{feff}');
    let line = text.lines().rev().map(str::trim).find(|line| !line.is_empty());
    Ok(line.map(|line| line.chars().take(STATUS_CHARS_MAX).collect()))
}

/// Opens a plain file. A job may have replaced it, so this does not follow links and does not wait for pipes.
pub(super) fn open(path: &Path) -> io::Result<Option<File>> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    match OpenOptions::new().read(true).custom_flags(flags.bits()).open(path) {
        Ok(file) if file.metadata()?.is_file() => Ok(Some(file)),
        Ok(_) => Err(io::Error::other("it is not a plain file")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Accepts base64 as tools write it: in lines, and with or without padding.
fn base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    const BASE64: GeneralPurpose = GeneralPurpose::new(
        &alphabet::STANDARD,
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
    );
    let mut text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    text.retain(|character| !character.is_ascii_whitespace());
    let invalid = |error| D::Error::custom(format!("bytes is not base64: {error}"));
    BASE64.decode(text).map(Bytes::from).map_err(invalid)
}

fn end<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<TryEnd>, D::Error> {
    match Option::<String>::deserialize(deserializer)?.as_deref() {
        None => Ok(None),
        Some("COMPLETE") => Ok(Some(TryEnd::Complete)),
        Some("FAIL") => Ok(Some(TryEnd::Failed)),
        Some("STOPPED") => Ok(Some(TryEnd::StoppedItself)),
        Some(other) => {
            let other = other.escape_debug();
            Err(D::Error::custom(format!("state is \"{other}\": expected COMPLETE, FAIL or STOPPED")))
        }
    }
}

/// Deserializes an object, and keeps the JSON text of each value as it was written.
fn json_map<'de, D: Deserializer<'de>>(deserializer: D) -> Result<JsonMap, D::Error> {
    let values = Option::<BTreeMap<Arc<str>, Box<RawValue>>>::deserialize(deserializer)?.unwrap_or_default();
    let keep = |(name, value): (Arc<str>, Box<RawValue>)| {
        let kept = JsonText::try_from(Arc::<str>::from(value.get()));
        // The error ends with a line and column within the value. It must not come last in this message, or serde_json
        // would take that for the position in the file.
        let kept = kept.map_err(|error| D::Error::custom(format!("{error} in the value of {name}")))?;
        Ok((name, kept))
    };
    values.into_iter().map(keep).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn written(text: impl AsRef<[u8]>) -> Result<Option<ResultFile>, ResultError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("result");
        fs::write(&path, text).unwrap();
        read(&path)
    }

    #[test]
    fn a_result_is_read() {
        let result = written(
            r#"{"args":{"a":"1"},"bytes":"aGk=","state":"STOPPED","exit":3,"error":"late","jobData":{"k":[1, 2.50]}}"#,
        );
        let one = |name: &str, value: &str| {
            JsonMap::from([(name.into(), JsonText::try_from(Arc::from(value)).unwrap())])
        };
        let expected = ResultFile {
            args: one("a", "\"1\""),
            bytes: Bytes::from_static(b"hi"),
            state: Some(TryEnd::StoppedItself),
            exit: Some(3),
            error: Some("late".into()),
            job_data: one("k", "[1, 2.50]"),
        };
        assert_eq!(result.unwrap(), Some(expected));
        assert_eq!(written("{}").unwrap(), Some(ResultFile::default()));
        assert_eq!(written(" \n").unwrap(), None);
    }

    #[test]
    fn base64_is_read_as_tools_write_it() {
        for text in ["aGVsbG8=", "aGVs\\nbG8=\\n", "aGVs\\r\\nbG8=", "aGVsbG8"] {
            let result = written(format!(r#"{{"bytes":"{text}"}}"#)).unwrap().unwrap();
            assert_eq!(result.bytes, &b"hello"[..], "{text}");
        }
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_a_result() {
        let result = written("\u{feff}{\"exit\":3}").unwrap().unwrap();
        assert_eq!(result.exit, Some(3));
        assert_eq!(written("\u{feff}").unwrap(), None);
        let error = written(b"{\"error\":\"caf\xe9\"}").unwrap_err().to_string();
        assert!(error.contains("line 1, column 14: byte 0xe9"), "{error}");
    }

    #[test]
    fn errors_name_the_problem() {
        let cases = [
            ("{", "the JSON ends inside an object"),
            (r#"{"state":"DONE"}"#, r#"state is "DONE": expected COMPLETE, FAIL or STOPPED"#),
            (
                r#"{"exit":"3"}"#,
                r#"line 1 column 11, member exit: found the text "3", expected a whole number: remove the quotes"#,
            ),
            (r#"{"error":5}"#, "member error: found the number 5, expected a text"),
            (r#"{"bytes":"%"}"#, "bytes is not base64: Invalid symbol"),
            (r#"{"jobdata":{}}"#, "unknown member `jobdata`"),
            (r#"{"jobData":[1]}"#, "member jobData: found a list, expected an object"),
            ("3", "expected an object"),
            (r#"{"jobData":{"a":1e999}}"#, "number out of range"),
            (r#"{"jobData":{"a":1e999}}"#, "in the value of a"),
            (r#"{"args":{"a":["\ud800"]}}"#, "hex escape"),
        ];
        for (text, part) in cases {
            let error = written(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
        let large = vec![b' '; usize::try_from(RESULT_BYTES_MAX).unwrap() + 1];
        assert!(matches!(written(large), Err(ResultError::TooLarge)));
    }

    #[test]
    fn only_a_plain_file_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let secret = directory.path().join("secret");
        let link = directory.path().join("link");
        fs::write(&secret, "{}").unwrap();
        std::os::unix::fs::symlink(&secret, &link).unwrap();
        assert!(matches!(read(&link), Err(ResultError::Unreadable(_))));
        assert!(matches!(read(directory.path()), Err(ResultError::Unreadable(_))));
        assert_eq!(read(&directory.path().join("none")).unwrap(), None);
    }

    #[test]
    fn the_last_line_is_the_status() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("status");
        assert_eq!(last_status(&path).unwrap(), None);
        fs::write(&path, "one\ntwo\n\n").unwrap();
        assert_eq!(last_status(&path).unwrap().as_deref(), Some("two"));
        fs::write(&path, format!("{}\nlast {}", "x\n".repeat(10_000), "y".repeat(2_000))).unwrap();
        let status = last_status(&path).unwrap().unwrap();
        assert!(status.starts_with("last y"));
        assert_eq!(status.chars().count(), STATUS_CHARS_MAX);
    }
}
