//! YAML as editors save it: one document, indented with spaces.

use std::borrow::Cow;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError};

use super::parse::position;
use crate::text_file::{ParseError, Position};

pub(super) const SECOND_DOCUMENT: &str =
    "a second YAML document begins here; remove it or move it into a file of its own";

/// The one document of a string. All values keep their positions. Ignores empty documents around it. Fails if a
/// second document follows.
pub(super) fn only_document(text: &str) -> Result<Cow<'_, str>, ParseError> {
    // The positions of the markers before the first content.
    let mut leading_markers = Vec::new();
    let mut has_content = false;
    let mut document_end = None;
    let mut last_marker = Position::default();
    let mut offset = bom_length(text);
    for (line, number) in text[offset..].split_inclusive('\n').zip(1..) {
        let after_marker = after_marker(line);
        if after_marker.is_some() {
            last_marker = Position { line: number, column: 1 };
            if has_content {
                document_end.get_or_insert(offset);
            } else {
                leading_markers.push(offset);
            }
        }
        let content = after_marker.unwrap_or(line).trim();
        let is_directive = !has_content && line.starts_with('%');
        if !content.is_empty() && !content.starts_with('#') && !is_directive {
            if document_end.is_some() {
                return Err(ParseError::new(last_marker, SECOND_DOCUMENT));
            }
            has_content = true;
        }
        offset += line.len();
    }

    let document = &text[..document_end.unwrap_or(text.len())];
    // The last marker begins the document, unless it ends an empty one.
    if leading_markers.last().is_some_and(|last| text[*last..].starts_with(START)) {
        leading_markers.pop();
    }
    if leading_markers.is_empty() {
        return Ok(Cow::Borrowed(document));
    }
    // Spaces replace the markers of empty documents, so that all positions stay the same.
    let mut document = document.to_owned();
    for marker in leading_markers {
        document.replace_range(marker..marker + START.len(), "   ");
    }
    Ok(Cow::Owned(document))
}

/// Begins a document.
const START: &str = "---";
/// Ends a document.
const END: &str = "...";

/// The length of the byte-order mark in a text that was not [decoded](crate::text_file::decode) here.
fn bom_length(text: &str) -> usize {
    text.len() - text.trim_start_matches('\u{feff}').len()
}

/// The rest of a line that begins with a marker between documents.
fn after_marker(line: &str) -> Option<&str> {
    let rest = line.strip_prefix(START).or_else(|| line.strip_prefix(END))?;
    let stands_alone = rest.is_empty() || rest.starts_with(char::is_whitespace);
    stands_alone.then_some(rest)
}

/// Returns an error about a character that only looks like a space, if one precedes `error`, because it is the likely
/// cause. Otherwise returns `error`.
pub(super) fn explain(document: &str, error: ParseError) -> ParseError {
    let last_line = error.at.map_or(u64::MAX, |at| at.line);
    let indent =
        lookalike_space_in_indent(document).filter(|indent| indent.at.is_some_and(|at| at.line <= last_line));
    indent.or_else(|| lookalike_space_after_separator(document, last_line)).unwrap_or(error)
}

/// An error of the parser, in words for authors.
pub(super) fn syntax_error(document: &str, error: &ScanError) -> ParseError {
    let at = position(*error.marker());
    match error.kind() {
        ErrorKind::TabNotAllowed | ErrorKind::TabInBlockIndentation => {
            ParseError::new(first_tab(document, at), "a tab stands in the indentation; indent with spaces")
        }
        _ if document.trim_start().starts_with("```") => ParseError::new(
            at,
            "the file begins with ```, as YAML within Markdown does; remove the lines with ```",
        ),
        ErrorKind::UnknownAnchor => ParseError::new(at, "reference to unknown value"),
        _ => ParseError::new(at, error.info()),
    }
}

/// The first tab of the line that the parser names. The parser's own column can be after the tab.
fn first_tab(document: &str, named: Position) -> Position {
    let line = document.lines().nth(named.line.saturating_sub(1) as usize).unwrap_or_default();
    let column = line.chars().position(|character| character == '\t').map(|at| at as u64 + 1);
    Position { line: named.line, column: column.unwrap_or(named.column) }
}

/// Returns an error for a character that only looks like a space and follows a colon or dash, on `last_line` or the
/// line before. YAML then reads the key and the value as one string.
fn lookalike_space_after_separator(document: &str, last_line: u64) -> Option<ParseError> {
    let lines = document.split_inclusive('\n').zip(1_u64..);
    let mut near = lines.filter(|(_, number)| (last_line.saturating_sub(1)..=last_line).contains(number));
    near.find_map(|(line, number)| {
        let (at, character) = line.char_indices().find(|(_, character)| looks_like_space(*character))?;
        let separates = line[..at].ends_with([':', '-']);
        let column = line[..at].chars().count() as u64 + 1;
        let place = Position { line: number, column };
        separates.then(|| {
            ParseError::new(
                place,
                format!("{} stands in the place of a space", describe_character(character)),
            )
        })
    })
}

fn describe_character(character: char) -> String {
    let name = match character {
        '\u{a0}' => "a no-break space",
        _ => "a character that is not a space",
    };
    format!("{name} (U+{:04X})", u32::from(character))
}

/// The first line whose indentation has a character that only looks like a space, such as the no-break spaces
/// of web pages. YAML treats it as text, so the field after it gets another name. Strings in quotes and blocks
/// may have such lines.
pub(super) fn lookalike_space_in_indent(document: &str) -> Option<ParseError> {
    let mut suspects = suspect_indents(document);
    if suspects.is_empty() {
        return None;
    }
    // Drops the suspects that are inside a string, or after a syntax error.
    for parsed in Parser::new_from_str(document) {
        let (event, span) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => {
                suspects.retain(|indent| indent.line <= error.marker().line());
                break;
            }
        };
        if let (Event::Scalar(_, style, ..), Some(text)) = (event, span.byte_range()) {
            suspects.retain(|indent| !indent.is_within(style, &text));
        }
    }
    let first = suspects.first()?;
    Some(ParseError::new(
        Position::after(&document[..first.offset]),
        format!("{} stands in the indentation; indent with spaces", describe_character(first.character)),
    ))
}

/// A character in an indentation that looks like a space.
struct Indent {
    offset: usize,
    line: usize,
    character: char,
    /// Whether an entry of a list follows.
    has_entry: bool,
}

impl Indent {
    /// Whether this character is part of the multi-line scalar at the byte range `text`, and so is not indentation.
    fn is_within(&self, style: ScalarStyle, text: &std::ops::Range<usize>) -> bool {
        let is_text = match style {
            ScalarStyle::Literal | ScalarStyle::Folded => text.start <= self.offset,
            ScalarStyle::SingleQuoted | ScalarStyle::DoubleQuoted => text.start < self.offset,
            ScalarStyle::Plain => text.start < self.offset && !self.has_entry,
        };
        is_text && self.offset < text.end
    }
}

/// The first look-alike of a space in the indentation of each line.
fn suspect_indents(document: &str) -> Vec<Indent> {
    let mut found = Vec::new();
    let mut offset = bom_length(document);
    for (line, number) in document[offset..].split_inclusive('\n').zip(1..) {
        let content = line.trim_start_matches(|character| character == ' ' || looks_like_space(character));
        let indent_bytes = line.len() - content.len();
        let spaces = &line[..indent_bytes];
        if let Some((at, character)) = spaces.char_indices().find(|(_, character)| *character != ' ') {
            let has_entry = content.starts_with("- ");
            found.push(Indent { offset: offset + at, line: number, character, has_entry });
        }
        offset += line.len();
    }
    found
}

/// Whether a character is blank on a screen, and neither a space, a tab nor a line ending.
fn looks_like_space(character: char) -> bool {
    let is_invisible = matches!(character, '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}');
    is_invisible || (character.is_whitespace() && !character.is_ascii())
}
