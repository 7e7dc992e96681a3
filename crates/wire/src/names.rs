//! The names of the fields of a type, so that readers can refuse others.

use serde::{
    Deserializer,
    de::{DeserializeOwned, Error as _, Visitor, value::Error},
    forward_to_deserialize_any,
};

/// Returns the names of the fields that the struct `T` deserializes, or an empty list if `T` is not a struct.
pub fn member_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &'static [&'static str] = &[];
    // This deserializer has no value, so it always ends with an error.
    let _ = T::deserialize(Names(&mut names));
    names
}

/// Keeps the names that a struct asks for.
struct Names<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for Names<'_> {
    type Error = Error;

    /// Records the field names that the struct asks for, and then aborts the deserialization.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.0 = names;
        Err(Error::custom("there is no value"))
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no value"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DesiredLrpCreate, Health};

    #[test]
    fn a_struct_names_its_members_as_json_has_them() {
        assert_eq!(
            member_names::<Health>(),
            ["http", "port", "tcp", "command", "every", "timeout", "retries"]
        );
        assert!(member_names::<DesiredLrpCreate>().contains(&"start_timeout"));
        assert!(member_names::<Vec<Health>>().is_empty());
    }
}
