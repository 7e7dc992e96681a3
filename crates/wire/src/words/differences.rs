//! The fields in which two manifests differ.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::Serialize;
use serde_json::{Map, Value, value::RawValue};

use super::plain;

/// The most characters of a value in a text.
const CHARS_MAX: usize = 60;
/// The characters of a long value that a text shows before the difference.
const CHARS_BEFORE: usize = 15;

/// A field with different values in two manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// Its path, such as `action.run.args[1]`. The elements of a list with names appear under these names:
    /// `env.PORT`.
    pub member: String,
    /// The value in the first manifest; null if it has none.
    pub before: Value,
    /// The value in the second manifest; null if it has none.
    pub after: Value,
}

/// Compares two manifests, or other objects, field by field. The result is ordered by path.
pub fn of(before: &impl Serialize, after: &impl Serialize) -> Vec<Difference> {
    let mut found = Vec::new();
    compare("", &Value::Object(fields_of(before)), &Value::Object(fields_of(after)), &mut found);
    found
}

impl Difference {
    /// The field without the parts that are inside it, such as `action`.
    pub fn whole_member(&self) -> &str {
        self.member.split(['.', '[']).next().unwrap_or_default()
    }
}

/// Both values in one line. Long ones are cut, so that the difference stays visible.
impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let before = display_value(&self.before);
        let after = display_value(&self.after);
        let common_prefix = before.chars().zip(after.chars()).take_while(|(old, new)| old == new).count();
        write!(f, "{} → {}", excerpt(&before, common_prefix), excerpt(&after, common_prefix))
    }
}

/// Returns the JSON fields of an object. A field that is nested too deeply for `serde_json`, as routes may be, becomes
/// a string with its JSON text.
fn fields_of(object: &impl Serialize) -> Map<String, Value> {
    let text = serde_json::to_string(object).unwrap_or_default();
    let fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(&text).unwrap_or_default();
    let value = |raw: &RawValue| -> Value {
        serde_json::from_str(raw.get()).unwrap_or_else(|_| Value::from(raw.get()))
    };
    fields.into_iter().map(|(name, raw)| (name, value(&raw))).collect()
}

/// Appends the differences between two values at `path`. Descends into objects, into lists of names and values, and
/// into lists of equal length. Any other pair of unequal values is one difference.
fn compare(path: &str, before: &Value, after: &Value, differences: &mut Vec<Difference>) {
    let whole_difference =
        || Difference { member: path.to_owned(), before: before.clone(), after: after.clone() };
    match (before, after) {
        _ if before == after => {}
        (Value::Object(before), Value::Object(after)) => {
            let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
            for name in names {
                let value = |fields: &Map<String, Value>| fields.get(name).cloned().unwrap_or_default();
                let dot = if path.is_empty() { "" } else { "." };
                compare(&format!("{path}{dot}{name}"), &value(before), &value(after), differences);
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            if let (Some(old), Some(new)) = (by_name(old), by_name(new)) {
                compare(path, &Value::Object(old), &Value::Object(new), differences);
            } else if old.len() == new.len() {
                for (index, (old, new)) in old.iter().zip(new).enumerate() {
                    compare(&format!("{path}[{index}]"), old, new, differences);
                }
            } else {
                differences.push(whole_difference());
            }
        }
        _ => differences.push(whole_difference()),
    }
}

/// Converts a list of `{name, value}` objects, such as `env`, to a map. Returns `None` for any other list, and if a
/// name occurs twice.
fn by_name(list: &[Value]) -> Option<Map<String, Value>> {
    let mut values = Map::new();
    for element in list {
        let element = element.as_object().filter(|fields| fields.len() == 2)?;
        let name = element.get("name")?.as_str()?;
        if values.insert(name.to_owned(), element.get("value")?.clone()).is_some() {
            return None;
        }
    }
    Some(values)
}

fn display_value(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "\"\"".to_owned(),
        value => plain(value),
    }
}

/// Cuts a long text to a part around the first difference, which comes after `common_prefix` characters.
fn excerpt(text: &str, common_prefix: usize) -> String {
    if text.chars().count() <= CHARS_MAX {
        return text.to_owned();
    }
    let start = common_prefix.saturating_sub(CHARS_BEFORE);
    let mut rest = text.chars().skip(start);
    let mut part = if start > 0 { "…".to_owned() } else { String::new() };
    part.extend(rest.by_ref().take(CHARS_MAX));
    if rest.next().is_some() {
        part.push('…');
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::LrpManifest;

    fn lines(before: &str, after: &str) -> Vec<String> {
        let read = |text: &str| -> LrpManifest { serde_json::from_str(text).unwrap() };
        let found = of(&read(before), &read(after));
        found.iter().map(|difference| format!("{} {difference}", difference.member)).collect()
    }

    #[test]
    fn only_members_that_differ_are_listed() {
        let before = r#"{"process_guid":"web","rootfs":"docker:///shop/web#1.8.1","instances":6,"memory_mb":256,
            "action":{"run":{"path":"/web","args":["-p","80"],"user":"u"}},"routes":{"names":["web"]},
            "env":[{"name":"A","value":"1"},{"name":"B","value":"2"}],"update":{"at_once":1}}"#;
        assert!(lines(before, before).is_empty());
        let after = r#"{"process_guid":"web","rootfs":"docker:///shop/web#1.8.2","instances":6,"memory_mb":256,
            "action":{"run":{"path":"/web","args":["-p","81"],"user":"u"}},"routes":{"names":["web","w"]},
            "env":[{"name":"B","value":"3"},{"name":"C","value":""}],"health":{"http":"/"}}"#;
        let expected = [
            "action.run.args[1] 80 → 81",
            "env.A 1 → -",
            "env.B 2 → 3",
            "env.C - → \"\"",
            "health - → {\"http\":\"/\"}",
            "rootfs docker:///shop/web#1.8.1 → docker:///shop/web#1.8.2",
            "routes.names [\"web\"] → [\"web\",\"w\"]",
            "update {\"at_once\":1} → -",
        ];
        assert_eq!(lines(before, after), expected);
    }

    #[test]
    fn a_long_value_is_cut_around_its_first_difference() {
        let text = |end: &str| format!("{}{end}{}", "é".repeat(100), "x".repeat(100));
        let difference =
            Difference { member: "annotation".to_owned(), before: text("1").into(), after: text("2").into() };
        let part = |digit: &str| format!("…{}{digit}{}…", "é".repeat(15), "x".repeat(44));
        assert_eq!(difference.to_string(), format!("{} → {}", part("1"), part("2")));
        let difference = Difference { after: "short".into(), ..difference };
        assert_eq!(difference.to_string(), format!("{}… → short", "é".repeat(60)));
    }

    #[test]
    fn deeply_nested_routes_are_compared_as_text() {
        let nested =
            |levels: usize| format!("{{\"routes\":{{\"r\":{}{}}}}}", "[".repeat(levels), "]".repeat(levels));
        assert!(lines(&nested(200), &nested(200)).is_empty());
        assert_eq!(lines(&nested(200), &nested(201)).len(), 1);
    }

    #[test]
    fn a_part_belongs_to_its_whole_member() {
        let difference = |member: &str| Difference {
            member: member.to_owned(),
            before: Value::Null,
            after: Value::Bool(true),
        };
        assert_eq!(difference("action.run.args[1]").whole_member(), "action");
        assert_eq!(difference("ports[0]").whole_member(), "ports");
    }
}
