//! Reads JSON as Go's decoder reads it into structs. Diego's clients rely on that.
//!
//! Names match in any case, and unknown names are ignored. A missing or null field is zero. Of several
//! fields with one name, the last counts. Numbers have no fraction or exponent, and must fit the field. Only
//! the first value of a body is read, and a second object after it is an error.

mod lenient;

use capstan_formats::text_file::json_error;
use serde::de::DeserializeOwned;

use crate::http::json_body;

/// The body cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct InvalidJson(pub(super) String);

/// The deepest nesting of a body, so that it fits the stack of every later reader. serde_json has the same
/// limit, but does not count the values that it skips.
const DEPTH_MAX: usize = 127;

/// Reads the first value of a body. Bytes that are not UTF-8 become U+FFFD.
pub(super) fn from_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, InvalidJson> {
    let body = json_body::text(body).map_err(|error| InvalidJson(error.to_string()))?;
    let text = String::from_utf8_lossy(body);
    if text.bytes().all(|b| matches!(b, b' ' | b'\t' | b'\r' | b'\n')) {
        return Err(InvalidJson("EOF".to_owned()));
    }
    check_shape(&text)?;
    lenient::read(&text).map_err(|error| {
        InvalidJson(if error.is_eof() {
            "unexpected EOF".to_owned()
        } else {
            json_error::describe(text.as_bytes(), &error)
        })
    })
}

/// Refuses a first value that is nested too deeply, and a second object after it.
fn check_shape(text: &str) -> Result<(), InvalidJson> {
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut escaped = false;
    for (at, b) in text.bytes().enumerate() {
        match b {
            _ if escaped => escaped = false,
            b'\\' => escaped = in_string,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => depth += 1,
            // This ends the first value. The rest is not read.
            b']' | b'}' if !in_string && depth <= 1 => {
                return json_body::reject_second_object(&text.as_bytes()[at + 1..])
                    .map_err(|message| InvalidJson(message.to_owned()));
            }
            b']' | b'}' if !in_string => depth -= 1,
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(InvalidJson(format!("nested more than {DEPTH_MAX} levels deep")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    mod bodies;

    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer};
    use serde_json::value::RawValue;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Sample {
        text: String,
        flag: bool,
        count: i64,
        port: u16,
        weight: u64,
        inner: Option<Box<Self>>,
        list: Vec<u16>,
        #[serde(deserialize_with = "texts")]
        raw: BTreeMap<String, String>,
    }

    fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
        let raw = BTreeMap::<String, Box<RawValue>>::deserialize(deserializer)?;
        Ok(raw.into_iter().map(|(name, value)| (name, value.get().to_owned())).collect())
    }

    fn read(body: &str) -> Result<Sample, String> {
        from_body(body.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn what_go_reads_is_read() {
        let zero = Sample::default;
        let cases = [
            ("{}", zero()),
            ("null", zero()),
            (" \t\r\n{} trailing [[", zero()),
            (r#"{"text":"a","TEXT":"b"}"#, Sample { text: "b".into(), ..zero() }),
            (r#"{"Text":"a\u00e9\n"}"#, Sample { text: "aé\n".into(), ..zero() }),
            (
                r#"{"text":null,"flag":null,"count":null,"port":null,"inner":null,"list":null,"raw":null}"#,
                zero(),
            ),
            (r#"{"count":-9223372036854775808}"#, Sample { count: i64::MIN, ..zero() }),
            (r#"{"weight":18446744073709551615}"#, Sample { weight: u64::MAX, ..zero() }),
            (r#"{"port":65535,"flag":true}"#, Sample { port: 65_535, flag: true, ..zero() }),
            (r#"{"list":[1,null,2]}"#, Sample { list: vec![1, 0, 2], ..zero() }),
            (r#"{"zzz":{"text":[1.5e9,{}]},"flag":true}"#, Sample { flag: true, ..zero() }),
            (
                r#"{"inner":{"flag":true}}"#,
                Sample { inner: Some(Box::new(Sample { flag: true, ..zero() })), ..zero() },
            ),
            (
                r#"{"raw":{"A": [ 1, {"b":1,"a":1e5} ] ,"a":null}}"#,
                Sample {
                    raw: [("A".into(), r#"[ 1, {"b":1,"a":1e5} ]"#.into()), ("a".into(), "null".into())]
                        .into(),
                    ..zero()
                },
            ),
        ];
        for (body, expected) in cases {
            assert_eq!(read(body), Ok(expected), "{body}");
        }
    }

    #[test]
    fn the_last_of_several_members_counts_and_all_are_checked() {
        let inner = |inner: Sample| Sample { inner: Some(Box::new(inner)), ..Sample::default() };
        let cases = [
            (
                r#"{"count":1,"flag":true,"COUNT":2,"port":3}"#,
                Ok(Sample { count: 2, flag: true, port: 3, ..Sample::default() }),
            ),
            (r#"{"port":1,"Port":2,"PORT":null}"#, Ok(Sample::default())),
            (
                r#"{"inner":{"count":1,"count":2,"inner":{}},"text":"a","inner":{"port":3,"PORT":4},"text":"b"}"#,
                Ok(Sample { text: "b".into(), ..inner(Sample { port: 4, ..Sample::default() }) }),
            ),
            (r#"{"inner":{"flag":true,"flag":false}}"#, Ok(inner(Sample::default()))),
            (
                r#"{"count":"x","count":1}"#,
                Err("line 1 column 12, member count: found the text \"x\", expected a whole number"),
            ),
            (
                r#"{"count":1,"count":"x","count":2,"port":-1}"#,
                Err("line 1 column 22, member count: found the text \"x\", expected a whole number"),
            ),
        ];
        for (body, expected) in cases {
            assert_eq!(read(body), expected.map_err(str::to_owned), "{body}");
        }
    }

    #[test]
    fn what_go_refuses_is_refused() {
        let bodies = [
            "[]",
            "\"x\"",
            "1",
            "true",
            "x",
            "{x",
            r#"{"text":1}"#,
            r#"{"text":{}}"#,
            r#"{"flag":"true"}"#,
            r#"{"flag":1}"#,
            r#"{"count":"1"}"#,
            r#"{"count":1.0}"#,
            r#"{"count":1e0}"#,
            r#"{"count":9223372036854775808}"#,
            r#"{"port":65536}"#,
            r#"{"port":-1}"#,
            r#"{"weight":-1}"#,
            r#"{"weight":18446744073709551616}"#,
            r#"{"inner":[]}"#,
            r#"{"list":{}}"#,
            r#"{"list":[65536]}"#,
            r#"{"raw":[]}"#,
        ];
        for body in bodies {
            assert!(read(body).is_err(), "{body}");
        }
    }

    #[test]
    fn a_body_that_ends_early_is_an_eof() {
        for body in ["", "  ", "\r\n\t"] {
            assert_eq!(read(body), Err("EOF".to_owned()), "{body:?}");
        }
        for body in ["{", "{\"text\":", "{\"text\":\"a", "[1,"] {
            let message = read(body).unwrap_err();
            assert!(message == "unexpected EOF" || body.starts_with('['), "{body:?}: {message}");
        }
    }

    #[test]
    fn a_byte_order_mark_is_passed_over_and_a_second_object_is_not() {
        assert_eq!(read("\u{feff}{\"flag\":true}"), Ok(Sample { flag: true, ..Sample::default() }));
        let message = read("{\"text\":\"}{\"}\n{\"flag\":true}").unwrap_err();
        assert!(message.contains("more than one JSON object"), "{message}");
    }

    #[test]
    fn bytes_that_are_no_text_are_replaced() {
        let read: Sample = from_body(b"{\"text\":\"a\xff\"}").unwrap();
        assert_eq!(&*read.text, "a\u{fffd}");
    }

    #[test]
    fn depth_is_bounded_in_what_is_skipped_too() {
        let nested =
            |levels: usize| format!("{{\"raw\":{{\"r\":{}{}}}}}", "[".repeat(levels), "]".repeat(levels));
        assert!(read(&nested(125)).is_ok());
        assert_eq!(read(&nested(126)), Err("nested more than 127 levels deep".to_owned()));
        assert!(read(&format!("{{\"text\":\"{}\\\"[\"}}", "[".repeat(200))).is_ok());
    }
}
