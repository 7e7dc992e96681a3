//! Strings of users in addresses, and where there is little room.

use capstan_types::words;
use maud::{Markup, html};
use serde_json::Value;

/// The most elements of a list that [`readable`] writes.
const ELEMENTS_MAX: usize = 5;

/// A string as a segment of a path, or as a value in a query.
pub fn encoded(text: &str) -> String {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_' | b'~');
    text.bytes().map(|b| if is_plain(b) { char::from(b).to_string() } else { format!("%{b:02X}") }).collect()
}

/// The address of a page with these parameters. It leaves out those without a value.
pub fn address(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let pairs: Vec<String> = given.map(|(name, value)| format!("{name}={}", encoded(value))).collect();
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}

/// A link to the page of a node, as in `node db-7`.
pub(super) fn node_link(node: u64, name: Option<&str>) -> Markup {
    html! { a href={ "/ui/nodes/" (node) } { "node " (words::machine(node, name)) } }
}

/// The beginning of a string that may be long.
pub fn shortened(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The value of an arg as people write it: a string without quotes, and a list as `web-01,web-02`. The number
/// of elements follows a long list.
pub fn readable(value: &Value) -> String {
    let needs_no_quotes = |element: &Value| match element {
        Value::String(text) => !text.is_empty() && !text.contains([',', ' ']),
        Value::Number(_) | Value::Bool(_) => true,
        _ => false,
    };
    match value {
        Value::String(text) => text.clone(),
        Value::Array(elements) if !elements.is_empty() && elements.iter().all(needs_no_quotes) => {
            let mut shown: Vec<String> = elements.iter().take(ELEMENTS_MAX).map(readable).collect();
            if elements.len() > ELEMENTS_MAX {
                shown.push(format!("… ({})", elements.len()));
            }
            shown.join(",")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_encoded() {
        assert_eq!(encoded("pack-logs_1.0~"), "pack-logs_1.0~");
        assert_eq!(encoded("</a> ä&?#"), "%3C%2Fa%3E%20%C3%A4%26%3F%23");
    }

    #[test]
    fn an_address_has_the_given_parameters() {
        assert_eq!(address("/ui/events", &[("kind", ""), ("at", "")]), "/ui/events");
        let parameters = [("kind", "job"), ("node", ""), ("process", "a&b")];
        assert_eq!(address("/ui/events", &parameters), "/ui/events?kind=job&process=a%26b");
    }

    #[test]
    fn values_are_written_as_people_do() {
        let cases = [
            (json!("a \"b\""), "a \"b\""),
            (json!(7), "7"),
            (json!(["web-01"]), "web-01"),
            (json!(["a", 2, true]), "a,2,true"),
            (json!([1, 2, 3, 4, 5, 6, 7]), "1,2,3,4,5,… (7)"),
            // These would look like other values.
            (json!([]), "[]"),
            (json!(["a,b", ""]), r#"["a,b",""]"#),
            (json!([["a"]]), r#"[["a"]]"#),
            (json!({ "a": null }), r#"{"a":null}"#),
        ];
        for (value, text) in cases {
            assert_eq!(readable(&value), text);
        }
    }

    #[test]
    fn a_long_text_is_cut_after_a_character() {
        assert_eq!(shortened("äöü", 3), "äöü");
        assert_eq!(shortened("äöü", 2), "äö…");
    }
}
