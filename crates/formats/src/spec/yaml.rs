//! YAML as a tree: the values of a file and their positions, with nothing lost or guessed.
//!
//! Scalars keep their literal source beside YAML's interpretation. So where the grammar wants text, `yes`
//! stays `"yes"` and `1.0` stays `"1.0"`, as in Spin Cycle. The tree has every occurrence of a duplicate key.
//! The parser handles anchors, aliases, merge keys and their bounds.

use std::{borrow::Cow, fmt};

use granit_parser::{Event, Parser, ScalarStyle};
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_saphyr::{DuplicateKeyPolicy, Error, Spanned, options::NonFiniteFloatPolicy};

use super::words::quote;
use crate::text_file::{Malformed, Position, yaml};

/// A value and its position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marked<T> {
    pub value: T,
    pub at: Position,
}

pub type Text = Marked<String>;

/// One value of a file.
#[derive(Debug)]
pub struct Tree {
    pub value: Value,
    pub at: Position,
    /// The range of its source in the text, in bytes.
    source: Option<(usize, usize)>,
}

#[derive(Debug)]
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
    /// Members in their order.
    Mapping(Vec<(Text, Tree)>),
}

/// The result of reading a text.
#[derive(Debug)]
pub(super) struct Read<'a> {
    pub(super) tree: Tree,
    /// The text that has the literals of the tree.
    pub(super) source: Cow<'a, str>,
    /// A duplicate key that only the parser saw.
    pub(super) repeated: Option<Repeated>,
    /// Values that the tree lacks, or has in another place than a reader of the text would expect.
    pub(super) misread: Vec<Malformed>,
}

/// A duplicate key that only the parser saw.
#[derive(Debug)]
pub(super) struct Repeated {
    pub(super) at: Option<Position>,
    pub(super) key: String,
}

/// Parses YAML. Keys are strings, as in Spin Cycle, so `8` and `010` differ.
pub(super) fn read(text: &str) -> Result<Read<'_>, Malformed> {
    let (document, second) = match yaml::only_document(text) {
        Ok(document) => (document, None),
        // The parser ignores a second document after `...` if it is not YAML, and stored specs may have one.
        Err(second) => (Cow::Borrowed(text), Some(second)),
    };
    let explain = |error: Error| match (&error, second.clone()) {
        (Error::MultipleDocuments { .. }, Some(second)) => second,
        _ => yaml::explain(&document, &error),
    };
    let (mut tree, mut repeated) = parse(&document).map_err(explain)?;
    let masked = repeated.is_some().then(|| mask_numeric_keys(&document));
    if let Some(masked) = &masked {
        (tree, repeated) = parse(masked).map_err(explain)?;
    }
    let misread = second.into_iter().chain(yaml::false_indent(&document)).collect();
    Ok(Read { tree, source: masked.map_or(document, Cow::Owned), repeated, misread })
}

/// The values that begin with `!`, which YAML reads as a tag and drops. `!!str` and the like are meant as tags.
pub(super) fn tagged(source: &str) -> Vec<Position> {
    if !source.contains('!') {
        return Vec::new();
    }
    let events = Parser::new_from_str(source.trim_start_matches('\u{feff}')).map_while(Result::ok);
    let starts = events.filter_map(|(event, span)| {
        span.tag_start.filter(|_| event.tag().is_some_and(|tag| !tag.is_yaml_core_schema()))
    });
    starts.map(|start| Position { line: start.line() as u64, column: start.col() as u64 + 1 }).collect()
}

/// Stand for the digits 0 to 9. Unicode reserves these noncharacters for the internal use of programs.
const MASKS: [char; 10] = [
    '\u{fdd0}', '\u{fdd1}', '\u{fdd2}', '\u{fdd3}', '\u{fdd4}', '\u{fdd5}', '\u{fdd6}', '\u{fdd7}',
    '\u{fdd8}', '\u{fdd9}',
];

/// The parser keeps only one of the keys that are the same number. This hides their digits from it. Quotes
/// would do that too, but move the columns of findings.
fn mask_numeric_keys(document: &str) -> String {
    let (mut masked, mut copied) = (String::new(), 0);
    for (event, span) in Parser::new_from_str(document).map_while(Result::ok) {
        if let (Event::Scalar(key, ScalarStyle::Plain, 0, None), Some(bytes)) = (event, span.byte_range())
            && key.trim_start_matches(['+', '-']).starts_with(|c: char| c.is_ascii_digit())
            && document[bytes.end..].trim_start_matches(' ').starts_with(':')
        {
            masked.push_str(&document[copied..bytes.start]);
            copied = bytes.end;
            masked.extend(
                document[bytes].chars().map(|c| c.to_digit(10).map_or(c, |digit| MASKS[digit as usize])),
            );
        }
    }
    masked + &document[copied..]
}

fn unmask(key: &str) -> String {
    let digit = |c| ('0'..='9').zip(MASKS).find(|(_, mask)| *mask == c).map_or(c, |(digit, _)| digit);
    key.chars().map(|c| if c.is_ascii() { c } else { digit(c) }).collect()
}

fn parse(document: &str) -> Result<(Tree, Option<Repeated>), Error> {
    // Numbers as yaml.v2 reads them: 010 is eight.
    let strict = serde_saphyr::options! {
        with_snippet: false,
        budget: yaml::budget(),
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
    };
    let error = match serde_saphyr::from_str_with_options(document, strict) {
        Ok(tree) => return Ok((tree, None)),
        Err(error) => error,
    };
    let Error::DuplicateMappingKey { key, .. } = &error else { return Err(error) };
    let repeated = Repeated {
        at: error.location().map(yaml::position),
        key: unmask(key.as_deref().unwrap_or_default()),
    };
    let lenient = serde_saphyr::options! {
        with_snippet: false,
        budget: yaml::budget(),
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
    };
    Ok((serde_saphyr::from_str_with_options(document, lenient)?, Some(repeated)))
}

impl Tree {
    /// The entries of a mapping; none for other values.
    pub(super) fn fields(&self) -> impl DoubleEndedIterator<Item = (&str, &Self)> {
        let entries = if let Value::Mapping(entries) = &self.value { &entries[..] } else { &[] };
        entries.iter().map(|(key, value)| (&*key.value, value))
    }

    /// The last value of a key of a mapping, unless it is null.
    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        let found = self.fields().rfind(|(known, _)| *known == key);
        found.map(|(_, value)| value).filter(|value| !matches!(value.value, Value::Null))
    }

    /// The rest of the file after the `#` of a comment that ends an unquoted scalar.
    pub(super) fn comment_behind<'a>(&self, source: &'a str) -> Option<&'a str> {
        let (start, end) = self.source?;
        let is_plain = Some(source.get(start..end)?) == self.literal(source);
        source.get(end..).filter(|_| is_plain)?.trim_start_matches([' ', '\t']).strip_prefix('#')
    }

    /// A scalar's literal source; `None` for null, lists and mappings.
    pub fn literal<'a>(&'a self, source: &'a str) -> Option<&'a str> {
        match &self.value {
            Value::Text(text) => Some(text),
            Value::Bool(_) | Value::Count(_) | Value::Number(_) => {
                let (start, end) = self.source?;
                source.get(start..end)
            }
            Value::Null | Value::List(_) | Value::Mapping(_) => None,
        }
    }

    /// Whether it is a scalar of several lines without quotes, `|` or `>`. YAML joins the lines with spaces.
    pub(super) fn is_folded(&self, source: &str) -> bool {
        let Some((start, end)) = self.source else { return false };
        let written = source.get(start..end).unwrap_or_default().trim();
        written.contains('\n')
            && !written.starts_with(['"', '\'', '|', '>'])
            && source.get(..start).is_some_and(|before| before.trim_end().ends_with(':'))
    }

    /// Whether it is in the curly quotes of a word processor. YAML does not treat them as quotes.
    pub(super) fn is_in_curly_quotes(&self, source: &str) -> bool {
        let written = self.source.and_then(|(start, end)| source.get(start..end)).unwrap_or_default();
        let inner = written.strip_prefix(['“', '”', '„', '‘', '’']);
        inner.is_some_and(|inner| inner.ends_with(['”', '“', '’', '‘']))
    }

    /// For messages.
    pub fn describe(&self, source: &str) -> String {
        match &self.value {
            Value::Null => "nothing".to_owned(),
            Value::List(_) => "a list".to_owned(),
            Value::Mapping(_) => "a mapping".to_owned(),
            Value::Text(text) => format!("text \"{}\"", quote(text)),
            Value::Bool(_) | Value::Count(_) | Value::Number(_) => {
                format!("\"{}\"", quote(self.literal(source).unwrap_or("?")))
            }
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Marked<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let spanned = Spanned::<T>::deserialize(deserializer)?;
        Ok(Self { value: spanned.value, at: yaml::position(spanned.referenced) })
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Spanned { value, referenced, defined } = Spanned::<Value>::deserialize(deserializer)?;
        let span = defined.span();
        let source = span.byte_offset().zip(span.byte_len()).and_then(|(start, length)| {
            let start = usize::try_from(start).ok()?;
            Some((start, start.checked_add(usize::try_from(length).ok()?)?))
        });
        Ok(Self { value, at: yaml::position(referenced), source })
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scalar, a list or a mapping")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Value::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Count(number))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a negative number is refused wherever a number is wanted"
        )]
        Ok(u64::try_from(number).map_or(Value::Number(number as f64), Value::Count))
    }

    fn visit_u128<E>(self, _: u128) -> Result<Value, E> {
        Ok(Value::Number(f64::INFINITY))
    }

    fn visit_i128<E>(self, _: i128) -> Result<Value, E> {
        Ok(Value::Number(f64::INFINITY))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element()? {
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Text>()? {
            entries.push((Marked { value: unmask(&key.value), at: key.at }, map.next_value()?));
        }
        Ok(Value::Mapping(entries))
    }
}
