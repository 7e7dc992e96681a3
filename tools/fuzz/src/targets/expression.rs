//! Reads strings with `${{ … }}`, and evaluates them.

use std::sync::Arc;

use capstan_model::requests::{
    json::{JsonMap, JsonText},
    steps::{Data, Scope, Template},
};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "expression", run, seeds };

/// Checks that a value is never expanded as a template, and that a template renders the same twice. The input is a
/// template, and may have the value of `args.text` behind a NUL.
fn run(input: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(input) else { return Verdict::Refused };
    let (source, value) = text.split_once('\0').unwrap_or((text, "a,b"));
    let mut scope = Scope {
        args: values(&[("list", r#"[2,"a",{"b":null}]"#), ("number", "-1.5")]),
        outputs: values(&[("a.lines", r#"["x","y"]"#), ("a.state", r#""FAIL""#)]),
        others: values(&[("item", "7"), ("request", r#"{"id":"r"}"#)]),
        ..Scope::default()
    };
    scope.args.insert("text".into(), JsonText::string(value));
    let echoed = Template::parse("<${{ args.text }}>").expect("it is valid").render(&scope);
    assert!(echoed.is_err() || echoed == Ok(format!("<{value}>")), "a value was read as a template");

    let Ok(template) = Template::parse(source) else { return Verdict::Refused };
    // This may fail, but must not panic.
    drop(template.render_url(&scope));
    let data = Data::Text(template);
    let rendered = data.render(&scope.clone());
    assert_eq!(rendered, data.render(&scope.clone()), "an expression has two values");
    Verdict::of(rendered.map(|value| value.to_value()).is_ok())
}

fn values(pairs: &[(&str, &str)]) -> JsonMap {
    let json = |text: &str| JsonText::try_from(Arc::from(text)).expect("it is JSON");
    pairs.iter().map(|(name, text)| ((*name).into(), json(text))).collect()
}

fn seeds() -> Vec<Seed> {
    vec![
        Seed::new("url", "https://h/${{ args.text }}?id=${{ request.id }}\0${{ 1 }}"),
        Seed::new("condition", "${{ steps.a.state == 'FAIL' and not (item > 9 or 'x' in args.list) }}"),
        Seed::new("filters", "${{ args.text | split(',') | select('ne', 'a') | join('}}') | upper }}"),
        Seed::new(
            "values",
            "${{ {'a': [steps.a.lines[1:], range(3), steps.b.v | default(none)]} | tojson }}",
        ),
    ]
}
