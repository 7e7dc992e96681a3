//! A list of names and values, one pair on a line.

use super::escape;

/// Formats names and values as lines with aligned values. It does not escape them, so escape values that come from
/// users or jobs first, as [`or_dash`] does.
pub(crate) fn facts<'a>(facts: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let facts: Vec<_> = facts.into_iter().collect();
    let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0) + 2;
    facts.iter().map(|(name, value)| format!("{name:<width$}{value}")).collect::<Vec<_>>().join("\n")
}

/// A string escaped for one line, or `-` if it is empty.
pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { escape::line(text) }
}
