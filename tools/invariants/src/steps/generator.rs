//! Generates files that the linter accepts.

use std::collections::BTreeMap;

use super::{
    file::{ARG, Action, Each, Expression, File, MACHINES, Options, Step},
    scenario::Dice,
};

/// Generates a file. A calm file has neither timeouts nor approvals.
pub fn generate(dice: &mut Dice, is_calm: bool) -> File {
    let depth = dice.below(4);
    let width = 1 + dice.below(3);
    Generator { dice, is_calm, width, count: 0 }.file(depth)
}

struct Generator<'a> {
    dice: &'a mut Dice,
    is_calm: bool,
    /// The most steps of a group.
    width: u32,
    count: u32,
}

/// What a step may use at its place in the file.
#[derive(Clone, Default)]
struct Visible {
    values: Vec<Expression>,
    conditions: Vec<Expression>,
    with_artifacts: Vec<String>,
    has_workspace: bool,
    /// Whether a step cannot run beside itself, and so never waits for its own lock.
    runs_once: bool,
    /// The levels of groups and requests that are left.
    depth: u32,
}

impl Visible {
    /// Lets the expressions of later steps refer to the state, the outputs and the artifacts of `ended`, and of the
    /// steps inside it.
    fn add(&mut self, ended: &Step) {
        for Step { name, action, options, .. } in ended.with_inner() {
            if matches!(action, Action::ComposeJob) {
                continue;
            }
            if options.has_artifacts {
                self.with_artifacts.push(name.clone());
            }
            self.conditions.push(Expression::IsComplete(name.clone()));
            self.values.push(Expression::State(name.clone()));
            if matches!(action, Action::Run | Action::Uses) {
                self.values.push(Expression::Output(name.clone()));
            }
        }
    }
}

impl Generator<'_> {
    /// Generates a file with up to `depth` levels of groups and requests, and sometimes with `finally` steps.
    fn file(&mut self, depth: u32) -> File {
        let name = format!("r{}", self.count);
        let conditions = vec![Expression::ArgIs(ARG), Expression::ArgIs("(")];
        let mut visible = Visible { values: vec![Expression::Arg], conditions, depth, ..Visible::default() };
        // Only the root file is generated before any step.
        visible.runs_once = self.count == 0;
        let mut options = self.options(&Action::Group(Vec::new()), &mut visible);
        options.neutral.extend(self.dice.pick(&["limit: 999", "priority: 7", "description: d"]));
        if !self.is_calm {
            options.neutral.push("title: of ${{ args.a }}");
        }
        let steps = self.steps(&visible);

        // The steps of `finally` see all other steps, and the state of the request.
        for step in &steps {
            visible.add(step);
        }
        visible.values.extend([Expression::RequestState, Expression::HasError]);
        visible.depth = depth.min(1);
        let finally = if self.dice.percent(60) { self.steps(&visible) } else { Vec::new() };
        File { name, options, steps, finally }
    }

    /// Generates the steps of one group. Each sees `outer`, and the results of the steps that it waits for.
    fn steps(&mut self, outer: &Visible) -> Vec<Step> {
        let mut steps: Vec<Step> = Vec::new();
        // The steps that each one waits for, directly or not.
        let mut awaited = BTreeMap::<String, Vec<String>>::new();
        for _ in 0..=self.dice.below(self.width) {
            let has_needs = !steps.is_empty() && self.dice.percent(35);
            // Without `needs`, a step waits for all steps above it.
            let needs: Vec<String> =
                awaited.keys().filter(|_| !has_needs || self.dice.percent(35)).cloned().collect();
            let before: Vec<String> =
                needs.iter().flat_map(|name| &awaited[name]).chain(&needs).cloned().collect();
            let mut visible = outer.clone();
            for step in steps.iter().filter(|step| before.contains(&step.name)) {
                visible.add(step);
            }
            let step = Step { needs: has_needs.then_some(needs), ..self.step(visible) };
            awaited.insert(step.name.clone(), before);
            steps.push(step);
        }
        steps
    }

    /// Generates a step with a random action, list, condition, options and retries. The caller sets its `needs`.
    fn step(&mut self, mut visible: Visible) -> Step {
        self.count += 1;
        let name = format!("s{}", self.count);
        let continues = self.dice.percent(25);
        let mut action = match self.dice.below(20) {
            0..6 if visible.depth > 0 => Action::Group(Vec::new()),
            6..8 if visible.depth > 0 => Action::Request(Box::new(self.file(visible.depth - 1))),
            8..11 if !self.is_calm => Action::Approve,
            11 => Action::Http,
            12 => Action::Uses,
            13 => Action::Apply,
            14 => Action::Sleep,
            19 if !self.is_calm => Action::Build,
            _ => Action::Run,
        };
        let each = self.dice.percent(30).then(|| self.each(&action, continues, &mut visible));

        let mut condition = self.dice.pick(&visible.conditions);
        if condition.is_some() && !self.dice.percent(25) {
            condition = None;
        }
        if self.dice.percent(1) {
            condition = Some(Expression::Broken);
        }

        let mut options = self.options(&action, &mut visible);
        let is_everywhere = each.as_ref().is_some_and(|each| each.items.is_none());
        if is_everywhere {
            options.defaults.remove("where");
        }

        let is_compose = matches!(action, Action::Apply) && visible.runs_once && !self.is_calm;
        let mut reads = Vec::new();
        match &mut action {
            Action::Group(steps) => *steps = self.steps(&Visible { depth: visible.depth - 1, ..visible }),
            Action::Sleep => {}
            _ => {
                reads.extend(visible.values.into_iter().filter(|_| self.dice.percent(60)));
                // Keeps only the last five.
                reads.drain(..reads.len().saturating_sub(5));
                if self.dice.percent(2) && !is_compose {
                    reads.push(Expression::Broken);
                }
            }
        }

        let retries = self.dice.pick(&[0, 0, 0, 1, 1, 3]).unwrap();
        let wait = self.dice.percent(50).then(|| self.dice.time(40));
        let step =
            Step { name, action, reads, needs: None, condition, each, retries, wait, continues, options };
        if is_compose { as_compose(step) } else { step }
    }

    /// Generates the `each` or `everywhere` of a step, and makes the item visible to that step.
    fn each(&mut self, action: &Action, continues: bool, visible: &mut Visible) -> Each {
        let output = self.dice.pick(&visible.values).filter(|value| matches!(value, Expression::Output(_)));
        let is_everywhere = matches!(action, Action::Run | Action::Group(_))
            && !visible.has_workspace
            && self.dice.percent(20);
        visible.runs_once = false;
        visible.values.push(Expression::Item);
        visible.conditions.push(Expression::ItemIsNotOne);
        Each {
            items: (!is_everywhere).then(|| output.unwrap_or(Expression::Range(self.dice.below(4)))),
            parallel: self.dice.pick(&[None, Some(1), Some(2)]).unwrap(),
            fails_fast: continues || self.dice.percent(60),
        }
    }

    /// Generates the options that `action` accepts. If they include a workspace, notes that in `visible`.
    fn options(&mut self, action: &Action, visible: &mut Visible) -> Options {
        let dice = &mut *self.dice;
        let is_group = matches!(action, Action::Group(_));
        let has_timeout = !self.is_calm && dice.percent(25);
        let timeout_max = if is_group { 250 } else { 90 };
        let mut options = Options {
            timeout: has_timeout.then(|| dice.time(timeout_max)),
            has_workspace: is_group && dice.percent(15),
            ..Options::default()
        };
        if matches!(action, Action::Run | Action::Http | Action::Build | Action::Uses | Action::Apply) {
            let keys = ["lock: {name: l, max: 999}", "idempotent: true"];
            options.neutral.extend(keys.into_iter().filter(|_| dice.percent(30)));
        }

        if is_group || matches!(action, Action::Run) {
            let keys = ["secrets: {S: s}", "secret_files: {f: s}"];
            options.neutral.extend(keys.into_iter().filter(|_| dice.percent(10)));
            let name = dice.pick(&["a", "E", "F"]);
            let value = dice.pick(&visible.values);
            if let Some(variable) = name.zip(value)
                && dice.percent(40)
            {
                options.env = Some(variable);
            }
            for key in ["dir", "image", "network", "services", "where"] {
                let chance = match key {
                    "services" if is_group || self.is_calm => 0,
                    "network" if !options.defaults.contains_key("image") => 0,
                    "where" if visible.has_workspace && !options.has_workspace => 0,
                    _ => 15,
                };
                if dice.percent(chance) {
                    options.defaults.insert(key, dice.pick(&MACHINES).unwrap());
                }
            }
        }

        if matches!(action, Action::Run) && !self.is_calm && dice.percent(20) {
            options.defaults.extend(dice.pick(&[("memory_mb", "64"), ("cpu_millis", "500")]));
            options.neutral.extend(dice.pick(&["grace: 0", "grace: 5m"]));
            if options.defaults.contains_key("image") {
                options.defaults.insert("volumes", "/data");
            }
        }
        if matches!(action, Action::Run) && !self.is_calm {
            if dice.percent(10) {
                options.defaults.insert("cache", "{c: kept}");
            }
            options.has_artifacts = dice.percent(60);
            options.inputs.extend(visible.with_artifacts.iter().filter(|_| dice.percent(50)).cloned());
        }
        visible.has_workspace |= options.has_workspace;
        options
    }
}

/// Turns a step into a `compose` step: a group of two jobs. Each job has the values and the timeout. The other
/// options belong to their group.
fn as_compose(step: Step) -> Step {
    let job = |suffix| Step {
        name: format!("{}-{suffix}", step.name),
        action: Action::ComposeJob,
        reads: step.reads.clone(),
        needs: None,
        condition: None,
        each: None,
        retries: 0,
        wait: None,
        continues: false,
        options: Options { timeout: step.options.timeout, ..Options::default() },
    };
    let action = Action::Group(vec![job("files"), job("up")]);
    Step { action, reads: Vec::new(), options: Options::default(), ..step }
}
