//! The body of `POST /api/v1/requests`, read as Spin Cycle's framework reads it.

use std::borrow::Cow;

use http::header::CONTENT_TYPE;
use serde::{Deserialize, Deserializer, de::MapAccess, de::Visitor};
use serde_json::{Map, Value, error::Category, value::RawValue};

use crate::http::{error::InputError, json_body, query, request::RequestHead};

/// The parsed body of `POST /api/v1/requests`, which creates a workflow request.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct NewRequest {
    /// The type of the request; empty when missing.
    pub(crate) kind: String,
    /// As sent.
    pub(crate) args: Map<String, Value>,
}

/// Reads the type and args from a JSON body, from a form or, without a body, from the query.
///
/// A body that looks like JSON is read as JSON, even with another content type. Names match in any case. Of
/// several fields with one name the last counts, and null means absent. Unknown names are ignored, and so is
/// everything after the first value except another object.
///
/// # Errors
/// [`InputError::UnsupportedMediaType`], and [`InputError::Body`] with Spin Cycle's text.
pub(crate) fn read(head: &RequestHead<'_>, body: &[u8]) -> Result<NewRequest, InputError> {
    let body = json_body::text(body)?;
    if body.is_empty() {
        return Ok(from_form(head.query));
    }
    let content_type = head.headers.get(CONTENT_TYPE).map_or(&b""[..], |v| v.as_bytes());
    let has_content_type = |prefix: &str| {
        content_type.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
    };
    if has_content_type("application/json")
        || has_content_type("text/json")
        || json_body::looks_like_json(body)
    {
        from_json(body)
    } else if has_content_type("application/x-www-form-urlencoded") {
        let form = std::str::from_utf8(body).map_err(|_| refused("the form is not UTF-8".to_owned()))?;
        if !query::has(form, "type") {
            let reason =
                "the body is a form without type: send JSON, with header Content-Type: application/json";
            return Err(refused(reason.to_owned()));
        }
        Ok(from_form(form))
    } else {
        Err(InputError::UnsupportedMediaType)
    }
}

fn from_form(form: &str) -> NewRequest {
    let kind = query::first(form, "type").unwrap_or_default().into_owned();
    NewRequest { kind, args: Map::new() }
}

/// Reads the type and args as Go's decoder does: names match in any case, and `null` means absent. The errors name Spin
/// Cycle's Go types.
fn from_json(body: &[u8]) -> Result<NewRequest, InputError> {
    let value = first_value(body)?;
    match value.get().as_bytes().first() {
        Some(b'{') => {}
        // The whole body is `null`.
        Some(b'n') => return Ok(NewRequest::default()),
        _ => return Err(type_error(body, value, "proto.CreateRequest", "")),
    }
    let Members(fields) = serde_json::from_str(value.get()).map_err(|e| syntax_error(body, &e))?;
    let mut request = NewRequest::default();
    for (name, field) in fields {
        if field.get() == "null" {
            continue;
        }
        if name.eq_ignore_ascii_case("type") {
            request.kind = parse_field(body, field, "string", "Type")?;
        } else if name.eq_ignore_ascii_case("args") {
            request.args = parse_field(body, field, "map[string]interface {}", "Args")?;
        }
    }
    Ok(request)
}

fn parse_field<'a, T: Deserialize<'a>>(
    body: &[u8],
    member: &'a RawValue,
    expected: &str,
    field: &str,
) -> Result<T, InputError> {
    serde_json::from_str(member.get()).map_err(|e| match e.classify() {
        Category::Data => type_error(body, member, expected, field),
        Category::Syntax | Category::Eof | Category::Io => syntax_error(body, &e),
    })
}

/// Returns the first JSON value of the body, and rejects a second object after it. An early end of the body gets Go's
/// error messages.
fn first_value(body: &[u8]) -> Result<&RawValue, InputError> {
    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<&RawValue>();
    match values.next() {
        Some(Ok(value)) => {
            json_body::reject_second_object(&body[values.byte_offset()..])
                .map_err(|reason| refused(reason.to_owned()))?;
            Ok(value)
        }
        Some(Err(e)) if e.is_eof() => Err(refused("unexpected EOF".to_owned())),
        Some(Err(e)) => Err(syntax_error(body, &e)),
        None => Err(refused("EOF".to_owned())),
    }
}

/// The fields of an object in the order sent, duplicates included.
struct Members<'a>(Vec<(Cow<'a, str>, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Collect;

        impl<'de> Visitor<'de> for Collect {
            type Value = Members<'de>;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
                    members.push((Cow::Owned(name), value));
                }
                Ok(Members(members))
            }
        }

        deserializer.deserialize_map(Collect)
    }
}

/// Words a syntax error with a byte offset, as Spin Cycle does, in place of serde's line and column.
fn syntax_error(body: &[u8], error: &serde_json::Error) -> InputError {
    let line_start: usize =
        body.split_inclusive(|b| *b == b'\n').take(error.line().saturating_sub(1)).map(<[u8]>::len).sum();
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or_default();
    refused(format!("Syntax error: offset={}, error={text}", line_start + error.column()))
}

/// Builds the error for a `value` of the wrong type, with the offset that Go's decoder would report: after the opening
/// bracket of an object or array, and after the end of any other value. `value` must be a slice of `body`.
fn type_error(body: &[u8], value: &RawValue, expected: &str, field: &str) -> InputError {
    let start = value.get().as_ptr().addr() - body.as_ptr().addr();
    let (got, offset) = match value.get().as_bytes().first() {
        Some(b'{') => ("object", start + 1),
        Some(b'[') => ("array", start + 1),
        Some(b'"') => ("string", start + value.get().len()),
        Some(b't' | b'f') => ("bool", start + value.get().len()),
        _ => ("number", start + value.get().len()),
    };
    refused(format!("Unmarshal type error: expected={expected}, got={got}, field={field}, offset={offset}"))
}

fn refused(reason: String) -> InputError {
    InputError::Body { reason }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue, Method};
    use serde_json::json;

    use super::*;

    fn read_as(content_type: &'static str, query: &str, body: &str) -> Result<NewRequest, String> {
        let mut headers = HeaderMap::new();
        if !content_type.is_empty() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        let head = RequestHead::new(&Method::POST, "/api/v1/requests", query, &headers);
        read(&head, body.as_bytes()).map_err(|e| e.to_string())
    }

    fn request(kind: &str, args: &Value) -> Result<NewRequest, String> {
        Ok(NewRequest { kind: kind.to_owned(), args: args.as_object().unwrap().clone() })
    }

    #[test]
    fn json_is_bound_as_upstream_binds_it() {
        let cases = [
            (r#"{"type":"one"}"#, request("one", &json!({}))),
            (r#"{"type":"one","args":{"a":5,"b":[null]},"zzz":1}"#, request("one", &json!({"a": 5, "b": [null]}))),
            (r#"{"Type":"one","ARGS":{}}"#, request("one", &json!({}))),
            (r#"{"type":"one"} xyz"#, request("one", &json!({}))),
            (r#"{"type":"one","args":null}"#, request("one", &json!({}))),
            (r#"{"type":"a","Type":"b"}"#, request("b", &json!({}))),
            ("{}", request("", &json!({}))),
            ("null", request("", &json!({}))),
            (r#"{"type":"#, Err("unexpected EOF".to_owned())),
            ("  ", Err("EOF".to_owned())),
            (
                r#"{"type": 5}"#,
                Err("Unmarshal type error: expected=string, got=number, field=Type, offset=10".to_owned()),
            ),
            (
                "[]",
                Err("Unmarshal type error: expected=proto.CreateRequest, got=array, field=, offset=1".to_owned()),
            ),
            (
                r#"{"args":"x"}"#,
                Err("Unmarshal type error: expected=map[string]interface {}, got=string, field=Args, offset=11".to_owned()),
            ),
            ("{x", Err("Syntax error: offset=2, error=key must be a string".to_owned())),
            ("{\n\"a\":}", Err("Syntax error: offset=7, error=expected value".to_owned())),
        ];
        for (body, expected) in cases {
            assert_eq!(read_as("application/json; charset=utf-8", "", body), expected, "{body}");
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let body = format!("{{\"args\":{{\"a\":{}{}}}}}", "[".repeat(100_000), "]".repeat(100_000));
        let refusal = read_as("application/json", "", &body).unwrap_err();
        assert!(refusal.ends_with("error=recursion limit exceeded"), "{refusal}");
    }

    #[test]
    fn json_is_read_whatever_its_content_type() {
        let types = [
            "",
            "application/x-www-form-urlencoded",
            "text/plain",
            "text/json; charset=utf-8",
            "application/vnd.api+json",
        ];
        for content_type in types {
            for body in [r#"{"type":"one"}"#, " \r\n{\"type\":\"one\"}\n", "\u{feff}{\"type\":\"one\"}"] {
                assert_eq!(
                    read_as(content_type, "", body),
                    request("one", &json!({})),
                    "{content_type}: {body}"
                );
            }
        }
    }

    #[test]
    fn a_body_with_two_requests_is_refused() {
        let refusal =
            read_as("application/json", "", "{\"type\":\"one\"}\n{\"type\":\"two\"}\n").unwrap_err();
        assert!(refusal.contains("more than one JSON object"), "{refusal}");
    }

    #[test]
    fn other_content_types_are_refused_but_for_forms() {
        for content_type in ["", "text/plain", "application/yaml"] {
            let refusal = read_as(content_type, "", "type: one").unwrap_err();
            assert!(refusal.contains("application/json"), "{content_type}: {refusal}");
        }
        let refusal = read_as("application/x-www-form-urlencoded", "", "type: one").unwrap_err();
        assert!(refusal.contains("Content-Type: application/json"), "{refusal}");
        assert_eq!(
            read_as("application/x-www-form-urlencoded", "", "x=1&type=o%6ee"),
            request("one", &json!({}))
        );
        assert_eq!(read_as("", "type=one", ""), request("one", &json!({})));
        assert_eq!(read_as("text/plain", "", ""), request("", &json!({})));
    }
}
