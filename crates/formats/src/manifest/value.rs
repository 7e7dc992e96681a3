//! Reads the wire types from a manifest.
//!
//! Unlike the API, this reader refuses unknown fields. Where a string belongs, it takes a number or `yes` as
//! written in the file, as in request specs.

use std::fmt;

use capstan_model::requests::spec::did_you_mean;
use serde::{
    Deserializer,
    de::{DeserializeOwned, DeserializeSeed, Error, IntoDeserializer, MapAccess, SeqAccess, Visitor},
    forward_to_deserialize_any,
};

use super::json;
use crate::{
    text_file::ParseError,
    yaml::{Text, Tree, Value},
};

/// `others` are the fields that other types read.
///
/// # Errors
/// Names the first field that is unknown or has the wrong type.
pub fn read<T: DeserializeOwned>(tree: &Tree, others: &[&str]) -> Result<T, ParseError> {
    T::deserialize(Node { tree, path: &Path::Whole, others })
}

/// The end of a message about an unknown field.
pub fn suggestion(unknown: &str, known: &[&str]) -> String {
    let near = did_you_mean(unknown, known.iter().copied());
    if near.is_empty() { format!("; it can have {}", known.join(", ")) } else { near }
}

#[derive(Clone, Copy)]
struct Node<'a> {
    tree: &'a Tree,
    path: &'a Path<'a>,
    /// The fields of this mapping that another type reads.
    others: &'a [&'a str],
}

/// The path of a field in a manifest, shown as `action.run.args[1]`.
pub(crate) enum Path<'a> {
    Whole,
    Member(&'a Self, &'a str),
    Item(&'a Self, usize),
}

impl Path<'_> {
    /// Whether it is the one field that may be a list or a map.
    pub(crate) fn is_env(&self) -> bool {
        matches!(self, Self::Member(Self::Whole, "env"))
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole => f.write_str("the manifest"),
            Self::Member(Self::Whole, name) => f.write_str(name),
            Self::Member(parent, name) => write!(f, "{parent}.{name}"),
            Self::Item(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

impl Error for ParseError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { at: None, reason: message.to_string() }
    }
}

impl<'a> Node<'a> {
    fn type_error(self, wanted: &str) -> ParseError {
        let Self { tree, path, .. } = self;
        let reason = match &tree.value {
            Value::Null => format!("{path} has no value; it must be {wanted}"),
            _ => format!("{path} must be {wanted}, not {}", tree.describe()),
        };
        ParseError::new(tree.at, reason)
    }

    fn string(self) -> Result<&'a str, ParseError> {
        self.tree.literal().ok_or_else(|| self.type_error("a string; an empty one is \"\""))
    }

    /// Reads an integer from `least` to `most`. The error leaves out the bounds of 64-bit types.
    fn whole_number(self, least: i128, most: i128) -> Result<i128, ParseError> {
        json::whole_number(self.tree).filter(|number| (least..=most).contains(number)).ok_or_else(|| {
            let is_quoted = matches!(&self.tree.value, Value::Text(text) if text.parse::<i128>().is_ok());
            let wanted = match (least, most) {
                _ if is_quoted => "a whole number without quotes".to_owned(),
                (..0, 0x1_0000_0000..) => "a whole number".to_owned(),
                (0, 0x1_0000_0000..) => "a whole number, 0 or more".to_owned(),
                _ => format!("a whole number from {least} to {most}"),
            };
            self.type_error(&wanted)
        })
    }

    /// Returns the fields of a mapping. With `known`, it fails on a field that neither this type nor another one reads.
    fn members(self, known: Option<&[&str]>) -> Result<Members<'a>, ParseError> {
        let Value::Mapping(members) = &self.tree.value else {
            let wanted = match known {
                Some(known) => format!("a mapping with keys such as {}", known.join(", ")),
                None => "a mapping".to_owned(),
            };
            return Err(self.type_error(&wanted));
        };
        let is_known = |name: &Text| match known {
            Some(known) => known.iter().chain(self.others).any(|field| *field == name.value),
            None => true,
        };
        if let Some((name, _)) = members.iter().find(|(name, _)| !is_known(name)) {
            let own = known.unwrap_or_default();
            let known: Vec<_> =
                own.iter().chain(self.others.iter().filter(|name| !own.contains(name))).copied().collect();
            let near = suggestion(&name.value, &known);
            let reason = format!("{} has no field {}{near}", self.path, name.value);
            return Err(ParseError::new(name.at, reason));
        }
        Ok(Members { parent: self, rest: members.iter(), value: None })
    }
}

macro_rules! whole_numbers {
    ($($method:ident: $number:ident, $visit:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
            let number = self.whole_number($number::MIN.into(), $number::MAX.into())?;
            visitor.$visit($number::try_from(number).expect("its range was checked"))
        }
    )*};
}

impl<'de> Deserializer<'de> for Node<'_> {
    type Error = ParseError;

    whole_numbers! {
        deserialize_i8: i8, visit_i8;
        deserialize_i16: i16, visit_i16;
        deserialize_i32: i32, visit_i32;
        deserialize_i64: i64, visit_i64;
        deserialize_u8: u8, visit_u8;
        deserialize_u16: u16, visit_u16;
        deserialize_u32: u32, visit_u32;
        deserialize_u64: u64, visit_u64;
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        visitor.visit_bool(self.tree.flag().ok_or_else(|| self.type_error("true or false"))?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        visitor.visit_str(self.string()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        match self.tree.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        match &self.tree.value {
            Value::List(items) => visitor.visit_seq(Items { parent: self, rest: items.iter().enumerate() }),
            // `env` as a mapping is a short form that `ShortForms` reads, so it counts as an empty list here.
            Value::Mapping(_) if self.path.is_env() => {
                visitor.visit_seq(Items { parent: self, rest: [].iter().enumerate() })
            }
            _ => Err(self.type_error("a list")),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        visitor.visit_map(self.members(None)?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ParseError> {
        visitor.visit_map(self.members(Some(known))?)
    }

    /// Reads any JSON that is kept as text, such as a route, by converting the YAML value to JSON. A value in the `env`
    /// mapping always becomes a string.
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ParseError> {
        let text = match self.path {
            Path::Member(parent, _) if parent.is_env() => serde_json::Value::from(self.string()?).to_string(),
            _ => json::of(self.tree),
        };
        let mut reader = serde_json::Deserializer::from_reader(text.as_bytes());
        reader.deserialize_newtype_struct(name, visitor).map_err(ParseError::custom)
    }

    /// Visits a value by its YAML type, with every scalar as a string. Only the short fields that accept two types use
    /// this. An error without a position gets that of the value.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        let read = match self.tree.value {
            Value::Null => visitor.visit_unit(),
            Value::List(_) => self.deserialize_seq(visitor),
            Value::Mapping(_) => self.deserialize_map(visitor),
            _ if self.path.is_env() => Err(self.type_error("a mapping such as {NAME: value}")),
            _ => self.deserialize_str(visitor),
        };
        read.map_err(|wrong| ParseError { at: wrong.at.or(Some(self.tree.at)), ..wrong })
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        i128 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct enum identifier
    }
}

struct Members<'a> {
    parent: Node<'a>,
    rest: std::slice::Iter<'a, (Text, Tree)>,
    /// The field whose name was read last.
    value: Option<&'a (Text, Tree)>,
}

impl<'de> MapAccess<'de> for Members<'_> {
    type Error = ParseError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ParseError> {
        self.value = self.rest.next();
        let name = self.value.map(|(name, _)| name.value.as_str().into_deserializer());
        name.map(|name| seed.deserialize(name)).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ParseError> {
        let (name, tree) = self.value.expect("serde reads the name of a member before its value");
        let path = &Path::Member(self.parent.path, &name.value);
        seed.deserialize(Node { tree, path, others: &[] })
    }
}

struct Items<'a> {
    parent: Node<'a>,
    rest: std::iter::Enumerate<std::slice::Iter<'a, Tree>>,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = ParseError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, ParseError> {
        let Some((index, tree)) = self.rest.next() else { return Ok(None) };
        let path = &Path::Item(self.parent.path, index);
        seed.deserialize(Node { tree, path, others: &[] }).map(Some)
    }
}
