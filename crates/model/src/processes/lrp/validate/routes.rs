//! Routes are any JSON values of bounded size. They are stored without whitespace, except in strings.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::Routes;

/// The routes in their stored form: each value without whitespace, with its fields in the order in which they
/// were sent.
pub(super) fn compacted(routes: &Routes) -> BTreeMap<Arc<str>, Arc<str>> {
    routes.iter().map(|(name, value)| (name.as_str().into(), compact(value.get()).into())).collect()
}

/// Leaves out the whitespace that is not in a string.
pub(super) fn compact(json: &str) -> String {
    let mut compacted = String::with_capacity(json.len());
    let mut in_string = false;
    let mut escaped = false;
    for c in json.chars() {
        if !in_string && matches!(c, ' ' | '\t' | '\r' | '\n') {
            continue;
        }
        compacted.push(c);
        if escaped {
            escaped = false;
        } else if c == '"' {
            in_string = !in_string;
        } else {
            escaped = in_string && c == '\\';
        }
    }
    compacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blanks_are_left_out_except_in_strings() {
        let cases = [
            ("1", "1"),
            ("[ 1 ,\t2\r\n]", "[1,2]"),
            (r#"{ "b c" : "d  e" , "a" : null }"#, r#"{"b c":"d  e","a":null}"#),
            (r#"[ "a\" b" , "\\" , " \\\" " ]"#, r#"["a\" b","\\"," \\\" "]"#),
        ];
        for (sent, kept) in cases {
            assert_eq!(compact(sent), kept, "{sent}");
        }
    }
}
