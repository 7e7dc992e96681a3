//! The linter of request specs: a spec for each rule, and valid specs with one mistake in each copy.

mod mutations;
mod rules;

use capstan_formats::{
    spec::{JobTypes, lint},
    text_file::ParseError,
};
use capstan_model::requests::spec::{Finding, Level, NodeWork, Rule};

/// Takes files as path and text.
fn findings(files: &[(&str, &str)], jobs: &JobTypes) -> Vec<Finding> {
    lint(files.iter().map(|(path, text)| (*path, Ok(*text))), jobs).findings
}

/// A finding as `file:line:column rule`, with `?` for a warning.
fn brief(finding: &Finding) -> String {
    let at = finding.at.map_or_else(|| "-".to_owned(), |at| format!("{}:{}", at.line, at.column));
    let mark = if finding.level == Level::Warning { "?" } else { "" };
    format!("{}:{at} {}{mark}", finding.file, finding.rule)
}

#[test]
fn findings_are_in_order_and_the_same_each_time() {
    let files = [
        ("b.yaml", "sequences: {B: {nodes: {x: {}, y: {category: job}}}}"),
        (
            "a.yaml",
            "sequences: {A: {nodes: {x: {category: sequence, type: B}, y: {category: sequence, type: C}}}}",
        ),
        ("a/z.yaml", "sequences: {Z: ~, C: {nodes: {n: {category: job, type: noop, deps: [m]}}}}"),
    ];
    let found = findings(&files, &JobTypes::default());
    let briefs: Vec<_> = found.iter().map(brief).collect();
    let expected =
        ["a.yaml:1:89 G6", "a/z.yaml:1:13 parse", "a/z.yaml:1:69 G4", "b.yaml:1:25 N1", "b.yaml:1:32 N12"];
    assert_eq!(briefs, expected, "{found:#?}");
    assert!(found.iter().is_sorted_by_key(|finding| (finding.file.clone(), finding.at, finding.rule)));
    let turned: Vec<_> = files.iter().rev().copied().collect();
    assert_eq!(findings(&turned, &JobTypes::default()), found);
}

#[test]
fn every_error_of_a_file_is_reported_and_its_valid_parts_are_checked() {
    let text = "sequences:
  A:
    request: maybe
    nodes:
      x: {category: [job], type: noop, retry: many}
      y: text
  B: {nodes: {x: {category: sequence, type: A, args: [{expected: what}]}, y: {category: sequence, type: D}}}
  C: {nodes: {x: {category: job, type: noop, deps: [y]}}}
";
    let briefs: Vec<_> = findings(&[("f", text)], &JobTypes::default()).iter().map(brief).collect();
    let expected =
        ["f:3:14 parse", "f:5:21 parse", "f:5:47 parse", "f:6:10 parse", "f:7:105 N3", "f:8:53 G4"];
    assert_eq!(briefs, expected);
}

#[test]
fn calls_into_a_file_that_is_no_yaml_are_not_reported_again() {
    let files = [
        ("broken.yaml", "sequences:\n  \"lost\": {nodes: {\n"),
        (
            "calls.yaml",
            "sequences: {A: {nodes: {x: {category: sequence, type: lost}, y: {category: sequence, type: gone}}}}",
        ),
    ];
    let briefs: Vec<_> = findings(&files, &JobTypes::default()).iter().map(brief).collect();
    assert_eq!(briefs, ["broken.yaml:2:19 parse", "calls.yaml:1:92 N3"]);
    let unreadable = [
        ("gone.yaml", Err(ParseError { at: None, reason: "cannot be read".to_owned() })),
        (files[1].0, Ok(files[1].1)),
    ];
    let found = lint(unreadable, &JobTypes::default()).findings;
    assert_eq!(found.iter().map(brief).collect::<Vec<_>>(), ["gone.yaml:- parse"]);
}

#[test]
fn names_that_are_nearly_right_are_suggested() {
    let cases = [
        ("sequences: {A: {node: {}}}", "did you mean nodes?"),
        ("sequences: {A: {nodes: {x: {category: Job, type: noop}}}}", "did you mean job?"),
        (
            "sequences: {Abc: {nodes: {x: {category: sequence, type: Bcdd}}}, Bcd: {nodes: {x: {category: job, type: noop}}}}",
            "did you mean Bcd?",
        ),
        (
            "sequences: {A: {nodes: {first: {category: job, type: noop}, b: {category: job, type: noop, deps: [frist]}}}}",
            "did you mean first?",
        ),
        (
            "sequences: {A: {args: {required: [{name: host}]}, nodes: {x: {category: job, type: noop, args: [{expected: h, given: hosst}]}}}}",
            "did you mean host?",
        ),
        (
            "sequences: {A: {args: {required: [{name: h}]}, nodes: {x: {category: sequence, type: B, args: [{expected: hots, given: h}]}}}, B: {args: {required: [{name: host}]}, nodes: {x: {category: job, type: noop}}}}",
            "'hots' is",
        ),
        (
            "sequences: {A: {retry: 3, nodes: {x: {category: job, type: noop}}}}",
            "'retry' is ignored; it is a field of a node",
        ),
        (
            "sequences: {A: {nodes: {x: {category: job, type: noop, arg: []}}}}",
            "'arg' is ignored; did you mean args?",
        ),
        (
            "sequences: {A: {nodes: {x: {category: job, type: noop, sets: [{args: x}]}}}}",
            "'args' is ignored; did you mean arg?",
        ),
        (
            "sequences: {A: {nodes: {x: {category: job, type: noop, sets: [instances]}}}}",
            "expected a mapping; write '- arg: instances'",
        ),
        (
            "sequences: {A: {acl: [{role: r, ops: [Start]}], nodes: {x: {category: job, type: noop}}}}",
            "expected start or stop; this one grants nothing; did you mean start?",
        ),
    ];
    for (text, suggestion) in cases {
        let found = findings(&[("f", text)], &JobTypes::default());
        assert!(found.iter().any(|finding| finding.message.contains(suggestion)), "{suggestion}: {found:#?}");
    }
}

#[test]
fn rules_have_names_of_their_own() {
    let mut names: Vec<_> = Rule::ALL.iter().map(|rule| rule.name()).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), Rule::ALL.len());
}

#[test]
fn the_aliases_of_all_files_have_one_limit_but_stored_specs_stay_readable() {
    // The aliases of each file expand to 10 MB.
    let file = |name: &str| {
        let large = "x".repeat(20_000);
        let aliases = "*a, ".repeat(500);
        format!(
            "sequences: {{{name}: {{_: [&a {large}, {aliases}], nodes: {{n: {{category: job, type: t}}}}}}}}"
        )
    };
    let a = file("A");
    let b = file("B");
    let files = [("a", &*a), ("b", &*b)];
    assert_eq!(findings(&files[..1], &JobTypes::default()), []);
    let [found] = &findings(&files, &JobTypes::default())[..] else { panic!("not one finding") };
    assert!(found.is_error() && found.message.contains("more than 16 MiB"), "{found}");
    assert!(capstan_formats::spec::load(files).is_ok());
}

#[test]
fn a_long_chain_keeps_one_dependent_and_one_setter_for_each_node() {
    // The file has the last node first, and only the first node sets the arg.
    let node = |n: usize| format!("      n{n}: {{<<: *job, args: [{{expected: a}}], deps: [n{}]}}\n", n - 1);
    let nodes: String = (1..9_000).rev().map(node).collect();
    let text = format!(
        "sequences:\n  s:\n    _: &job {{category: job, type: t}}\n    nodes:\n{nodes}      n0: {{<<: *job, sets: [{{arg: a}}]}}\n"
    );
    let specs = capstan_formats::spec::load([("a", text)]).unwrap();
    let nodes = &specs.sequence("s").unwrap().nodes;
    assert_eq!((&*nodes[0].name, nodes.len()), ("n0", 9_000));
    assert!(nodes[1..].iter().all(|node| node.dependents.len() <= 1 && node.setters.values().eq([&0])));
}

#[test]
fn keys_that_are_the_same_number_are_different_choices() {
    let text = "sequences: {A: {args: {required: [{name: c}]}, nodes: {
        x: {category: conditional, if: c, eq: {8: noop, 010: noop, 0x8 : noop, +8: noop, 9: A, 9: noop}},
        y: {category: job, type: 1.50}}}}";
    let specs = capstan_formats::spec::load([("a", text)]).unwrap();
    let nodes = &specs.sequence("A").unwrap().nodes;
    let NodeWork::Conditional(condition) = &nodes[0].work else { panic!("{nodes:?}") };
    assert!(condition.branches.keys().map(|key| &**key).eq(["+8", "010", "0x8", "8", "9"]), "{condition:?}");
    assert_eq!(nodes[1].work, NodeWork::Job("1.50".into()));
    let warnings: Vec<_> =
        specs.warnings().iter().map(|warning| (brief(warning), &*warning.message)).collect();
    assert_eq!(warnings, [("a:2:96 parse?".to_owned(), "key '9' is given twice; its last value is used")]);
}
