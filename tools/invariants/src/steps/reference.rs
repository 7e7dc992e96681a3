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
    kept: Option<StepResult>,
    steps: BTreeMap<String, Self>,
    items: Vec<(Value, Self)>,
}

#[derive(Clone)]
struct StepResult {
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

/// Interprets a file, and returns the outcome that the product must have. Returns `None` if an item fails at the very
/// moment at which another one would start, because either may come first.
pub fn run(file: &File, scenario: &Scenario, memory: &mut Memory) -> Option<Outcome> {
    let mut preview = preview_file(file, memory);
    let stop = scenario.stop.min(scenario.forced_stop);
    let context = Context { arg: ARG.to_owned(), pause: scenario.pause.clone(), stop, ..Context::default() };
    let mut interpreter = Interpreter { scenario, tries: Vec::new(), has_race: false };
    let StepResult { state, at, mut artifacts, .. } =
        interpreter.run_file(file, &context, Duration::ZERO, NEVER, memory);
    preview.sort();
    artifacts.sort_unstable();
    interpreter.tries.sort();
    if interpreter.has_race {
        return None;
    }
    Some(Outcome { preview, tries: interpreter.tries, artifacts, state, ended_at: at })
}

impl Interpreter<'_> {
    /// Runs the steps of a file within its timeout, and then its `finally`. If `finally` completes, the file has the
    /// state of the main steps; otherwise it has that of `finally`.
    fn run_file(
        &mut self,
        file: &File,
        outer: &Context,
        start: Duration,
        deadline: Duration,
        memory: &mut Memory,
    ) -> StepResult {
        let deadline = deadline.min(start + file.options.timeout.unwrap_or(NEVER));
        let mut context = outer.with_options(&file.options);
        let main = context.with_deadline(deadline, |context| {
            let continues_after_failure = false;
            let result = self.run_steps(&file.steps, context, start, continues_after_failure, memory);
            context.finish_after_pause(result)
        });
        // The workspace is gone, so a retry runs its steps again.
        if file.options.has_workspace && (file.finally.is_empty() || main.state != COMPLETE) {
            *memory = Memory::default();
        }
        if file.finally.is_empty() {
            return main;
        }

        // A pause ends early at a stop. If it delays `finally`, it also ends at the timeout of the request.
        let is_held_back = context.pause.contains(&main.at);
        let pause_deadline = if is_held_back { deadline } else { NEVER };
        context.pause.end = context.pause.end.min(context.stop).min(pause_deadline);
        context.stop = self.scenario.forced_stop;
        context.request_state = Some(main.state);
        context.outputs = main.outputs;
        let continues_after_failure = true;
        let finally =
            self.run_steps(&file.finally, &context, main.at, continues_after_failure, &mut Memory::default());
        let state = if finally.state == COMPLETE { main.state } else { finally.state };
        let artifacts = [main.artifacts, finally.artifacts].concat();
        match context.start_time(finally.at) {
            Ok(at) => StepResult {
                is_rejected: main.is_rejected || finally.is_rejected,
                artifacts,
                ..StepResult::new(state, at)
            },
            Err(at) => StepResult { artifacts, ..StepResult::new(STOPPED, at) },
        }
    }

    /// Runs the steps of a group, or those of `finally`, which continue after a failure.
    fn run_steps(
        &mut self,
        steps: &[Step],
        outer: &Context,
        start: Duration,
        continues_after_failure: bool,
        memory: &mut Memory,
    ) -> StepResult {
        let mut context = outer.clone();
        let mut group = StepResult::new(COMPLETE, start);
        // The end times of the steps that let later ones start.
        let mut passed = BTreeMap::<&String, Duration>::new();
        for (position, step) in steps.iter().enumerate() {
            let above = || steps[..position].iter().map(|step| step.name.clone()).collect();
            let needs = step.needs.clone().unwrap_or_else(above);
            // The step is ready when its last need has passed. If one has not passed, the step does not run.
            let Some(ready) = needs.iter().try_fold(start, |at, name| Some(at.max(*passed.get(name)?)))
            else {
                continue;
            };
            let memory = memory.steps.entry(step.name.clone()).or_default();
            let ended =
                memory.kept_result(start).unwrap_or_else(|| self.run_step(step, &context, ready, memory));
            let has_failed = ended.state == FAIL;
            let is_done = ended.has_succeeded() || (has_failed && step.continues);
            if is_done || (has_failed && continues_after_failure) {
                passed.insert(&step.name, ended.at);
            }
            // A retry of the request reuses this result, and does not run the step again.
            memory.kept = is_done.then(|| ended.clone());
            group.include(&ended, is_done);
            group.outputs.extend(ended.outputs);
            if ended.state != PENDING {
                group.outputs.insert(format!("{}.state", step.name), json!(ended.state));
            }
            context.outputs.extend(group.outputs.clone());
        }
        group
    }

    /// Runs a step, or each of its items, unless its `if` is false. It stays pending if a stop comes before its start.
    fn run_step(
        &mut self,
        step: &Step,
        context: &Context,
        ready: Duration,
        memory: &mut Memory,
    ) -> StepResult {
        let start = match context.start_time(ready) {
            Ok(start) => start,
            Err(at) => return StepResult::new(PENDING, at),
        };
        match &step.each {
            None => context
                .result_if_skipped(step, start)
                .unwrap_or_else(|| self.run_with_retries(step, context, start, memory)),
            Some(each) => {
                let is_checked_per_item = matches!(step.condition, Some(Expression::ItemIsNotOne));
                match context.result_if_skipped(step, start) {
                    Some(skipped) if !is_checked_per_item => skipped,
                    _ => self.run_items(step, each, context, start, memory),
                }
            }
        }
    }

    /// Runs a step once for each item, in as many slots as `parallel` allows.
    fn run_items(
        &mut self,
        step: &Step,
        each: &Each,
        outer: &Context,
        start: Duration,
        memory: &mut Memory,
    ) -> StepResult {
        // A retry keeps the items of the first run.
        if memory.items.is_empty() {
            let items = each.items.as_ref().map_or(json!(MACHINES), |items| outer.evaluate(items).unwrap());
            memory
                .items
                .extend(items.as_array().unwrap().iter().map(|item| (item.clone(), Memory::default())));
        }
        let fails_fast = each.fails_fast && !step.continues;
        // The time at which each slot is free again.
        let mut free_at = vec![start; each.parallel.unwrap_or(memory.items.len())];
        let mut list_result = StepResult::new(COMPLETE, start);
        let mut ends = Vec::new();
        let mut failed_at = NEVER;
        for (item, memory) in &mut memory.items {
            let mut context = Context { item: Some(item.clone()), ..outer.clone() };
            let is_everywhere = each.items.is_none();
            if is_everywhere {
                context.environment.insert("where".to_owned(), unquoted(item));
            }
            let ended = memory.kept_result(start).unwrap_or_else(|| {
                let free_at = free_at.iter_mut().min().unwrap();
                let ended = match context.start_time(*free_at) {
                    Ok(at) | Err(at) if at > failed_at || at >= NEVER => {
                        return StepResult::new(PENDING, start);
                    }
                    Err(at) => return StepResult::new(PENDING, at),
                    Ok(at) => {
                        self.has_race |= at == failed_at;
                        context
                            .result_if_skipped(step, at)
                            .unwrap_or_else(|| self.run_with_retries(step, &context, at, memory))
                    }
                };
                *free_at = ended.at;
                if fails_fast && ended.state == FAIL {
                    failed_at = failed_at.min(ended.at);
                    *free_at = NEVER;
                }
                ended
            });
            memory.kept = ended.has_succeeded().then(|| ended.clone());
            list_result.include(&ended, ended.has_succeeded());
            ends.push(ended);
        }

        // Without `fail_fast`, a step counts as failed only if all its items have run.
        if !fails_fast && ends.iter().any(|ended| [STOPPED, PENDING].contains(&ended.state)) {
            list_result.state = STOPPED;
        }
        // Each output becomes a list with one element for each item.
        for Step { name, .. } in step.with_inner() {
            for key in [format!("{name}.v"), format!("{name}.state"), format!("{name}.artifact")] {
                let list = ends.iter().map(|ended| ended.outputs.get(&key).cloned()).collect();
                list_result.outputs.insert(key, list);
            }
        }
        list_result
    }

    /// Runs a step or one of its items, with its retries.
    fn run_with_retries(
        &mut self,
        step: &Step,
        outer: &Context,
        mut start: Duration,
        memory: &mut Memory,
    ) -> StepResult {
        let values = step.reads.iter().map(|read| Some(outer.evaluate(read)?.to_string()));
        let Some(values) = values.collect::<Option<Vec<_>>>() else { return StepResult::new(FAIL, start) };
        let context = outer.with_options(&step.options);
        let mut failures = 0;
        loop {
            let ended = self.run_action(step, &values.join(";"), &context, start, memory);
            // The workspace ends with the try, so nothing in it is kept.
            if step.options.has_workspace {
                *memory = Memory::default();
            }
            let is_retryable = ended.state == FAIL && !ended.is_rejected;
            if !is_retryable || failures == step.retries || ended.at >= context.stop {
                return ended;
            }
            let backoff_factor = 2_u32.pow(failures).min(3);
            let wait = step.wait.unwrap_or_default() * backoff_factor;
            start = match context.start_time(ended.at + wait) {
                Ok(start) => start,
                Err(_) => {
                    return StepResult {
                        artifacts: ended.artifacts,
                        ..StepResult::new(STOPPED, context.stop)
                    };
                }
            };
            *memory = Memory::default();
            failures += 1;
        }
    }

    /// Runs one try of a step's action within its timeout: a group, another request, or a single process or job.
    fn run_action(
        &mut self,
        step: &Step,
        values: &str,
        context: &Context,
        start: Duration,
        memory: &mut Memory,
    ) -> StepResult {
        let is_in_finally = context.request_state.is_some();
        let is_group = matches!(step.action, Action::Group(_));
        let default_timeout = if is_in_finally && !is_group { FINALLY_TIMEOUT } else { NEVER };
        let deadline = start + step.options.timeout.unwrap_or(default_timeout);
        match &step.action {
            Action::Group(steps) => {
                let continues_after_failure = false;
                context.with_deadline(deadline, |context| {
                    self.run_steps(steps, context, start, continues_after_failure, memory)
                })
            }
            Action::Request(file) => {
                let arg = format!("({values})");
                let pause = context.pause.clone();
                let context = Context { arg, pause, stop: context.stop, ..Context::default() };
                StepResult {
                    outputs: BTreeMap::new(),
                    ..self.run_file(file, &context, start, deadline, memory)
                }
            }
            _ => self.run_process(step, values, context, start, deadline),
        }
    }

    /// Records the start of a try, and returns its end as the scenario decides it. A try that outlasts its deadline or
    /// a stop gets SIGTERM. It then fails, unless the stop has come by its end; after a stop it may still complete.
    fn run_process(
        &mut self,
        step: &Step,
        values: &str,
        context: &Context,
        start: Duration,
        deadline: Duration,
    ) -> StepResult {
        let mut environment =
            if matches!(step.action, Action::Run) { context.run_environment() } else { BTreeMap::new() };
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

        let sigterm_at = deadline.min(context.stop);
        let mut ended = if start + behaviour.takes < sigterm_at {
            let state = if behaviour.fails { FAIL } else { COMPLETE };
            StepResult {
                is_rejected: is_approval && behaviour.fails,
                ..StepResult::new(state, start + behaviour.takes)
            }
        } else {
            let at = if is_approval { sigterm_at } else { sigterm_at + behaviour.lingers };
            let is_complete = behaviour.finishes_anyway && !is_approval && sigterm_at < deadline;
            let state = if at < context.stop { FAIL } else { STOPPED };
            StepResult::new(if is_complete { COMPLETE } else { state }, at)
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
    /// Returns when work starts that is ready at `ready`. If a stop prevents it, `Err` has the time at which its
    /// wait ends.
    fn start_time(&self, ready: Duration) -> Result<Duration, Duration> {
        let start = if self.pause.contains(&ready) { self.pause.end } else { ready };
        if start < self.stop { Ok(start) } else { Err(ready.max(self.stop)) }
    }

    /// Delays a successful end until the pause of the request is over. If the request is stopped before that, it ends
    /// as stopped. Other results stay as they are.
    fn finish_after_pause(&self, ended: StepResult) -> StepResult {
        match self.start_time(ended.at) {
            _ if ended.state != COMPLETE => ended,
            Ok(at) => StepResult { at, ..ended },
            Err(at) => StepResult { at, state: STOPPED, ..ended },
        }
    }

    /// Calls `run` in a context that stops all steps at `deadline`. If the deadline is reached before any other stop,
    /// the result is a failure.
    fn with_deadline(&self, deadline: Duration, run: impl FnOnce(&Self) -> StepResult) -> StepResult {
        let ended = run(&Self { stop: self.stop.min(deadline), ..self.clone() });
        let has_timed_out = deadline < self.stop && deadline <= ended.at;
        if has_timed_out { StepResult { state: FAIL, ..ended } } else { ended }
    }

    /// Returns the end of a step whose `if` is false or fails. `None` means that the step runs.
    fn result_if_skipped(&self, step: &Step, at: Duration) -> Option<StepResult> {
        let condition = step.condition.as_ref()?;
        let Some(holds) = self.evaluate(condition) else { return Some(StepResult::new(FAIL, at)) };
        if holds != json!(false) {
            return None;
        }
        let states =
            step.with_inner().into_iter().map(|step| (format!("{}.state", step.name), json!(SKIPPED)));
        Some(StepResult { outputs: states.collect(), ..StepResult::new(SKIPPED, at) })
    }

    fn with_options(&self, options: &Options) -> Self {
        let mut inner = self.clone();
        for (&key, &value) in &options.defaults {
            inner.environment.insert(key.to_owned(), value.to_owned());
        }
        if options.has_workspace {
            inner.environment.insert("workspace".to_owned(), String::new());
        }
        if let Some((name, value)) = &options.env {
            inner.environment.insert((*name).to_owned(), self.evaluate(value).unwrap().to_string());
        }
        inner
    }

    /// The environment of a `run` step. Its own variables override the item and the arg.
    fn run_environment(&self) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::from([("a".to_owned(), self.arg.clone())]);
        if let Some(item) = &self.item
            && !item.is_null()
        {
            variables.insert("item".to_owned(), unquoted(item));
        }
        variables.extend(self.environment.clone());
        variables
    }

    /// Returns `None` if the expression fails.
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

impl StepResult {
    fn new(state: &'static str, at: Duration) -> Self {
        Self { state, at, outputs: BTreeMap::new(), artifacts: Vec::new(), is_rejected: false }
    }

    fn has_succeeded(&self) -> bool {
        [COMPLETE, SKIPPED].contains(&self.state)
    }

    /// Merges the result of a step into that of its group, or the result of an item into that of its list. Unless the
    /// part `is_done`, the whole counts as stopped, or as failed if any part has failed.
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
    /// Returns the result that a retry keeps, as if it had ended at `at`.
    fn kept_result(&self, at: Duration) -> Option<StepResult> {
        self.kept.clone().map(|kept| StepResult { at, ..kept })
    }
}

fn preview_file(file: &File, memory: &Memory) -> Vec<(String, bool)> {
    [&file.steps, &file.finally].map(|steps| preview_steps(steps, "", memory, false)).concat()
}

/// Returns the rows of a dry run: the name of each step, and whether it is kept. A list or a `request` is one row,
/// unless the retry continues it.
fn preview_steps(steps: &[Step], suffix: &str, outer: &Memory, is_kept: bool) -> Vec<(String, bool)> {
    let nothing = Memory::default();
    let rows_of_action = |step: &Step, suffix: &str, memory: &Memory| {
        let is_kept = is_kept || memory.kept.is_some();
        match &step.action {
            Action::Group(steps) => preview_steps(steps, suffix, memory, is_kept),
            Action::Request(file) if !is_kept && !memory.steps.is_empty() => preview_file(file, memory),
            _ => vec![(format!("{}{suffix}", step.name), is_kept)],
        }
    };
    let rows_of_step = |step: &Step| {
        let memory = outer.steps.get(&step.name).unwrap_or(&nothing);
        let is_kept = is_kept || memory.kept.is_some();
        match step.each {
            None => rows_of_action(step, suffix, memory),
            Some(_) if is_kept || memory.items.is_empty() => {
                vec![(format!("{}{suffix}", step.name), is_kept)]
            }
            Some(_) => memory
                .items
                .iter()
                .flat_map(|(item, memory)| {
                    rows_of_action(step, &format!("[{:.100}]", unquoted(item)), memory)
                })
                .collect(),
        }
    };
    steps.iter().flat_map(rows_of_step).collect()
}

/// All numbers in a value, which may be a nested array.
fn numbers(value: &Value) -> Vec<u64> {
    match value {
        Value::Array(elements) => elements.iter().flat_map(numbers).collect(),
        _ => Vec::from_iter(value.as_u64()),
    }
}

fn unquoted(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
