//! The place of an error in a configuration file.

use std::fmt;

/// A position in a configuration file, with the text of its line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceLocation {
    /// Counted from 1.
    pub line: usize,
    /// In characters, counted from 1.
    pub column: usize,
    /// The table that the line belongs to, as in `[http]`; empty for none.
    pub table: String,
    pub text: String,
}

impl SourceLocation {
    /// Finds the line, the column and the enclosing table of a byte offset in TOML text.
    pub(super) fn of(text: &str, offset: usize) -> Self {
        let before = text.get(..offset).unwrap_or(text);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let line = text[line_start..].lines().next().unwrap_or_default();

        let is_header = |line: &&str| line.starts_with('[');
        let header_above = text[..line_start].lines().map(str::trim).rfind(is_header);
        // A header names its table itself.
        let table = if is_header(&line.trim()) { "" } else { header_above.map_or("", header) };
        Self {
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            table: table.to_owned(),
            text: line.to_owned(),
        }
    }
}

/// Returns the TOML header `[table]` or `[[table]]` at the start of `line`, without the rest of the line.
fn header(line: &str) -> &str {
    let end = line.find(']').map_or(line.len(), |end| end + 1);
    let is_array_of_tables = line[end..].starts_with(']');
    if is_array_of_tables { &line[..=end] } else { &line[..end] }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap = if self.table.is_empty() { "" } else { " " };
        write!(f, "{}:{}: in `{}{gap}{}`:", self.line, self.column, self.table, self.text.trim())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_counted_in_lines_and_characters() {
        let text = "a = 1\nä = 22\n";
        let cases = [(0, (1, 1)), (4, (1, 5)), (6, (2, 1)), (8, (2, 2)), (999, (3, 1))];
        for (offset, (line, column)) in cases {
            let place = SourceLocation::of(text, offset);
            assert_eq!((place.line, place.column), (line, column), "offset {offset}");
        }
    }

    #[test]
    fn a_line_is_shown_with_its_table() {
        let text = "a = 1\n[http] # here\nlisten = 5\n[[voter]]\nid = 7\n";
        let shown = |part: &str| SourceLocation::of(text, text.find(part).expect("it is there")).to_string();
        assert_eq!(shown("1"), "1:5: in `a = 1`:");
        assert_eq!(shown("http"), "2:2: in `[http] # here`:");
        assert_eq!(shown("5"), "3:10: in `[http] listen = 5`:");
        assert_eq!(shown("7"), "5:6: in `[[voter]] id = 7`:");
    }
}
