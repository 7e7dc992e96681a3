//! The fields of a body that the Receptor of 2015 does not have: those of Capstan, and those of later Diego.

use std::collections::{BTreeMap, BTreeSet};

use capstan_types::{Extras, Image};
use serde_json::{Value, json, value::RawValue};

use super::go_json::{self, InvalidJson};

/// Clients of 0.3.0 may send these names with a meaning of their own.
const COMMON_NAMES: [&str; 6] = ["devices", "dns", "internal", "max_restarts", "networks", "paths"];
/// At any depth, since some belong to actions.
const OF_LATER_DIEGO: [&str; 6] =
    ["check_definition", "checksum_value", "max_pids", "nproc", "suppress_log_output", "volume_mounts"];

/// Returns the extras, and the names of the fields that are ignored although the caller may rely on them.
pub(super) fn read(body: &[u8], rootfs: &str) -> Result<(Extras, BTreeSet<&'static str>), InvalidJson> {
    let mut fields: BTreeMap<String, Box<RawValue>> = go_json::from_body(body)?;
    let (has_image, mut ignored) = (Image::from_rootfs(rootfs).is_some(), BTreeSet::new());
    fields.retain(|name, value| {
        let Some(name) = COMMON_NAMES.into_iter().find(|known| known.eq_ignore_ascii_case(name)) else {
            return true;
        };
        let alone = go_json::from_body::<Extras>(format!(r#"{{"{name}":{value}}}"#).as_bytes());
        let is_used = alone.is_ok_and(|extras| has_image || extras.is_empty());
        ignored.extend((!is_used).then_some(name));
        is_used
    });
    let rest = serde_json::to_vec(&fields).expect("it has only JSON");
    let extras = go_json::from_body(if ignored.is_empty() { body } else { &rest })?;
    fields.remove("routes");
    let all = serde_json::to_value(&fields).unwrap_or_default();
    ignored.extend(OF_LATER_DIEGO.into_iter().filter(|name| is_set(&all, name)));
    Ok((extras, ignored))
}

/// Go writes an unset field as zero.
fn is_set(within: &Value, name: &str) -> bool {
    let is_zero = |value: &Value| {
        [json!(null), json!(false), json!(0), json!(""), json!([]), json!({})].contains(value)
    };
    match within {
        Value::Object(fields) => {
            fields.iter().any(|(key, value)| key == name && !is_zero(value) || is_set(value, name))
        }
        Value::Array(items) => items.iter().any(|item| is_set(item, name)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_that_cannot_be_used_is_named_and_spoils_no_other() {
        let body = json!({
            "DNS": "8.8.8.8", "internal": true, "max_pids": 0, "routes": { "nproc": 1 },
            "setup": { "download": { "checksum_value": "ab" } },
        });
        let read = |rootfs| read(body.to_string().as_bytes(), rootfs).unwrap();
        let (extras, ignored) = read("docker:///web");
        assert_eq!((extras.internal, Vec::from_iter(ignored)), (true, vec!["checksum_value", "dns"]));
        let (extras, ignored) = read("preloaded:host");
        assert_eq!(
            (extras.is_empty(), Vec::from_iter(ignored)),
            (true, vec!["checksum_value", "dns", "internal"])
        );
    }
}
