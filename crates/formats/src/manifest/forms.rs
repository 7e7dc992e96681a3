//! Reads the kinds of manifests. Each has several wire types side by side: the short forms, Diego's fields, and
//! for an LRP with versions those of Capstan.

use capstan_types::{
    Extended, Extras,
    cluster::{LrpManifest, OwnMembers, member_names},
    receptor::{DesiredLrpCreate, TaskCreate},
    short::{InvalidShortForm, ShortForms},
};
use serde::de::DeserializeOwned;

use super::value;
use crate::{
    text_file::{ParseError, Position},
    yaml::{OUTSIDE, Tree, Value},
};

/// The top-level fields of an LRP with versions. Two of its types may read the same one.
pub fn lrp_fields() -> Vec<&'static str> {
    let diego = member_names::<DesiredLrpCreate>();
    [member_names::<ShortForms>(), diego, member_names::<OwnMembers>(), member_names::<Extras>()].concat()
}

/// # Errors
/// Names the first field that is unknown, has the wrong type, or contradicts another.
pub fn lrp(tree: &Tree) -> Result<DesiredLrpCreate, ParseError> {
    read_with_short_forms(tree, &[], ShortForms::expand_lrp)
}

/// Reads the manifest of a task. The base fields and the extras are separate types, so the tree is read once for each,
/// skipping the fields of the other.
pub fn task(tree: &Tree) -> Result<Extended<TaskCreate>, ParseError> {
    let task = read_with_short_forms(tree, member_names::<Extras>(), ShortForms::expand_task)?;
    let base_fields = [member_names::<ShortForms>(), member_names::<TaskCreate>()].concat();
    let extras = value::read(tree, &base_fields)?;
    Ok(Extended::new(task, extras))
}

/// Reads the manifest of an LRP with versions. Its fields belong to three types, so the tree is read once for each,
/// skipping the fields of the others.
pub fn versioned_lrp(tree: &Tree) -> Result<Extended<LrpManifest>, ParseError> {
    let own_fields = member_names::<OwnMembers>();
    let extra_fields = member_names::<Extras>();
    let lrp = read_with_short_forms(tree, &[own_fields, extra_fields].concat(), ShortForms::expand_lrp)?;
    let known = lrp_fields();
    let own = value::read(tree, &known)?;
    let extras = value::read(tree, &known)?;
    Ok(Extended::new(LrpManifest { lrp, own }, extras))
}

/// Reads a manifest as `T`, and applies its short forms with `expand`. `others` are the fields that other types read.
fn read_with_short_forms<T: DeserializeOwned>(
    tree: &Tree,
    others: &[&str],
    expand: fn(ShortForms, &mut T) -> Result<(), InvalidShortForm>,
) -> Result<T, ParseError> {
    let short_forms: ShortForms = value::read(tree, &[member_names::<T>(), others].concat())?;
    let mut long_form = value::read(tree, &[member_names::<ShortForms>(), others].concat())?;
    let position_of = |field: &str| {
        let Value::Mapping(fields) = &tree.value else { return None };
        let (name, value) = fields.iter().find(|(name, _)| name.value == field)?;
        // A value from `--set` has no position in the file, even if its key has one.
        Some(if value.at == OUTSIDE { value.at } else { name.at })
    };

    // An unset variable of a template must not turn a container into a host process, or change what it runs.
    for (field, is_null) in [
        ("image", short_forms.image.is_none()),
        ("run", short_forms.run.is_none()),
        ("user", short_forms.user.is_none()),
    ] {
        if is_null && let Some(at) = position_of(field) {
            return Err(ParseError {
                at: Some(at),
                reason: format!("{field} has no value; give it one, or remove the field"),
            });
        }
    }
    expand(short_forms, &mut long_form)
        .map_err(|invalid| ParseError { at: position_of(invalid.field), reason: invalid.message })?;
    Ok(long_form)
}

/// Returns the fields that an error message of the cluster mentions, such as `update.order`, with their positions in
/// the file. The cluster validates the manifest, but does not know those positions.
pub fn named(tree: &Tree, message: &str) -> Vec<(String, Position)> {
    let mut found = Vec::new();
    collect_named_fields(tree, "", message, &mut found);
    // The cluster never sees these short-form fields, so in its messages they are ordinary words.
    found.retain(|(path, _)| !matches!(path.as_str(), "name" | "run" | "user"));
    found
}

/// Gives the fields in a message of the cluster the names that the file uses, such as `node` for `cell`.
pub fn as_written(tree: &Tree, message: &str) -> String {
    let mut written = message.to_owned();
    for (path, _) in named(tree, message) {
        let long_rule = format!("{} must ", long_form(&path));
        written = written.replace(&long_rule, &format!("{path} must "));
    }
    written
}

/// Adds the path and position of each field below `tree` that `message` names to `found`. `path` is the path of `tree`.
fn collect_named_fields(tree: &Tree, path: &str, message: &str, found: &mut Vec<(String, Position)>) {
    match &tree.value {
        Value::Mapping(members) => {
            for (name, member) in members {
                let dot = if path.is_empty() { "" } else { "." };
                let path = format!("{path}{dot}{}", name.value);
                if has_name(message, long_form(&path)) {
                    found.push((path.clone(), name.at));
                }
                collect_named_fields(member, &path, message, found);
            }
        }
        Value::List(items) => {
            for (index, item) in items.iter().enumerate() {
                collect_named_fields(item, &format!("{path}[{index}]"), message, found);
            }
        }
        Value::Null | Value::Bool(_) | Value::Count(_) | Value::Number(_) | Value::Text(_) => {}
    }
}

/// The name by which the cluster knows a field.
fn long_form(path: &str) -> &str {
    match path {
        "node" => "cell",
        "per_node" => "per_cell",
        other => other,
    }
}

/// Whether a string has this path as a whole, and not as a part of a longer one.
fn has_name(text: &str, path: &str) -> bool {
    let is_name_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
    text.match_indices(path).any(|(start, _)| {
        let before = text[..start].chars().next_back();
        let mut after = text[start + path.len()..].chars();
        let ends_here = match after.next() {
            // A full stop may end the sentence.
            Some('.' | '[') => !after.next().is_some_and(is_name_char),
            next => !next.is_some_and(is_name_char),
        };
        ends_here && !before.is_some_and(|c| is_name_char(c) || c == '.')
    })
}

#[cfg(test)]
mod tests {
    use crate::manifest::tree_of;

    use super::*;

    fn given(text: &str) -> Result<LrpManifest, String> {
        let tree = tree_of(text).unwrap();
        versioned_lrp(&tree).map(|manifest| manifest.base).map_err(|error| error.to_string())
    }

    #[test]
    fn a_manifest_is_read_as_people_write_it() {
        let text = "process_guid: web\r\ndomain: shop\r\ninstances: 0\r\nports: [8080]\r\naction:\r\n  run: {path: /web, user: web}\r\n\
            routes: {names: [web]}\r\nhealth: {http: /ready}\r\nstop: {after: 5, within: 1m}\r\nupdate:\r\n  canaries: 1\r\n";
        let manifest = given(text).unwrap();
        assert_eq!((&*manifest.lrp.domain, manifest.own.instances), ("shop", Some(0)));
        assert_eq!(manifest.lrp.routes["names"].get(), r#"["web"]"#);
        // The cluster refuses a duration without a unit.
        assert_eq!(manifest.own.stop.unwrap().after.as_deref(), Some("5"));
        assert_eq!(manifest.own.update.unwrap().canaries, Some(1));
        assert_eq!(given("domain: shop\n").unwrap().own, OwnMembers::default());
    }

    #[test]
    fn a_wrong_member_is_named_with_its_place_and_the_right_form() {
        let cases = [
            ("helth: {http: /}\n", "line 1, column 1: the manifest has no field helth; did you mean health?"),
            ("domian: shop\n", "line 1, column 1: the manifest has no field domian; did you mean domain?"),
            (
                "update:\n  at-once: 2\n",
                "line 2, column 3: update has no field at-once; did you mean at_once?",
            ),
            (
                "action:\n  run: {pth: sh}\n",
                "line 2, column 9: action.run has no field pth; did you mean path?",
            ),
            (
                "update: {at_once: \"2\"}\n",
                "line 1, column 19: update.at_once must be a whole number without quotes, not text \"2\"",
            ),
            (
                "health: {tcp: http}\n",
                "line 1, column 15: health.tcp must be a whole number from 0 to 65535, not text \"http\"",
            ),
            (
                "stop: 30s\n",
                "line 1, column 7: stop must be a mapping with keys such as after, within, not text \"30s\"",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(given(text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn members_in_a_message_are_found_in_the_file() {
        let text = "monitor: {run: {path: m}}\nhealth: {http: /}\nstop:\n  after: 5\naction:\n  serial:\n    actions: [{run: {path: a}}]\nnode: s9\n";
        let tree = tree_of(text).unwrap();
        let lines = |message: &str| -> Vec<(String, u64)> {
            named(&tree, message).into_iter().map(|(path, at)| (path, at.line)).collect()
        };
        let found = |path: &str, line: u64| (path.to_owned(), line);
        let cases = [
            ("stop.after must be a duration such as 5s, not \"5\"", vec![found("stop.after", 4)]),
            ("remove health or monitor.", vec![found("monitor", 1), found("health", 2)]),
            ("action.serial.actions[0].run.path: wrong", vec![found("action.serial.actions[0].run.path", 7)]),
            ("cell must be a machine of the cluster", vec![found("node", 8)]),
            ("unhealthy monitors, stop_after, on-stop on a node", vec![]),
        ];
        for (message, expected) in cases {
            assert_eq!(lines(message), expected, "{message}");
        }
    }

    #[test]
    fn a_message_names_a_field_as_the_file_does() {
        let message = "cell must be a machine of the cluster";
        let written = |text| as_written(&tree_of(text).unwrap(), message);
        assert_eq!(written("node: s9"), "node must be a machine of the cluster");
        assert_eq!(written("cell: s9"), message);
    }
}
