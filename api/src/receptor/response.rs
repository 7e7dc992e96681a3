//! Responses in the Receptor's shapes: compact JSON without a newline, and the plain-text responses of Go's router.

use capstan_types::receptor::ErrorBody;
use http::{
    HeaderValue, StatusCode,
    header::{ALLOW, X_CONTENT_TYPE_OPTIONS},
};
use serde::{Serialize, Serializer};

use crate::http::{
    go_escape::escape,
    response::{Response, with_body},
};

/// The Go client decodes every body with this content type, so an empty body must not have it.
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    let text = serde_json::to_vec(body).expect("wire types are plain data with text keys");
    with_body(status, JSON, escape(text))
}

/// As [`json`] for a list. Only one element is in memory at a time.
pub(crate) fn json_list(elements: impl Iterator<Item = impl Serialize>) -> Response {
    let mut text = Vec::new();
    let mut serializer = serde_json::Serializer::new(&mut text);
    serializer.collect_seq(elements).expect("wire types are plain data with text keys");
    with_body(StatusCode::OK, JSON, escape(text))
}

pub(crate) fn error(status: StatusCode, name: &str, message: String) -> Response {
    json(status, &ErrorBody { name: name.to_owned(), message })
}

pub(crate) fn no_route() -> Response {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

pub(crate) fn method_not_allowed(allow: &HeaderValue) -> Response {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(ALLOW, allow.clone());
    response
}

fn text(status: StatusCode, body: &'static str) -> Response {
    let mut response = with_body(status, TEXT, body);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_compact_and_escaped() {
        let response = error(StatusCode::BAD_REQUEST, "InvalidJSON", "a <b> & \"c\"".to_owned());
        let expected = r#"{"name":"InvalidJSON","message":"a \u003cb\u003e \u0026 \"c\""}"#;
        assert_eq!(response.headers()["content-type"], "application/json");
        assert_eq!(response.into_body().into_whole(), expected);
    }
}
