//! Files of the reference interpreter, reduced to the keys whose outcome does not depend on time or on machines.
//!
//! A seed decides a file and what its processes do. The name of the file and the first argument of each process have
//! that seed, so neither the guardian nor `steps_match_reference.rs` needs to hear from the client.

use std::{collections::BTreeMap, iter, ops::RangeInclusive, time::Duration};

use capstan_invariants::steps::{
    file::{Action, Expression, File, Options, PROGRAM, Step},
    generator,
    reference::{self, Memory},
    scenario::{Behaviour, Dice, Scenario, StartedTry},
};
use rand::{RngExt as _, rngs::SmallRng};

use crate::processes::Given;

const PREFIX: &str = "reference-";
/// Processes and waits are this many times shorter than in the reference.
pub(crate) const SPEED: u32 = 100;
const TRIES: RangeInclusive<usize> = 3..=20;
/// The variables that generated files set.
const VARIABLES: [&str; 4] = ["a", "E", "F", "item"];

/// Generates the steps file of a seed, without the keys whose outcome depends on time or on machines.
pub(crate) fn file(seed: u64) -> File {
    let is_calm = false;
    let mut file = File { name: format!("{PREFIX}{seed}"), ..generator::generate(&mut Dice(seed), is_calm) };
    reduce_options(&mut file.options);
    file.steps.iter_mut().chain(&mut file.finally).for_each(reduce);
    file
}

/// Generates a file that starts few enough processes to end within a run.
pub(super) fn generate(rng: &mut SmallRng) -> String {
    let is_small = |seed: &u64| {
        reference::run(&file(*seed), &Scenario::timeless(*seed), &mut Memory::default())
            .is_some_and(|outcome| TRIES.contains(&outcome.tries.len()))
    };
    let seed = iter::repeat_with(|| rng.random()).find(is_small).expect("the seeds do not end");
    let text: String = file(seed).texts().into_values().collect();
    // Each process gets the seed as its first argument, because the seed decides what the process does.
    text.replace(&format!("run: [{PROGRAM}, "), &format!("run: [{PROGRAM}, '{seed}', "))
}

/// The seed of an ad hoc request that runs such a file.
pub(crate) fn seed_of(request_type: &str) -> Option<u64> {
    request_type.strip_prefix("run:")?.strip_prefix(PREFIX)?.parse().ok()
}

/// Converts what a process was given into the try that the reference interpreter would see, without its inputs, and
/// returns it with the behaviour of that process. `None` if the process is not from a file of the reference.
pub(crate) fn observe(given: &Given) -> Option<(StartedTry, Behaviour)> {
    let (PROGRAM, [seed, values, step]) = (&*given.program, &given.args[..]) else { return None };
    let mut environment: BTreeMap<String, String> = given.env.clone();
    environment.retain(|name, _| VARIABLES.contains(&name.as_str()));
    if let Some(dir) = &given.dir {
        environment.insert("dir".to_owned(), dir.clone());
    }
    if given.workspace.is_some() {
        environment.insert("workspace".to_owned(), String::new());
    }
    let values = values.trim_matches(['<', '>']).replace('\\', "");
    let started = StartedTry { at: Duration::ZERO, step: step.clone(), values, environment };
    let behaviour = Scenario::timeless(seed.parse().ok()?).behaviour(&started);
    Some((started, behaviour))
}

/// Removes what depends on time or on machines from a step, and from the steps inside it.
fn reduce(step: &mut Step) {
    reduce_options(&mut step.options);
    step.wait = step.wait.map(|wait| wait / SPEED);
    if let Some(each) = &mut step.each {
        // A step without items runs on every machine. It gets two fixed items instead.
        each.items.get_or_insert(Expression::Range(2));
        // Otherwise timing would decide which items start before a failure.
        if each.fails_fast && !step.continues {
            each.parallel = Some(1);
        }
    }
    match &mut step.action {
        Action::Group(steps) if !matches!(steps[0].action, Action::ComposeJob) => {
            steps.iter_mut().for_each(reduce);
        }
        other => *other = Action::Run,
    }
}

/// Removes the options that depend on time or on the cluster: the timeout, the long grace period, secrets, and all
/// defaults except `dir`.
fn reduce_options(options: &mut Options) {
    options.timeout = None;
    options.defaults.retain(|key, _| *key == "dir");
    options.neutral.retain(|line| !line.starts_with("secret") && *line != "grace: 5m");
}
