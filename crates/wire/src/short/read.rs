//! Reads the short fields that have two types.

use std::{borrow::Cow, collections::BTreeSet, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor, value::SeqAccessDeserializer},
};
use serde_json::value::RawValue;

use super::{CommandLine, EnvMap};
use crate::EnvironmentVariable;

/// Replaces an `env` that is a map by an empty list, padded with spaces, so that the long form can parse the JSON
/// object and errors keep their lines and columns. Returns any other text as it is.
pub fn without_env_map(object: &[u8]) -> Cow<'_, [u8]> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        env: &'a RawValue,
    }

    let env = serde_json::from_slice::<Fields<'_>>(object).map(|fields| fields.env.get());
    let Some(map) = env.ok().filter(|env| env.starts_with('{')) else { return Cow::Borrowed(object) };
    // `map` borrows from `object`, so the difference of the pointers is its offset.
    let start = map.as_ptr().addr() - object.as_ptr().addr();
    let mut object = object.to_vec();
    if let [first, inner @ .., last] = &mut object[start..start + map.len()] {
        *first = b'[';
        *last = b']';
        for byte in inner.iter_mut().filter(|byte| **byte != b'\n') {
            *byte = b' ';
        }
    }
    Cow::Owned(object)
}

impl<'de> Deserialize<'de> for CommandLine {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(CommandLineVisitor)
    }
}

struct CommandLineVisitor;

impl<'de> Visitor<'de> for CommandLineVisitor {
    type Value = CommandLine;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a list of strings")
    }

    fn visit_str<E>(self, script: &str) -> Result<CommandLine, E> {
        Ok(CommandLine::Shell(script.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, words: A) -> Result<CommandLine, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(words)).map(CommandLine::Program)
    }

    /// Diego's action of the same name is a map.
    fn visit_map<A: MapAccess<'de>>(self, _: A) -> Result<CommandLine, A::Error> {
        Err(A::Error::custom("run must be a string or a list; path and args belong under action.run"))
    }
}

impl<'de> Deserialize<'de> for EnvMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(EnvMapVisitor)
    }
}

struct EnvMapVisitor;

impl<'de> Visitor<'de> for EnvMapVisitor {
    type Value = EnvMap;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map such as {NAME: value}")
    }

    fn visit_unit<E>(self) -> Result<EnvMap, E> {
        Ok(EnvMap::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<EnvMap, A::Error> {
        IgnoredAny.visit_seq(list).map(|_| EnvMap::default())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<EnvMap, A::Error> {
        let mut variables = Vec::new();
        let mut names = BTreeSet::new();
        while let Some((name, Scalar(value))) = map.next_entry::<String, Scalar>()? {
            if !names.insert(name.clone()) {
                return Err(A::Error::custom("env has the same name twice; remove one of them"));
            }
            variables.push(EnvironmentVariable { name, value });
        }
        Ok(EnvMap(variables))
    }
}

/// A string, or a number or boolean as it is written: `1.10` stays `1.10`.
struct Scalar(String);

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        let text = raw.get();
        match text.as_bytes() {
            [b'"', ..] => serde_json::from_str(text).map(Self).map_err(D::Error::custom),
            b"null" => Err(D::Error::custom("a variable of env has no value; an empty one is \"\"")),
            [b'[' | b'{', ..] => {
                Err(D::Error::custom("a variable of env must be a string; put it in quotes"))
            }
            _ => Ok(Self(text.to_owned())),
        }
    }
}

#[cfg(feature = "schemas")]
impl schemars::JsonSchema for EnvMap {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Env".into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({"anyOf": [
            {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}},
            generator.subschema_for::<Vec<EnvironmentVariable>>(),
        ]})
    }
}
