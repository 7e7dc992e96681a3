//! The forms of messages, as in Spin Cycle: an invalid value, a missing field, a duplicate value.

pub(super) fn invalid(field: &str, value: &str, expected: &str) -> String {
    format!("invalid value \"{value}\" in field '{field}', expected {expected}")
}

pub(super) fn missing(field: &str, why: &str) -> String {
    format!("field '{field}' missing: {why}")
}

pub(super) fn duplicated(field: &str, value: &str, why: &str) -> String {
    format!("value \"{value}\" duplicated in field '{field}': {why}")
}

pub(super) fn null(field: &str, expected: &str) -> String {
    format!("a null in field '{field}', expected {expected}")
}

/// Names in quotes, with commas between them.
pub(super) fn quoted<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    names.into_iter().map(|name| format!("'{name}'")).collect::<Vec<_>>().join(", ")
}

/// A string as messages show it: escaped, and shortened if it is long.
pub(crate) fn quote(text: &str) -> String {
    const CHARS_MAX: usize = 100;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", text[..end].escape_debug()),
        None => text.escape_debug().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_where_it_is_shown() {
        assert_eq!(quote("a\nb"), "a\\nb");
        assert_eq!(quote(&"ä".repeat(100)), "ä".repeat(100));
        assert_eq!(quote(&"ä".repeat(101)), format!("{}…", "ä".repeat(100)));
    }
}
