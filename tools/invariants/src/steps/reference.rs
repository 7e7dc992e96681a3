//! The reference interpreter: `docs/reference/steps.md` and its guides as recursive functions.
//!
//! It has no jobs, child requests or events, and uses no code of the product. It runs one step after the other. Each
//! function takes the time at which its step may start, and returns that of its end. So steps can still overlap.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use serde_json::{Value, json};

use super::{
    file::{ARG, Action, Each, Expression, File, MACHINES, Options, Step},
    scenario::{NEVER, Outcome, Scenario, StartedTry},
};

const FINALLY_TIMEOUT: Duration = Duration::from_secs(600);

const COMPLETE: &str = "COMPLETE";
const SKIPPED: &str = "SKIPPED";
const FAIL: &str = "FAIL";
const STOPPED: &str = "STOPPED";
const PENDING: &str = "PENDING";

/// What a retry of the request knows about a file, a step or an item.
#[derive(Default)]
pub struct Memory {
    kept: Option<Ended>,
    steps: BTreeMap<String, Self>,
    items: Vec<(Value, Self)>,
}

#[derive(Clone)]
struct Ended {
    state: &'static str,
    at: Duration,
    /// By `STEP.OUTPUT`.
    outputs: BTreeMap<String, Value>,
    /// Those of the last tries in it.
    artifacts: Vec<u64>,
    /// It has failed because a person said no.
    is_rejected: bool,
}

/// What a step inherits from those around it.
#[derive(Clone, Default)]
struct Context {
    arg: String,
    item: Option<Value>,
    outputs: BTreeMap<String, Value>,
    environment: BTreeMap<String, String>,
    /// Only in `finally`.
    request_state: Option<&'static str>,
    pause: Range<Duration>,
    /// When a stop or a timeout reaches it from outside.
    stop: Duration,
}

struct Interpreter<'a> {
    scenario: &'a Scenario,
    tries: Vec<StartedTry>,
    has_race: bool,
}

/// `None` if an item fails at the very moment at which another one would start. Either may come first.
pub fn run(file: &File, scenario: &Scenario, memory: &mut Memory) -> Option<Outcome> {
    let mut preview = preview_file(file, memory);
    let stop = scenario.stop.min(scenario.forced_stop);
    let context = Context { arg: ARG.to_owned(), pause: scenario.pause.clone(), stop, ..Context::default() };
    let mut interpreter = Interpreter { scenario, tries: Vec::new(), has_race: false };
    let Ended { state, at, mut artifacts, .. } =
        interpreter.file(file, &context, Duration::ZERO, NEVER, memory);
    preview.sort();
    artifacts.sort_unstable();
    interpreter.tries.sort();
    (!interpreter.has_race).then_some(Outcome {
        preview,
        tries: interpreter.tries,
        artifacts,
        state,
        ended_at: at,
    })
}

impl Interpreter<'_> {
    fn file(
        &mut self,
        file: &File,
        outer: &Context,
        start: Duration,
        deadline: Duration,
        memory: &mut Memory,
    ) -> Ended {
        let deadline = deadline.min(start + file.options.timeout.unwrap_or(NEVER));
        let mut context = outer.with(&file.options);
        let main = context.until(deadline, |context| {
            context.finish(self.steps(&file.steps, context, start, false, memory))
        });
        if file.options.has_workspace && (file.finally.is_empty() || main.state != COMPLETE) {
            *memory = Memory::default();
        }
        if file.finally.is_empty() {
            return main;
        }
        // A stop ends a pause. The timeout ends one that holds back `finally`.
        let is_held_back = context.pause.contains(&main.at);
        context.pause.end =
            context.pause.end.min(context.stop).min(if is_held_back { deadline } else { NEVER });
        context.stop = self.scenario.forced_stop;
        context.request_state = Some(main.state);
        context.outputs = main.outputs;
        let last = self.steps(&file.finally, &context, main.at, true, &mut Memory::default());
        let state = if last.state == COMPLETE { main.state } else { last.state };
        let artifacts = [main.artifacts, last.artifacts].concat();
        match context.start(last.at) {
            Ok(at) => Ended {
                is_rejected: main.is_rejected || last.is_rejected,
                artifacts,
                ..Ended::new(state, at)
            },
            Err(at) => Ended { artifacts, ..Ended::new(STOPPED, at) },
        }
    }

    fn steps(
        &mut self,
        steps: &[Step],
        outer: &Context,
        start: Duration,
        runs_all: bool,
        memory: &mut Memory,
    ) -> Ended {
        let mut context = outer.clone();
        let mut all = Ended::new(COMPLETE, start);
        let mut passed = BTreeMap::<&String, Duration>::new();
        for (position, step) in steps.iter().enumerate() {
            let above = || steps[..position].iter().map(|step| step.name.clone()).collect();
            let needs = step.needs.clone().unwrap_or_else(above);
            let Some(ready) = needs.iter().try_fold(start, |at, name| Some(at.max(*passed.get(name)?)))
            else {
                continue;
            };
            let memory = memory.steps.entry(step.name.clone()).or_default();
            let ended = memory.recall(start).unwrap_or_else(|| self.step(step, &context, ready, memory));
            let is_done = ended.is_good() || ended.state == FAIL && step.continues;
            passed.extend((is_done || runs_all && ended.state == FAIL).then_some((&step.name, ended.at)));
            memory.kept = is_done.then(|| ended.clone());
            all.include(&ended, is_done);
            all.outputs.extend(ended.outputs);
            all.outputs.extend(
                (ended.state != PENDING).then(|| (format!("{}.state", step.name), json!(ended.state))),
            );
            context.outputs.extend(all.outputs.clone());
        }
        all
    }

    fn step(&mut self, step: &Step, context: &Context, ready: Duration, memory: &mut Memory) -> Ended {
        let start = match context.start(ready) {
            Ok(start) => start,
            Err(at) => return Ended::new(PENDING, at),
        };
        match &step.each {
            None => context.skip(step, start).unwrap_or_else(|| self.tries(step, context, start, memory)),
            Some(each) => {
                let is_for_items = matches!(step.condition, Some(Expression::ItemIsNotOne));
                let skipped = context.skip(step, start).filter(|_| !is_for_items);
                skipped.unwrap_or_else(|| self.items(step, each, context, start, memory))
            }
        }
    }

    fn items(
        &mut self,
        step: &Step,
        each: &Each,
        outer: &Context,
        start: Duration,
        memory: &mut Memory,
    ) -> Ended {
        if memory.items.is_empty() {
            let items = each.items.as_ref().map_or(json!(MACHINES), |items| outer.evaluate(items).unwrap());
            memory
                .items
                .extend(items.as_array().unwrap().iter().map(|item| (item.clone(), Memory::default())));
        }
        let fails_fast = each.fails_fast && !step.continues;
        let mut free_at = vec![start; each.parallel.unwrap_or(memory.items.len())];
        let mut all = Ended::new(COMPLETE, start);
        let mut ends = Vec::new();
        let mut failed_at = NEVER;
        for (item, memory) in &mut memory.items {
            let mut context = Context { item: Some(item.clone()), ..outer.clone() };
            context.environment.extend(each.items.is_none().then(|| ("where".to_owned(), plain(item))));
            let ended = memory.recall(start).unwrap_or_else(|| {
                let free_at = free_at.iter_mut().min().unwrap();
                let ended = match context.start(*free_at) {
                    Ok(at) | Err(at) if at > failed_at || at >= NEVER => return Ended::new(PENDING, start),
                    Err(at) => return Ended::new(PENDING, at),
                    Ok(at) => {
                        self.has_race |= at == failed_at;
                        context.skip(step, at).unwrap_or_else(|| self.tries(step, &context, at, memory))
                    }
                };
                *free_at = ended.at;
                if fails_fast && ended.state == FAIL {
                    failed_at = failed_at.min(ended.at);
                    *free_at = NEVER;
                }
                ended
            });
            memory.kept = ended.is_good().then(|| ended.clone());
            all.include(&ended, ended.is_good());
            ends.push(ended);
        }
        // Such a step fails only after all its items have run.
        if !fails_fast && ends.iter().any(|ended| [STOPPED, PENDING].contains(&ended.state)) {
            all.state = STOPPED;
        }
        for Step { name, .. } in step.with_inner() {
            for key in [format!("{name}.v"), format!("{name}.state"), format!("{name}.artifact")] {
                let list = ends.iter().map(|ended| ended.outputs.get(&key).cloned()).collect();
                all.outputs.insert(key, list);
            }
        }
        all
    }

    fn tries(&mut self, step: &Step, outer: &Context, mut start: Duration, memory: &mut Memory) -> Ended {
        let values = step.reads.iter().map(|read| Some(outer.evaluate(read)?.to_string()));
        let Some(values) = values.collect::<Option<Vec<_>>>() else { return Ended::new(FAIL, start) };
        let context = outer.with(&step.options);
        let mut failures = 0;
        loop {
            let ended = self.action(step, &values.join(";"), &context, start, memory);
            if step.options.has_workspace {
                *memory = Memory::default();
            }
            if ended.state != FAIL
                || ended.is_rejected
                || failures == step.retries
                || ended.at >= context.stop
            {
                return ended;
            }
            start = match context.start(ended.at + step.wait.unwrap_or_default() * 2_u32.pow(failures).min(3))
            {
                Ok(start) => start,
                Err(_) => return Ended { artifacts: ended.artifacts, ..Ended::new(STOPPED, context.stop) },
            };
            *memory = Memory::default();
            failures += 1;
        }
    }

    fn action(
        &mut self,
        step: &Step,
        values: &str,
        context: &Context,
        start: Duration,
        memory: &mut Memory,
    ) -> Ended {
        let has_default = context.request_state.is_some() && !matches!(step.action, Action::Group(_));
        let deadline =
            start + step.options.timeout.unwrap_or(if has_default { FINALLY_TIMEOUT } else { NEVER });
        match &step.action {
            Action::Group(steps) => {
                context.until(deadline, |context| self.steps(steps, context, start, false, memory))
            }
            Action::Request(file) => {
                let arg = format!("({values})");
                let pause = context.pause.clone();
                let context = Context { arg, pause, stop: context.stop, ..Context::default() };
                Ended { outputs: BTreeMap::new(), ..self.file(file, &context, start, deadline, memory) }
            }
            _ => self.process(step, values, context, start, deadline),
        }
    }

    fn process(
        &mut self,
        step: &Step,
        values: &str,
        context: &Context,
        start: Duration,
        deadline: Duration,
    ) -> Ended {
        let mut environment =
            if matches!(step.action, Action::Run) { context.exported() } else { BTreeMap::new() };
        for input in &step.options.inputs {
            let artifacts =
                context.outputs.get(&format!("{input}.artifact")).map(numbers).unwrap_or_default();
            environment.insert(format!("input {input}"), format!("{artifacts:?}"));
        }
        let started =
            StartedTry { at: start, step: step.name.clone(), values: values.replace('\\', ""), environment };
        let behaviour = self.scenario.behaviour(&started);
        let is_approval = matches!(step.action, Action::Approve);
        self.tries.push(started);
        let signal = deadline.min(context.stop);
        let mut ended = if start + behaviour.takes < signal {
            let state = if behaviour.fails { FAIL } else { COMPLETE };
            Ended {
                is_rejected: is_approval && behaviour.fails,
                ..Ended::new(state, start + behaviour.takes)
            }
        } else {
            let at = if is_approval { signal } else { signal + behaviour.lingers };
            let is_complete = behaviour.finishes_anyway && !is_approval && signal < deadline;
            let state = if at < context.stop { FAIL } else { STOPPED };
            Ended::new(if is_complete { COMPLETE } else { state }, at)
        };
        if step.options.has_artifacts {
            ended.artifacts.push(behaviour.artifact());
            ended.outputs.insert(format!("{}.artifact", step.name), json!(behaviour.artifact()));
        }
        if ended.state == COMPLETE {
            ended.outputs.insert(format!("{}.v", step.name), json!(behaviour.output));
        }
        ended
    }
}

impl Context {
    /// When work starts that is ready at this time, or else when a stop has ended its wait.
    fn start(&self, ready: Duration) -> Result<Duration, Duration> {
        let start = if self.pause.contains(&ready) { self.pause.end } else { ready };
        if start < self.stop { Ok(start) } else { Err(ready.max(self.stop)) }
    }

    /// A request does not complete while it is paused, or after a stop.
    fn finish(&self, ended: Ended) -> Ended {
        match self.start(ended.at) {
            _ if ended.state != COMPLETE => ended,
            Ok(at) => Ended { at, ..ended },
            Err(at) => Ended { at, state: STOPPED, ..ended },
        }
    }

    /// A timeout stops the steps inside, and is a failure.
    fn until(&self, deadline: Duration, run: impl FnOnce(&Self) -> Ended) -> Ended {
        let ended = run(&Self { stop: self.stop.min(deadline), ..self.clone() });
        if deadline < self.stop && deadline <= ended.at { Ended { state: FAIL, ..ended } } else { ended }
    }

    /// The end of a step whose `if` is not true.
    fn skip(&self, step: &Step, at: Duration) -> Option<Ended> {
        let Some(holds) = self.evaluate(step.condition.as_ref()?) else { return Some(Ended::new(FAIL, at)) };
        let states =
            step.with_inner().into_iter().map(|step| (format!("{}.state", step.name), json!(SKIPPED)));
        (holds == json!(false)).then(|| Ended { outputs: states.collect(), ..Ended::new(SKIPPED, at) })
    }

    fn with(&self, options: &Options) -> Self {
        let mut inner = self.clone();
        let defaults =
            options.defaults.clone().into_iter().chain(options.has_workspace.then_some(("workspace", "")));
        inner.environment.extend(defaults.map(|(key, value)| (key.to_owned(), value.to_owned())));
        if let Some((name, value)) = &options.env {
            inner.environment.insert((*name).to_owned(), self.evaluate(value).unwrap().to_string());
        }
        inner
    }

    fn exported(&self) -> BTreeMap<String, String> {
        let item =
            self.item.iter().filter(|item| !item.is_null()).map(|item| ("item".to_owned(), plain(item)));
        item.chain([("a".to_owned(), self.arg.clone())]).chain(self.environment.clone()).collect()
    }

    fn evaluate(&self, expression: &Expression) -> Option<Value> {
        let state = |step| self.outputs.get(&format!("{step}.state")).cloned().unwrap_or(json!(PENDING));
        Some(match expression {
            Expression::Arg => json!(self.arg),
            Expression::ArgIs(text) => json!(self.arg.starts_with(text)),
            Expression::Item => json!(self.item),
            Expression::ItemIsNotOne => json!(self.item != Some(json!(1))),
            Expression::Range(count) => (0..*count).collect(),
            Expression::Output(step) => self.outputs.get(&format!("{step}.v")).cloned().unwrap_or(json!([])),
            Expression::State(step) => state(step),
            Expression::IsComplete(step) => json!(state(step).to_string().contains(COMPLETE)),
            Expression::RequestState => json!(self.request_state),
            Expression::HasError => json!(self.request_state == Some(FAIL)),
            Expression::Broken => return None,
        })
    }
}

impl Ended {
    fn new(state: &'static str, at: Duration) -> Self {
        Self { state, at, outputs: BTreeMap::new(), artifacts: Vec::new(), is_rejected: false }
    }

    fn is_good(&self) -> bool {
        [COMPLETE, SKIPPED].contains(&self.state)
    }

    /// Adds a step to its group, or an item to its list. A stop does not hide a failure.
    fn include(&mut self, part: &Self, is_done: bool) {
        self.at = self.at.max(part.at);
        self.artifacts.extend(&part.artifacts);
        if !is_done {
            self.state = if self.state == FAIL || part.state == FAIL { FAIL } else { STOPPED };
            self.is_rejected |= part.state == FAIL && part.is_rejected;
        }
    }
}

impl Memory {
    fn recall(&self, at: Duration) -> Option<Ended> {
        self.kept.clone().map(|kept| Ended { at, ..kept })
    }
}

fn preview_file(file: &File, memory: &Memory) -> Vec<(String, bool)> {
    [&file.steps, &file.finally].map(|steps| preview_steps(steps, "", memory, false)).concat()
}

/// A list or a `request` is one row, unless the retry continues it.
fn preview_steps(steps: &[Step], suffix: &str, outer: &Memory, is_kept: bool) -> Vec<(String, bool)> {
    let nothing = Memory::default();
    let of_action = |step: &Step, suffix: &str, memory: &Memory| {
        let is_kept = is_kept || memory.kept.is_some();
        match &step.action {
            Action::Group(steps) => preview_steps(steps, suffix, memory, is_kept),
            Action::Request(file) if !is_kept && !memory.steps.is_empty() => preview_file(file, memory),
            _ => vec![(format!("{}{suffix}", step.name), is_kept)],
        }
    };
    let of_step = |step: &Step| {
        let memory = outer.steps.get(&step.name).unwrap_or(&nothing);
        let is_kept = is_kept || memory.kept.is_some();
        match step.each {
            None => of_action(step, suffix, memory),
            Some(_) if is_kept || memory.items.is_empty() => {
                vec![(format!("{}{suffix}", step.name), is_kept)]
            }
            Some(_) => memory
                .items
                .iter()
                .flat_map(|(item, memory)| of_action(step, &format!("[{:.100}]", plain(item)), memory))
                .collect(),
        }
    };
    steps.iter().flat_map(of_step).collect()
}

fn numbers(value: &Value) -> Vec<u64> {
    value.as_array().into_iter().flatten().flat_map(numbers).chain(value.as_u64()).collect()
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
