//! The types of scalars, as in YAML 1.1 and Spin Cycle: `yes` is true, and `010` is eight.
//!
//! Stored specs are read again by each release, so these rules never change.

use std::ops::Range;

use base64::{Engine, prelude::BASE64_STANDARD};

use super::Value;

/// The tags that only scalars may have.
pub(super) const TAGS: [&str; 8] = ["str", "null", "bool", "int", "float", "binary", "timestamp", "include"];

/// How a scalar without quotes, `|` or `>` is written.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Style {
    /// It has several lines, which YAML joins with spaces.
    pub(crate) is_folded: bool,
    /// YAML does not treat the curly quotes of a word processor as quotes.
    pub(crate) is_in_curly_quotes: bool,
    /// The character after the `#` of a comment that ends it.
    pub(crate) comment_start: Option<char>,
    pub(super) is_merge_key: bool,
}

impl Style {
    /// Finds the style of the plain scalar at `bytes` of `source`, from its text and what surrounds it.
    pub(super) fn of(source: &str, bytes: Range<usize>) -> Option<Self> {
        let before = source.get(..bytes.start)?;
        let after = source.get(bytes.end..)?;
        let written = source.get(bytes)?;
        let has_lines = written.trim().contains('\n');
        let comment = if has_lines { None } else { after.trim_start_matches([' ', '\t']).strip_prefix('#') };
        let inner = written.strip_prefix(['“', '”', '„', '‘', '’']);
        Some(Self {
            is_folded: has_lines && before.trim_end().ends_with(':'),
            is_in_curly_quotes: inner.is_some_and(|inner| inner.ends_with(['”', '“', '’', '‘'])),
            comment_start: comment.map(|comment| comment.chars().next().unwrap_or_default()),
            is_merge_key: false,
        })
    }
}

/// Gives a scalar its type: by its tag, or by its text if it is plain (without quotes, `|` or `>`). Returns `None` if
/// the text does not fit its tag.
pub(super) fn resolve(text: &str, is_plain: bool, tag: Option<&str>) -> Option<Value> {
    let string = || Some(Value::Text(text.to_owned()));
    match tag {
        Some("" | "str") => string(),
        Some("null") => Some(Value::Null),
        Some("bool") => boolean(text.trim()),
        Some("int") => integer(text.trim()),
        Some("float") => float(text.trim()),
        Some("binary") => {
            let bytes = BASE64_STANDARD.decode(text.split_whitespace().collect::<String>()).ok()?;
            String::from_utf8(bytes).ok().map(Value::Text)
        }
        _ if is_plain && is_among(text, &["", "~", "null"]) => Some(Value::Null),
        Some("seq" | "map" | "timestamp") => None,
        _ if is_plain => boolean(text).or_else(|| integer(text)).or_else(|| float(text)).or_else(string),
        _ => string(),
    }
}

fn is_among(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

fn boolean(text: &str) -> Option<Value> {
    if is_among(text, &["true", "yes", "y", "on"]) {
        Some(Value::Bool(true))
    } else if is_among(text, &["false", "no", "n", "off"]) {
        Some(Value::Bool(false))
    } else {
        None
    }
}

/// Parses a YAML 1.1 integer, with an optional sign, radix prefix and single `_` between digits. A negative one becomes
/// a [`Value::Number`].
fn integer(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        [b'1'..=b'9', ..] => (10, unsigned),
        _ => return None,
    };
    if digits.contains("__") || digits.ends_with('_') || digits.contains('+') {
        return None;
    }
    match u64::from_str_radix(&digits.replace('_', ""), radix).ok()? {
        magnitude @ 1.. if text.starts_with('-') => {
            Some(Value::Number(0_i64.checked_sub_unsigned(magnitude)? as f64))
        }
        count => Some(Value::Count(count)),
    }
}

fn float(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if is_among(unsigned, &[".inf", ".nan"]) {
        return text.replace('.', "").parse().ok().map(Value::Number);
    }
    // Rust also reads `inf` and `nan`.
    let is_number = |number: &f64| number.is_finite() || unsigned.starts_with(|c: char| c.is_ascii_digit());
    text.parse().ok().filter(is_number).map(Value::Number)
}
