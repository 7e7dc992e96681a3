//! JSON as Go's encoder writes it.

use http::StatusCode;
use serde::Serialize;

use crate::http::{
    go_escape::escape,
    query,
    request::RequestHead,
    response::{self, Response},
};

/// Whether the JSON of a response is compact or indented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonLayout {
    Compact,
    /// For `?pretty`: indented by two spaces.
    Pretty,
}

impl JsonLayout {
    pub(crate) fn of(head: &RequestHead<'_>) -> Self {
        if query::has(head.query, "pretty") { Self::Pretty } else { Self::Compact }
    }

    /// The strings before, between and after the elements of a list.
    pub(crate) fn list_delimiters(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Compact => ("[", ",", "]\n"),
            Self::Pretty => ("[\n", ",\n", "\n]\n"),
        }
    }

    /// Encodes elements as a JSON list without its brackets, so that a long list can be sent in pieces.
    pub(crate) fn encode_elements(self, elements: &[impl Serialize]) -> Vec<u8> {
        let (begin, _, end) = self.list_delimiters();
        let mut list = encode(&elements, self);
        list.truncate(list.len() - end.len());
        list.split_off(begin.len())
    }
}

/// A response in JSON that ends in a newline.
pub(crate) fn response(status: StatusCode, body: &impl Serialize, layout: JsonLayout) -> Response {
    response::with_body(status, response::JSON, encode(body, layout))
}

fn encode(body: &impl Serialize, layout: JsonLayout) -> Vec<u8> {
    let encoded = match layout {
        JsonLayout::Compact => serde_json::to_vec(body),
        JsonLayout::Pretty => serde_json::to_vec_pretty(body),
    };
    let mut text = escape(encoded.expect("wire types are plain data with text keys"));
    text.push(b'\n');
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn strings_are_escaped_for_html() {
        let cases = [
            (json!("a<b>&c"), r#""a\u003cb\u003e\u0026c""#),
            (json!("\u{2028}\u{2029}\u{2027}é€"), "\"\\u2028\\u2029\u{2027}é€\""),
            (json!({"<": 1}), r#"{"\u003c":1}"#),
        ];
        for (value, expected) in cases {
            assert_eq!(
                String::from_utf8(encode(&value, JsonLayout::Compact)).unwrap(),
                format!("{expected}\n")
            );
        }
    }

    #[test]
    fn a_list_made_of_parts_is_as_the_whole_would_be() {
        let elements = [json!({"a": [1]}), json!("<"), json!([])];
        for layout in [JsonLayout::Compact, JsonLayout::Pretty] {
            let (begin, between, end) = layout.list_delimiters();
            let parts =
                elements.chunks(2).map(|part| String::from_utf8(layout.encode_elements(part)).unwrap());
            let list = [begin, &parts.collect::<Vec<_>>().join(between), end].concat();
            assert_eq!(list, String::from_utf8(encode(&elements, layout)).unwrap());
        }
    }

    #[test]
    fn pretty_is_indented_by_two_blanks() {
        let text = encode(&json!({"a": [1], "b": []}), JsonLayout::Pretty);
        assert_eq!(String::from_utf8(text).unwrap(), "{\n  \"a\": [\n    1\n  ],\n  \"b\": []\n}\n");
    }
}
