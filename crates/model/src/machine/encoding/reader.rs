//! Reads the MessagePack that `rmp_serde` writes for a tagged value.
//!
//! The deserializer of `rmp_serde` accepts any kind of value for any type, so it generates code for each
//! pair. That would be 40 % of this crate's code, and of its compile time. This one reads only the kind that
//! a type asks for.

use rmp::{Marker, decode};
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

use super::DecodeError;

/// The deepest nesting of lists and maps. Deeper input would overflow the stack.
const DEPTH_MAX: usize = 512;

type Result<T> = std::result::Result<T, DecodeError>;

/// A serde deserializer for the MessagePack that `rmp_serde` writes for a stored value.
pub(super) struct Reader<'de> {
    rest: &'de [u8],
    depth: usize,
}

impl de::Error for DecodeError {
    fn custom<T: std::fmt::Display>(cause: T) -> Self {
        Self::of(cause)
    }
}

impl<'de> Reader<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, depth: 0 }
    }

    fn peek(&self) -> Option<Marker> {
        self.rest.first().copied().map(Marker::from_u8)
    }

    /// Reads a value without parts.
    fn scalar<T: Deserialize<'de>>(&mut self) -> Result<T> {
        let mut deserializer = rmp_serde::Deserializer::new(&mut self.rest);
        // This also skips unknown fields, which may be nested, so limit the depth.
        deserializer.set_max_depth(DEPTH_MAX / 2);
        T::deserialize(&mut deserializer).map_err(DecodeError::of)
    }

    fn take(&mut self, len: u32) -> Result<&'de [u8]> {
        self.rest.split_off(..len as usize).ok_or_else(|| DecodeError::of("the value ends early"))
    }

    fn bytes(&mut self) -> Result<&'de [u8]> {
        let len = decode::read_bin_len(&mut self.rest).map_err(DecodeError::of)?;
        self.take(len)
    }

    fn string(&mut self) -> Result<&'de str> {
        let len = decode::read_str_len(&mut self.rest).map_err(DecodeError::of)?;
        str::from_utf8(self.take(len)?).map_err(DecodeError::of)
    }

    /// Reads the header of a list or a map, and goes one nesting level deeper. [`Elements::leave`] returns from it.
    fn enter(&mut self, is_map: bool) -> Result<Elements<'_, 'de>> {
        let len = if is_map {
            decode::read_map_len(&mut self.rest)
        } else {
            decode::read_array_len(&mut self.rest)
        };
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(DecodeError::of("the value is nested too deeply"));
        }
        Ok(Elements { left: len.map_err(DecodeError::of)?, reader: self })
    }
}

macro_rules! scalars {
    ($($deserialize:ident $visit:ident),*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.scalar()?)
        }
    )*};
}

macro_rules! same_as {
    ($($deserialize:ident($($ignored:ty),*) => $other:ident),*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, $(_: $ignored,)* visitor: V) -> Result<V::Value> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = DecodeError;

    scalars! {
        deserialize_bool visit_bool, deserialize_char visit_char, deserialize_f32 visit_f32,
        deserialize_f64 visit_f64, deserialize_i8 visit_i8, deserialize_i16 visit_i16, deserialize_i32 visit_i32,
        deserialize_i64 visit_i64, deserialize_i128 visit_i128, deserialize_u8 visit_u8,
        deserialize_u16 visit_u16, deserialize_u32 visit_u32, deserialize_u64 visit_u64,
        deserialize_u128 visit_u128
    }

    same_as! {
        deserialize_string() => deserialize_str,
        deserialize_identifier() => deserialize_str,
        deserialize_byte_buf() => deserialize_bytes,
        deserialize_unit() => deserialize_ignored_any,
        deserialize_unit_struct(&'static str) => deserialize_ignored_any,
        deserialize_tuple(usize) => deserialize_seq,
        deserialize_tuple_struct(&'static str, usize) => deserialize_seq,
        deserialize_struct(&'static str, &'static [&'static str]) => deserialize_map
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::of("a stored type must name the kind of its value"))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.scalar::<IgnoredAny>()?;
        visitor.visit_unit()
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.string()?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_bytes(self.bytes()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.peek() != Some(Marker::Null) {
            return visitor.visit_some(self);
        }
        self.take(1)?;
        visitor.visit_none()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_map = false;
        let mut elements = self.enter(is_map)?;
        let value = visitor.visit_seq(&mut elements)?;
        elements.leave().map(|()| value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_map = true;
        let mut elements = self.enter(is_map)?;
        let value = visitor.visit_map(&mut elements)?;
        elements.leave().map(|()| value)
    }

    /// A variant without content is its name. Any other is a map from its name to its content.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let has_content = self.peek() == Some(Marker::FixMap(1));
        if has_content {
            let is_map = true;
            self.enter(is_map)?;
        }
        let value = visitor.visit_enum(Variant { reader: self, has_content })?;
        // Leave the map that was entered above.
        self.depth -= usize::from(has_content);
        Ok(value)
    }
}

/// The unread part of a list or a map.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: u32,
}

impl Elements<'_, '_> {
    fn leave(self) -> Result<()> {
        self.reader.depth -= 1;
        if self.left == 0 { Ok(()) } else { Err(DecodeError::of("a list has too many elements")) }
    }
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    /// Returns the reader for the content of the variant. Fails if the variant has content that is not expected, or
    /// lacks content that is.
    fn with_content(self, is_expected: bool) -> Result<&'a mut Reader<'de>> {
        if self.has_content != is_expected {
            return Err(DecodeError::of("a variant has another form"));
        }
        Ok(self.reader)
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(self.reader.string()?.into_deserializer())?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        self.with_content(false).map(drop)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.with_content(true)?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.with_content(true)?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        self.with_content(true)?.deserialize_map(visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, net::IpAddr, time::Duration};

    use bytes::Bytes;
    use serde::Serialize;

    use crate::machine::encoding::{decode, tagged};

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    enum Kind {
        Unit,
        Newtype(Box<Kind>),
        Tuple(i64, u128, [u8; 2], char, f64, ()),
        Struct { map: BTreeMap<(u8, bool), Option<String>>, bytes: Bytes, ip: IpAddr, time: Duration },
    }

    #[test]
    fn every_kind_of_value_is_read_as_it_was_written_and_no_part_of_it_is() {
        let map = BTreeMap::from([((1, true), None), ((200, false), Some("é".repeat(40)))]);
        let value = vec![
            Kind::Newtype(Box::new(Kind::Unit)),
            Kind::Tuple(i64::MIN, u128::MAX, [0, 255], 'é', 0.5, ()),
            Kind::Struct { map, bytes: "\0".into(), ip: [10, 0, 0, 1].into(), time: Duration::MAX },
        ];
        let bytes = tagged(&value);
        assert_eq!(decode(&bytes), Ok(value));
        for len in 1..bytes.len() {
            assert!(decode::<Vec<Kind>>(&bytes[..len]).is_err(), "{len}");
        }
        assert!(decode::<(u8, u8)>(&tagged(&[1, 2, 3])).is_err());
    }

    #[test]
    fn deep_nesting_is_an_error() {
        let bytes = [&[crate::machine::encoding::TAGGED][..], &b"\x81\xa7Newtype".repeat(100_000)].concat();
        assert_eq!(decode::<Kind>(&bytes).unwrap_err().to_string(), "the value is nested too deeply");
    }
}
