//! Rewords serde's errors about values. serde gives them only as strings, with the names of Rust types.

/// The most characters of a value or name that an error repeats.
const SHOWN_MAX: usize = 100;

/// The file format whose terms a parse error uses for values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Toml,
}

/// Rewords serde's message about a wrong type, value or variant for users. Returns `None` for any other message.
pub fn reworded(message: &str, format: Format) -> Option<String> {
    let (problem, expected) = message.rsplit_once(", expected ")?;
    if let Some(found) = problem.strip_prefix("unknown variant ") {
        return Some(format!("unknown value {}: expected {expected}", quote(found)));
    }
    let found = problem.strip_prefix("invalid type: ").or_else(|| problem.strip_prefix("invalid value: "))?;
    let remedy = if fits_without_quotes(found, expected) { ": remove the quotes" } else { "" };
    Some(format!(
        "found {}, expected {}{remedy}",
        describe_found(found, format),
        describe_expected(expected, format)
    ))
}

/// Rewords a value that serde describes, such as "integer `5`".
fn describe_found(found: &str, format: Format) -> String {
    const KINDS: [(&str, &str); 4] = [
        ("integer ", "the number "),
        ("floating point ", "the number "),
        ("string ", "the text "),
        ("boolean ", ""),
    ];
    match found {
        "sequence" => "a list".to_owned(),
        "map" => mapping_noun(format).to_owned(),
        _ => {
            let named = KINDS.iter().find_map(|(kind, words)| {
                let value = found.strip_prefix(kind)?;
                Some(format!("{words}{}", quote(value.trim_matches('`'))))
            });
            named.unwrap_or_else(|| quote(found))
        }
    }
}

/// Rewords serde's name for an expected type.
fn describe_expected(expected: &str, format: Format) -> &str {
    match expected {
        "a string" | "path string" if format == Format::Toml => "a text in quotes",
        "a string" | "path string" => "a text",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "a map" => mapping_noun(format),
        "i32" | "i64" => "a whole number",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number, 0 or more",
        of_a_type if of_a_type.starts_with("struct ") => mapping_noun(format),
        other => other,
    }
}

fn mapping_noun(format: Format) -> &'static str {
    match format {
        Format::Json => "an object",
        Format::Toml => "a table",
    }
}

/// Whether the value would fit without its quotes.
fn fits_without_quotes(found: &str, expected: &str) -> bool {
    let text = found.strip_prefix("string \"").and_then(|text| text.strip_suffix('"'));
    text.is_some_and(|text| match expected {
        "a boolean" => matches!(text, "true" | "false"),
        "i32" | "i64" => text.parse::<i64>().is_ok(),
        "u16" | "u32" | "u64" | "usize" => text.parse::<u64>().is_ok(),
        _ => false,
    })
}

/// Cuts a string that is too long for an error.
pub(super) fn quote(text: &str) -> String {
    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_no_types() {
        let cases = [
            (
                "invalid type: integer `5`, expected struct NodeSettings",
                "found the number 5, expected a table",
            ),
            (
                "invalid type: string \"x\", expected u64",
                "found the text \"x\", expected a whole number, 0 or more",
            ),
            ("invalid type: boolean `true`, expected a string", "found true, expected a text in quotes"),
            ("invalid type: sequence, expected a map", "found a list, expected a table"),
            (
                "unknown variant `xml`, expected `text` or `json`",
                "unknown value `xml`: expected `text` or `json`",
            ),
        ];
        for (message, expected) in cases {
            assert_eq!(reworded(message, Format::Toml).as_deref(), Some(expected));
        }
        let expected = "found a list, expected an object";
        assert_eq!(
            reworded("invalid type: sequence, expected a map", Format::Json).as_deref(),
            Some(expected)
        );
        for other in ["missing field `a`", "expected `:`", "a text, expected or not"] {
            assert_eq!(reworded(other, Format::Json), None, "{other}");
        }
    }

    #[test]
    fn quotes_are_named_if_the_value_would_fit_without_them() {
        let cases = [
            ("\"3\"", "i64", true),
            ("\"-3\"", "i64", true),
            ("\"-3\"", "u16", false),
            ("\"three\"", "i64", false),
            ("\"true\"", "a boolean", true),
            ("\"yes\"", "a boolean", false),
            ("\"3\"", "a map", false),
        ];
        for (text, expected, would_fit) in cases {
            let message = format!("invalid type: string {text}, expected {expected}");
            let error = reworded(&message, Format::Json).unwrap();
            assert_eq!(error.ends_with(": remove the quotes"), would_fit, "{error}");
        }
    }
}
