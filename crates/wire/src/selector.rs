//! Selectors, which choose machines by their labels.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, SeqAccess, Visitor},
};

/// Chooses machines by their labels, such as `{"role": "db", "gpu": ["a100", "h100"]}`. All labels must
/// match, and a list means any of its values. `kind` and `name` are built in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Selector(
    #[cfg_attr(feature = "schemas", schemars(with = "BTreeMap<String, LabelValues>"))]
    pub  BTreeMap<String, Vec<String>>,
);

impl Selector {
    /// Whether it names no label.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// One value of a label, or a list of values.
#[derive(Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
enum LabelValues {
    One(String),
    Any(Vec<String>),
}

impl Serialize for Selector {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, values)| match &values[..] {
            [one] => (key, LabelValues::One(one.clone())),
            _ => (key, LabelValues::Any(values.clone())),
        }))
    }
}

impl<'de> Deserialize<'de> for Selector {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let labels = BTreeMap::<String, LabelValues>::deserialize(deserializer)?;
        let lists = labels.into_iter().map(|(key, values)| match values {
            LabelValues::One(one) => (key, vec![one]),
            LabelValues::Any(any) => (key, any),
        });
        Ok(Self(lists.collect()))
    }
}

impl<'de> Deserialize<'de> for LabelValues {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValuesVisitor)
    }
}

/// Also reads whole numbers and booleans, because YAML makes them of `rack: 7` and `ssd: true`.
struct ValuesVisitor;

impl<'de> Visitor<'de> for ValuesVisitor {
    type Value = LabelValues;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a list of strings")
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<LabelValues, E> {
        Ok(LabelValues::One(value.to_owned()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<LabelValues, E> {
        Ok(LabelValues::One(value.to_string()))
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<LabelValues, E> {
        Ok(LabelValues::One(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<LabelValues, A::Error> {
        let mut any = Vec::new();
        while let Some(item) = items.next_element()? {
            match item {
                LabelValues::One(one) => any.push(one),
                LabelValues::Any(_) => return Err(de::Error::invalid_type(de::Unexpected::Seq, &"a string")),
            }
        }
        Ok(LabelValues::Any(any))
    }
}

/// Such as `gpu=a100|h100,role=db`.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: Vec<_> =
            self.0.iter().map(|(key, values)| format!("{key}={}", values.join("|"))).collect();
        f.write_str(&labels.join(","))
    }
}

/// Reads what [`fmt::Display`] writes. An empty string matches all machines.
impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let mut labels = BTreeMap::new();
        for label in text.split(',') {
            let Some((key, values)) = label.split_once('=') else {
                return Err("a selector is a list of KEY=VALUE, such as role=db,gpu=a100|h100".to_owned());
            };
            let values = values.split('|').map(|value| value.trim().to_owned()).collect();
            if labels.insert(key.trim().to_owned(), values).is_some() {
                return Err(
                    "a selector names each label once: write KEY=A|B for any of two values".to_owned()
                );
            }
        }
        Ok(Self(labels))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_is_read_as_it_is_written() {
        let selector: Selector = "role=db, gpu = a100|h100".parse().unwrap();
        assert_eq!(selector.to_string(), "gpu=a100|h100,role=db");
        let json = serde_json::to_string(&selector).unwrap();
        assert_eq!(json, r#"{"gpu":["a100","h100"],"role":"db"}"#);
        assert_eq!(serde_json::from_str::<Selector>(&json).unwrap(), selector);
        assert_eq!("".parse(), Ok(Selector::default()));
        for wrong in ["db", "role=db,", "role=db,role=web"] {
            assert!(wrong.parse::<Selector>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn whole_numbers_and_booleans_are_values() {
        let read = |json| serde_json::from_str::<Selector>(json).map(|selector| selector.to_string());
        assert_eq!(read(r#"{"rack":[7,"r8"],"ssd":true}"#).unwrap(), "rack=7|r8,ssd=true");
        for wrong in [r#"{"a":1.10}"#, r#"{"a":null}"#, r#"{"a":{}}"#, r#"{"a":[["b"]]}"#] {
            assert!(read(wrong).unwrap_err().to_string().contains("expected a string"), "{wrong}");
        }
    }
}
