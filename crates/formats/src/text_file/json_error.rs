//! Describes errors in JSON: the line, the field, and the expected value.

use std::fmt::Write;

use serde_json::error::{Category, Error};

use super::wrong_value::{self, Format, quote};

/// Describes an error in the JSON `text`: its position, the path of its field, and the reason without Rust's names for
/// types.
pub fn describe(text: &[u8], error: &Error) -> String {
    if text.trim_ascii().is_empty() {
        return "the text is empty".to_owned();
    }
    let line = error.line();
    let column = error.column();
    let message = error.to_string();
    let Some(reason) = message.strip_suffix(&format!(" at line {line} column {column}")) else {
        return message;
    };
    // serde_json counts the columns that it has read, which may be none.
    let place = format!("line {line} column {}", column.max(1));
    if error.classify() != Category::Data {
        let reason = reason.replace("EOF while parsing", "the JSON ends inside");
        return format!("{place}: {reason}");
    }

    let line_start: usize =
        text.split_inclusive(|b| *b == b'\n').take(line.saturating_sub(1)).map(<[u8]>::len).sum();
    let parsed_text = text.get(..line_start + column).unwrap_or(text).trim_ascii_end();
    // The parser may have entered a list or object before it found that none belongs there.
    let parsed_text = if reason.starts_with("invalid type: sequence") {
        parsed_text.strip_suffix(b"[").unwrap_or(parsed_text)
    } else if reason.starts_with("invalid type: map") {
        parsed_text.strip_suffix(b"{").unwrap_or(parsed_text)
    } else {
        parsed_text
    };
    let member = match last_field_path(parsed_text) {
        path if path.is_empty() => String::new(),
        path => format!(", member {}", quote(&path)),
    };
    format!("{place}{member}: {}", reworded(reason))
}

enum PathSegment<'a> {
    /// The name of the field; empty between fields.
    Member(&'a [u8]),
    Element(usize),
}

/// The path of the last field in `read`, such as `env[0].name`.
fn last_field_path(read: &[u8]) -> String {
    let mut segments = Vec::new();
    let mut last_string = &read[..0];
    let mut at = 0;
    while let Some(byte) = read.get(at) {
        at += 1;
        match byte {
            b'"' => {
                last_string = until_quote(&read[at..]);
                at += last_string.len() + 1;
            }
            b'{' => segments.push(PathSegment::Member(&read[..0])),
            b'[' => segments.push(PathSegment::Element(0)),
            b'}' | b']' => {
                segments.pop();
            }
            b':' => {
                if let Some(PathSegment::Member(name)) = segments.last_mut() {
                    *name = last_string;
                }
            }
            b',' => match segments.last_mut() {
                Some(PathSegment::Member(name)) => *name = &read[..0],
                Some(PathSegment::Element(index)) => *index += 1,
                None => {}
            },
            _ => {}
        }
    }

    let mut path = String::new();
    for segment in segments {
        match segment {
            PathSegment::Member([]) => {}
            PathSegment::Member(name) => {
                let dot = if path.is_empty() { "" } else { "." };
                let _ = write!(path, "{dot}{}", String::from_utf8_lossy(name));
            }
            PathSegment::Element(index) => {
                let _ = write!(path, "[{index}]");
            }
        }
    }
    path
}

/// The rest of a string, up to its closing quote or the end of the text.
fn until_quote(text: &[u8]) -> &[u8] {
    let mut is_escaped = false;
    for (index, byte) in text.iter().enumerate() {
        if *byte == b'"' && !is_escaped {
            return &text[..index];
        }
        is_escaped = *byte == b'\\' && !is_escaped;
    }
    text
}

fn reworded(reason: &str) -> String {
    if let Some(name) = reason.strip_prefix("missing field ") {
        return format!("member {name} is missing");
    }
    if let Some(name) = reason.strip_prefix("duplicate field ") {
        return format!("member {name} occurs twice");
    }
    if let Some(name_and_known) = reason.strip_prefix("unknown field ") {
        return format!("unknown member {name_and_known}");
    }
    wrong_value::reworded(reason, Format::Json).unwrap_or_else(|| reason.to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Sample {
        name: String,
        on: bool,
        port: u16,
        parts: Vec<Part>,
        by_name: BTreeMap<String, i64>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Part {
        path: String,
    }

    #[test]
    fn an_error_names_the_line_the_member_and_what_belongs_there() {
        let cases = [
            (
                r#"{"on":"yes"}"#,
                r#"line 1 column 11, member on: found the text "yes", expected true or false"#,
            ),
            (
                "{\n \"name\": \"a, \\\"b\\\": {\",\n \"port\": 65536}",
                "line 3 column 14, member port: found the number 65536, expected a whole number from 0 to 65535",
            ),
            (r#"{"name":5}"#, "line 1 column 9, member name: found the number 5, expected a text"),
            (r#"{"name":null}"#, "line 1 column 12, member name: found null, expected a text"),
            (r#"{"name":["a"]}"#, "line 1 column 8, member name: found a list, expected a text"),
            (r#"{"parts":{}}"#, "line 1 column 9, member parts: found an object, expected a list"),
            (r#"{"parts":[{"path":"a"},{}]}"#, "line 1 column 25, member parts[1]: member `path` is missing"),
            (
                r#"{"parts":[{"path":true}]}"#,
                "line 1 column 22, member parts[0].path: found true, expected a text",
            ),
            (
                r#"{"by_name":{"a":1,"b":1.5}}"#,
                "line 1 column 25, member by_name.b: found the number 1.5, expected a whole number",
            ),
            (
                r#"{"on":true,"off":1}"#,
                "line 1 column 16: unknown member `off`, expected one of `name`, `on`, `port`, `parts`, `by_name`",
            ),
            (r#"{"on":true,"on":true}"#, "line 1 column 15: member `on` occurs twice"),
            (
                r#"{"on":"true"}"#,
                r#"line 1 column 12, member on: found the text "true", expected true or false: remove the quotes"#,
            ),
            ("", "the text is empty"),
            (r#"{"on":"#, "line 1 column 6: the JSON ends inside a value"),
            (r#"{"on" 1}"#, "line 1 column 7: expected `:`"),
        ];
        for (text, expected) in cases {
            let error = serde_json::from_str::<Sample>(text).unwrap_err();
            assert_eq!(describe(text.as_bytes(), &error), expected, "{text}");
        }
    }

    #[test]
    fn a_long_value_is_shortened() {
        let text = format!(r#"{{"on":"{}"}}"#, "x".repeat(100_000));
        let error = serde_json::from_str::<Sample>(&text).unwrap_err();
        assert!(describe(text.as_bytes(), &error).len() < 300);
    }
}
