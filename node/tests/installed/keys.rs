//! The tables are complete. The keys are those of the JSON Schemas that `capstan spec schema` prints.

use std::{collections::BTreeSet, fs};

use serde_json::Value;

use super::table::{PLACES, Table, checkout};
use crate::harness::{program, without_settings};

/// `online/run` and `backups/standby` run these.
const ONLINE_EXAMPLES: [&str; 11] = [
    "backup/backup-postgres.yaml",
    "backup/backup-volume.yaml",
    "backup/restic.yaml",
    "backup/restore-postgres.yaml",
    "backup/restore-volume.yaml",
    "forge/build.yaml",
    "forge/status.yaml",
    "guestbook/compose.yaml",
    "guestbook/deploy.yaml",
    "standby/compose.yaml",
    "standby/promote.yaml",
];

#[test]
fn every_key_has_a_row() {
    for (table, format) in [(Table::Steps, "steps"), (Table::Manifests, "manifest")] {
        let printed = without_settings(&program()).args(["spec", "schema", format]).output().unwrap();
        let schema: Value = serde_json::from_slice(&printed.stdout).unwrap();
        let mut unused = BTreeSet::new();
        add_keys(&schema, "", &mut unused);
        assert!(unused.contains("/properties/image"), "{unused:?}");
        for row in table.rows() {
            let document = serde_saphyr::from_str(&row.document(PLACES[1]));
            remove_used(
                &schema,
                "",
                &document.unwrap_or_else(|error| panic!("{}: {error}", row.name)),
                &mut unused,
            );
        }
        assert!(unused.is_empty(), "use these keys in a row of node/tests/installed ({format}): {unused:#?}");
    }
}

#[test]
fn every_example_has_a_row() {
    let top = checkout().join("examples");
    let files =
        fs::read_dir(&top).unwrap().flat_map(|directory| fs::read_dir(directory.unwrap().path())).flatten();
    let paths = files.map(|file| file.unwrap().path().strip_prefix(&top).unwrap().display().to_string());
    let examples: BTreeSet<_> = paths.filter(|path| path.ends_with(".yaml")).collect();
    let rows = Table::Examples.rows().into_iter().map(|row| row.name).filter(|name| name.ends_with(".yaml"));
    assert_eq!(rows.chain(ONLINE_EXAMPLES.map(String::from)).collect::<BTreeSet<_>>(), examples);
}

/// The fields of an object, or the elements of a list with their indexes.
fn children(value: &Value) -> Vec<(String, &Value)> {
    match value {
        Value::Object(fields) => fields.iter().map(|(key, child)| (key.clone(), child)).collect(),
        Value::Array(list) => {
            list.iter().enumerate().map(|(index, child)| (index.to_string(), child)).collect()
        }
        _ => Vec::new(),
    }
}

/// Adds the JSON pointers of all keys in this part of a schema.
fn add_keys(part: &Value, at: &str, keys: &mut BTreeSet<String>) {
    for (name, child) in children(part) {
        let below = format!("{at}/{name}");
        add_keys(child, &below, keys);
        if at.ends_with("/properties") {
            keys.insert(below);
        }
    }
}

/// Removes the keys of a value, which the part of the schema at the pointer `at` describes.
fn remove_used(schema: &Value, at: &str, value: &Value, keys: &mut BTreeSet<String>) {
    let Some(part) = schema.pointer(at) else { return };
    keys.remove(at);
    if let Some(target) = part["$ref"].as_str() {
        remove_used(schema, target.trim_start_matches('#'), value, keys);
    }
    for list in ["allOf", "anyOf", "oneOf"] {
        for (index, _) in children(&part[list]) {
            remove_used(schema, &format!("{at}/{list}/{index}"), value, keys);
        }
    }
    for (name, child) in children(value) {
        for below in [&format!("properties/{name}"), "additionalProperties", "items"] {
            remove_used(schema, &format!("{at}/{below}"), child, keys);
        }
    }
}
