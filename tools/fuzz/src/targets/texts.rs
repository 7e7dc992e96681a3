//! Reads small texts from outside: ids, names, waits and JSON values.

use std::{fmt::Display, str::FromStr, sync::Arc};

use capstan_model::{
    cluster::members::{JoinToken, KeyHash},
    ids::{JobId, RequestId, VariableName},
    ingress::declared::{self, Site},
    requests::{json::JsonText, spec::Wait},
};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "texts", run, seeds };

fn run(input: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(input) else { return Verdict::Refused };
    Verdict::of(
        [
            check_prints_as_given::<RequestId>(text),
            check_prints_as_given::<JobId>(text),
            check_prints_as_given::<VariableName>(text),
            check_round_trip::<JoinToken>(text),
            check_round_trip::<KeyHash>(text),
            check_round_trip::<Site>(text),
            has_route(text),
            check_wait(text),
            check_json(text),
        ]
        .contains(&true),
    )
}

fn check_prints_as_given<T: FromStr + Display>(text: &str) -> bool {
    let Ok(value) = text.parse::<T>() else { return false };
    assert_eq!(value.to_string(), text);
    true
}

/// Checks that a value prints as a string that parses to the same value, which may differ from `text`. Returns
/// whether `text` parses.
fn check_round_trip<T: FromStr + Display + PartialEq>(text: &str) -> bool {
    let Ok(value) = text.parse::<T>() else { return false };
    let again = value.to_string().parse::<T>();
    assert!(again.is_ok_and(|again| again == value), "a text changes when it is written and read again");
    true
}

fn has_route(text: &str) -> bool {
    let mut routes = ["hosts", "cf-router"].iter().flat_map(|key| declared::read(key, text));
    routes.any(|route| route.is_ok())
}

fn check_wait(text: &str) -> bool {
    let Ok(wait) = Wait::try_from(Arc::from(text)) else { return false };
    assert_eq!(&**wait.text(), text, "the text of a wait changes");
    let nanos = u64::try_from(wait.duration().as_nanos()).expect("a wait fits into Go's time.Duration");
    assert!(i64::try_from(nanos).is_ok(), "a wait fits into Go's time.Duration: {text}");
    true
}

fn check_json(text: &str) -> bool {
    let Ok(value) = JsonText::try_from(Arc::from(text)) else { return false };
    // These conversions only must not panic.
    drop((value.to_value(), value.elements()));
    if let Some(inner) = value.to_text() {
        assert_eq!(
            JsonText::string(&inner).to_text(),
            Some(inner),
            "a string changes when it is written and read again"
        );
    }
    true
}

fn seeds() -> Vec<Seed> {
    vec![
        Seed::new("request", "9m4e2mr0ui3e8a215n4g"),
        Seed::new("job", "a0B1"),
        Seed::new("variable", "a.Name_1-x"),
        Seed::new("join-token", format!("cap1-{}@10.0.0.1:8741,[::1]:1", "0a".repeat(24))),
        Seed::new("key", format!("sha256:{}", "0a".repeat(32))),
        Seed::new("wait", "-1h30m2.5s500ms3µs4ns"),
        Seed::new("json", r#"{"a":[1,-2.5e-3,"\u00e4\ud83d\ude00",true,null]}"#),
        Seed::new("json-text", r#""a\n\"b\"""#),
    ]
}
