//! Finds the newest field or variant in an encoded value. It reads the bytes with the schema alone, without Rust types.

use rmp::{Marker, decode};
use serde::{Deserialize, de::IgnoredAny};

use super::{Element, Root, Scalar, Schema, Shape, TypeDefinition};
use crate::machine::{encoding, versions};

/// The cluster version that a value needs, and a part of it that needs this version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{owner}.{element} needs cluster version {version}")]
pub struct Requirement<'a> {
    pub version: u32,
    /// The name of the type.
    pub owner: &'a str,
    /// The name of its field or variant.
    pub element: &'a str,
}

/// Bytes that the schema does not describe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SchemaMismatch {
    #[error("the schema lacks {0}")]
    Unknown(String),
    #[error("the bytes have another shape than the schema says")]
    OtherShape,
}

type Result<T> = std::result::Result<T, SchemaMismatch>;

impl Schema {
    /// The cluster version that an encoded value needs.
    ///
    /// # Errors
    /// The schema does not describe the bytes.
    pub fn requirement(&self, root: Root, bytes: &[u8]) -> Result<Requirement<'_>> {
        let name = root.to_string();
        let element = self.roots.get(&name).ok_or(SchemaMismatch::Unknown(name))?;
        let newest = Requirement { version: element.since, owner: "roots", element: &element.name };
        let mut walk = Walk { schema: self, rest: bytes, newest };
        // The payload of an RPC is always positional, so its first byte does not tell the encoding.
        let is_call = matches!(root, Root::CallRequest(_) | Root::CallReply(_));
        if encoding::is_tagged(bytes) && !is_call {
            // Skip the byte that marks the tagged encoding.
            walk.take(1)?;
            walk.require(Requirement { version: versions::V4, owner: "encoding", element: "tagged" });
            walk.skip_tagged(&element.shape)?;
        } else {
            walk.skip_positional(&element.shape)?;
        }
        if walk.rest.is_empty() { Ok(walk.newest) } else { Err(SchemaMismatch::OtherShape) }
    }
}

/// One pass over an encoded value.
struct Walk<'a, 'b> {
    schema: &'a Schema,
    rest: &'b [u8],
    newest: Requirement<'a>,
}

impl<'a, 'b> Walk<'a, 'b> {
    fn require(&mut self, requirement: Requirement<'a>) {
        if requirement.version > self.newest.version {
            self.newest = requirement;
        }
    }

    /// Notes that the value has a field or a variant, and returns the shape of its content.
    fn enter(&mut self, owner: &'a str, element: &'a Element) -> &'a Shape {
        self.require(Requirement { version: element.since, owner, element: &element.name });
        &element.shape
    }

    fn definition(&self, name: &str) -> Result<&'a TypeDefinition> {
        self.schema.types.get(name).ok_or_else(|| SchemaMismatch::Unknown(name.to_owned()))
    }

    fn take(&mut self, len: usize) -> Result<&'b [u8]> {
        self.rest.split_off(..len).ok_or(SchemaMismatch::OtherShape)
    }

    /// Skips a value in postcard's encoding.
    fn skip_positional(&mut self, shape: &'a Shape) -> Result<()> {
        match shape {
            Shape::Scalar(scalar) => self.skip_positional_scalar(*scalar),
            // An option is encoded like a list of at most one item.
            Shape::Option(item) | Shape::List(item) => {
                (0..self.varint()?).try_for_each(|_| self.skip_positional(item))
            }
            Shape::Array(len, item) => (0..*len).try_for_each(|_| self.skip_positional(item)),
            Shape::Tuple(items) => items.iter().try_for_each(|item| self.skip_positional(item)),
            Shape::Map(key, value) => (0..self.varint()?).try_for_each(|_| {
                self.skip_positional(key)?;
                self.skip_positional(value)
            }),
            Shape::Named(name) => self.skip_positional_type(name),
        }
    }

    /// Skips a struct or an enum in postcard's encoding, which lacks the added fields of a struct.
    fn skip_positional_type(&mut self, name: &'a str) -> Result<()> {
        let definition = self.definition(name)?;
        if definition.is_enum {
            let number = self.varint()?;
            let unknown = || SchemaMismatch::Unknown(format!("variant {number} of {name}"));
            let content = self.enter(name, definition.elements.get(number).ok_or_else(unknown)?);
            return self.skip_positional(content);
        }
        for field in definition.elements.iter().filter(|field| !field.is_added) {
            let content = self.enter(name, field);
            self.skip_positional(content)?;
        }
        Ok(())
    }

    fn skip_positional_scalar(&mut self, scalar: Scalar) -> Result<()> {
        let len = match scalar {
            Scalar::Unit => 0,
            Scalar::Bool | Scalar::U8 => 1,
            Scalar::F64 => 8,
            // The last byte of a varint lacks the highest bit.
            Scalar::U16 | Scalar::U32 | Scalar::U64 | Scalar::U128 | Scalar::I32 | Scalar::I64 => {
                1 + self.rest.iter().take_while(|byte| **byte >= 0x80).count()
            }
            Scalar::String | Scalar::Bytes => self.varint()?,
            Scalar::Rest => self.rest.len(),
        };
        self.take(len).map(drop)
    }

    fn varint(&mut self) -> Result<usize> {
        let (number, rest) = postcard::take_from_bytes(self.rest).map_err(other_shape)?;
        self.rest = rest;
        Ok(number)
    }

    /// Skips a value in MessagePack.
    fn skip_tagged(&mut self, shape: &'a Shape) -> Result<()> {
        match shape {
            Shape::Scalar(_) => {
                let mut deserializer = rmp_serde::Deserializer::new(&mut self.rest);
                IgnoredAny::deserialize(&mut deserializer).map(drop).map_err(other_shape)
            }
            Shape::Option(_) if self.peek_marker() == Some(Marker::Null) => self.take(1).map(drop),
            Shape::Option(content) => self.skip_tagged(content),
            Shape::List(item) | Shape::Array(_, item) => {
                (0..self.array_len()?).try_for_each(|_| self.skip_tagged(item))
            }
            Shape::Tuple(items) => {
                self.array_len()?;
                items.iter().try_for_each(|item| self.skip_tagged(item))
            }
            Shape::Map(key, value) => (0..self.map_len()?).try_for_each(|_| {
                self.skip_tagged(key)?;
                self.skip_tagged(value)
            }),
            Shape::Named(name) => self.skip_tagged_type(name),
        }
    }

    /// Skips a struct or an enum in MessagePack. A unit variant is encoded as its name. A struct, or any other variant,
    /// is a map from names to contents.
    fn skip_tagged_type(&mut self, name: &'a str) -> Result<()> {
        let definition = self.definition(name)?;
        let is_unit_variant = definition.is_enum && self.peek_marker() != Some(Marker::FixMap(1));
        if is_unit_variant {
            return self.enter_by_name(name, definition).map(drop);
        }
        for _ in 0..self.map_len()? {
            let content = self.enter_by_name(name, definition)?;
            self.skip_tagged(content)?;
        }
        Ok(())
    }

    /// Reads the name of a field or a variant, notes the version that it needs, and returns the shape of its content.
    fn enter_by_name(&mut self, owner: &'a str, definition: &'a TypeDefinition) -> Result<&'a Shape> {
        let (name, rest) = decode::read_str_from_slice(self.rest).map_err(other_shape)?;
        self.rest = rest;
        let element = definition.elements.iter().find(|element| element.name == name);
        let element = element.ok_or_else(|| SchemaMismatch::Unknown(format!("{owner}.{name}")))?;
        Ok(self.enter(owner, element))
    }

    fn peek_marker(&self) -> Option<Marker> {
        self.rest.first().copied().map(Marker::from_u8)
    }

    fn array_len(&mut self) -> Result<u32> {
        decode::read_array_len(&mut self.rest).map_err(other_shape)
    }

    fn map_len(&mut self) -> Result<u32> {
        decode::read_map_len(&mut self.rest).map_err(other_shape)
    }
}

fn other_shape<E>(_: E) -> SchemaMismatch {
    SchemaMismatch::OtherShape
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;

    use super::*;
    use crate::machine::encoding::added;

    const SCHEMA: &str = "roots
  1 Command: Order

enum Order
  1 Place: tuple 2 u128 map string list option Item
  2 Cancel: unit
  3 Nest: Order

struct Item
  1 id: array 4 u8
  5 note?: string
  6 then?: option Order
";

    #[derive(PartialEq, Serialize)]
    enum Order {
        Place(u128, BTreeMap<&'static str, Vec<Option<Item>>>),
        Cancel,
        Nest(Box<Order>),
        Unlisted,
    }

    #[derive(Default, PartialEq, Serialize)]
    struct Item {
        id: [u8; 4],
        #[serde(skip_serializing_if = "added::is_unset", with = "added")]
        note: String,
        #[serde(skip_serializing_if = "added::is_unset", with = "added")]
        then: Option<Box<Order>>,
        #[serde(skip_serializing_if = "added::is_unset", with = "added")]
        is_unlisted: bool,
    }

    fn place(item: Item) -> Order {
        Order::Place(u128::MAX, [("a", vec![None, Some(Item { id: [200; 4], ..item })])].into())
    }

    fn place_and_then(order: Order) -> Order {
        place(Item { then: Some(Box::new(order)), ..Item::default() })
    }

    fn requirement(bytes: &[u8]) -> String {
        let schema: Schema = SCHEMA.parse().unwrap();
        schema.requirement(Root::Command, bytes).map_or_else(|error| error.to_string(), |it| it.to_string())
    }

    #[test]
    fn a_value_needs_the_version_of_its_newest_part_in_both_encodings() {
        let cases = [
            (place(Item::default()), "roots.Command needs cluster version 1"),
            (Order::Cancel, "Order.Cancel needs cluster version 2"),
            (Order::Nest(Box::new(Order::Cancel)), "Order.Nest needs cluster version 3"),
            (place(Item { note: "x".into(), ..Item::default() }), "Item.note needs cluster version 5"),
            (place_and_then(Order::Cancel), "Item.then needs cluster version 6"),
            (Order::Unlisted, "the schema lacks variant 3 of Order"),
            (place_and_then(Order::Unlisted), "the schema lacks Order.Unlisted"),
            (place(Item { is_unlisted: true, ..Item::default() }), "the schema lacks Item.is_unlisted"),
        ];
        for (order, expected) in cases {
            assert_eq!(requirement(&encoding::encode(&order)), expected);
        }
    }

    #[test]
    fn a_part_of_a_value_or_more_than_a_value_has_another_shape() {
        let other_shape = SchemaMismatch::OtherShape.to_string();
        for order in [place(Item::default()), place_and_then(Order::Cancel)] {
            let bytes = encoding::encode(&order);
            for len in 0..bytes.len() {
                assert_eq!(requirement(&bytes[..len]), other_shape, "{len} bytes");
            }
            assert_eq!(requirement(&[&bytes[..], &[0]].concat()), other_shape);
        }
    }
}
