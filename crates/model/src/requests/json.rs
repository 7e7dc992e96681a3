//! JSON values as text.
//!
//! The stored encoding is not self-describing, so a value of unknown type is stored as its original text.
//! That also preserves the form of numbers.

use std::{collections::BTreeMap, fmt, ops::Deref, sync::Arc};

use derive_more::Into;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

/// One JSON value as text that every reader accepts: its numbers fit, its escapes name characters, and it is
/// not nested too deeply.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Into)]
#[serde(try_from = "Arc<str>", into = "Arc<str>")]
pub struct JsonText(Arc<str>);

/// The deepest nesting of a JSON value from a user. Responses wrap such values in further levels, and common
/// parsers stop at 128.
pub const DEPTH_MAX: usize = 110;

/// The deepest nesting of arrays and objects in a JSON text.
pub fn depth(json: &str) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut in_string = false;
    let mut escaped = false;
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

/// A string that is not one JSON value.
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
        match ShallowJson::of(&self.0) {
            ShallowJson::List(elements) => Ok(elements.into_iter().map(Self::compact).collect()),
            ShallowJson::Literal("null") => Err("null"),
            ShallowJson::Literal("true" | "false") => Err("bool"),
            ShallowJson::Literal(_) => Err("number"),
            ShallowJson::String(_) => Err("string"),
            ShallowJson::Mapping(_) => Err("map"),
        }
    }

    /// The fields of an object.
    pub fn fields(&self) -> Option<JsonMap> {
        let ShallowJson::Mapping(fields) = ShallowJson::of(&self.0) else { return None };
        Some(fields.into_iter().map(|(name, field)| (name.into(), Self::compact(field))).collect())
    }

    /// Reads JSON into its shortest form, with sorted keys. Numbers keep their digits.
    ///
    /// # Errors
    /// The text is not one JSON value.
    pub fn normalised(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json).map(|DiscardedValue| Self::compact(json))
    }

    /// Rewrites valid JSON without whitespace and with sorted keys. Numbers keep their digits.
    fn compact(json: &str) -> Self {
        let text = match ShallowJson::of(json) {
            ShallowJson::List(list) => {
                let elements: Vec<Arc<str>> = list.into_iter().map(|json| Self::compact(json).0).collect();
                format!("[{}]", elements.join(","))
            }
            ShallowJson::Mapping(fields) => {
                let fields: JsonMap =
                    fields.into_iter().map(|(name, field)| (name.into(), Self::compact(field))).collect();
                object(&fields)
            }
            ShallowJson::String(text) => return Self::string(&text),
            ShallowJson::Literal(text) => text.to_owned(),
        };
        Self(text.into())
    }
}

/// The top level of a JSON value, with the text of its parts. `serde_json::Value` would turn `1.10` into `1.1`.
pub(crate) enum ShallowJson<'a> {
    List(Vec<&'a str>),
    Mapping(BTreeMap<String, &'a str>),
    String(String),
    /// A number, `true`, `false` or `null`.
    Literal(&'a str),
}

impl<'a> ShallowJson<'a> {
    /// Parses the top level of `json`, which must be a [`JsonText`] or a value inside one.
    pub(crate) fn of(json: &'a str) -> Self {
        let json = json.trim();
        let parsed = match json.bytes().next() {
            Some(b'[') => serde_json::from_str(json)
                .map(|list: Vec<&RawValue>| Self::List(list.into_iter().map(RawValue::get).collect())),
            Some(b'{') => serde_json::Deserializer::from_str(json)
                .deserialize_map(FieldsVisitor { only: None })
                .map(Self::Mapping),
            Some(b'"') => serde_json::from_str(json).map(Self::String),
            _ => Ok(Self::Literal(json)),
        };
        parsed.expect("the text was checked")
    }
}

/// Returns the named fields of a JSON object, without allocating the others. Any other value has no fields.
pub(crate) fn pick<'a>(json: &'a str, names: &[&str]) -> BTreeMap<String, &'a str> {
    serde_json::Deserializer::from_str(json)
        .deserialize_map(FieldsVisitor { only: Some(names) })
        .unwrap_or_default()
}

/// An object with only these fields of another.
pub(crate) fn with_only_fields(whole: &JsonText, names: &[&str]) -> JsonText {
    let fields =
        pick(whole.as_str(), names).into_iter().map(|(name, field)| (name.into(), JsonText(field.into())));
    JsonText(object(&fields.collect()).into())
}

/// Reads the fields named in `only`, or all if that is `None`.
struct FieldsVisitor<'a> {
    only: Option<&'a [&'a str]>,
}

impl<'de> Visitor<'de> for FieldsVisitor<'_> {
    type Value = BTreeMap<String, &'de str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut kept = BTreeMap::new();
        while let Some((name, field)) = fields.next_entry::<String, &RawValue>()? {
            if self.only.is_none_or(|names| names.contains(&&*name)) {
                kept.insert(name, field.get());
            }
        }
        Ok(kept)
    }
}

/// The text of an object with these fields.
pub fn object(fields: &JsonMap) -> String {
    let fields = fields.iter().map(|(name, field)| format!("{}:{field}", JsonText::string(name)));
    format!("{{{}}}", Vec::from_iter(fields).join(","))
}

impl From<&serde_json::Value> for JsonText {
    fn from(value: &serde_json::Value) -> Self {
        Self(value.to_string().into())
    }
}

impl TryFrom<Arc<str>> for JsonText {
    type Error = InvalidJson;

    fn try_from(text: Arc<str>) -> Result<Self, InvalidJson> {
        match serde_json::from_str::<DiscardedValue>(&text) {
            Ok(DiscardedValue) => Ok(Self(text)),
            Err(e) => Err(InvalidJson(e.to_string())),
        }
    }
}

/// A value that is read completely, but not kept. A parser that merely skips a value accepts `1e999` and
/// `"\ud800"`.
struct DiscardedValue;

impl<'de> Deserialize<'de> for DiscardedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ReadableVisitor)
    }
}

struct ReadableVisitor;

impl<'de> Visitor<'de> for ReadableVisitor {
    type Value = DiscardedValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<DiscardedValue, E> {
        Ok(DiscardedValue)
    }

    fn visit_bool<E>(self, _: bool) -> Result<DiscardedValue, E> {
        Ok(DiscardedValue)
    }

    fn visit_i64<E>(self, _: i64) -> Result<DiscardedValue, E> {
        Ok(DiscardedValue)
    }

    fn visit_u64<E>(self, _: u64) -> Result<DiscardedValue, E> {
        Ok(DiscardedValue)
    }

    fn visit_f64<E>(self, _: f64) -> Result<DiscardedValue, E> {
        Ok(DiscardedValue)
    }

    fn visit_str<E>(self, _: &str) -> Result<DiscardedValue, E> {
        Ok(DiscardedValue)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<DiscardedValue, A::Error> {
        while let Some(DiscardedValue) = elements.next_element()? {}
        Ok(DiscardedValue)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<DiscardedValue, A::Error> {
        while let Some((DiscardedValue, DiscardedValue)) = members.next_entry()? {}
        Ok(DiscardedValue)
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
        // An empty map shares the other one instead of copying it.
        let map = self.0.get_or_insert_with(|| Arc::clone(more));
        if !Arc::ptr_eq(map, more) {
            Arc::make_mut(map).extend(more.iter().map(|(name, value)| (name.clone(), value.clone())));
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
