//! The parameters with which calls select lines of output: `?since=&tail=&stream=&grep=&follow`. If one is
//! repeated, the first counts.

use capstan_model::time::Timestamp;

use crate::{
    context::ports::{OutputPattern, OutputStream},
    http::{error::InputError, query},
};

/// The number of last lines to send; `None` is all.
///
/// # Errors
/// [`InputError::Query`], as for the functions below.
pub(crate) fn tail(query: &str) -> Result<Option<u64>, InputError> {
    query::first(query, "tail").map(|text| number("tail", &text, "a number of lines")).transpose()
}

/// Reads the parameter `stream`. `None` selects both stdout and stderr.
pub(crate) fn stream(query: &str) -> Result<Option<OutputStream>, InputError> {
    match query::first(query, "stream").as_deref() {
        None => Ok(None),
        Some("stdout") => Ok(Some(OutputStream::Stdout)),
        Some("stderr") => Ok(Some(OutputStream::Stderr)),
        Some(other) => Err(refused("stream", other, "stdout or stderr")),
    }
}

/// The earliest time of a line.
pub(crate) fn since(query: &str) -> Result<Option<Timestamp>, InputError> {
    query::first(query, "since").map(|text| query::time("since", &text)).transpose()
}

/// Reads the parameter `version`, which selects the output of the last instance that ran this version of the LRP.
pub(crate) fn version(query: &str) -> Result<Option<u32>, InputError> {
    let Some(text) = query::first(query, "version") else { return Ok(None) };
    let expected = "the number of a version";
    let version = u32::try_from(number("version", &text, expected)?);
    version.map(Some).map_err(|_| refused("version", &text, expected))
}

/// The pattern that lines must match, once it is known to be valid.
pub(crate) fn grep(query: &str) -> Result<Option<String>, InputError> {
    pattern(query)?;
    Ok(query::first(query, "grep").map(String::from))
}

/// The same, compiled.
pub(crate) fn pattern(query: &str) -> Result<Option<OutputPattern>, InputError> {
    let Some(text) = query::first(query, "grep") else { return Ok(None) };
    OutputPattern::new(&text).map(Some).map_err(|fault| query::refused("grep", &text, &fault.to_string()))
}

/// Whether to continue with new lines.
pub(crate) fn follow(query: &str) -> Result<bool, InputError> {
    flag(query, "follow")
}

pub(crate) fn flag(query: &str, name: &str) -> Result<bool, InputError> {
    match query::first(query, name).as_deref() {
        None | Some("false") => Ok(false),
        Some("" | "true") => Ok(true),
        Some(other) => Err(refused(name, other, "true or false")),
    }
}

/// Reads a number without a sign.
pub(crate) fn number(name: &str, text: &str, expected: &str) -> Result<u64, InputError> {
    let has_only_digits = text.bytes().all(|b| b.is_ascii_digit());
    match text.parse() {
        Ok(number) if has_only_digits => Ok(number),
        _ => Err(refused(name, text, expected)),
    }
}

pub(crate) fn refused(name: &str, given: &str, expected: &str) -> InputError {
    query::refused(name, given, &format!("is not {expected}"))
}
