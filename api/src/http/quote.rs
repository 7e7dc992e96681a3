//! Strings of callers in error messages.

/// The most characters of a string that an error repeats.
const CHARS_MAX: usize = 100;

/// The start of a string, which may be long.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().take(CHARS_MAX).collect()
}

/// A string in quotes. Control characters are escaped as in JSON, because terminals show errors.
pub(crate) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_control_characters_are_escaped() {
        assert_eq!(quoted("it's \"a\"\n\u{1b}[0mä"), r#""it's \"a\"\n\u001b[0mä""#);
    }

    #[test]
    fn an_excerpt_counts_characters() {
        assert_eq!(excerpt("ä"), "ä");
        assert_eq!(excerpt(&"ä".repeat(101)), "ä".repeat(100));
    }
}
