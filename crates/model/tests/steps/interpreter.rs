//! Compares random files with a reference interpreter: the same steps run, with the same values.
//!
//! Steps and items run one after the other, so the order is fixed too. Each step has the output `v`.

use std::collections::BTreeMap;

use capstan_model::{
    archive,
    steps::Work,
    versions,
    workflow::{
        command::TryEnd,
        json::{JsonMap, JsonText},
    },
};
use proptest::{collection::vec, option, prelude::*};
use serde_json::{Value, json};

use crate::steps_world::{World, request};

#[derive(Debug, Clone)]
struct Step {
    /// Empty for a step that runs a program.
    inner: Vec<Step>,
    items: Option<u8>,
    /// The item for which it fails. Outside of an `each`, the item counts as 0.
    fails_at: Option<u8>,
    continues: bool,
    has_lock: bool,
    /// Choose among the earlier steps: one that must be complete, and one whose output it reads.
    picks: (Option<usize>, usize),
    name: String,
    guard: Option<String>,
    input: Option<String>,
}

/// By `STEP.OUTPUT`.
type Outputs = BTreeMap<String, Value>;

fn steps() -> impl Strategy<Value = Vec<Step>> {
    fn around(inner: impl Strategy<Value = Vec<Step>>) -> impl Strategy<Value = Step> {
        let (items, fails_at) = (option::weighted(0.3, 0..3_u8), option::weighted(0.25, 0..2_u8));
        let picks = (option::weighted(0.3, 0..99_usize), 0..99_usize);
        (inner, items, fails_at, any::<(bool, bool)>(), picks).prop_map(
            |(inner, items, fails_at, flags, picks)| {
                let ((continues, has_lock), (name, guard, input)) = (flags, Default::default());
                Step { inner, items, fails_at, continues, has_lock, picks, name, guard, input }
            },
        )
    }
    vec(around(Just(Vec::new())).prop_recursive(2, 6, 2, |step| around(vec(step, 1..3))), 1..4)
}

/// Names the steps and writes them as YAML. `ended` has the earlier steps, and whether each has outputs.
fn write(steps: &mut [Step], count: &mut u32, ended: &mut Vec<(String, bool)>) -> String {
    let mut entries = Vec::new();
    for step in steps {
        *count += 1;
        step.name = format!("s{count}");
        let pick = |at: usize, needs_outputs: bool| {
            let fit: Vec<_> =
                ended.iter().filter(|(_, has_outputs)| *has_outputs || !needs_outputs).collect();
            fit.get(at % fit.len().max(1)).map(|(name, _)| name.clone())
        };
        (step.guard, step.input) = (step.picks.0.and_then(|at| pick(at, false)), pick(step.picks.1, true));
        let mut keys = vec![format!("continue_on_error: {}", step.continues)];
        keys.extend(step.guard.iter().map(|guard| format!("if: steps.{guard}.state == 'COMPLETE'")));
        keys.extend(step.items.map(|items| format!("each: {:?}, parallel: 1", Vec::from_iter(0..items))));
        if step.inner.is_empty() {
            let input = step.input.as_ref().map_or("none".to_owned(), |input| format!("steps.{input}.v"));
            let fails_at = step.fails_at.unwrap_or(9);
            keys.push(format!(
                "run: [{}, {fails_at}, '${{{{ {input} | default(none) | tojson }}}}']",
                step.name
            ));
            keys.extend(step.has_lock.then(|| "lock: l".to_owned()));
        } else {
            keys.push(format!("steps: {}", write(&mut step.inner, count, ended)));
        }
        ended.push((step.name.clone(), step.inner.is_empty()));
        entries.push(format!("{}: {{{}}}", step.name, keys.join(", ")));
    }
    format!("{{{}}}", entries.join(", "))
}

/// Returns whether the group is complete. In `finally`, a failure does not end it.
fn run_group(
    steps: &[Step],
    is_finally: bool,
    item: u8,
    outputs: &mut Outputs,
    runs: &mut Vec<String>,
) -> bool {
    let mut is_complete = true;
    for step in steps {
        let guard = step.guard.as_ref().map(|name| json!(outputs.get(&format!("{name}.state"))));
        // A step inside an `each` has a list of states, which the author may have taken for one.
        let is_ambiguous = |state: &Value| state.is_array() && state.to_string().contains("COMPLETE");
        let state = match step.items {
            _ if guard.as_ref().is_some_and(is_ambiguous) => "FAIL",
            _ if guard.is_some_and(|state| state != "COMPLETE") => "SKIPPED",
            Some(items) if run_each(step, items, outputs, runs) => "COMPLETE",
            None if run_once(step, item, outputs, runs) => "COMPLETE",
            _ => "FAIL",
        };
        outputs.insert(format!("{}.state", step.name), state.into());
        is_complete &= state != "FAIL" || step.continues;
        if !is_complete && !is_finally {
            break;
        }
    }
    is_complete
}

fn run_each(step: &Step, items: u8, outputs: &mut Outputs, runs: &mut Vec<String>) -> bool {
    let (mut is_complete, mut of_items) = (true, vec![outputs.clone(); items.into()]);
    for (item, outputs) in (0..).zip(&mut of_items) {
        if is_complete || step.continues {
            is_complete &= run_once(step, item, outputs, runs);
        }
    }
    let mut left = vec![step];
    while let Some(step) = left.pop() {
        left.extend(&step.inner);
        for key in ["v", "state"].map(|output| format!("{}.{output}", step.name)) {
            let list = of_items.iter().map(|outputs| outputs.get(&key).cloned()).collect();
            outputs.insert(key, list);
        }
    }
    is_complete
}

fn run_once(step: &Step, item: u8, outputs: &mut Outputs, runs: &mut Vec<String>) -> bool {
    if !step.inner.is_empty() {
        return run_group(&step.inner, false, item, outputs, runs);
    }
    let input = step.input.as_ref().and_then(|input| outputs.get(&format!("{input}.v")));
    runs.push(format!("{}/{item} reads {}", step.name, input.unwrap_or(&Value::Null)));
    let is_complete = step.fails_at != Some(item);
    outputs.extend(is_complete.then(|| (format!("{}.v", step.name), json!(runs.len()))));
    is_complete
}

/// The runs of a file in the state machine, and the state of its request.
fn run_file(text: &str, version: u32) -> (Vec<String>, &'static str) {
    let (mut world, mut runs) = (World::new(), Vec::new());
    world.raise(version);
    world.join(2, 1);
    world.join(3, 1);
    world.push(&[("r.yaml".to_owned(), text.to_owned())].into()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    loop {
        world.prepare_tries();
        let Some(running) = world.running().next() else { break };
        let (id, Ok(Some(Work::Run(words, process)))) = (running.id, world.work(&running)) else { panic!() };
        let item = process.env.get("item").map_or("0", String::as_str);
        runs.push(format!("{}/{item} reads {}", words[0], words[2]));
        let end = if words[1] == item { TryEnd::Failed } else { TryEnd::Complete };
        world.end(id, end, &[("v".into(), JsonText::from(&json!(runs.len())))].into()).unwrap();
    }
    (runs, archive::request(world.state(), &world.rows(), request(1)).unwrap().unwrap().summary.state.name())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_file_runs_as_the_reference_interpreter_does(mut main in steps(), last in option::of(steps())) {
        let (mut count, mut ended, mut last) = (0, Vec::new(), last.unwrap_or_default());
        let mut text = format!("steps: {}\n", write(&mut main, &mut count, &mut ended));
        if !last.is_empty() {
            text += &format!("finally: {}\n", write(&mut last, &mut count, &mut ended));
        }
        let (mut outputs, mut runs) = (Outputs::new(), Vec::new());
        let is_complete = run_group(&main, false, 0, &mut outputs, &mut runs) & run_group(&last, true, 0, &mut outputs, &mut runs);
        let expected = (runs, if is_complete { "COMPLETE" } else { "FAIL" });
        for version in [versions::BUDGETS, versions::NEWEST] {
            prop_assert_eq!(&run_file(&text, version), &expected, "version {}: {}", version, text);
        }
    }
}
