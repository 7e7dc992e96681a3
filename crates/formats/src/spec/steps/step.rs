//! Reads a group of steps, and the options of each.

use std::{collections::BTreeSet, sync::Arc};

use capstan_model::{
    processes::lrp::egress,
    requests::{
        job::runs_process,
        placement::adoption::GRACE_MAX,
        spec::Wait,
        steps::{
            Action, COMPOSE_FILES, Data, Each, Environment, Expression, FINALLY, GUARDED, JobImage, Retry,
            Scope, Step, StepError, Template, check_network,
        },
    },
};

use super::{
    StepsReader,
    action::ACTIONS,
    visible::{EndedStep, EndedSteps, NamesInScope},
};
use crate::{
    spec::{Backoff, Factor, Level, Rule, did_you_mean, strict::Fields},
    yaml::{Text, Tree, Value},
};

/// The most steps of one file.
const STEPS_MAX: usize = 1_000;
/// The deepest nesting of groups.
const GROUP_DEPTH_MAX: usize = 8;
/// The most retries of a step.
const RETRIES_MAX: u32 = 10_000;

/// The keys of a step beside its action.
pub const OPTION_KEYS: [&str; 31] = [
    "with",
    "needs",
    "inputs",
    "artifacts",
    "if",
    "each",
    "parallel",
    "fail_fast",
    "retry",
    "timeout",
    "lock",
    "continue_on_error",
    "idempotent",
    "grace",
    "env",
    "secrets",
    "secret_files",
    "dir",
    "shell",
    "image",
    "network",
    "egress",
    "services",
    "volumes",
    "memory_mb",
    "cpu_millis",
    "workspace",
    "cache",
    "where",
    "everywhere",
    "skip_down",
];
const UNKNOWN_KEY_HINTS: [(&[&str], &str); 19] = [
    (&["umask"], "put it at the top of the file, or begin the script with umask 022"),
    (&["depends_on", "dependsOn", "depends", "dependencies", "deps", "after"], "write needs: [STEP]"),
    (&["script", "command", "cmd", "commands"], "write 'run'"),
    (&["when", "condition", "preconditions"], "write if: args.NAME == 'value'"),
    (
        &["matrix", "strategy", "withItems", "withParam", "for_each", "loop"],
        "write each: [a, b], and read \"$item\"",
    ),
    (&["retries", "retryStrategy", "retryPolicy"], "write retry: 3, or retry: {times: 3, wait: 5s}"),
    (
        &["until", "repeatPolicy"],
        "let the script fail until it is so, and write retry: {times: 60, wait: 5s}",
    ),
    (&["timeout-minutes", "activeDeadlineSeconds"], "write timeout: 10m"),
    (&["continue-on-error", "continueOn", "allow_failure"], "write continue_on_error: true"),
    (&["working-directory", "working_dir", "workingDir", "cwd"], "write 'dir'"),
    (&["environment", "variables"], "write 'env'"),
    (&["name", "id", "description"], "the key of a step is its name; use a comment for more"),
    (&["outputs", "output"], "a step appends NAME=VALUE to \"$CAPSTAN_OUTPUT\", and has stdout and lines"),
    (&["node", "cell"], "write where: {name: NODE}"),
    (&["runs-on", "tags", "nodeSelector", "agent", "hosts"], "write where: {LABEL: VALUE}, or 'everywhere'"),
    (
        &["resources", "memory", "mem_limit", "cpu", "cpus", "cpu_weight"],
        "write memory_mb: 2048, or cpu_millis: 1500",
    ),
    (&["container"], "write image: NAME:TAG"),
    (&["docker-compose", "stack"], super::compose::COMPOSE_RECIPE),
    (&["concurrency", "synchronization", "mutex"], "write lock: NAME"),
];

impl StepsReader<'_> {
    /// Reads the steps of a group in order, and resolves their `needs`. Returns them, and what later steps can read of
    /// them.
    pub(super) fn group(
        &mut self,
        tree: &Tree,
        field: &str,
        outer: &NamesInScope,
    ) -> (Vec<Step>, EndedSteps) {
        let entries = self.reader.entries(
            tree,
            field,
            "{build: make, test: make test}: each step has its name as its key, without '-'",
        );
        if matches!(&tree.value, Value::Mapping(entries) if entries.is_empty()) {
            self.reader.fail(Rule::P1, tree.at, format!("'{field}' is empty; add a step, or remove it"));
        }
        let mut steps: Vec<Step> = Vec::new();
        // For each step: its own number, and those of the steps that it needs, directly or not.
        let mut transitive_needs = Vec::<BTreeSet<u32>>::new();
        // For each step: what later steps can read of it.
        let mut readable = Vec::<EndedSteps>::new();
        // The steps that no other needs yet. A step without `needs` waits for them.
        let mut leaves = BTreeSet::new();
        for (number, (name, tree)) in (0..).zip(entries) {
            if self.names.len() >= STEPS_MAX || outer.depth > GROUP_DEPTH_MAX {
                let message = format!(
                    "a file has at most {STEPS_MAX} steps, {GROUP_DEPTH_MAX} groups deep; use 'each' or 'request'"
                );
                self.reader.fail(Rule::P1, name.at, message);
                break;
            }

            let outer_node = self.reader.node.replace(name.value.as_str().into());
            let needs = tree.get("needs").map_or_else(|| leaves.clone(), |needs| self.needs(needs, &steps));
            let mut predecessors: BTreeSet<u32> =
                needs.iter().flat_map(|at| &transitive_needs[*at as usize]).copied().collect();
            let mut visible = outer.clone();
            visible.steps.extend(predecessors.iter().flat_map(|at| readable[*at as usize].clone()));
            let (step, ended) = self.step(name, tree, visible);

            leaves.retain(|at| !predecessors.contains(at));
            leaves.insert(number);
            predecessors.insert(number);
            steps.push(Step { needs: needs.into_iter().collect(), ..step });
            transitive_needs.push(predecessors);
            readable.push(ended);
            self.reader.node = outer_node;
        }
        (steps, readable.into_iter().flatten().collect())
    }

    /// Reads `needs`, and returns the positions of those steps in `before`.
    fn needs(&mut self, tree: &Tree, before: &[Step]) -> BTreeSet<u32> {
        let names = self.reader.texts(tree, "needs");
        let mut positions = BTreeSet::new();
        for name in names {
            if let Some((position, _)) = (0..).zip(before).find(|(_, step)| *step.name == name.value) {
                positions.insert(position);
            } else {
                let near = did_you_mean(&name.value, before.iter().map(|step| &*step.name));
                let help = if near.is_empty() { "; move that step up, or name its group" } else { &near };
                let message = format!("no step '{}' comes before this one in its group{help}", name.value);
                self.reader.fail(Rule::P4, name.at, message);
            }
        }
        positions
    }

    /// Reads one step with its action and options, and checks that they fit together. Also returns what later steps can
    /// read of it.
    fn step(&mut self, name: &Text, tree: &Tree, mut visible: NamesInScope) -> (Step, EndedSteps) {
        let step_name = self.reader.identifier(name, "a step");
        if [GUARDED, FINALLY].contains(&&*step_name) {
            let message = format!("'{step_name}' cannot name a step; check the indentation, or rename it");
            self.reader.fail(Rule::P2, name.at, message);
        } else if !self.names.insert(step_name.clone()) {
            let message = format!("the file has another step '{step_name}'; rename one");
            self.reader.fail(Rule::P2, name.at, message);
        }
        let keys: Vec<&str> = ACTIONS.into_iter().chain(OPTION_KEYS).collect();
        let fields = match tree.value {
            Value::Mapping(_) => self.reader.fields(tree, &step_name, &keys, &UNKNOWN_KEY_HINTS),
            _ => Fields::default(),
        };

        let machines = fields.get("everywhere").map(|tree| self.selector(tree, "everywhere", &visible));
        let is_everywhere = machines.is_some();
        let items = machines.or_else(|| fields.get("each").map(|each| self.items(each, &visible)));
        let skip_down = self.reader.flag(fields.get("skip_down"), "skip_down");
        visible.has_item |= items.is_some();
        let mut condition = fields.get("if").and_then(|condition| self.condition(condition, &visible));
        visible.conditions.extend(condition.clone());
        let parallel =
            fields.get("parallel").and_then(|tree| self.reader.count(tree, "parallel", 1, u32::MAX));
        let runs_all = fields.get("fail_fast").is_some_and(|tree| !self.reader.flag(Some(tree), "fail_fast"));
        let each = items.map(|items| {
            // A condition that reads `item` moves from the step to its items.
            let reads_item =
                |condition: &mut Expression| condition.references().iter().any(|path| path[0] == "item");
            Each {
                items,
                parallel,
                condition: condition.take_if(reads_item),
                runs_all,
                is_everywhere,
                skip_down,
            }
        });

        let environment = self.environment(&fields, &mut visible);
        let (action, inner) = self.action(name, tree, &fields, &visible);
        let lock_arg_names: Vec<&str> =
            visible.args.iter().map(|arg| &**arg).chain(visible.has_item.then_some("item")).collect();
        let (caches, cache_names) =
            fields.get("cache").map(|tree| self.caches(tree, &action, &visible)).unwrap_or_default();
        let step = Step {
            condition,
            each,
            transfers: self.transfers(&fields, &visible),
            services: fields.get("services").map(|tree| self.services(tree, &visible)).unwrap_or_default(),
            caches,
            cache_names,
            retry: fields.get("retry").map(|retry| self.retry(retry)).unwrap_or_default(),
            timeout: fields.get("timeout").and_then(|timeout| self.reader.duration(timeout, "timeout")),
            lock: fields.get("lock").and_then(|lock| self.reader.lock(lock, &lock_arg_names)),
            continue_on_error: self.reader.flag(fields.get("continue_on_error"), "continue_on_error"),
            idempotent: self.reader.flag(fields.get("idempotent"), "idempotent") || is_idempotent(&action),
            grace: fields.get("grace").and_then(|grace| self.grace(grace)).map(Box::new),
            resources: super::resources::read(self.reader, &fields, visible.has_image),
            environment,
            ..Step::new(step_name, action)
        };

        self.reject_inapplicable_options(&step, &fields);
        let runs_program = matches!(step.action, Action::Script(_) | Action::Program(_));
        if visible.has_egress && !visible.has_image && runs_program {
            let problem = "'egress' cannot limit a step on the machine itself; add 'image', or move 'egress' to other steps";
            self.reader.fail(Rule::P1, tree.at, problem);
        }
        self.check_machines(&step, &fields, &visible);
        let ended = readable_steps(&step, inner);
        (step.expand_compose(), ended)
    }

    /// Reads `grace`, a duration of at most [`GRACE_MAX`]. Unlike other durations, it may be zero.
    fn grace(&mut self, tree: &Tree) -> Option<Wait> {
        if matches!(tree.literal(), Some("0" | "0s")) {
            return Some(Wait::zero());
        }
        let grace = self.reader.duration(tree, "grace")?;
        if grace.duration() > GRACE_MAX {
            self.reader.unexpected(tree, "grace", &format!("at most {}h", GRACE_MAX.as_secs() / 3_600));
        }
        Some(grace)
    }

    /// Reports each option that has no effect on this kind of step.
    fn reject_inapplicable_options(&mut self, step: &Step, fields: &Fields<'_>) {
        let is_script = matches!(step.action, Action::Script(_));
        let is_program = matches!(step.action, Action::Program(_));
        let is_group = matches!(step.action, Action::Group { .. });
        let job_type = if let Action::Job { job_type, .. } = &step.action { &**job_type } else { "noop" };
        let is_process = is_script || is_program || runs_process(job_type);
        let is_lrp_job = job_type.starts_with("lrp/");
        let accepts_secrets = is_group || (is_process && !is_lrp_job);
        for key in fields.keys() {
            let applies_to = match &*key.value {
                "env" | "secrets" | "dir" | "inputs" | "where" | "lock" | "idempotent"
                    if fields.get("compose").is_some_and(|keys| keys.get("run").is_some()) =>
                {
                    "other steps: 'run' in 'compose' uses the service as it is deployed"
                }
                "lock" | "idempotent" if job_type == COMPOSE_FILES => {
                    "other steps: 'compose' locks its project, and is safe to repeat"
                }
                "artifacts" | "everywhere" | "grace" | "secret_files" if job_type == COMPOSE_FILES => {
                    "'run' and plugins"
                }
                "memory_mb" | "cpu_millis" if step.action.is_build() => continue,
                "env" if step.action.is_build() => "'run' and plugins; write 'args' under 'build'",
                "artifacts" if step.action.is_build() => "'run' and plugins",
                "fail_fast" if step.continue_on_error => "a step without 'continue_on_error'",
                "parallel" | "fail_fast" if step.each.is_none() => "a step with 'each' or 'everywhere'",
                "skip_down" if fields.get("everywhere").is_none() => "a step with 'everywhere'",
                "where" | "everywhere" if !accepts_secrets => "'run', 'http', plugins and groups",
                "with" if fields.get("uses").or(fields.get("request")).is_none() => "'uses' and 'request'",
                "inputs" | "artifacts" if is_group || !accepts_secrets || job_type == "http-request" => {
                    "'run' and plugins"
                }
                "workspace" if !is_group => "a group, or the whole file",
                "services" | "cache" if !is_script && !is_program => "'run'",
                "shell" if !is_script && !is_group => "a script",
                "image" | "network" if !is_script && !is_program && !is_group => "'run'",
                "egress" if !is_script && !is_program && !is_group && !step.action.is_build() => {
                    "'run' and 'build'"
                }
                "volumes" | "memory_mb" | "cpu_millis" if !is_script && !is_program => "a step with 'run'",
                "lock" | "idempotent" if !is_process => "a step that runs a process",
                "grace" if !accepts_secrets || is_group => "'run', 'http' and plugins",
                "secrets" if !accepts_secrets => "'run', 'http' and plugins",
                "env" | "dir" | "secret_files" if !accepts_secrets || job_type == "http-request" => {
                    "'run' and plugins"
                }
                _ => continue,
            };
            if !fields.has_unknown {
                let message = format!("'{}' has no effect here; it is for {applies_to}", key.value);
                self.reader.fail(Rule::P1, key.at, message);
            }
        }
    }

    /// Refuses keys that contradict each other about the machine of a step.
    fn check_machines(&mut self, step: &Step, fields: &Fields<'_>, visible: &NamesInScope) {
        let has_own_workspace = matches!(step.action, Action::Group { has_workspace: true, .. });
        for key in fields.keys() {
            let message = match &*key.value {
                "where" | "everywhere" if visible.has_workspace && !has_own_workspace => format!(
                    "the steps of a workspace share one machine; put '{}' beside 'workspace'",
                    key.value
                ),
                "where" if fields.get("everywhere").is_some() => {
                    "'everywhere' chooses the machines; add the labels of 'where' to it".to_owned()
                }
                "each" if fields.get("everywhere").is_some() => {
                    "a step has 'each' or 'everywhere'; put one of them on a group around it".to_owned()
                }
                _ => continue,
            };
            self.reader.fail(Rule::P1, key.at, message);
        }
    }

    fn selector(&mut self, tree: &Tree, field: &str, visible: &NamesInScope) -> Data {
        let mut check = |expression: &Expression| visible.check(expression, &self.names, &mut self.read);
        self.reader.selector(tree, field, &mut check)
    }

    /// Reads the keys that the file, groups and steps share, and adds the secrets to `visible`.
    pub(super) fn environment(&mut self, fields: &Fields<'_>, visible: &mut NamesInScope) -> Environment {
        let secrets = self.reader.secret_refs(fields.get("secrets"), fields.get("secret_files"));
        let mut env = std::collections::BTreeMap::new();
        for (name, value) in
            fields.get("env").map(|env| self.reader.entries(env, "env", "{NAME: value}")).unwrap_or_default()
        {
            if secrets.env.contains_key(&*name.value) {
                let message = format!("'{}' is in 'secrets' too; remove one", name.value);
                self.reader.fail(Rule::P2, name.at, message);
            }
            let text = value.literal().unwrap_or_default();
            let is_expanded = |variable: &&str| {
                text.contains(&format!("${variable}")) || text.contains(&format!("${{{variable}}}"))
            };
            if let Some(variable) = [&*name.value, "PATH", "HOME", "PWD"].into_iter().find(is_expanded) {
                let message =
                    format!("'env' does not expand ${variable}; export {} in the script", name.value);
                self.reader.note_rule(Level::Warning, Rule::P3, value.at, message);
            }
            // A variable hides an outer secret of the same name.
            visible.secrets.remove(&*name.value);
            env.insert(self.reader.variable(name), self.template(value, &name.value, visible));
        }
        visible.secrets.extend(secrets.env.keys().cloned());

        let shell = fields.get("shell").and_then(|tree| {
            let shell = self.reader.literal(tree, "shell")?;
            if shell.trim().is_empty() || shell.contains("{0}") {
                self.reader.unexpected(
                    tree,
                    "shell",
                    "a program that takes -c SCRIPT, such as sh or python3",
                );
            }
            Some(shell)
        });
        visible.shell = shell.clone().or(visible.shell.take());

        visible.has_image |= fields.get("image").is_some();
        let image =
            self.validated_field(fields, "image", visible, |image| JobImage::new(image, None).map(drop));
        let network = self.validated_field(fields, "network", visible, check_network);
        if !visible.has_image
            && let Some(tree) = fields.get("network")
        {
            self.reader.fail(Rule::P1, tree.at, "only a container can join a network; add 'image' beside it");
        }
        let egress = fields.get("egress").map(|tree| self.egress(tree));
        visible.has_egress |= egress.is_some();
        Environment {
            env,
            secrets,
            shell,
            image,
            network,
            selector: fields.get("where").map(|tree| self.selector(tree, "where", visible)),
            dir: fields.get("dir").map(|dir| self.template(dir, "dir", visible)),
            umask: None,
            egress,
        }
    }

    fn egress(&mut self, tree: &Tree) -> Vec<String> {
        let mut rules = Vec::new();
        // A YAML list whose last entry was deleted parses as null, so null counts as an empty list.
        if matches!(tree.value, Value::Null) {
            return rules;
        }
        for text in self.reader.texts(tree, "egress") {
            if let Err(error) = text.value.parse::<egress::Rule>() {
                self.reader.fail(Rule::P1, text.at, format!("egress has '{:.100}': {error}", text.value));
            }
            rules.push(text.value);
        }
        if rules.len() > egress::RULES_MAX {
            self.reader.fail(Rule::P1, tree.at, egress::InvalidRules::TooMany.to_string());
        }
        rules
    }

    /// As [`Self::checked`], for an optional field.
    pub(super) fn validated_field(
        &mut self,
        fields: &Fields<'_>,
        field: &str,
        visible: &NamesInScope,
        check: fn(&str) -> Result<(), StepError>,
    ) -> Option<Template> {
        Some(self.checked(fields.get(field)?, field, visible, check))
    }

    /// Reads a name that may have expressions. If it has none, `check` validates it now.
    pub(super) fn checked(
        &mut self,
        tree: &Tree,
        field: &str,
        visible: &NamesInScope,
        check: fn(&str) -> Result<(), StepError>,
    ) -> Template {
        let failures_before = self.reader.failures;
        let name = self.template(tree, field, visible);
        if self.reader.failures == failures_before
            && name.expressions().next().is_none()
            && let Err(problem) = name.render(&Scope::default()).and_then(|name| check(&name))
        {
            self.reader.fail(Rule::P1, tree.at, problem);
        }
        name
    }

    pub(super) fn template(&mut self, tree: &Tree, field: &str, visible: &NamesInScope) -> Template {
        let mut check = |expression: &Expression| visible.check(expression, &self.names, &mut self.read);
        self.reader.template(tree, field, &mut check).unwrap_or_default()
    }

    pub(super) fn data(&mut self, tree: &Tree, field: &str, visible: &NamesInScope) -> Data {
        let mut check = |expression: &Expression| visible.check(expression, &self.names, &mut self.read);
        self.reader.data(tree, field, Some(&mut check))
    }

    /// Reads `each`, which must be a list or a single expression.
    fn items(&mut self, tree: &Tree, visible: &NamesInScope) -> Data {
        let failures_before = self.reader.failures;
        let items = self.data(tree, "each", visible);
        let is_list = matches!(&items, Data::List(_))
            || matches!(&items, Data::Text(text) if text.only_expression().is_some());
        if !is_list && self.reader.failures == failures_before {
            self.reader.unexpected(tree, "each", "a list, or one expression such as ${{ steps.NAME.lines }}");
        }
        items
    }

    /// Parses the `if` of a step, and checks what it reads. Rejects a condition that is only a string arg.
    fn condition(&mut self, tree: &Tree, visible: &NamesInScope) -> Option<Expression> {
        let text = self.reader.text(tree, "if")?;
        let parsed = Expression::parse_condition(&text);
        let condition = parsed.inspect_err(|reason| self.reader.fail(Rule::P3, tree.at, reason)).ok()?;
        for problem in visible.check(&condition, &self.names, &mut self.read) {
            self.reader.fail(Rule::P4, tree.at, problem);
        }
        let name = condition.source();
        if name.strip_prefix("args.").is_some_and(|arg| visible.strings.contains(arg)) {
            let message =
                format!("{name} is a string; compare it with == or !=, or give the arg 'type: boolean'");
            self.reader.fail(Rule::P4, tree.at, message);
        }
        Some(condition)
    }

    /// Reads `retry`, which is a number of retries, or a mapping with `times` and the waits between tries.
    fn retry(&mut self, tree: &Tree) -> Retry {
        let reader = &mut *self.reader;
        if !matches!(tree.value, Value::Mapping(_)) {
            return Retry {
                times: reader.count(tree, "retry", 0, RETRIES_MAX).unwrap_or(0),
                ..Retry::default()
            };
        }

        let hints: [(&[&str], &str); 2] =
            [(&["limit", "max", "attempts"], "write 'times'"), (&["delay", "interval"], "write 'wait'")];
        let fields = reader.fields(tree, "retry", &["times", "wait", "backoff", "wait_max"], &hints);
        for (key, needed) in [("wait", "times"), ("backoff", "wait"), ("wait_max", "backoff")] {
            if fields.get(key).is_some() && fields.get(needed).is_none() && !fields.has_unknown {
                reader.fail(Rule::P1, tree.at, format!("'{key}' has no effect without '{needed}'"));
            }
        }

        let factor = fields.get("backoff").and_then(|tree| {
            let factor = Factor::try_from(reader.literal(tree, "backoff")?);
            factor.inspect_err(|invalid| reader.fail(Rule::P1, tree.at, format!("'backoff': {invalid}"))).ok()
        });
        let wait_max = fields.get("wait_max").and_then(|wait| reader.duration(wait, "wait_max"));
        Retry {
            times: fields
                .get("times")
                .and_then(|times| reader.count(times, "times", 0, RETRIES_MAX))
                .unwrap_or(0),
            wait: fields.get("wait").and_then(|wait| reader.duration(wait, "wait")),
            backoff: factor.map(|factor| Backoff { factor, wait_max }),
        }
    }
}

fn is_idempotent(action: &Action) -> bool {
    match action {
        Action::Sleep(_) | Action::Approve(_) => true,
        Action::Job { job_type, .. } => job_type.starts_with("lrp/"),
        _ => false,
    }
}

/// Adds `step` to `ended`, which has the steps inside it. Marks them all as uncertain if its `if` or
/// `continue_on_error` may leave them without outputs.
fn readable_steps(step: &Step, mut ended: EndedSteps) -> EndedSteps {
    let has_outputs = matches!(step.action, Action::Script(_) | Action::Program(_) | Action::Job { .. });
    let with_artifacts =
        step.with_inner().filter(|step| !step.artifacts().is_empty()).map(|step| step.name.clone()).collect();
    ended.insert(
        Arc::clone(&step.name),
        EndedStep {
            has_outputs,
            is_build: step.action.is_build(),
            with_artifacts,
            is_uncertain: false,
            condition: None,
        },
    );

    for ended_step in ended.values_mut() {
        // With `each`, an output always exists: it is a list, with null for each item that lacks it.
        let was_certain = !ended_step.is_uncertain || step.each.is_some();
        // A condition is kept only if it is the one reason for which outputs may be missing.
        if step.continue_on_error {
            ended_step.condition = None;
        } else if step.condition.is_some() {
            ended_step.condition = if was_certain { step.condition.clone() } else { None };
        }
        let may_fail_alone = step.continue_on_error && step.each.is_none();
        ended_step.is_uncertain = !was_certain || step.condition.is_some() || may_fail_alone;
    }
    ended
}
