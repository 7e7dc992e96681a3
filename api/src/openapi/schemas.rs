//! The schemas of the document, made from wire types.

use capstan_types::{
    cluster, receptor,
    spin_cycle::{FrameworkError, HandlerError},
};
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use crate::{http::request::ApiFamily, routes::Content};

/// The place of the schemas of responses in the document.
const RESPONSE_SCHEMAS: &str = "/components/schemas";
/// The place of the schemas of calls until [`Schemas::complete`] moves them to the others.
const REQUEST_SCHEMAS: &str = "/components/sent";

/// Collects schemas. A type may have two, because fields with a default may be missing in an HTTP request,
/// but never in a response.
pub(super) struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Schemas {
    pub(super) fn new() -> Self {
        let settings = |path: &'static str| {
            SchemaSettings::draft2020_12().with(|settings| {
                settings.definitions_path = path.into();
                settings.meta_schema = None;
            })
        };
        Self {
            requests: settings(REQUEST_SCHEMAS).for_deserialize().into_generator(),
            responses: settings(RESPONSE_SCHEMAS).for_serialize().into_generator(),
        }
    }

    /// The content of an HTTP request's body.
    pub(super) fn request_content(&mut self, content: Content) -> Option<Value> {
        content_object(&mut self.requests, content)
    }

    /// The content of a response; `None` when it is empty.
    pub(super) fn response_content(&mut self, content: Content) -> Option<Value> {
        content_object(&mut self.responses, content)
    }

    /// The content of a refusal, in the shapes of its API.
    pub(super) fn refusal(&mut self, api_family: ApiFamily, status: u16) -> Value {
        let schemas = &mut self.responses;
        match api_family {
            ApiFamily::Cluster | ApiFamily::Ui | ApiFamily::Live => {
                json!({ "application/json": { "schema": schemas.subschema_for::<cluster::ErrorBody>() } })
            }
            ApiFamily::SpinCycle => {
                let handlers = schemas.subschema_for::<HandlerError>();
                let frameworks = schemas.subschema_for::<FrameworkError>();
                json!({ "application/json": { "schema": { "anyOf": [handlers, frameworks] } } })
            }
            // The response to a missing instance is null, and that to an unknown path is plain text.
            ApiFamily::Receptor if status == 404 => {
                let error = schemas.subschema_for::<receptor::ErrorBody>();
                json!({
                    "application/json": { "schema": { "anyOf": [error, { "type": "null" }] } },
                    "text/plain": { "schema": { "type": "string" } },
                })
            }
            ApiFamily::Receptor => {
                json!({ "application/json": { "schema": schemas.subschema_for::<receptor::ErrorBody>() } })
            }
        }
    }

    /// Adds the collected schemas to the document, and adapts them to generators of clients. A request schema with the
    /// name of a response schema gets the suffix `Input`, also in references to it.
    pub(super) fn complete(mut self, document: &mut Value) {
        let apply_transforms = true;
        let mut schemas = self.responses.take_definitions(apply_transforms);
        let response_names: Vec<String> = schemas.keys().cloned().collect();
        let input_name = |name: &str| {
            if response_names.iter().any(|taken| taken == name) {
                format!("{name}Input")
            } else {
                name.to_owned()
            }
        };
        let request_schemas = self.requests.take_definitions(apply_transforms);
        schemas
            .extend(request_schemas.into_iter().map(|(type_name, schema)| (input_name(&type_name), schema)));
        document["components"]["schemas"] = Value::Object(schemas);

        each_object(document, &|object| {
            if let Some(Value::String(reference)) = object.get_mut("$ref")
                && let Some(type_name) = reference.strip_prefix(&format!("#{REQUEST_SCHEMAS}/"))
            {
                *reference = format!("#{RESPONSE_SCHEMAS}/{}", input_name(type_name));
            }
            one_of_to_enum(object);
            widen_numbers(object);
        });
    }
}

/// Builds OpenAPI's `content` object, which maps media types to schemas. Returns `None` for an empty body.
fn content_object(schemas: &mut SchemaGenerator, content: Content) -> Option<Value> {
    // JSON Schema's keywords for a string that holds JSON. OpenAPI 3.1 has no keyword for a string of many JSON
    // objects.
    let text_of = |schema, description| {
        json!({
            "type": "string",
            "description": description,
            "contentMediaType": "application/json",
            "contentSchema": schema,
        })
    };
    let (media_type, schema) = match content {
        Content::Empty => return None,
        Content::Json(schema_of) => ("application/json", json!(schema_of(schemas))),
        Content::Lines(schema_of) => {
            ("application/x-ndjson", text_of(schema_of(schemas), "A JSON object on each line"))
        }
        Content::Events(schema_of) => {
            ("text/event-stream", text_of(schema_of(schemas), "Server-sent events with this data"))
        }
        Content::EventsOrJson(events, page) => {
            let mut both = content_object(schemas, Content::Events(events))?;
            both["application/json"] = json!({ "schema": page(schemas) });
            return Some(both);
        }
        Content::Text => ("text/plain", json!({ "type": "string" })),
        Content::Bytes => ("application/octet-stream", json!({ "type": "string", "format": "binary" })),
    };
    Some(json!({ media_type: { "schema": schema } }))
}

/// Calls `change` on every object in a JSON value, parents before their children.
fn each_object(value: &mut Value, change: &impl Fn(&mut Map<String, Value>)) {
    match value {
        Value::Object(object) => {
            change(object);
            for member in object.values_mut() {
                each_object(member, change);
            }
        }
        Value::Array(items) => {
            for item in items.iter_mut() {
                each_object(item, change);
            }
        }
        _ => {}
    }
}

/// Turns a `oneOf` of constants into an `enum`, which generators of clients understand. `schemars` writes the
/// former if the variants have doc comments.
fn one_of_to_enum(schema: &mut Map<String, Value>) {
    let Some(Value::Array(variants)) = schema.get("oneOf") else { return };
    let words: Option<Vec<Value>> = variants.iter().map(|variant| variant.get("const").cloned()).collect();
    if let Some(words) = words {
        schema.remove("oneOf");
        schema.insert("type".to_owned(), "string".into());
        schema.insert("enum".to_owned(), words.into());
    }
}

/// Replaces unsigned integer formats, which OpenAPI does not know, with signed ones that it does. Otherwise generated
/// clients may truncate numbers to 32 bits.
fn widen_numbers(schema: &mut Map<String, Value>) {
    if let Some(Value::String(format)) = schema.get_mut("format") {
        match format.as_str() {
            "uint64" | "uint32" | "uint" => *format = "int64".to_owned(),
            "uint16" | "uint8" => *format = "int32".to_owned(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_become_one_list_and_numbers_keep_their_width() {
        let mut schema = json!({
            "oneOf": [{ "const": "a", "description": "first" }, { "const": "b" }],
            "items": [{ "format": "uint64" }, { "oneOf": [{ "const": "a" }, { "type": "object" }] }],
        });
        each_object(&mut schema, &|object| {
            one_of_to_enum(object);
            widen_numbers(object);
        });
        let expected = json!({
            "type": "string",
            "enum": ["a", "b"],
            "items": [{ "format": "int64" }, { "oneOf": [{ "const": "a" }, { "type": "object" }] }],
        });
        assert_eq!(schema, expected);
    }
}
