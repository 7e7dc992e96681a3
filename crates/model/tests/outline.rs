//! The outlines of chains.

use std::{collections::BTreeSet, fmt::Write, sync::Arc};

use capstan_model::{
    ids::JobId,
    requests::{
        build::{
            chain::ValidChain,
            graph::{BuildProgress as Building, Builder, CreateResponse},
        },
        json::{JsonMap, JsonText},
        outline::{Outline, StepKind},
    },
};
use proptest::{collection::vec, prelude::*, sample::Index};

/// The chain of request `R`, with descending ids. Its args are the lists `l0`, `l1` and `l3`, with 0, 1 and 3
/// elements, and the text `x`.
fn chain(text: &str, is_labelled: bool) -> ValidChain {
    let specs = Arc::new(
        capstan_formats::spec::load([("specs.yaml", text)]).unwrap_or_else(|e| panic!("{e:?}\n{text}")),
    );
    let args = [("l0", "[]"), ("l1", r#"["a"]"#), ("l3", r#"["a","b","c"]"#), ("x", r#""v""#)];
    let args: JsonMap = args
        .map(|(name, value)| (Arc::<str>::from(name), JsonText::try_from(Arc::from(value)).unwrap()))
        .into();
    let mut left = 10_000_u32;
    let draw = move || {
        left -= 1;
        format!("{left:04}").parse::<JobId>().unwrap()
    };
    let mut builder = Builder::new(specs, "R", &args, draw);
    if is_labelled {
        builder = builder.with_outline();
    }
    let mut created = Vec::new();
    loop {
        match builder.step(std::mem::take(&mut created)) {
            Building::Done(built) => return built.chain,
            Building::Refused(refused) => panic!("{refused}"),
            Building::Need(calls) => {
                // Responds to the last call first.
                let answer = |job| CreateResponse { job, result: Ok(Default::default()) };
                created.extend(calls.into_iter().rev().map(|call| answer(call.job)));
            }
        }
    }
}

/// One line for each step, indented like its group.
fn shown(outline: &Outline) -> String {
    let mut text = String::new();
    let mut depths = Vec::<usize>::new();
    for step in &outline.steps {
        let depth = step.group.map_or(0, |group| depths[group] + 1);
        depths.push(depth);
        let after: Vec<&str> = step.after.iter().map(|at| &*outline.steps[*at].name).collect();
        let element = step.element.iter().map(|(name, value)| format!(" {name}={value}")).collect::<String>();
        let kind = step.kind;
        let name = &step.name;
        let called = &step.called;
        line(&mut text, depth, &format!("{kind:?} {name} ({called}){element}"), &after);
    }
    text
}

fn line(text: &mut String, depth: usize, step: &str, after: &[&str]) {
    let after = if after.is_empty() { String::new() } else { format!(" after {}", after.join(", ")) };
    writeln!(text, "{}{step}{after}", "  ".repeat(depth)).unwrap();
}

/// A node of a random spec.
#[derive(Debug, Clone)]
struct AnyNode {
    work: AnyWork,
    /// The length of its list; `None` if it is not expanded.
    each: Option<usize>,
    /// The nodes that it depends on, among those before it.
    deps: Vec<Index>,
    /// The form of its name.
    form: usize,
}

#[derive(Debug, Clone)]
enum AnyWork {
    Job(&'static str),
    Sequence(Vec<AnyNode>),
    /// A conditional that chooses a sequence.
    Choice(Vec<AnyNode>),
    /// A conditional that chooses the built-in sequence.
    Nothing,
}

fn any_placed(work: impl Strategy<Value = AnyWork>) -> impl Strategy<Value = AnyNode> {
    let each = prop::option::weighted(0.4, prop::sample::select(vec![0, 1, 3]));
    (work, each, vec(any::<Index>(), 0..3), 0..6_usize).prop_map(|(work, each, deps, form)| AnyNode {
        work,
        each,
        deps,
        form,
    })
}

fn any_node() -> impl Strategy<Value = AnyNode> {
    let leaf = prop_oneof![
        3 => Just(AnyWork::Job("ok")), 2 => Just(AnyWork::Job("noop")), 1 => Just(AnyWork::Nothing)
    ];
    any_placed(leaf).prop_recursive(2, 12, 3, |inner| {
        let nodes = vec(inner, 1..4);
        any_placed(prop_oneof![
            2 => nodes.clone().prop_map(AnyWork::Sequence),
            1 => nodes.prop_map(AnyWork::Choice),
        ])
    })
}

impl AnyNode {
    /// Its name. Some forms copy the name of a `noop` that the builder may add around the previous node.
    fn name(&self, at: usize) -> String {
        let before = at.wrapping_sub(1);
        match self.form {
            1 if at > 0 => format!("repeat_n{before}_begin"),
            2 if at > 0 => format!("repeat_n{before}_end"),
            3 if at > 0 => format!("noop_n{before}_begin"),
            4 if at > 0 => format!("noop_n{before}_end"),
            5 if at > 0 => format!("sequence_n{before}_begin"),
            _ => format!("n{at}"),
        }
    }

    fn deps(&self, at: usize) -> BTreeSet<usize> {
        self.deps.iter().filter(|_| at > 0).map(|dep| dep.index(at)).collect()
    }
}

/// The name of the sequence that a node calls.
fn callee(sequence: &str, at: usize) -> String {
    format!("{sequence}{at}")
}

/// The sequence in YAML, and then those that it calls.
fn write_spec(sequence: &str, nodes: &[AnyNode], text: &mut String) {
    const ARGS: [&str; 4] = ["l0", "l1", "l3", "x"];
    let declared = ARGS.map(|arg| format!("{{name: {arg}}}")).join(", ");
    let passed = ARGS.map(|arg| format!("{{expected: {arg}}}")).join(", ");
    writeln!(text, "  {sequence}:\n    request: true\n    args: {{required: [{declared}]}}\n    nodes:")
        .unwrap();
    for (at, node) in nodes.iter().enumerate() {
        let called = callee(sequence, at);
        let work = match &node.work {
            AnyWork::Job(job_type) => format!("category: job, type: {job_type}"),
            AnyWork::Sequence(_) => format!("category: sequence, type: {called}"),
            AnyWork::Choice(_) => format!("category: conditional, if: x, eq: {{default: {called}}}"),
            AnyWork::Nothing => "category: conditional, if: x, eq: {default: noop}".to_owned(),
        };
        let each = node.each.map(|len| format!(", each: [\"l{len}:e\"]")).unwrap_or_default();
        let deps: Vec<String> = node.deps(at).into_iter().map(|dep| nodes[dep].name(dep)).collect();
        let name = node.name(at);
        let deps = deps.join(", ");
        writeln!(text, "      {name}: {{{work}, args: [{passed}]{each}, deps: [{deps}]}}").unwrap();
    }
    for (at, node) in nodes.iter().enumerate() {
        if let AnyWork::Sequence(nodes) | AnyWork::Choice(nodes) = &node.work {
            write_spec(&callee(sequence, at), nodes, text);
        }
    }
}

/// The outline that a sequence must have.
fn write_steps(sequence: &str, nodes: &[AnyNode], depth: usize, text: &mut String) {
    let nothing: &[AnyNode] = &[];
    for (at, node) in nodes.iter().enumerate() {
        let name = node.name(at);
        let names: Vec<String> = node.deps(at).into_iter().map(|dep| nodes[dep].name(dep)).collect();
        let after: Vec<&str> = names.iter().map(String::as_str).collect();
        let (kind, called, inner) = match &node.work {
            AnyWork::Job(job_type) => ("Job", (*job_type).to_owned(), nothing),
            AnyWork::Sequence(inner) | AnyWork::Choice(inner) => {
                ("Sequence", callee(sequence, at), &inner[..])
            }
            AnyWork::Nothing => ("Sequence", "noop".to_owned(), nothing),
        };
        let callee = callee(sequence, at);
        match node.each {
            None | Some(1) => {
                line(text, depth, &format!("{kind} {name} ({called})"), &after);
                write_steps(&callee, inner, depth + 1, text);
            }
            Some(0) => {
                // The condition of a node without elements was not evaluated.
                let is_choice = matches!(node.work, AnyWork::Choice(_) | AnyWork::Nothing);
                let called = if is_choice { &name } else { &called };
                line(text, depth, &format!("Repeat {name} ({called})"), &after);
            }
            Some(_) => {
                line(text, depth, &format!("Repeat {name} ({called})"), &after);
                for element in ["a", "b", "c"] {
                    line(text, depth + 1, &format!("{kind} {name} ({called}) e={element:?}"), &[]);
                    write_steps(&callee, inner, depth + 2, text);
                }
            }
        }
    }
}

fn spec(nodes: &[AnyNode]) -> String {
    let mut text = String::from("sequences:\n");
    write_spec("R", nodes, &mut text);
    text
}

/// The kinds and names of all steps, sorted. A list without elements counts as the two jobs in its place.
fn names(outline: &Outline) -> Vec<String> {
    let groups: BTreeSet<usize> = outline.steps.iter().filter_map(|step| step.group).collect();
    let names = outline.steps.iter().enumerate().flat_map(|(at, step)| {
        let name = &step.name;
        if step.kind == StepKind::Repeat && !groups.contains(&at) {
            vec![format!("Job noop_{name}_begin"), format!("Job noop_{name}_end")]
        } else {
            vec![format!("{:?} {name}", step.kind)]
        }
    });
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// An outline has exactly the steps of the specs, in their order, whatever their names are.
    #[test]
    fn an_outline_is_what_the_author_wrote(nodes in vec(any_node(), 1..4)) {
        let mut expected = String::new();
        write_steps("R", &nodes, 0, &mut expected);
        prop_assert_eq!(shown(&Outline::of(&chain(&spec(&nodes), true))), expected);
    }

    /// A chain without labels has the same steps, each after those on which it depends.
    #[test]
    fn an_older_chain_has_the_same_steps(nodes in vec(any_node(), 1..4)) {
        let text = spec(&nodes);
        let outline = Outline::of(&chain(&text, false));
        prop_assert_eq!(names(&outline), names(&Outline::of(&chain(&text, true))));
        for (at, step) in outline.steps.iter().enumerate() {
            prop_assert!(step.group.is_none_or(|group| group < at), "{:?}", step);
            prop_assert!(step.after.iter().all(|before| *before < at), "{:?}", step);
            prop_assert!(step.after.iter().all(|before| outline.steps[*before].group == step.group));
        }
    }
}

#[test]
fn an_author_may_use_all_names_of_the_builder() {
    let text = r#"
sequences:
  R:
    request: true
    args: {required: [{name: l0}, {name: l1}, {name: l3}, {name: x}]}
    nodes:
      request_R_begin: {category: job, type: noop}
      repeat_n_begin: {category: job, type: noop, deps: [request_R_begin]}
      n: {category: sequence, type: repeat_n, each: ["l3:e"], parallel: 2, deps: [repeat_n_begin]}
      repeat_n_end: {category: job, type: noop, deps: [n]}
      a: {category: job, type: noop, deps: [repeat_n_end]}
      b: {category: job, type: noop, deps: [repeat_n_end]}
  repeat_n:
    nodes:
      repeat_n_begin: {category: job, type: noop}
      noop_a_begin: {category: job, type: noop, deps: [repeat_n_begin]}
      noop_a_end: {category: job, type: noop, deps: [noop_a_begin]}
      repeat_n_end: {category: job, type: noop, deps: [repeat_n_begin]}
"#;
    let outline = Outline::of(&chain(text, true));
    let mut expected = vec![
        "Job request_R_begin (noop)".to_owned(),
        "Job repeat_n_begin (noop) after request_R_begin".to_owned(),
        "Repeat n (repeat_n) after repeat_n_begin".to_owned(),
    ];
    for element in ["a", "b", "c"] {
        expected.push(format!("  Sequence n (repeat_n) e={element:?}"));
        expected.push("    Job repeat_n_begin (noop)".to_owned());
        expected.push("    Job noop_a_begin (noop) after repeat_n_begin".to_owned());
        expected.push("    Job noop_a_end (noop) after noop_a_begin".to_owned());
        expected.push("    Job repeat_n_end (noop) after repeat_n_begin".to_owned());
    }
    expected.push("Job repeat_n_end (noop) after n".to_owned());
    expected.push("Job a (noop) after repeat_n_end".to_owned());
    expected.push("Job b (noop) after repeat_n_end".to_owned());
    assert_eq!(shown(&outline).lines().collect::<Vec<_>>(), expected);
    assert_eq!(outline.steps[2].parallel, Some(2));
}

#[test]
fn only_short_args_that_differ_name_an_element() {
    let text = r#"
sequences:
  R:
    request: true
    args: {required: [{name: l0}, {name: l1}, {name: l3}, {name: x}]}
    nodes:
      a: {category: job, type: ok, args: [{expected: x}], each: ["l3:e"]}
"#;
    let labelled = chain(text, true);
    let names: Vec<usize> = Outline::of(&labelled).steps.iter().map(|step| step.element.len()).collect();
    assert_eq!(names, [0, 1, 1, 1], "the list, and its elements by `e`");
}
