//! Builds a tree from the parser's events. An alias replays the events of its anchor, so the same bounds count
//! written and expanded values.

use std::collections::{BTreeMap, BTreeSet};

use granit_parser::{Event, Marker, Parser, ScalarStyle, Span, StrInput};

use super::{
    CustomTag, Document, Text, Tree, Value, layout,
    scalar::{self, Style},
};
use crate::text_file::{ParseError, Position};

/// The deepest nesting of lists and mappings in a YAML file.
pub const DEPTH_MAX: usize = 64;
/// The most keys and values of a YAML file, with its aliases expanded.
const VALUES_MAX: usize = 250_000;
/// The most text in them.
const TEXT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The size that [`alias_bytes`] counts for each key and value, beside its text.
pub(super) const VALUE_BYTES: usize = 32;

#[derive(Clone)]
enum Token {
    /// A scalar, or a list or a mapping that the next tokens fill.
    Value(Tree),
    /// With the index of the anchor's token.
    Alias(usize, Position),
    End,
}

struct TreeBuilder<'a> {
    source: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    tokens: Vec<Token>,
    /// The index of each anchor's token.
    anchors: BTreeMap<usize, usize>,
    /// The position of the latest event.
    at: Position,
    values: usize,
    text_bytes: usize,
    tags: Vec<CustomTag>,
    repeated: Option<Text>,
}

pub(super) fn position(marker: Marker) -> Position {
    Position { line: marker.line() as u64, column: marker.col() as u64 + 1 }
}

/// Parses one document. `second` is the error for a second document, if the caller has seen its marker.
pub(super) fn document(text: &str, second: Option<ParseError>) -> Result<Document, ParseError> {
    let source = text.trim_start_matches('\u{feff}');
    let (tokens, anchors, at, values, text_bytes, tags, repeated) = Default::default();
    let parser = Parser::new_from_str(source);
    let mut builder = TreeBuilder { source, parser, tokens, anchors, at, values, text_bytes, tags, repeated };
    let mut next_token = 0;
    let root = builder.read_value(&mut next_token, 0, None)?;
    let tree = root.unwrap_or(Tree::new(Value::Null, builder.at));

    // The rest of the text must not have a second document.
    let mut has_end_marker = false;
    for parsed in builder.parser {
        match parsed {
            Ok((Event::DocumentEnd, span)) => has_end_marker = !span.is_empty(),
            Ok((Event::DocumentStart(..), _)) => has_end_marker = false,
            Ok((event, span)) if event.is_node() => {
                return Err(second.unwrap_or(ParseError::new(position(span.start), layout::SECOND_DOCUMENT)));
            }
            Ok(_) => {}
            // After `...`, stored specs may have text that is not YAML.
            Err(_) if has_end_marker => break,
            Err(error) => return Err(layout::syntax_error(source, &error)),
        }
    }
    Ok(Document { tree, tags: builder.tags, repeated: builder.repeated, misread: Vec::new() })
}

impl TreeBuilder<'_> {
    /// Reads the value at the token `next`, and advances it. `None` at the end of a list or a mapping.
    /// `alias_at` is the position of the alias that is being expanded, if any.
    fn read_value(
        &mut self,
        next: &mut usize,
        depth: usize,
        alias_at: Option<Position>,
    ) -> Result<Option<Tree>, ParseError> {
        // The text is parsed on demand. Its tokens are kept, so that an alias can replay them.
        while self.tokens.len() <= *next {
            let Some(parsed) = self.parser.next() else { return Ok(None) };
            let (event, span) = parsed.map_err(|error| layout::syntax_error(self.source, &error))?;
            self.record(&event, span)?;
        }
        let token = self.tokens[*next].clone();
        *next += 1;
        let mut tree = match token {
            Token::Value(tree) => Tree { at: alias_at.unwrap_or(tree.at), ..tree },
            // Replay the anchored value with a cursor of its own. It gets the position of the outermost alias.
            Token::Alias(mut anchor_index, at) => {
                return self.read_value(&mut anchor_index, depth, alias_at.or(Some(at)));
            }
            Token::End => return Ok(None),
        };
        self.check_bounds(&tree, depth)?;
        match &mut tree.value {
            Value::List(items) => {
                while let Some(item) = self.read_value(next, depth + 1, alias_at)? {
                    items.push(item);
                }
            }
            Value::Mapping(entries) => *entries = self.entries(next, depth + 1, alias_at)?,
            _ => {}
        }
        Ok(Some(tree))
    }

    /// Reads the entries of a mapping. Those of `<<` come last, and only if the mapping lacks their key.
    fn entries(
        &mut self,
        next: &mut usize,
        depth: usize,
        alias_at: Option<Position>,
    ) -> Result<Vec<(Text, Tree)>, ParseError> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        let mut seen = BTreeSet::new();
        while let Some(key) = self.read_value(next, depth, alias_at)? {
            let name = match (key.literal(), &key.value) {
                (Some(name), _) => Text { value: name.to_owned(), at: key.at },
                (None, Value::Null) => return Err(ParseError::new(key.at, "null is not allowed here")),
                (None, _) => return Err(ParseError::new(key.at, "expected string scalar")),
            };
            if !key.style.is_merge_key && !seen.insert(name.value.clone()) {
                self.repeated.get_or_insert_with(|| name.clone());
            }
            match self.read_value(next, depth, alias_at)? {
                Some(value) if key.style.is_merge_key => merge(value, &mut merged)?,
                Some(value) => entries.push((name, value)),
                None => break,
            }
        }
        entries.extend(merged.into_iter().filter(|(key, _)| seen.insert(key.value.clone())));
        Ok(entries)
    }

    /// Counts one key or value, and fails if the file exceeds the limit of depth, of values or of text.
    fn check_bounds(&mut self, tree: &Tree, depth: usize) -> Result<(), ParseError> {
        self.values += 1;
        self.text_bytes += tree.literal().map_or(0, str::len);
        let reason = if depth == DEPTH_MAX && matches!(tree.value, Value::List(_) | Value::Mapping(_)) {
            format!("lists and mappings are nested more than {DEPTH_MAX} levels deep")
        } else if self.values > VALUES_MAX {
            format!("the file has more than {VALUES_MAX} keys and values, with its aliases expanded")
        } else if self.text_bytes > TEXT_BYTES_MAX {
            "the file is too large, with its aliases expanded".to_owned()
        } else {
            return Ok(());
        };
        Err(ParseError::new(tree.at, reason))
    }

    /// Converts a parser event into a token, and appends it. Notes the event's anchor and custom tag. Events such as
    /// the start of a document have no token.
    fn record(&mut self, event: &Event<'_>, span: Span) -> Result<(), ParseError> {
        let at = position(span.start);
        let tag = event.tag().map(ToString::to_string);
        let tag =
            tag.as_deref().map(|tag| tag.trim_start_matches("tag:yaml.org,2002:").trim_start_matches('!'));
        let tag_mismatch = || ParseError::new(at, "the value does not fit its tag; remove the tag");

        let token = match event {
            Event::Scalar(text, style, ..) => {
                let is_plain = *style == ScalarStyle::Plain;
                let mut tree = Tree::new(scalar::resolve(text, is_plain, tag).ok_or_else(tag_mismatch)?, at);
                if !matches!(tree.value, Value::Text(_) | Value::Null) {
                    tree.written = Box::from(&**text);
                }
                if is_plain && let Some(bytes) = span.byte_range() {
                    tree.style = Style::of(self.source, bytes).unwrap_or_default();
                }
                tree.style.is_merge_key = text == "<<" && tag.map_or(is_plain, |tag| tag == "merge");
                Token::Value(tree)
            }
            _ if tag.is_some_and(|tag| scalar::TAGS.contains(&tag)) => return Err(tag_mismatch()),
            Event::SequenceStart(..) => Token::Value(Tree::new(Value::List(Vec::new()), at)),
            Event::MappingStart(..) => Token::Value(Tree::new(Value::Mapping(Vec::new()), at)),
            Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => Token::End,
            // The parser rejects an alias before its anchor.
            Event::Alias(anchor) => Token::Alias(self.anchors[anchor], at),
            _ => return Ok(()),
        };

        if let Some(tag) = event.tag().filter(|tag| !tag.is_yaml_core_schema()) {
            let name = Text { value: tag.original(), at: span.tag_start.map_or(at, position) };
            self.tags.push(CustomTag { name, after: self.at });
        }
        if let Some(anchor) = event.anchor_id() {
            self.anchors.insert(anchor, self.tokens.len());
        }
        self.tokens.push(token);
        self.at = at;
        Ok(())
    }
}

/// Appends the entries of `value`, the mapping or list of mappings after a `<<` key, to `merged`. If one mapping
/// repeats a key, its last value wins.
fn merge(value: Tree, merged: &mut Vec<(Text, Tree)>) -> Result<(), ParseError> {
    match value.value {
        Value::Null => {}
        Value::List(items) => items.into_iter().try_for_each(|item| merge(item, merged))?,
        Value::Mapping(entries) => {
            // Walk backwards to keep the last value of each key, and then restore the order.
            let start = merged.len();
            let mut seen = BTreeSet::new();
            merged.extend(entries.into_iter().rev().filter(|(key, _)| seen.insert(key.value.clone())));
            merged[start..].reverse();
        }
        _ => {
            return Err(ParseError::new(
                value.at,
                "YAML merge value must be mapping or sequence of mappings",
            ));
        }
    }
    Ok(())
}

/// The bytes that the aliases of a file expand to, up to its first syntax error. Does not expand them.
pub(crate) fn alias_bytes(text: &str) -> usize {
    let mut size_by_anchor = BTreeMap::new();
    // The anchor of each open list or mapping, and the size of the text before it.
    let mut open = Vec::new();
    let mut size = 0_usize;
    let mut alias_total = 0_usize;
    for (event, _) in Parser::new_from_str(text.trim_start_matches('\u{feff}')).map_while(Result::ok) {
        let bytes = match event {
            Event::Scalar(value, _, anchor, _) => {
                size_by_anchor.insert(anchor, VALUE_BYTES + value.len());
                VALUE_BYTES + value.len()
            }
            Event::SequenceStart(_, anchor, _) | Event::MappingStart(_, anchor, _) => {
                open.push((anchor, size));
                VALUE_BYTES
            }
            Event::SequenceEnd | Event::MappingEnd => {
                if let Some((anchor, size_before)) = open.pop() {
                    size_by_anchor.insert(anchor, size - size_before);
                }
                0
            }
            Event::Alias(anchor) => {
                let bytes = size_by_anchor.get(&anchor).copied().unwrap_or_default();
                alias_total = alias_total.saturating_add(bytes);
                bytes
            }
            _ => 0,
        };
        size = size.saturating_add(bytes);
    }
    alias_total
}
