//! The two encodings of commands and rows, which let a stored type gain optional fields.
//!
//! A value is *positional* (postcard), byte for byte as the first releases wrote it, unless one of its
//! [`added`] fields is set. Then it is *tagged*: the byte [`TAGGED`], and MessagePack with the names of all
//! fields and variants. So a value has exactly one encoding, which later fields do not change, and the names
//! in a stored type are as fixed as their order. `docs/design/adr/0034-added-fields.md` has the reasons.

mod reader;

use postcard::ser_flavors::Flavor;
use serde::{Serialize, de::DeserializeOwned};

/// Begins a tagged value. A positional one begins with the number of its form, which is small.
const TAGGED: u8 = 0x7f;

/// Bytes that are not a value of the expected type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(String);

impl DecodeError {
    fn of(cause: impl ToString) -> Self {
        Self(cause.to_string())
    }
}

/// Encodes a versioned enum, such as [`crate::machine::command::StoredCommand`].
pub fn encode<V: Serialize>(value: &V) -> Vec<u8> {
    // Few values need less than this, and growing the buffer costs more than the encoding itself.
    let mut bytes = Vec::with_capacity(128);
    encode_into(&mut bytes, value);
    bytes
}

/// As [`encode`], but replaces the content of a buffer.
pub(crate) fn encode_into<V: Serialize>(buffer: &mut Vec<u8>, value: &V) {
    buffer.clear();
    // The positional encoding fails if an added field is set.
    if postcard::serialize_with_flavor(value, VecAppender(&mut *buffer)).is_err() {
        *buffer = tagged(value);
    }
}

/// `to_extend` would call a function for each byte of a string, and `to_io` would call `memcpy` for a single byte.
struct VecAppender<'a>(&'a mut Vec<u8>);

impl Flavor for VecAppender<'_> {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[cold]
fn tagged<V: Serialize>(value: &V) -> Vec<u8> {
    let mut bytes = vec![TAGGED];
    let mut serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map().with_human_readable();
    value.serialize(&mut serializer).expect("stored types are serialisable");
    bytes
}

/// Decodes a value in either encoding. `V` may lack the last fields of the stored type.
pub fn decode<V: DeserializeOwned>(bytes: &[u8]) -> Result<V, DecodeError> {
    match bytes {
        [TAGGED, rest @ ..] => V::deserialize(&mut reader::Reader::new(rest)),
        _ => postcard::from_bytes(bytes).map_err(DecodeError::of),
    }
}

/// As [`decode`], but fails on a tagged field that `V` does not have, instead of dropping it.
pub fn decode_whole<V: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<V, DecodeError> {
    let value = decode(bytes)?;
    if is_tagged(bytes) && encode(&value) != bytes {
        return Err(DecodeError::of("it has a field that this version of Capstan does not know"));
    }
    Ok(value)
}

pub(crate) fn is_tagged(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TAGGED)
}

/// A field that a stored struct gained after its release. It is unset while it has its default value.
///
/// ```
/// use capstan_model::machine::encoding::{self, added};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// enum Row {
///     V1 {
///         name: String,
///         #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
///         labels: Vec<String>,
///     },
/// }
///
/// assert_eq!(encoding::encode(&Row::V1 { name: "a".into(), labels: vec![] }), [0, 1, b'a']);
/// ```
///
/// serde tells a field only whether the format is "human-readable". The tagged encoding says yes.
pub mod added {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::Error};

    pub fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
        *value == T::default()
    }

    /// Serializes an added field. Fails in the positional encoding, which is not human-readable, so that the encoder
    /// falls back to the tagged one. An unset field must be skipped, and is an error here.
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        if is_unset(value) {
            return Err(S::Error::custom("an added field needs `skip_serializing_if`"));
        }
        if !serializer.is_human_readable() {
            return Err(S::Error::custom("an added field has no position"));
        }
        value.serialize(serializer)
    }

    /// Deserializes an added field. Only the tagged encoding, which is human-readable, contains it. In the positional
    /// one it is unset.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if deserializer.is_human_readable() { T::deserialize(deserializer) } else { Ok(T::default()) }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Form<T> {
        V1(Vec<T>, u128),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Released {
        value: Bytes,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Next {
        value: Bytes,
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        weight: Option<u8>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Later {
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        is_pinned: bool,
        value: Bytes,
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        weight: Option<u8>,
    }

    fn form<T>(item: T) -> Form<T> {
        Form::V1(vec![item], u128::MAX)
    }

    fn next(weight: Option<u8>) -> Form<Next> {
        form(Next { value: "a".into(), weight })
    }

    fn later(is_pinned: bool, weight: Option<u8>) -> Form<Later> {
        form(Later { is_pinned, value: "a".into(), weight })
    }

    #[test]
    fn a_value_without_added_fields_keeps_its_released_bytes() {
        let released = postcard::to_stdvec(&form(Released { value: "a".into() })).unwrap();
        assert_eq!(encode(&later(false, None)), released);
        assert_eq!(decode_whole(&released), Ok(later(false, None)));
    }

    #[test]
    fn a_later_field_does_not_change_tagged_bytes() {
        let bytes = encode(&next(Some(0)));
        assert!(is_tagged(&bytes));
        assert_eq!(decode_whole(&bytes), Ok(later(false, Some(0))));
        assert_eq!(encode(&later(false, Some(0))), bytes);
    }

    #[test]
    fn an_unknown_field_is_not_dropped() {
        let bytes = encode(&later(true, Some(1)));
        assert_eq!(decode_whole(&bytes), Ok(later(true, Some(1))));
        assert!(decode_whole::<Form<Next>>(&bytes).is_err());
        assert!(postcard::from_bytes::<Form<Released>>(&bytes).is_err(), "a released binary refuses it");
    }
}
