//! Reads the grammar from a YAML tree. Values that do not fit are recorded, and reading continues.

use std::{collections::BTreeMap, sync::Arc};

use super::{Level, Position, Rule, did_you_mean, grammar, nearest, options::Mentions, words::quote};
use crate::yaml::{MarkedValue, Text, Tree, Value};

/// A YAML list in a spec file. A null in it keeps its place, to be reported there.
pub(super) type List<T> = Vec<MarkedValue<Option<T>>>;

/// A mapping with free keys, in the order of the file.
#[derive(Debug)]
pub(super) struct Entries<T>(pub(super) Vec<(Text, Option<T>)>);

/// The named nodes (steps) of a sequence in a spec file. A problem inside a node names it.
#[derive(Debug)]
pub(super) struct Nodes<T>(pub(super) Vec<(Text, Option<T>)>);

/// Any value, unread.
#[derive(Debug)]
pub(super) struct IgnoredValue;

/// Reads the values of one file, and records the problems.
pub(super) struct SpecReader {
    pub(super) problems: Vec<Problem>,
    /// The errors among them.
    pub(super) errors: usize,
    /// The sequence and the node being read.
    pub(super) sequence: Option<Arc<str>>,
    pub(super) node: Option<Arc<str>>,
    /// The level of [`Self::fail`]. In specs that an older release accepted, these keys were only warnings.
    pub(super) strict_level: Level,
    /// Counts the calls of [`Self::fail`].
    pub(super) failures: usize,
    pub(super) mentions: Mentions,
}

/// A value that does not fit the grammar.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) level: Level,
    pub(super) rule: Rule,
    pub(super) at: Position,
    pub(super) sequence: Option<Arc<str>>,
    pub(super) node: Option<Arc<str>>,
    pub(super) message: String,
}

/// A type that can be read from a value of a file. `field` is its place, for messages.
pub(super) trait Decode: Sized {
    /// The first field of a mapping. It tells users how to write an entry of a list.
    const MAIN_FIELD: Option<&'static str> = None;

    /// Reads a value that is not null; `None` if it does not fit, which was recorded.
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self>;
}

/// The entries of a list, without nulls.
pub(super) fn items<T>(list: Option<&List<T>>) -> impl Iterator<Item = &T> {
    list.into_iter().flatten().filter_map(|item| item.value.as_ref())
}

impl SpecReader {
    pub(super) fn new(strict_level: Level) -> Self {
        let (problems, mentions) = Default::default();
        Self { problems, errors: 0, sequence: None, node: None, strict_level, failures: 0, mentions }
    }

    pub(super) fn note(&mut self, level: Level, at: Position, message: String) {
        self.note_rule(level, Rule::Parse, at, message);
    }

    pub(super) fn note_rule(&mut self, level: Level, rule: Rule, at: Position, message: String) {
        let sequence = self.sequence.clone();
        let node = self.node.clone();
        self.errors += usize::from(level == Level::Error);
        self.problems.push(Problem { level, rule, at, sequence, node, message });
    }

    /// Records a value of the wrong type.
    pub(super) fn report_wrong_type(&mut self, tree: &Tree, field: &str, expected: &str) {
        let found = tree.describe();
        self.note(
            Level::Error,
            tree.at,
            format!("invalid value {found} in field '{field}', expected {expected}"),
        );
    }

    /// Records a problem if a scalar could not be `read`.
    fn or_report_wrong_type<T>(
        &mut self,
        read: Option<T>,
        tree: &Tree,
        field: &str,
        expected: &str,
    ) -> Option<T> {
        if read.is_none() {
            self.report_wrong_type(tree, field, expected);
        }
        read
    }

    /// Records an unknown key.
    pub(super) fn report_unknown_key(&mut self, key: &Text, known: &[&str]) {
        // `arg` instead of `args` is a typo, even if another mapping has a field `arg`.
        let near = nearest(&key.value, known.iter().copied());
        let is_typo = near.is_some_and(|near| strsim::damerau_levenshtein(near, &key.value) == 1);
        let help = match grammar::owner(&key.value).filter(|_| !is_typo) {
            Some(owner) => format!("; it is a field of {owner}"),
            None => did_you_mean(&key.value, known.iter().copied()),
        };
        let message = format!("unknown field '{}' is ignored{help}", quote(&key.value));
        self.note(Level::Warning, key.at, message);
    }

    /// The entries of a mapping, with the last value of each key. Earlier ones are recorded as problems.
    pub(super) fn mapping<'t>(&mut self, tree: &'t Tree, field: &str) -> Option<Vec<(&'t Text, &'t Tree)>> {
        let Value::Mapping(entries) = &tree.value else {
            self.report_wrong_type(tree, field, "a mapping");
            return None;
        };
        let mut index_by_key = BTreeMap::new();
        let mut last_entries: Vec<Option<(&Text, &Tree)>> = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            if let Some(earlier) = index_by_key.insert(key.value.as_str(), last_entries.len()) {
                self.repeated(key.at, &key.value);
                last_entries[earlier] = None;
            }
            last_entries.push(Some((key, value)));
        }
        Some(last_entries.into_iter().flatten().collect())
    }

    pub(super) fn repeated(&mut self, at: Position, key: &str) {
        self.note(Level::Warning, at, format!("key '{key}' is given twice; its last value is used"));
    }

    /// Reads a value that may be null, which means "not given".
    pub(super) fn optional<T: Decode>(&mut self, tree: &Tree, field: &str) -> Option<T> {
        if matches!(tree.value, Value::Null) { None } else { T::decode(tree, field, self) }
    }
}

impl Decode for String {
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        if tree.style.is_in_curly_quotes {
            let message = format!("the curly quotes in field '{field}' belong to its text; write \" or '");
            reader.note(Level::Warning, tree.at, message);
        }
        reader.or_report_wrong_type(tree.literal(), tree, field, "text").map(str::to_owned)
    }
}

impl Decode for bool {
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        reader.or_report_wrong_type(tree.flag(), tree, field, "true or false")
    }
}

impl Decode for u32 {
    /// Reads a number that is not negative; a fraction is truncated, as in Spin Cycle.
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        let count = match tree.value {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a number in the bounds of a count, of which the fraction is cut off"
            )]
            Value::Number(number) if (0.0..=f64::from(Self::MAX)).contains(&number) => Some(number as Self),
            _ => tree.count(),
        };
        if let (Value::Number(number), Some(count)) = (&tree.value, count)
            && number.fract() > 0.0
        {
            let message = format!("{number} in field '{field}' counts as {count}");
            reader.note(Level::Warning, tree.at, message);
        }
        reader.or_report_wrong_type(count, tree, field, &format!("a whole number from 0 to {}", Self::MAX))
    }
}

impl Decode for IgnoredValue {
    fn decode(_: &Tree, _: &str, _: &mut SpecReader) -> Option<Self> {
        Some(Self)
    }
}

impl<T: Decode> Decode for MarkedValue<T> {
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        T::decode(tree, field, reader).map(|value| Self { value, at: tree.at })
    }
}

impl<T: Decode> Decode for Vec<MarkedValue<Option<T>>> {
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        let Value::List(list) = &tree.value else {
            reader.report_wrong_type(tree, field, "a list");
            return None;
        };
        // If the items are mappings and one is a scalar, the error shows how to write it as a mapping.
        let item = |item: &Tree| match (T::MAIN_FIELD, item.literal()) {
            (Some(main), Some(name)) => {
                let expected = format!("a mapping; write '- {main}: {}'", quote(name));
                reader.report_wrong_type(item, field, &expected);
                MarkedValue { value: None, at: item.at }
            }
            _ => MarkedValue { value: reader.optional(item, field), at: item.at },
        };
        Some(list.iter().map(item).collect())
    }
}

impl<T: Decode> Decode for Entries<T> {
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        let entries = reader.mapping(tree, field)?;
        Some(Self(
            entries.into_iter().map(|(key, value)| (key.clone(), reader.optional(value, field))).collect(),
        ))
    }
}

impl<T: Decode> Decode for Nodes<T> {
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        let mut nodes = Vec::new();
        for (name, node) in reader.mapping(tree, field)? {
            reader.node = Some(name.value.as_str().into());
            nodes.push((name.clone(), reader.optional(node, field)));
            reader.node = None;
        }
        Some(Self(nodes))
    }
}

/// Declares a mapping with fixed keys. Every field is optional and null means "not given"; unknown keys are
/// recorded.
macro_rules! mapping {
    (
        $(#[$meta:meta])*
        struct $name:ident { $( $(#[$field_meta:meta])* $field:ident: $type:ty = $key:literal, )* }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Default)]
        pub(super) struct $name {
            $( $(#[$field_meta])* pub(super) $field: Option<$type>, )*
        }

        impl $name {
            /// The names of its fields in a file.
            pub(super) const FIELDS: &'static [&'static str] = &[$( $key, )*];
        }

        impl $crate::spec::decode::Decode for $name {
            const MAIN_FIELD: Option<&'static str> = Self::FIELDS.first().copied();

            fn decode(
                tree: &$crate::yaml::Tree,
                field: &str,
                reader: &mut $crate::spec::decode::SpecReader,
            ) -> Option<Self> {
                let mut fields = Self::default();
                for (key, value) in reader.mapping(tree, field)? {
                    match key.value.as_str() {
                        $( $key => fields.$field = reader.optional(value, $key), )*
                        _ => reader.report_unknown_key(key, Self::FIELDS),
                    }
                }
                Some(fields)
            }
        }
    };
}

pub(super) use mapping;
