//! YAML as editors save it: one document, indented with spaces.

use std::{borrow::Cow, collections::BTreeMap};

use granit_parser::{Event, Parser, ScalarStyle};
use serde::de::DeserializeOwned;
use serde_saphyr::{Budget, Error, UserMessageFormatter, budget::BudgetBreach};

use super::{Malformed, Position};

/// The deepest nesting of lists and mappings in a YAML file.
pub const DEPTH_MAX: usize = 64;
/// The most keys and values of a YAML file, with its aliases expanded.
pub const VALUES_MAX: usize = 250_000;
/// The size that [`alias_bytes`] counts for each key and value, beside its text.
const VALUE_BYTES: usize = 32;

/// The parser's limits for one file. They bound what aliases expand to, so their number needs no limit.
pub fn budget() -> Option<Budget> {
    serde_saphyr::budget! {
        max_depth: DEPTH_MAX,
        max_nodes: VALUES_MAX,
        max_aliases: usize::MAX,
        max_merge_keys: usize::MAX,
        enforce_alias_anchor_ratio: false,
    }
}

/// The bytes that the aliases of a file expand to, up to its first syntax error. Does not expand them.
pub fn alias_bytes(text: &str) -> usize {
    let mut anchored = BTreeMap::new();
    // The anchor of each open list or mapping, and the size of the text before it.
    let mut open = Vec::new();
    let (mut size, mut of_aliases) = (0_usize, 0_usize);
    for (event, _) in Parser::new_from_str(text.trim_start_matches('\u{feff}')).map_while(Result::ok) {
        let bytes = match event {
            Event::Scalar(value, _, anchor, _) => {
                anchored.insert(anchor, VALUE_BYTES + value.len());
                VALUE_BYTES + value.len()
            }
            Event::SequenceStart(_, anchor, _) | Event::MappingStart(_, anchor, _) => {
                open.push((anchor, size));
                VALUE_BYTES
            }
            Event::SequenceEnd | Event::MappingEnd => {
                anchored.extend(open.pop().map(|(anchor, before)| (anchor, size - before)));
                0
            }
            Event::Alias(anchor) => {
                let bytes = anchored.get(&anchor).copied().unwrap_or_default();
                of_aliases = of_aliases.saturating_add(bytes);
                bytes
            }
            _ => 0,
        };
        size = size.saturating_add(bytes);
    }
    of_aliases
}

/// The tags that YAML does not define, such as `!reset`. [`read`] drops them. Each has the position of what
/// precedes its value: in a mapping, the key.
pub fn tags_by_key(text: &str) -> BTreeMap<Position, String> {
    let (mut tags, mut before) = (BTreeMap::new(), Position::default());
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        tags.extend(event.tag().filter(|tag| !tag.is_yaml_core_schema()).map(|tag| (before, tag.original())));
        before = Position { line: span.start.line() as u64, column: span.start.col() as u64 + 1 };
    }
    tags
}

/// Reads the one document of a YAML text. Fails if the text is not YAML or does not fit `T`, if a second
/// document follows, or if a line is indented with characters that YAML treats as text.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, Malformed> {
    let document = only_document(text)?;
    let options = serde_saphyr::options! { with_snippet: false, budget: budget() };
    let value = serde_saphyr::from_str_with_options(&document, options);
    let value = value.map_err(|error| explain(&document, &error))?;
    false_indent(&document).map_or(Ok(value), Err)
}

/// The one document of a text. All values keep their positions. Ignores empty documents around it. Fails if a
/// second document follows.
pub fn only_document(text: &str) -> Result<Cow<'_, str>, Malformed> {
    // The positions of the markers before the first content.
    let mut markers = Vec::new();
    let mut has_content = false;
    let mut end = None;
    let mut last_marker = Position::default();
    let mut offset = mark_bytes(text);
    for (line, number) in text[offset..].split_inclusive('\n').zip(1..) {
        let after_marker = after_marker(line);
        if after_marker.is_some() {
            last_marker = Position { line: number, column: 1 };
            if has_content {
                end.get_or_insert(offset);
            } else {
                markers.push(offset);
            }
        }
        let content = after_marker.unwrap_or(line).trim();
        let is_directive = !has_content && line.starts_with('%');
        if !content.is_empty() && !content.starts_with('#') && !is_directive {
            if end.is_some() {
                let reason =
                    "a second YAML document begins here; remove it or move it into a file of its own";
                return Err(Malformed::new(last_marker, reason));
            }
            has_content = true;
        }
        offset += line.len();
    }
    let document = &text[..end.unwrap_or(text.len())];
    // The last marker begins the document, unless it ends an empty one.
    if markers.last().is_some_and(|last| text[*last..].starts_with(START)) {
        markers.pop();
    }
    if markers.is_empty() {
        return Ok(Cow::Borrowed(document));
    }
    let mut document = document.to_owned();
    for marker in markers {
        document.replace_range(marker..marker + START.len(), "   ");
    }
    Ok(Cow::Owned(document))
}

/// Begins a document.
const START: &str = "---";
/// Ends a document.
const END: &str = "...";

/// The length of the byte-order mark in a text that was not [decoded](super::decode) here.
fn mark_bytes(text: &str) -> usize {
    text.len() - text.trim_start_matches('\u{feff}').len()
}

/// The rest of a line that begins with a marker between documents.
fn after_marker(line: &str) -> Option<&str> {
    let rest = line.strip_prefix(START).or_else(|| line.strip_prefix(END))?;
    (rest.is_empty() || rest.starts_with(char::is_whitespace)).then_some(rest)
}

/// The reason why the parser refused a document. If an invisible character stands before that place, it is
/// the likely cause, and is reported instead.
pub fn explain(document: &str, error: &Error) -> Malformed {
    let at = error.location().map(position);
    let last_line = at.map_or(u64::MAX, |at| at.line);
    let indent = false_indent(document).filter(|indent| indent.at.is_some_and(|at| at.line <= last_line));
    if let Some(invisible) = indent.or_else(|| false_separator(document, last_line)) {
        return invisible;
    }
    let message = error.without_snippet().render_with_formatter(&UserMessageFormatter);
    // The parser puts the position at the end.
    let reason = message.split(" at line ").next().unwrap_or(&message);
    let reason = match error.without_snippet() {
        Error::DuplicateMappingKey { key: Some(key), .. } => {
            format!("key '{}' is given twice", key.escape_debug())
        }
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. } => {
            format!("lists and mappings are nested more than {DEPTH_MAX} levels deep")
        }
        Error::Budget { breach: BudgetBreach::Nodes { .. }, .. } => {
            format!("the file has more than {VALUES_MAX} keys and values, with its aliases expanded")
        }
        Error::Budget { .. } => "the file is too large, with its aliases expanded".to_owned(),
        _ if reason.starts_with("tabs disallowed") => {
            let at = at.map(|at| first_tab(document, at));
            return Malformed {
                at,
                reason: "a tab stands in the indentation; indent with spaces".to_owned(),
            };
        }
        _ if document.trim_start().starts_with("```") => {
            "the file begins with ```, as YAML within Markdown does; remove the lines with ```".to_owned()
        }
        _ => reason.to_owned(),
    };
    Malformed { at, reason }
}

/// The first tab of the line that the parser names. The parser's own column can be after the tab.
fn first_tab(document: &str, named: Position) -> Position {
    let line = document.lines().nth(named.line.saturating_sub(1) as usize).unwrap_or_default();
    let column = line.chars().position(|character| character == '\t').map(|at| at as u64 + 1);
    Position { line: named.line, column: column.unwrap_or(named.column) }
}

/// A character after a colon or dash that only looks like a space, on this line or the one before. YAML
/// treats the whole as one text.
fn false_separator(document: &str, last_line: u64) -> Option<Malformed> {
    let lines = document.split_inclusive('\n').zip(1_u64..);
    let mut near = lines.filter(|(_, number)| (last_line.saturating_sub(1)..=last_line).contains(number));
    near.find_map(|(line, number)| {
        let (at, character) = line.char_indices().find(|(_, character)| looks_like_space(*character))?;
        let separates = line[..at].ends_with([':', '-']);
        let column = line[..at].chars().count() as u64 + 1;
        let place = Position { line: number, column };
        separates
            .then(|| Malformed::new(place, format!("{} stands in the place of a space", name(character))))
    })
}

fn name(character: char) -> String {
    let name = match character {
        '\u{a0}' => "a no-break space",
        _ => "a character that is not a space",
    };
    format!("{name} (U+{:04X})", u32::from(character))
}

/// The first line whose indentation has a character that only looks like a space, such as the no-break spaces
/// of web pages. YAML treats it as text, so the field after it gets another name. Texts in quotes and blocks
/// may have such lines.
pub fn false_indent(document: &str) -> Option<Malformed> {
    let mut found = indents(document);
    if found.is_empty() {
        return None;
    }
    for parsed in Parser::new_from_str(document) {
        let (event, span) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => {
                found.retain(|indent| indent.line <= error.marker().line());
                break;
            }
        };
        if let (Event::Scalar(_, style, ..), Some(text)) = (event, span.byte_range()) {
            found.retain(|indent| !indent.is_within(style, &text));
        }
    }
    let first = found.first()?;
    Some(Malformed::new(
        Position::after(&document[..first.offset]),
        format!("{} stands in the indentation; indent with spaces", name(first.character)),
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
    /// Whether it belongs to a text at these bytes that spans several lines.
    fn is_within(&self, style: ScalarStyle, text: &std::ops::Range<usize>) -> bool {
        let is_text = match style {
            ScalarStyle::Literal | ScalarStyle::Folded => text.start <= self.offset,
            ScalarStyle::SingleQuoted | ScalarStyle::DoubleQuoted => text.start < self.offset,
            ScalarStyle::Plain => text.start < self.offset && !self.has_entry,
        };
        is_text && self.offset < text.end
    }
}

fn indents(document: &str) -> Vec<Indent> {
    let mut found = Vec::new();
    let mut offset = mark_bytes(document);
    for (line, number) in document[offset..].split_inclusive('\n').zip(1..) {
        let indent = line.trim_start_matches(|character| character == ' ' || looks_like_space(character));
        let (spaces, entry) = line.split_at(line.len() - indent.len());
        if let Some((at, character)) = spaces.char_indices().find(|(_, character)| *character != ' ') {
            let has_entry = entry.starts_with("- ");
            found.push(Indent { offset: offset + at, line: number, character, has_entry });
        }
        offset += line.len();
    }
    found
}

/// Whether a character is blank on a screen, and neither a space, a tab nor a line end.
fn looks_like_space(character: char) -> bool {
    let is_invisible = matches!(character, '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}');
    is_invisible || (character.is_whitespace() && !character.is_ascii())
}

pub(crate) fn position(location: serde_saphyr::Location) -> Position {
    Position { line: location.line(), column: location.column() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> String {
        read::<BTreeMap<String, serde_json::Value>>(text).unwrap_err().to_string()
    }

    #[test]
    fn empty_documents_around_the_one_are_passed_over() {
        for text in [
            "a: 1\n---\n",
            "a: 1\n---",
            "---\na: 1\n...\n",
            "a: 1\r\n---\r\n# the end\r\n",
            "---\n# made by a template\n---\na: 1\n--- # nothing\n...\n",
            "%YAML 1.2\n---\na: 1\n",
            "--- {a: 1}\n",
            "---\n...\na: 1\n",
            "\u{feff}# a mark\n---\na: 1\n",
        ] {
            assert_eq!(read(text), Ok(BTreeMap::from([("a".to_owned(), 1)])), "{text:?}");
        }
        // A script in a file with Windows line ends gets line ends that a shell accepts.
        let script = read("a: |\r\n  x\r\n  y\r\n");
        assert_eq!(script, Ok(BTreeMap::from([("a".to_owned(), "x\ny\n".to_owned())])));
        let text = read::<BTreeMap<String, String>>("a: |\n  x\n  ---\n  y\nb: ---x\n");
        let both = [("a", "x\n---\ny\n"), ("b", "---x")].map(|(key, text)| (key.to_owned(), text.to_owned()));
        assert_eq!(text, Ok(BTreeMap::from(both)));
    }

    #[test]
    fn a_second_document_is_refused_with_its_line() {
        let expected = "a second YAML document begins here; remove it or move it into a file of its own";
        for (text, line) in
            [("a: 1\n---\nb: 2\n", 2), ("a: 1\n...\n---\n---\nb: 2", 4), ("a: 1\n...\nb: [", 2)]
        {
            assert_eq!(refused(text), format!("line {line}, column 1: {expected}"), "{text:?}");
        }
    }

    #[test]
    fn characters_that_only_look_like_indentation_are_named() {
        let no_break = "a no-break space (U+00A0) stands in the indentation; indent with spaces";
        for (text, at) in [
            ("a: 1\n\u{a0}\u{a0}b: 2\n", "line 2, column 1"),
            ("a:\n  b: 1\n  \u{a0}c: 2\n  d: 3\n", "line 3, column 3"),
            ("a:\n  - b\n  \u{a0}\u{a0}- c\n", "line 3, column 3"),
            ("a:\n  b: \"\n   \u{a0}\"\n  c: 1\n\u{a0}d: 2\n", "line 5, column 1"),
        ] {
            assert_eq!(refused(text), format!("{at}: {no_break}"), "{text:?}");
        }
        assert!(refused("a: 1\n\u{3000}b: 2\n").contains("(U+3000)"));
        assert_eq!(
            refused("a:\n\tb: 1\n"),
            "line 2, column 1: a tab stands in the indentation; indent with spaces"
        );
    }

    #[test]
    fn texts_may_have_lines_that_begin_with_any_space() {
        for text in [
            "a: |\n  x\n  \u{a0}y\nb: 1\n",
            "a: |\n  \u{a0}x\n",
            "a: >-\n  \u{a0}x\n",
            "a: \"x\n  \u{a0}y\"\n",
            "a: x\n  \u{a0}y\n",
            "a:\u{a0}b: 1\n",
            "{\n\t\"a\": 1\n}\n",
        ] {
            let read = read::<BTreeMap<String, serde_json::Value>>(text);
            assert!(read.is_ok(), "{text:?}: {read:?}");
        }
    }

    #[test]
    fn messages_are_for_authors_of_yaml() {
        assert_eq!(refused("a: 1\na: 2\n"), "line 2, column 1: key 'a' is given twice");
        assert!(refused("a: [\n").starts_with("line "), "{}", refused("a: [\n"));
        let fence = refused("```yaml\na: 1\n```\n");
        assert!(fence.ends_with("remove the lines with ```"), "{fence}");
        let separator = refused("a:\u{a0}1\nb: 2\n");
        assert_eq!(separator, "line 1, column 3: a no-break space (U+00A0) stands in the place of a space");
    }

    #[test]
    fn an_anchor_may_be_used_often() {
        let text = format!("- &a {{b: 1}}\n{}", "- *a\n- {<<: *a}\n".repeat(11_000));
        assert_eq!(read::<Vec<BTreeMap<String, u8>>>(&text).map(|list| list.len()), Ok(22_001));
    }

    #[test]
    fn aliases_count_with_all_that_they_expand_to() {
        assert_eq!(alias_bytes("a: &a xyz\nb: [1, 2]"), 0);
        assert_eq!(alias_bytes("a: &a xyz\nb: &b [*a, *a]\nc: *b"), 4 * (VALUE_BYTES + 3) + VALUE_BYTES);
        let doubled = (1..100).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
        let text = format!("a0: &a0 x\n{}", doubled.collect::<String>());
        assert_eq!(alias_bytes(&text), usize::MAX);
        assert!(read::<serde_json::Value>(&text).is_err());
    }
}
