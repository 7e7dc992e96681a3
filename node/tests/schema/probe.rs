//! A serde deserializer that finds out what a type expects at one path.
//!
//! It follows the path into the type, notes the first thing that is asked of it there, and fails. So the type never
//! validates a value, except for those that precede the path in a tuple or a map. These get small sample values.
//!
//! The crate `serde-reflection` does the same by building whole values. It tells types apart only by their short names,
//! and has to be given each enum, also private ones.

use std::{any::type_name, cell::Cell, ops::Range};

use capstan_model::machine::schema::Scalar;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor, value::Error,
};

/// What a type expects. Each step of a path is the number of a part, a field or a variant.
pub(super) enum Expectation {
    Scalar(Scalar),
    Option,
    List,
    Map,
    Tuple(usize),
    Struct {
        name: String,
        fields: &'static [&'static str],
    },
    /// An enum that decodes its numbers itself names no variants.
    Enum {
        name: String,
        variants: &'static [&'static str],
    },
}

/// The function [`expected`] for one type.
pub(super) type ProbeFn = fn(&[usize], bool) -> Option<Expectation>;

/// What `T` expects at a path, in the tagged or in the positional encoding; `None` if it reads nothing there.
pub(super) fn expected<T: DeserializeOwned>(path: &[usize], is_tagged: bool) -> Option<Expectation> {
    let found = Cell::new(None);
    drop(T::deserialize(Probe { path: Some(path), is_tagged, found: &found }));
    found.take()
}

#[derive(Clone, Copy)]
struct Probe<'a> {
    /// The remaining steps; `None` beside the path.
    path: Option<&'a [usize]>,
    is_tagged: bool,
    found: &'a Cell<Option<Expectation>>,
}

impl<'a> Probe<'a> {
    /// Stops at the end of the path. Otherwise returns its next step, or `None` beside it.
    fn step(self, expected: Expectation) -> Result<Option<usize>, Error> {
        if self.path.is_some_and(<[usize]>::is_empty) {
            self.found.set(Some(expected));
            return Err(Error::custom("the path ends here"));
        }
        Ok(self.path.map(|path| path[0]))
    }

    fn part(self, number: usize) -> Self {
        Self { path: self.path.and_then(|path| path.strip_prefix(&[number])), ..self }
    }

    fn parts(self, numbers: Range<usize>) -> Parts<'a> {
        Parts { probe: self, numbers }
    }

    fn visit_struct<'de, V: Visitor<'de>>(
        self,
        name: String,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let step = self.step(Expectation::Struct { name, fields })?;
        let numbers = step.map_or(0..fields.len(), |field| field..field + 1);
        visitor.visit_map(Fields { names: fields, parts: self.parts(numbers) })
    }
}

macro_rules! scalars {
    ($($deserialize:ident: $scalar:ident, $visit:ident($($sample:expr)?);)*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.step(Expectation::Scalar(Scalar::$scalar))?;
            visitor.$visit($($sample)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    // The string is a valid name, id, duration and JSON value.
    scalars! {
        deserialize_unit: Unit, visit_unit();
        deserialize_bool: Bool, visit_bool(false);
        deserialize_u8: U8, visit_u8(1);
        deserialize_u16: U16, visit_u16(1);
        deserialize_u32: U32, visit_u32(1);
        deserialize_u64: U64, visit_u64(1);
        deserialize_u128: U128, visit_u128(1);
        deserialize_i32: I32, visit_i32(1);
        deserialize_i64: I64, visit_i64(1);
        deserialize_f64: F64, visit_f64(1.0);
        deserialize_str: String, visit_str("0");
        deserialize_string: String, visit_str("0");
        deserialize_bytes: Bytes, visit_bytes(&[]);
        deserialize_byte_buf: Bytes, visit_bytes(&[]);
    }

    serde::forward_to_deserialize_any! { i8 i16 i128 f32 char identifier ignored_any }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        panic!("the schema has no shape for {}", type_name::<V::Value>())
    }

    /// Added fields on the way to the end of the path are always read.
    fn is_human_readable(&self) -> bool {
        self.is_tagged || self.path != Some(&[])
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.step(Expectation::Option)? {
            Some(step) => visitor.visit_some(self.part(step)),
            None => visitor.visit_none(),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let len = self.step(Expectation::List)?.map_or(0, |_| 1);
        visitor.visit_seq(self.parts(0..len))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let len = self.step(Expectation::Map)?.map_or(0, |_| 2);
        visitor.visit_map(self.parts(0..len))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.step(if len == usize::MAX {
            Expectation::Scalar(Scalar::Rest)
        } else {
            Expectation::Tuple(len)
        })?;
        visitor.visit_seq(self.parts(0..len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // The visitor of a `Range` returns a tuple.
        let value = type_name::<V::Value>();
        let name = if value.starts_with('(') { format!("{name}{value}") } else { value.to_owned() };
        self.visit_struct(name, fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let name = type_name::<V::Value>().to_owned();
        let number = self.step(Expectation::Enum { name, variants })?.unwrap_or(0);
        let name = variants.get(number).copied().unwrap_or_default();
        visitor.visit_enum(Variant { probe: self.part(number), number, name })
    }
}

/// The items of a list or a tuple, or the key and the value of a map.
struct Parts<'a> {
    probe: Probe<'a>,
    numbers: Range<usize>,
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.numbers.next().map(|number| seed.deserialize(self.probe.part(number))).transpose()
    }
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.next_element_seed(seed).map(Option::unwrap)
    }
}

struct Fields<'a> {
    names: &'static [&'static str],
    parts: Parts<'a>,
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let name = self.names[self.parts.numbers.clone()].first();
        name.map(|name| seed.deserialize(name.into_deserializer())).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.parts.next_value_seed(seed)
    }
}

struct Variant<'a> {
    probe: Probe<'a>,
    number: usize,
    name: &'static str,
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let number = u32::try_from(self.number).unwrap();
        Ok((seed.deserialize(number.into_deserializer())?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.probe.step(Expectation::Scalar(Scalar::Unit)).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.probe)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.probe.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.probe.visit_struct(format!("{}.{}", type_name::<V::Value>(), self.name), fields, visitor)
    }
}
