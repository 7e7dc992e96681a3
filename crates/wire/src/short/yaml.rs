//! Prints a manifest as YAML, in the short form and without empty fields. The commands read it back unchanged.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::HOST_ROOTFS;
use crate::{EnvironmentVariable, Extended, Extras, Image, LrpManifest, TaskCreate};

/// These fields come first. The others follow by name.
const LEADING_FIELDS: [&str; 10] =
    ["name", "label", "domain", "image", "rootfs", "instances", "container", "setup", "action", "ports"];

/// The file for `capstan lrp apply`.
pub fn of_lrp(manifest: &LrpManifest) -> String {
    of_extended_lrp(&manifest.clone().into())
}

/// Prints the file for `capstan lrp apply`, including the fields of [`Extras`].
pub fn of_extended_lrp(manifest: &Extended<LrpManifest>) -> String {
    let mut manifest = manifest.clone();
    // The cluster sets this number in a system LRP.
    if manifest.lrp.everywhere.is_some() {
        manifest.own.instances = None;
    }
    // The routes are printed separately, as the JSON that was sent, which is valid YAML.
    let routes = std::mem::take(&mut manifest.lrp.routes);
    let mut yaml = document(json!(manifest), "process_guid", &manifest.lrp.env, &manifest.extras);
    if !routes.is_empty() {
        yaml.push_str("routes:\n");
        yaml.extend(routes.iter().map(|(name, value)| format!("  {}: {}\n", string(name), value.get())));
    }
    yaml
}

/// The file for `capstan task create`.
pub fn of_task(task: &TaskCreate) -> String {
    of_extended_task(&task.clone().into())
}

/// The same with further fields.
pub fn of_extended_task(task: &Extended<TaskCreate>) -> String {
    document(json!(task), "task_guid", &task.env, &task.extras)
}

/// Any JSON value as a YAML document.
pub fn of_value(value: &Value) -> String {
    value.as_object().map_or_else(|| flow_style(value) + "\n", |fields| mapping(fields, ""))
}

/// Prints a manifest without its empty fields. `guid_field` becomes `name`, and `rootfs` becomes `image` where that
/// means the same.
fn document(manifest: Value, guid_field: &str, env: &[EnvironmentVariable], extras: &Extras) -> String {
    let mut fields = if let Value::Object(fields) = manifest { fields } else { Map::new() };
    let empty = [json!(null), json!(0), json!(false), json!(""), json!([]), json!({})];
    // For these fields, an empty value means something other than an absent one, as in `egress: []`. `Extras`
    // serialises only the fields that are set.
    let set_extras = json!(extras);
    let is_kept_if_empty =
        |name: &str| matches!(name, "instances" | "everywhere") || set_extras.get(name).is_some();
    fields.retain(|name, value| is_kept_if_empty(name) || !empty.contains(value));
    if let Some(guid) = fields.remove(guid_field) {
        fields.insert("name".to_owned(), guid);
    }

    let rootfs = fields.get("rootfs").and_then(Value::as_str).unwrap_or_default().to_owned();
    let image = Image::from_rootfs(&rootfs).and_then(Result::ok).map(|image| image.to_string());
    // The short form of `docker://host/web` would name an image of Docker Hub.
    let image = image.filter(|short| short.parse().is_ok_and(|image: Image| image.rootfs() == rootfs));
    if image.is_some() || rootfs == HOST_ROOTFS {
        fields.remove("rootfs");
    }
    if let Some(image) = image {
        fields.insert("image".to_owned(), image.into());
    }

    let mut fields: Vec<_> = fields.iter().collect();
    fields.sort_by_key(|(name, _)| {
        LEADING_FIELDS.iter().position(|first| *first == name.as_str()).unwrap_or(LEADING_FIELDS.len())
    });
    let are_names_unique =
        env.iter().map(|variable| &variable.name).collect::<BTreeSet<_>>().len() == env.len();
    let print_variable = |variable: &EnvironmentVariable| field(&variable.name, &json!(variable.value), "  ");
    let printed = fields.into_iter().map(|(name, value)| match name.as_str() {
        // `env` becomes a map if it can. It is not sorted, because its order is part of a version.
        "env" if are_names_unique => format!("env:\n{}", env.iter().map(print_variable).collect::<String>()),
        _ => field(name, value, ""),
    });
    printed.collect()
}

/// Prints `name: value`. Maps, multi-line strings, and lists that contain either get block style. All else stays on
/// one line.
fn field(name: &str, value: &Value, indent: &str) -> String {
    let inner_indent = format!("{indent}  ");
    let value = match value {
        Value::Object(fields) if !fields.is_empty() => format!("\n{}", mapping(fields, &inner_indent)),
        Value::Array(items)
            if items.iter().any(|item| item.is_object() || item.as_str().is_some_and(fits_literal_block)) =>
        {
            format!("\n{}", items.iter().map(|value| sequence_item(value, &inner_indent)).collect::<String>())
        }
        Value::String(text) if fits_literal_block(text) => format!(" {}", literal_block(text, &inner_indent)),
        value => format!(" {}\n", flow_style(value)),
    };
    format!("{indent}{}:{value}", string(name))
}

/// Prints the fields in block style, `name` and `path` first.
fn mapping(fields: &Map<String, Value>, indent: &str) -> String {
    let mut fields: Vec<_> = fields.iter().collect();
    fields.sort_by_key(|(name, _)| !matches!(name.as_str(), "name" | "path"));
    fields.into_iter().map(|(name, value)| field(name, value, indent)).collect()
}

/// Prints one item of a list in block style. The first field of a map shares the line of the dash.
fn sequence_item(value: &Value, indent: &str) -> String {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            format!("{indent}- {}", mapping(fields, &format!("{indent}  ")).trim_start())
        }
        Value::String(text) if fits_literal_block(text) => {
            format!("{indent}- {}", literal_block(text, &format!("{indent}  ")))
        }
        value => format!("{indent}- {}\n", flow_style(value)),
    }
}

fn literal_block(text: &str, indent: &str) -> String {
    let line = |line: &str| if line == "\n" { line.to_owned() } else { format!("{indent}{line}") };
    format!("|\n{}", text.split_inclusive('\n').map(line).collect::<String>())
}

fn flow_style(value: &Value) -> String {
    match value {
        Value::String(text) => string(text),
        Value::Array(items) => format!("[{}]", items.iter().map(flow_style).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}

/// Prints a string, without quotes only if no YAML parser takes it for anything else.
fn string(text: &str) -> String {
    const KEYWORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._/-:@=".contains(c))
        && !text.ends_with(':')
        && !KEYWORDS.contains(&text.to_ascii_lowercase().as_str());
    let is_duration = text.ends_with(['s', 'm', 'h'])
        && text.starts_with(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric());
    if is_word || is_duration {
        return text.to_owned();
    }
    let escaped = |c: char| if needs_escape(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    json!(text).to_string().chars().map(escaped).collect()
}

/// Whether a literal block (`|`) keeps every byte of the string.
fn fits_literal_block(text: &str) -> bool {
    text.strip_suffix('\n').is_some_and(|lines| {
        !lines.is_empty()
            && lines.trim() == lines
            && !lines.contains(|c| !matches!(c, '\n' | '\t') && needs_escape(c))
    })
}

/// Characters that YAML forbids, or may take for a line break.
fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
