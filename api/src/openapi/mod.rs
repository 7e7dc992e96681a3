//! The OpenAPI 3.1 document, from which programs make clients, tests and pages.
//!
//! It comes from the table of routes and from the wire types of the handlers, so it always matches them.

#[cfg(test)]
mod manifests;
mod schemas;

use std::{collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use capstan_types::INDEX_HEADER;
use http::StatusCode;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use self::schemas::Schemas;
use crate::{
    context::auth::permission::Permission,
    http::{
        request::ApiFamily,
        response::{self, Response},
    },
    routes::{
        Route, RouteWork,
        parameters::{OF_READS, OF_WRITES, Parameter, ParameterLocation, SEGMENTS},
        routes,
    },
};

const ABOUT: &str = "Any node serves any API call. A read shows every write that was acknowledged before it, \
    unless the call has `consistency=stale`. A write that is repeated with its `Idempotency-Key` takes effect \
    once. If the cluster does not require auth, calls need no token.";

/// The document never changes while the binary runs.
static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| format!("{}\n", document()).into());

/// `GET /cluster/v1/openapi.json`.
pub(crate) fn response() -> Response {
    response::with_body(StatusCode::OK, response::JSON, DOCUMENT.clone())
}

/// The schema of the OpenAPI document itself. Its full schema is public, so this one says only that it is an
/// object.
pub(crate) fn any_document(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object" })
}

fn document() -> Value {
    let mut schemas = Schemas::new();
    let mut paths = Map::new();
    for route in routes() {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.to_ascii_lowercase()] = operation(route, &mut schemas);
    }
    let tags = [ApiFamily::Cluster, ApiFamily::SpinCycle, ApiFamily::Receptor].map(|api_family| {
        let (name, description) = tag(api_family);
        json!({ "name": name, "description": description })
    });
    let mut document = json!({
        "openapi": "3.1.0",
        // The version of the API, not of the binary, which callers without a token may not see.
        "info": { "title": "Capstan", "version": "1", "description": ABOUT },
        "servers": [{ "url": "/" }],
        "tags": tags,
        "paths": paths,
        "components": { "securitySchemes": {
            "token": { "type": "http", "scheme": "bearer", "description": "`ID.SECRET` of a token" },
            "password": { "type": "http", "scheme": "basic", "description": "The id and secret of a token" },
            "cookie": { "type": "apiKey", "in": "cookie", "name": "receptor_authorization" },
        } },
    });
    schemas.complete(&mut document);
    document
}

fn operation(route: &Route, schemas: &mut Schemas) -> Value {
    let mut operation = json!({
        "operationId": route.id,
        "tags": [tag(route.api_family()).0],
        "summary": route.description,
        "description": format!("Needs {}.", route.permission),
        "parameters": parameters(route),
        "responses": responses(route, schemas),
        "security": security(route),
    });
    if let Some(body) = &route.body {
        let content = schemas.request_content(body.content);
        operation["requestBody"] = json!({ "required": body.is_required, "content": content });
    }
    operation
}

/// The name and description of an API.
fn tag(api_family: ApiFamily) -> (&'static str, &'static str) {
    match api_family {
        // The document has no routes of `Ui` or `Live`, so they need no tag of their own.
        ApiFamily::Cluster | ApiFamily::Ui | ApiFamily::Live => ("cluster", "Capstan's own API"),
        ApiFamily::SpinCycle => ("spin_cycle", "Requests, as in Spin Cycle 2.1.1"),
        ApiFamily::Receptor => ("receptor", "Long-running processes and tasks, as in Diego's Receptor"),
    }
}

/// Lists the OpenAPI security requirements of a route, of which a caller must meet one. The empty object allows an HTTP
/// request without credentials.
fn security(route: &Route) -> Value {
    match (route.permission, route.api_family()) {
        (Permission::Open, _) => json!([]),
        (_, ApiFamily::Receptor) => json!([{ "token": [] }, { "password": [] }, { "cookie": [] }, {}]),
        _ => json!([{ "token": [] }, { "password": [] }, {}]),
    }
}

/// Describes a route's parameters: those in its path, those common to all reads or writes, and its own.
fn parameters(route: &Route) -> Vec<Value> {
    let in_path = route.segments().map(|name| {
        let segment = SEGMENTS.iter().find(|segment| segment.name == name);
        json!({
            "in": "path",
            "name": name,
            "required": true,
            "description": segment.map(|segment| segment.description),
            "schema": { "type": "string", "minLength": 1 },
            "example": segment.map(|segment| segment.example),
        })
    });
    let common: &[Parameter] = match route.work {
        RouteWork::Local | RouteWork::Plain => &[],
        RouteWork::Read => OF_READS,
        RouteWork::Write => OF_WRITES,
    };
    in_path.chain(common.iter().chain(route.parameters).map(parameter)).collect()
}

fn parameter(parameter: &Parameter) -> Value {
    json!({
        "in": match parameter.place {
            ParameterLocation::Query => "query",
            ParameterLocation::Header => "header",
        },
        "name": parameter.name,
        "required": parameter.is_required,
        "description": parameter.description,
        "schema": parameter.form.schema(),
    })
}

/// Describes a route's responses by status: the refusals that it can send, and the responses that it declares.
fn responses(route: &Route, schemas: &mut Schemas) -> Value {
    let mut responses: BTreeMap<u16, Value> = refusals(route)
        .into_iter()
        .map(|status| {
            let content = schemas.refusal(route.api_family(), status);
            (status, json!({ "description": meaning(status), "headers": headers(&[]), "content": content }))
        })
        .collect();
    for (status, content) in route.responses {
        let mut response = json!({ "description": meaning(*status), "headers": headers(route.headers) });
        if let Some(content) = schemas.response_content(*content) {
            response["content"] = content;
        }
        responses.insert(*status, response);
    }
    let named = responses.into_iter().map(|(status, response)| (status.to_string(), response));
    Value::Object(named.collect())
}

/// Describes the headers of a response: the common ones, and the route's own, given by name and description.
fn headers(of_route: &[(&str, &str)]) -> Value {
    let common = [
        (INDEX_HEADER, "The log index of the state that the response shows"),
        ("X-Request-Id", "The id of this HTTP request in the logs of the nodes"),
    ];
    let header = |(name, description): &(&str, &str)| {
        ((*name).to_owned(), json!({ "description": description, "schema": { "type": "string" } }))
    };
    Value::Object(common.iter().chain(of_route).map(header).collect())
}

/// Lists the error statuses that a route can send, possibly with duplicates. [`meaning`] explains each.
fn refusals(route: &Route) -> Vec<u16> {
    // Any route can refuse a browser's call for another site, and a path that is too long.
    let mut statuses = vec![403, 414];
    if route.permission != Permission::Open {
        statuses.push(401);
    }
    statuses.extend_from_slice(match route.work {
        RouteWork::Local => &[],
        RouteWork::Plain => &[429, 500, 503],
        RouteWork::Read => &[400, 429, 500, 503],
        RouteWork::Write => &[400, 413, 422, 429, 500, 503, 504, 507],
    });
    if route.segments().next().is_some() {
        statuses.extend([400, 404]);
    }
    if route.body_bytes_max().is_some() {
        statuses.extend([400, 408, 413, 415]);
    }
    if !route.parameters.is_empty() {
        statuses.push(400);
    }
    statuses.extend(route.refusals);
    statuses
}

/// The meaning of a status, and the next step of the caller.
fn meaning(status: u16) -> &'static str {
    match status {
        200 => "Done",
        201 => "Created",
        202 => "Accepted; the work continues",
        204 => "Done; the response has no body",
        400 => "The HTTP request is malformed or invalid: correct it",
        401 => "The token is missing or wrong, or does not allow this",
        403 => "The token does not allow this, or a browser sent the call for another site",
        404 => "The object does not exist: list the objects",
        408 => "The body did not arrive in time",
        409 => "The current state refuses the call: read the state, then decide",
        410 => "The object was deleted: list the objects",
        412 => "A condition failed: read the state, then decide",
        413 => "The body is too large",
        414 => "The path and query are too long",
        415 => "The node cannot read this type or encoding of the body",
        422 => "The Idempotency-Key was used with another body",
        429 => "The node is overloaded: wait for Retry-After. Nothing happened",
        500 => "Capstan has a bug, or a disk failed: call an operator",
        503 => "No leader, or the node is starting, stopping or drained: repeat the call. Nothing happened",
        504 => "The outcome is unknown: check it, or repeat the call with the same Idempotency-Key",
        507 => "The disk is nearly full: wait for Retry-After. Nothing happened",
        other => unreachable!("no call is answered with {other}"),
    }
}

/// The JSON Schema of an LRP's manifest, for editors.
pub fn manifest_schema() -> Value {
    with_short_forms::<capstan_types::Extended<capstan_types::LrpManifest>>()
}

/// Builds the JSON Schema of `T`, and adds the fields of the short forms to it.
fn with_short_forms<T: JsonSchema>() -> Value {
    let mut generator = SchemaGenerator::default();
    let short = capstan_types::short::ShortForms::json_schema(&mut generator).to_value();
    let mut schema = generator.into_root_schema_for::<T>().to_value();
    for (name, field) in short["properties"].as_object().into_iter().flatten() {
        schema["properties"][name] = field.clone();
    }
    schema
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_route_is_described() {
        let document = document();
        let mut count = 0;
        for route in routes() {
            let operation = &document["paths"][route.path][route.method.to_ascii_lowercase()];
            assert_eq!(operation["operationId"], route.id, "{} {}", route.method, route.path);
            let parameters = operation["parameters"].as_array().unwrap();
            let names: BTreeSet<_> =
                parameters.iter().map(|p| (p["in"].as_str(), p["name"].as_str())).collect();
            assert_eq!(names.len(), parameters.len(), "{}: a parameter is there twice", route.id);
            assert!(!operation["responses"].as_object().unwrap().is_empty(), "{}", route.id);
            count += 1;
        }
        let paths = document["paths"].as_object().unwrap().values();
        assert_eq!(paths.map(|path| path.as_object().unwrap().len()).sum::<usize>(), count);
    }

    #[test]
    fn every_reference_leads_somewhere() {
        fn check(document: &Value, part: &Value) {
            match part {
                Value::Object(members) => {
                    if let Some(Value::String(reference)) = members.get("$ref") {
                        let pointer = reference.strip_prefix('#').unwrap();
                        assert!(document.pointer(pointer).is_some(), "{reference}");
                    }
                    for member in members.values() {
                        check(document, member);
                    }
                }
                Value::Array(items) => {
                    for item in items {
                        check(document, item);
                    }
                }
                _ => {}
            }
        }
        let document = document();
        check(&document, &document);
    }
}
