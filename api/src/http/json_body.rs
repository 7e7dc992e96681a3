//! Reads JSON bodies. The header `Content-Type` does not matter, because `curl -d` declares a form. Pages of
//! other sites can send plain text without a preflight, but [`crate::http::browsers`] refuses their calls.

use capstan_formats::text_file::json_error;
use serde::de::DeserializeOwned;

use crate::http::error::InputError;

/// The byte-order mark that some editors and PowerShell write.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF_16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// The body without a byte-order mark.
///
/// # Errors
/// [`InputError::Body`] for UTF-16.
pub(crate) fn text(body: &[u8]) -> Result<&[u8], InputError> {
    if UTF_16_MARKS.iter().any(|mark| body.starts_with(mark)) {
        return Err(refused("the body is UTF-16: send it as UTF-8".to_owned()));
    }
    Ok(body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body))
}

/// Whether a body looks like JSON rather than a form.
pub(crate) fn looks_like_json(text: &[u8]) -> bool {
    matches!(text.trim_ascii_start().first(), Some(b'{' | b'['))
}

/// Refuses a second object after the first value, which would be lost silently. Anything else there is
/// ignored, as Go's decoder does.
///
/// # Errors
/// The reason.
pub(crate) fn reject_second_object(rest: &[u8]) -> Result<(), &'static str> {
    match rest.trim_ascii_start().first() {
        Some(b'{') => Err("the body has more than one JSON object: make a call for each"),
        _ => Ok(()),
    }
}

/// Reads a body that is one JSON object.
///
/// # Errors
/// [`InputError::Body`], which says what is wrong and where.
pub(crate) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, InputError> {
    let text = text(body)?;
    match text.trim_ascii_start().first() {
        Some(b'{') => {}
        Some(_) => return Err(refused("the body is not a JSON object: it must begin with {".to_owned())),
        None => return Err(refused("the body is empty: send a JSON object".to_owned())),
    }
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let wrong = |error| refused(format!("the body, {}", json_error::describe(text, &error)));
    let value = T::deserialize(&mut deserializer).map_err(wrong)?;
    deserializer.end().map_err(|error| {
        let line = error.line();
        let column = error.column();
        refused(format!("the body, line {line} column {column}: nothing may follow the JSON object"))
    })?;
    Ok(value)
}

/// As [`read`], but an empty body is the default.
///
/// # Errors
/// As [`read`].
pub(crate) fn read_or_default<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, InputError> {
    if body.trim_ascii().is_empty() { Ok(T::default()) } else { read(body) }
}

fn refused(reason: String) -> InputError {
    InputError::Body { reason }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn of(body: &[u8]) -> Result<BTreeMap<String, u8>, String> {
        read(body).map_err(|error| error.to_string())
    }

    #[test]
    fn a_body_is_one_object() {
        let one = Ok([("a".to_owned(), 1)].into());
        for body in [&b"{\"a\":1}"[..], b"\r\n{\"a\":1}\r\n", b"\xef\xbb\xbf{\"a\":1}"] {
            assert_eq!(of(body), one, "{body:?}");
        }
        let cases: [(&[u8], &str); 7] = [
            (b"", "the body is empty: send a JSON object"),
            (b" \n", "the body is empty: send a JSON object"),
            (b"\xef\xbb\xbf", "the body is empty: send a JSON object"),
            (b"a=1", "the body is not a JSON object: it must begin with {"),
            (b"\xff\xfe{\0}\0", "the body is UTF-16: send it as UTF-8"),
            (b"{\"a\":1} {\"a\":2}", "the body, line 1 column 9: nothing may follow the JSON object"),
            (b"{\"a\":", "the body, line 1 column 5: the JSON ends inside a value"),
        ];
        for (body, expected) in cases {
            assert_eq!(of(body), Err(expected.to_owned()), "{body:?}");
        }
    }

    #[test]
    fn an_optional_body_is_read_if_present() {
        let of = |body: &[u8]| read_or_default::<BTreeMap<String, u8>>(body).ok().map(|map| map.len());
        assert_eq!([of(b""), of(b" \n"), of(b"{\"a\":1}"), of(b"a=1")], [Some(0), Some(0), Some(1), None]);
    }
}
