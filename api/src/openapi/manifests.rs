//! Prints `docs/reference/manifests.md` from the schemas. `UPDATE_GOLDENFILES=1` updates the page.

use std::{fmt::Write as _, io::Write as _};

use capstan_types::{Extended, TaskCreate};
use goldenfile::Mint;
use serde_json::Value;

use super::{manifest_schema, with_short_forms};

const HEAD: &str = "\
# Manifests

This page lists every field of [LRPs](#lrp), [tasks](#task) and their [actions](#action).
[Long-running processes](../guides/lrps.md) shows how to write a manifest. `capstan spec schema manifest` prints a JSON
Schema for editors.

* The commands and `PUT /cluster/v1/lrps/{process_guid}` take the short forms: `name`, `image`, `run`, `user`, `node`,
  `per_node`, and `env` as a map. The domain is `default` unless you name one. Diego's API under `/v1` has neither short forms nor
  these defaults.
* `health`, `label`, `stop` and `update` need `capstan lrp apply`.
* `endpoint_mode`, `image_volumes`, `max_restarts` and `per_node` are only for LRPs.
";

#[test]
fn the_reference_of_manifests_is_current() {
    let lrp = manifest_schema();
    let mut task = with_short_forms::<Extended<TaskCreate>>();
    let mut types = lrp["$defs"].as_object().unwrap().clone();
    types.extend(task["$defs"].as_object().unwrap().clone());

    // The table of tasks only names the fields that are the same as in an LRP.
    let mut shared = Vec::new();
    task["properties"].as_object_mut().unwrap().retain(|name, field| {
        let is_shared = lrp["properties"].get(name) == Some(&*field);
        if is_shared {
            shared.push(format!("`{name}`"));
        }
        !is_shared
    });
    let shared = format!("These fields are as in an [LRP](#lrp): {}.", shared.join(", "));

    let mut page = format!("{HEAD}\n## LRP\n\n{}\n## Task\n\n{shared}\n\n{}", table(&lrp), table(&task));
    for (name, schema) in &types {
        write!(page, "\n## {name}\n\n{}\n\n{}", description(name, schema), table(schema)).unwrap();
    }
    let mut files = Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference"));
    files.new_goldenfile("manifests.md").unwrap().write_all(page.as_bytes()).unwrap();
}

fn table(schema: &Value) -> String {
    let Some(fields) = schema["properties"].as_object() else {
        return format!("Type: {}.\n", type_of(schema));
    };
    let mut table = "| field | type | meaning |\n|---|---|---|\n".to_owned();
    for (name, field) in fields {
        writeln!(table, "| `{name}` | {} | {} |", type_of(field), description(name, field)).unwrap();
    }
    table
}

/// In one line, and without the links of rustdoc.
fn description(name: &str, schema: &Value) -> String {
    let text = schema["description"].as_str().unwrap_or_else(|| panic!("{name} has no doc comment"));
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace("[`", "`").replace("`]", "`")
}

/// Describes the type of a schema in Markdown. Leaves out null, which means the same as a missing field.
fn type_of(schema: &Value) -> String {
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.strip_prefix("#/$defs/")) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    let describe_type = |name: &Value| match name.as_str() {
        Some("array") => format!("list of {}", type_of(&schema["items"])),
        Some("object") => format!("map of {}", type_of(&schema["additionalProperties"])),
        name => name.unwrap_or("any JSON").to_owned(),
    };
    let (mut types, separator): (Vec<String>, _) = match (&schema["anyOf"], &schema["type"]) {
        (Value::Array(schemas), _) => (schemas.iter().map(type_of).collect(), ", or "),
        (_, Value::Array(names)) => (names.iter().map(describe_type).collect(), "/"),
        (_, name) => (vec![describe_type(name)], ""),
    };
    types.retain(|name| !name.is_empty() && name != "null");
    types.join(separator)
}
