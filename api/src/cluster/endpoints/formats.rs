//! Lists of endpoints in the forms of other programs.

use capstan_model::processes::lrp::endpoints::{EndpointTable, List};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use super::to_wire;

/// The longest name that `?format=traefik` lists, in bytes.
pub const TRAEFIK_NAME_BYTES_MAX: usize = 500;

/// Builds the configuration for Traefik's `http` provider. Each name becomes a service, whose servers are the first
/// port of each instance.
pub(super) fn traefik(table: &EndpointTable, lists: &[(&str, &List)]) -> Value {
    let service = |(name, list): &(&str, &List)| {
        let first_ports = table.endpoints(list).filter(|endpoint| endpoint.is_first);
        let urls =
            first_ports.map(|endpoint| json!({ "url": format!("http://{}", to_wire(endpoint).authority()) }));
        let servers: Vec<Value> = urls.collect();
        ((*name).to_owned(), json!({ "loadBalancer": { "servers": servers } }))
    };
    let services: Map<String, Value> =
        lists.iter().filter(|(name, _)| is_yaml_key(name)).map(service).collect();
    // Traefik refuses a section without fields.
    if services.is_empty() { json!({}) } else { json!({ "http": { "services": services } }) }
}

/// Whether a name is safe as a key of YAML. Traefik reads the JSON as YAML, and rejects all of it for one key
/// that has a line break or an unprintable character, or more than 1,024 characters with its escapes.
fn is_yaml_key(name: &str) -> bool {
    let is_odd = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}');
    name.len() <= TRAEFIK_NAME_BYTES_MAX && !name.contains(is_odd)
}

/// The targets that Prometheus reads with `http_sd_configs`: every port of every instance, with labels for
/// relabelling.
pub(super) fn prometheus(table: &EndpointTable, lists: &[(&str, &List)]) -> Value {
    let targets = lists.iter().flat_map(|(name, list)| {
        table.endpoints(list).map(move |endpoint| {
            let endpoint = to_wire(endpoint);
            json!({
                "targets": [endpoint.authority()],
                "labels": {
                    "__meta_capstan_name": name,
                    "__meta_capstan_process_guid": endpoint.process_guid,
                    "__meta_capstan_instance": endpoint.instance.to_string(),
                    "__meta_capstan_port": endpoint.container_port.to_string(),
                    "__meta_capstan_zone": endpoint.zone,
                },
            })
        })
    });
    targets.collect()
}

/// Returns the schema of a response whose shape depends on the parameter `format`: either `T`, or the format of Traefik
/// or Prometheus.
pub(crate) fn any_format<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Schema {
    let own = schemas.subschema_for::<T>();
    json_schema!({ "anyOf": [
        own,
        { "type": "object", "description": "With `format=traefik`" },
        { "type": "array", "items": { "type": "object" }, "description": "With `format=prometheus`" },
    ] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_traefik_cannot_read_are_left_out() {
        for name in ["web", "a.b@c d", "ä😀", &"\"".repeat(500)] {
            assert!(is_yaml_key(name), "{name}");
        }
        for name in ["a\u{7f}", "a\u{85}", "a\u{2028}", "a\u{ffff}", &"\"".repeat(512)] {
            assert!(!is_yaml_key(name), "{name}");
        }
    }
}
