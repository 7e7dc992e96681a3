//! Reads the file `$CAPSTAN_OUTPUT` of a step.

use capstan_node::work::launch::outputs::parse;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "step_outputs", run, seeds };

fn run(input: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(input) else { return Verdict::Refused };
    let Ok(outputs) = parse(text) else { return Verdict::Refused };
    let written: String = outputs.iter().map(|(name, value)| format!("{name}:={value}\n")).collect();
    let again = parse(&written).expect("outputs can be written as JSON");
    assert_eq!(again, outputs);
    Verdict::Understood
}

fn seeds() -> Vec<Seed> {
    vec![
        Seed::new("strings", "image=shop/web:1.2\r\n\nempty=\n"),
        Seed::new("json", "ports:=[80, {\"a\": null}]\n"),
        Seed::new("lines", "notes<<END\none\nx=two\nEND\n"),
    ]
}
