//! JSON values as text.
//!
//! The stored encoding is not self-describing, so a value of unknown type is stored as its original text.
//! That also preserves the form of numbers.

use std::{collections::BTreeMap, fmt, ops::Deref, sync::Arc};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{MapAccess, SeqAccess, Visitor},
};

/// One JSON value as text that every reader accepts: its numbers fit, its escapes name characters, and it is
/// not nested too deeply.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Arc<str>", into = "Arc<str>")]
pub struct JsonText(Arc<str>);

/// The deepest nesting of a JSON value from a user. Responses wrap such values in further levels, and common
/// parsers stop at 128.
pub const DEPTH_MAX: usize = 110;

/// The deepest nesting of arrays and objects in a JSON text.
pub fn depth(json: &str) -> usize {
    let (mut depth, mut deepest, mut in_string, mut escaped) = (0_usize, 0, false, false);
    for byte in json.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = in_string,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => depth += 1,
            b']' | b'}' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Named values: a request's args, a job's args, or a job's data.
pub type JsonMap = BTreeMap<Arc<str>, JsonText>;

/// Named values that many jobs share. An empty map has no memory of its own, so a copy of it changes no
/// reference count. Apply makes many such copies: with each job that it changes, it copies the jobs around
/// it.
///
/// Encoded like a [`JsonMap`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedMap(Option<Arc<JsonMap>>);

static EMPTY: JsonMap = JsonMap::new();

/// A text that is not one JSON value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a JSON value: {0}")]
pub struct InvalidJson(String);

impl JsonText {
    pub fn string(text: &str) -> Self {
        Self(serde_json::to_string(text).expect("text is serialisable").into())
    }

    /// In JSON's syntax.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The text, if the value is a string.
    pub fn to_text(&self) -> Option<String> {
        serde_json::from_str(&self.0).ok()
    }

    /// A string without its quotes, and any other value as JSON.
    pub fn to_plain(&self) -> String {
        self.to_text().unwrap_or_else(|| self.0.to_string())
    }

    pub fn to_value(&self) -> serde_json::Value {
        serde_json::from_str(&self.0).expect("the text was checked")
    }
}

impl JsonText {
    /// The elements of an array. The error names the type of another value.
    pub fn elements(&self) -> Result<Vec<Self>, &'static str> {
        match self.to_value() {
            serde_json::Value::Array(elements) => Ok(elements.iter().map(Self::from).collect()),
            serde_json::Value::Null => Err("null"),
            serde_json::Value::Bool(_) => Err("bool"),
            serde_json::Value::Number(_) => Err("number"),
            serde_json::Value::String(_) => Err("string"),
            serde_json::Value::Object(_) => Err("map"),
        }
    }
}

impl From<&serde_json::Value> for JsonText {
    fn from(value: &serde_json::Value) -> Self {
        Self(value.to_string().into())
    }
}

impl TryFrom<Arc<str>> for JsonText {
    type Error = InvalidJson;

    fn try_from(text: Arc<str>) -> Result<Self, InvalidJson> {
        match serde_json::from_str::<Readable>(&text) {
            Ok(Readable) => Ok(Self(text)),
            Err(e) => Err(InvalidJson(e.to_string())),
        }
    }
}

/// A value that is read completely, but not kept. A parser that merely skips a value accepts `1e999` and
/// `"\ud800"`.
struct Readable;

impl<'de> Deserialize<'de> for Readable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ReadableVisitor)
    }
}

struct ReadableVisitor;

impl<'de> Visitor<'de> for ReadableVisitor {
    type Value = Readable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Readable, E> {
        Ok(Readable)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Readable, E> {
        Ok(Readable)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Readable, E> {
        Ok(Readable)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Readable, E> {
        Ok(Readable)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Readable, E> {
        Ok(Readable)
    }

    fn visit_str<E>(self, _: &str) -> Result<Readable, E> {
        Ok(Readable)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Readable, A::Error> {
        while let Some(Readable) = elements.next_element()? {}
        Ok(Readable)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Readable, A::Error> {
        while let Some((Readable, Readable)) = members.next_entry()? {}
        Ok(Readable)
    }
}

impl From<JsonText> for Arc<str> {
    fn from(json: JsonText) -> Self {
        json.0
    }
}

impl fmt::Display for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl SharedMap {
    /// The map in a form that readers can keep.
    pub fn to_arc(&self) -> Arc<JsonMap> {
        self.0.clone().unwrap_or_default()
    }

    /// Adds values. Existing names get the new value.
    pub(super) fn merge(&mut self, more: &Self) {
        let Some(more) = &more.0 else { return };
        let own = self.0.get_or_insert_with(|| Arc::clone(more));
        if !Arc::ptr_eq(own, more) {
            Arc::make_mut(own).extend(more.iter().map(|(name, value)| (name.clone(), value.clone())));
        }
    }
}

impl Deref for SharedMap {
    type Target = JsonMap;

    fn deref(&self) -> &JsonMap {
        self.0.as_deref().unwrap_or(&EMPTY)
    }
}

impl From<Arc<JsonMap>> for SharedMap {
    fn from(map: Arc<JsonMap>) -> Self {
        Self((!map.is_empty()).then_some(map))
    }
}

impl Serialize for SharedMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        JsonMap::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for SharedMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        JsonMap::deserialize(deserializer).map(|map| Self::from(Arc::new(map)))
    }
}

/// The size of a map, in bytes of names and values.
pub fn size(map: &JsonMap) -> usize {
    map.iter().map(|(name, value)| name.len() + value.as_str().len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_in_strings_are_no_levels() {
        for (json, levels) in [("1", 0), (r#"[[], {"a": [1]}]"#, 3), (r#"["[[\"[", "\\", []]"#, 2)] {
            assert_eq!(depth(json), levels, "{json}");
        }
    }

    fn parsed(text: &str) -> Result<JsonText, InvalidJson> {
        JsonText::try_from(Arc::from(text))
    }

    #[test]
    fn accepted_json_can_be_read() {
        let nested = format!("{}1{}", "[".repeat(100), "]".repeat(100));
        for text in ["null", "-0.0", "1e308", r#"{"a":[true,"\ud83d\ude00"],"a":{}}"#, &nested] {
            let value = parsed(text).unwrap();
            assert_eq!(value.as_str(), text);
            value.to_value();
        }
    }

    #[test]
    fn a_shared_map_is_stored_as_a_map_and_merged_by_name() {
        let map = |pairs: &[(&str, &str)]| -> JsonMap {
            pairs.iter().map(|(name, value)| (Arc::from(*name), JsonText::string(value))).collect()
        };
        for plain in [map(&[]), map(&[("a", "1"), ("b", "2")])] {
            let shared = SharedMap::from(Arc::new(plain.clone()));
            let stored = postcard::to_stdvec(&plain).unwrap();
            assert_eq!(postcard::to_stdvec(&shared).unwrap(), stored);
            assert_eq!(postcard::from_bytes::<SharedMap>(&stored).unwrap(), shared);
        }
        let mut merged = SharedMap::default();
        for more in [map(&[]), map(&[("a", "1"), ("b", "2")]), map(&[("b", "3"), ("c", "4")])] {
            merged.merge(&Arc::new(more).into());
        }
        assert_eq!(*merged, map(&[("a", "1"), ("b", "3"), ("c", "4")]));
    }

    #[test]
    fn unreadable_json_is_refused() {
        let too_deep = format!("{}1{}", "[".repeat(200), "]".repeat(200));
        for text in ["", "1 2", "1e999", r#"["\ud800"]"#, r#"{"\ud800":1}"#, &too_deep] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
