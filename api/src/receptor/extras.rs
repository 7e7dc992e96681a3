//! The fields of a body that the Receptor of 2015 does not have: those of Capstan, and those of later Diego.

use std::collections::BTreeMap;

use capstan_types::{Extras, Image};
use serde_json::{Value, value::RawValue};

use super::{
    go_json::{self, InvalidJson},
    later_fields::{LaterFields, is_set},
};

/// Fields of Capstan with names so common that clients of earlier releases may send them with another meaning.
const COMMON_NAMES: [&str; 7] = ["devices", "dns", "egress", "internal", "max_restarts", "networks", "paths"];

/// Parses the fields of a body that the Receptor of 2015 does not have. A field of later Diego is ignored unless it is
/// enabled and applies. One of [`COMMON_NAMES`] is ignored if it does not parse, or is set without an image. The names
/// of ignored fields are added to `later_fields.dropped`.
pub(super) fn read(
    body: &[u8],
    rootfs: &str,
    is_lrp: bool,
    later_fields: &mut LaterFields,
) -> Result<Extras, InvalidJson> {
    let mut fields: BTreeMap<String, Box<RawValue>> = go_json::from_body(body)?;
    let sent_count = fields.len();
    let has_image = Image::from_rootfs(rootfs).is_some();
    // The fields of later Diego, each with whether it applies to this body.
    let diego_fields = [("max_pids", has_image), ("check_definition", is_lrp)];
    fields.retain(|name, value| {
        if let Some((name, applies)) =
            diego_fields.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name))
        {
            let value: Value = serde_json::from_str(value.get()).unwrap_or_default();
            let is_used = later_fields.is_on && applies;
            if is_set(&value) && !is_used {
                later_fields.dropped.insert(name);
            }
            // A `check_definition` without `checks` counts as unset, because Diego then runs the monitor.
            let content = if value.is_object() { &value["checks"] } else { &value };
            return is_used && is_set(content);
        }

        let Some(name) = COMMON_NAMES.into_iter().find(|known| known.eq_ignore_ascii_case(name)) else {
            return true;
        };
        // Go writes an unset list as `null`.
        if value.get() == "null" {
            return false;
        }
        let parsed_alone = go_json::from_body::<Extras>(format!(r#"{{"{name}":{value}}}"#).as_bytes());
        let is_used = parsed_alone.is_ok_and(|extras| has_image || extras.is_empty());
        if !is_used {
            later_fields.dropped.insert(name);
        }
        is_used
    });

    let kept_fields = serde_json::to_vec(&fields).expect("it has only JSON");
    let has_kept_all = fields.len() == sent_count;
    go_json::from_body(if has_kept_all { body } else { &kept_fields })
}

#[cfg(test)]
mod tests {
    use capstan_model::machine::state::State;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_that_cannot_be_used_is_named_and_spoils_no_other() {
        let body =
            json!({ "DNS": "8.8.8.8", "internal": true, "max_pids": 0, "routes": { "volume_mounts": 1 } });
        let read = |rootfs| {
            let body = body.to_string();
            let mut later_fields = LaterFields::read(body.as_bytes(), &State::default(), "web");
            (
                read(body.as_bytes(), rootfs, true, &mut later_fields).unwrap(),
                Vec::from_iter(later_fields.dropped),
            )
        };
        let (extras, ignored) = read("docker:///web");
        assert_eq!((extras.internal, ignored), (true, vec!["dns"]));
        let (extras, ignored) = read("preloaded:host");
        assert_eq!((extras.is_empty(), ignored), (true, vec!["dns", "internal"]));
    }
}
