//! Reads a type with serde as Go's decoder reads a struct.
//!
//! [`LenientDeserializer`] wraps a deserializer, and every deserializer inside it. The types need `#[serde(default)]` and
//! nothing else.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
    iter::empty,
    marker::PhantomData,
    ops::Range,
};

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, Error, IgnoredAny, IntoDeserializer, MapAccess, SeqAccess,
        Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};

/// The types that Diego does not have. They reject unknown fields, so that a misspelled `read_only` is not
/// silently ignored.
const STRICT: [&str; 4] = ["Container", "Network", "Mount", "File"];

/// Reads the first value of a string.
///
/// If an object has a field twice, the last one counts, but serde accepts only one. So the first pass
/// checks the later ones and records which fields they replace, and a second pass skips those.
pub(super) fn read<T: DeserializeOwned>(text: &str) -> Result<T, serde_json::Error> {
    let shared = SharedState::default();
    let parse_pass = || {
        T::deserialize(LenientDeserializer {
            json: &mut serde_json::Deserializer::from_str(text),
            shared: &shared,
        })
    };
    let value = parse_pass()?;
    if shared.replaced.borrow().is_empty() {
        return Ok(value);
    }
    shared.field_count.set(0);
    parse_pass()
}

/// The state that all deserializers of one text share.
#[derive(Default)]
struct SharedState {
    /// The number of known fields read so far, which numbers the next one.
    field_count: Cell<usize>,
    /// The fields that a later one replaces: from the number of each to the first number after its content.
    replaced: RefCell<BTreeMap<usize, usize>>,
    /// Set when a `null` is read as an object.
    saw_null_object: Cell<bool>,
}

struct LenientDeserializer<'a, D> {
    json: D,
    shared: &'a SharedState,
}

/// `null` is the zero value of every type.
macro_rules! zero_for_null {
    ($($method:ident: $visit:ident($zero:expr);)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            struct OrZero<V>(V);

            impl<'de, V: Visitor<'de>> Visitor<'de> for OrZero<V> {
                type Value = V::Value;

                fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    self.0.expecting(f)
                }

                fn visit_none<E: Error>(self) -> Result<V::Value, E> {
                    self.0.$visit($zero)
                }

                fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<V::Value, D::Error> {
                    json.$method(self.0)
                }
            }

            self.json.deserialize_option(OrZero(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for LenientDeserializer<'_, D> {
    type Error = D::Error;

    // serde's integers refuse fractions, exponents and numbers beyond their width, as Go does. The content of
    // a map is read as it is, because the caller chooses its names.
    zero_for_null! {
        deserialize_bool: visit_bool(false);
        deserialize_i8: visit_i64(0);
        deserialize_i16: visit_i64(0);
        deserialize_i32: visit_i64(0);
        deserialize_i64: visit_i64(0);
        deserialize_u8: visit_u64(0);
        deserialize_u16: visit_u64(0);
        deserialize_u32: visit_u64(0);
        deserialize_u64: visit_u64(0);
        deserialize_str: visit_str("");
        deserialize_string: visit_str("");
        deserialize_map: visit_map(MapDeserializer::new(empty::<((), ())>()));
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.json.deserialize_option(Optional { visitor, shared: self.shared })
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.json.deserialize_any(List { visitor, shared: self.shared })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.json.deserialize_any(Object {
            fields,
            is_strict: STRICT.contains(&name),
            visitor,
            shared: self.shared,
        })
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.json.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        i128 u128 f32 f64 char bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct enum identifier
        ignored_any
    }
}

/// Reads a value through a [`LenientDeserializer`] deserializer.
struct Seed<'a, S> {
    seed: S,
    shared: &'a SharedState,
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Seed<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<S::Value, D::Error> {
        self.seed.deserialize(LenientDeserializer { json, shared: self.shared })
    }
}

struct Optional<'a, V> {
    visitor: V,
    shared: &'a SharedState,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Optional<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<V::Value, D::Error> {
        self.visitor.visit_some(LenientDeserializer { json, shared: self.shared })
    }
}

struct List<'a, V> {
    visitor: V,
    shared: &'a SharedState,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for List<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_seq(SeqDeserializer::new(empty::<()>()))
    }

    fn visit_seq<S: SeqAccess<'de>>(self, items: S) -> Result<V::Value, S::Error> {
        self.visitor.visit_seq(Items { items, shared: self.shared })
    }
}

struct Items<'a, S> {
    items: S,
    shared: &'a SharedState,
}

impl<'de, S: SeqAccess<'de>> SeqAccess<'de> for Items<'_, S> {
    type Error = S::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, S::Error> {
        self.items.next_element_seed(Seed { seed, shared: self.shared })
    }
}

struct Object<'a, V> {
    fields: &'static [&'static str],
    is_strict: bool,
    visitor: V,
    shared: &'a SharedState,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Object<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.shared.saw_null_object.set(true);
        self.visitor.visit_map(MapDeserializer::new(empty::<((), ())>()))
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<V::Value, M::Error> {
        let Self { fields, is_strict, visitor, shared } = self;
        // The field that contains an inner object was counted before its content.
        let is_inner = shared.field_count.get() > 0;
        // `next_key_seed` sets `field` and `number` before they are read.
        visitor.visit_map(FieldReader {
            map,
            is_inner,
            is_strict,
            fields,
            shared,
            last_seen: BTreeMap::new(),
            field: 0,
            number: 0,
        })
    }
}

/// The fields of an object. Names match in any case, and unknown ones are skipped.
struct FieldReader<'a, 'de, M: MapAccess<'de>> {
    map: M,
    /// Whether another object contains this one.
    is_inner: bool,
    /// Whether an unknown name is an error.
    is_strict: bool,
    fields: &'static [&'static str],
    shared: &'a SharedState,
    /// The last occurrence of each field so far, by its index in `fields`.
    last_seen: BTreeMap<usize, Occurrence<'a, 'de, M>>,
    /// The index of the current field in `fields`.
    field: usize,
    /// The position of the current field among all known fields of the input.
    number: usize,
}

struct Occurrence<'a, 'de, M: MapAccess<'de>> {
    /// The numbers of the field and of all that is inside it.
    numbers: Range<usize>,
    /// Reads one more value of the field's type.
    check: fn(&mut FieldReader<'a, 'de, M>) -> Result<(), M::Error>,
}

impl<'de, M: MapAccess<'de>> FieldReader<'_, 'de, M> {
    /// Reads the value of the current field.
    fn value<T: Deserialize<'de>>(&mut self) -> Result<T, M::Error> {
        self.shared.saw_null_object.set(false);
        let value = self.map.next_value_seed(Seed { seed: PhantomData::<T>, shared: self.shared })?;
        // Diego crashed on a null in a list of an inner object, such as the `env` of an action. In the outer
        // object, the validation reports the zero value.
        if self.is_inner && self.shared.saw_null_object.get() {
            return Err(M::Error::custom(format!("Invalid field: {}", self.fields[self.field])));
        }
        Ok(value)
    }

    /// The numbers of the current field and of all fields that were read inside it.
    fn numbers(&self) -> Range<usize> {
        self.number..self.shared.field_count.get()
    }
}

impl<'de, M: MapAccess<'de>> MapAccess<'de> for FieldReader<'_, 'de, M> {
    type Error = M::Error;

    /// Returns the next known field, whose name may be in any case. serde rejects a repeated field, so the first pass
    /// only checks a repetition and records the earlier field as replaced. The second pass skips replaced fields.
    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, M::Error> {
        while let Some(name) = self.map.next_key::<String>()? {
            let Some(field) = self.fields.iter().position(|field| field.eq_ignore_ascii_case(&name)) else {
                if self.is_strict {
                    return Err(M::Error::unknown_field(&name, self.fields));
                }
                self.map.next_value::<IgnoredAny>()?;
                continue;
            };

            // Known fields are numbered in input order, which identifies them in both passes.
            self.field = field;
            self.number = self.shared.field_count.get();
            // The second pass skips a replaced field, and the numbers of its content.
            let skip_to = self.shared.replaced.borrow().get(&self.number).copied();
            self.shared.field_count.set(skip_to.unwrap_or(self.number + 1));
            if skip_to.is_some() {
                self.map.next_value::<IgnoredAny>()?;
                continue;
            }

            let Some(Occurrence { numbers, check }) = self.last_seen.remove(&field) else {
                return seed.deserialize(self.fields[field].into_deserializer()).map(Some);
            };
            // The field is repeated: check this value, and note that it replaces the earlier one.
            check(self)?;
            self.shared.replaced.borrow_mut().insert(numbers.start, numbers.end);
            self.last_seen.insert(field, Occurrence { numbers: self.numbers(), check });
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, M::Error> {
        self.map.next_value_seed(Seed { seed, shared: self.shared })
    }

    /// Reads the value of a field, and stores a function that can read another value of the same type in case the field
    /// is repeated. serde's derived code calls this method rather than `next_value_seed`, whose seed could be used only
    /// once.
    fn next_value<T: Deserialize<'de>>(&mut self) -> Result<T, M::Error> {
        let value = self.value()?;
        let check = |reader: &mut Self| reader.value::<T>().map(drop);
        self.last_seen.insert(self.field, Occurrence { numbers: self.numbers(), check });
        Ok(value)
    }
}
