//! YAML as a tree: the values of a file and their positions, with nothing lost or guessed.
//!
//! Scalars keep their text beside YAML's interpretation. So where a string belongs, `yes` stays `"yes"` and `1.0`
//! stays `"1.0"`, as in Spin Cycle. Keys are strings, so `8` and `010` differ.

mod layout;
mod parse;
mod scalar;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

pub use self::parse::DEPTH_MAX;
pub(crate) use self::parse::alias_bytes;
use self::scalar::Style;
use crate::{
    spec::words::quote,
    text_file::{ParseError, Position},
};

/// The position of values from outside of the file, such as those of `--set`. Lines count from 1.
pub const OUTSIDE: Position = Position { line: 0, column: 0 };

/// A value and its position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MarkedValue<T> {
    pub value: T,
    pub at: Position,
}

/// A YAML string with its position in the file.
pub type Text = MarkedValue<String>;

/// One value of a file. All that an alias expands to has the position of the alias.
#[derive(Debug, Clone)]
pub struct Tree {
    pub value: Value,
    pub at: Position,
    /// The text of a boolean or a number.
    written: Box<str>,
    pub(crate) style: Style,
}

/// A YAML value: a scalar, a list or a mapping.
#[derive(Debug, Clone)]
pub enum Value {
    /// Nothing, or `~`.
    Null,
    Bool(bool),
    /// A whole number that is not negative.
    Count(u64),
    /// Any other number.
    Number(f64),
    Text(String),
    List(Vec<Tree>),
    /// Entries in their order, with every occurrence of a duplicate key. Those of `<<` come last.
    Mapping(Vec<(Text, Tree)>),
}

/// A parsed YAML document, with the irregularities found in it.
#[derive(Debug)]
pub struct Document {
    pub tree: Tree,
    pub tags: Vec<CustomTag>,
    /// The first duplicate key.
    pub(crate) repeated: Option<Text>,
    /// Values that the tree lacks, or has in another place than a reader of the text would expect.
    pub(crate) misread: Vec<ParseError>,
}

/// A tag that YAML does not define, such as `!reset`.
#[derive(Debug)]
pub struct CustomTag {
    pub name: Text,
    /// The position of what precedes its value: in a mapping, the key.
    pub after: Position,
}

/// Reads the one document of a string. Fails if it is not YAML or has a duplicate key, if a second document
/// follows, or if a line is indented with characters that YAML treats as text.
pub fn read(text: &str) -> Result<Document, ParseError> {
    let document = read_leniently(&layout::only_document(text)?)?;
    let twice =
        |key: &Text| ParseError::new(key.at, format!("key '{}' is given twice", key.value.escape_debug()));
    if let Some(error) = document.misread.first() {
        return Err(error.clone());
    }
    if let Some(key) = &document.repeated {
        return Err(twice(key));
    }
    Ok(document)
}

/// As [`read`], but accepts the mistakes that stored specs may have: duplicate keys, a second document, and false
/// spaces in the indentation. They are recorded in the returned document.
pub(crate) fn read_leniently(text: &str) -> Result<Document, ParseError> {
    let (text, second) = match layout::only_document(text) {
        Ok(only) => (only, None),
        Err(second) => (Cow::Borrowed(text), Some(second)),
    };
    let mut document =
        parse::document(&text, second.clone()).map_err(|error| layout::explain(&text, error))?;
    document.misread.extend(second.into_iter().chain(layout::lookalike_space_in_indent(&text)));
    Ok(document)
}

impl Tree {
    pub(crate) fn new(value: Value, at: Position) -> Self {
        Self { value, at, written: Box::default(), style: Style::default() }
    }

    /// Sets the position of this tree, and of all keys and values in it, to [`OUTSIDE`].
    pub(crate) fn mark_as_outside(&mut self) {
        self.at = OUTSIDE;
        match &mut self.value {
            Value::List(items) => items.iter_mut().for_each(Self::mark_as_outside),
            Value::Mapping(entries) => {
                for (key, value) in entries {
                    key.at = OUTSIDE;
                    value.mark_as_outside();
                }
            }
            _ => {}
        }
    }

    /// The entries of a mapping; none for other values.
    pub fn fields(&self) -> impl DoubleEndedIterator<Item = (&str, &Self)> {
        let entries = if let Value::Mapping(entries) = &self.value { &entries[..] } else { &[] };
        entries.iter().map(|(key, value)| (&*key.value, value))
    }

    /// The last value of a key of a mapping, unless it is null.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let found = self.fields().rfind(|(known, _)| *known == key);
        found.map(|(_, value)| value).filter(|value| !matches!(value.value, Value::Null))
    }

    /// A scalar as it is written; `None` for null, lists and mappings.
    pub fn literal(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            Value::Bool(_) | Value::Count(_) | Value::Number(_) => Some(&self.written),
            Value::Null | Value::List(_) | Value::Mapping(_) => None,
        }
    }

    pub(crate) fn flag(&self) -> Option<bool> {
        if let Value::Bool(flag) = self.value { Some(flag) } else { None }
    }

    pub(crate) fn count(&self) -> Option<u32> {
        if let Value::Count(count) = self.value { count.try_into().ok() } else { None }
    }

    /// Describes the value for an error message.
    pub fn describe(&self) -> String {
        match &self.value {
            Value::Null => "nothing".to_owned(),
            Value::List(_) => "a list".to_owned(),
            Value::Mapping(_) => "a mapping".to_owned(),
            Value::Text(text) => format!("text \"{}\"", quote(text)),
            Value::Bool(_) | Value::Count(_) | Value::Number(_) => format!("\"{}\"", quote(&self.written)),
        }
    }
}
