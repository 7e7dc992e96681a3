//! The syntax tree of a generated file, and its YAML.

use std::{collections::BTreeMap, fmt, time::Duration};

pub const MACHINES: [&str; 2] = ["m2", "m3"];
/// The default of the only arg, `a`.
pub const ARG: &str = "text";
/// The program of each `run`. Its arguments are the values that its step reads, and the name of the step.
pub const PROGRAM: &str = "x";

pub struct File {
    pub name: String,
    pub options: Options,
    pub steps: Vec<Step>,
    pub finally: Vec<Step>,
}

/// The keys that files, groups and steps share.
#[derive(Default)]
pub struct Options {
    pub timeout: Option<Duration>,
    pub has_workspace: bool,
    pub env: Option<(&'static str, Expression)>,
    /// `dir`, `image`, `network`, `services` and `where`.
    pub defaults: BTreeMap<&'static str, &'static str>,
    pub has_artifacts: bool,
    pub inputs: Vec<String>,
    /// YAML of keys that must not change the outcome.
    pub neutral: Vec<&'static str>,
}

pub struct Step {
    pub name: String,
    pub action: Action,
    /// The values that its action gets.
    pub reads: Vec<Expression>,
    pub needs: Option<Vec<String>>,
    pub condition: Option<Expression>,
    pub each: Option<Each>,
    pub retries: u32,
    /// The first wait. It doubles, up to three times its length.
    pub wait: Option<Duration>,
    pub continues: bool,
    pub options: Options,
}

pub enum Action {
    Run,
    Http,
    Build,
    Uses,
    Apply,
    /// One of the two jobs of a `compose` step, which is their group.
    ComposeJob,
    Sleep,
    Approve,
    Group(Vec<Step>),
    Request(Box<File>),
}

pub struct Each {
    /// `None` for `everywhere`.
    pub items: Option<Expression>,
    pub parallel: Option<usize>,
    pub fails_fast: bool,
}

#[derive(Clone)]
pub enum Expression {
    Arg,
    ArgIs(&'static str),
    Item,
    ItemIsNotOne,
    Range(u32),
    Output(String),
    State(String),
    IsComplete(String),
    RequestState,
    HasError,
    /// Fails, but not on the args alone.
    Broken,
}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Arg => write!(f, "args.a"),
            Self::ArgIs(text) => write!(f, "args.a is startingwith('{text}')"),
            Self::Item => write!(f, "item | default(none)"),
            Self::ItemIsNotOne => write!(f, "'n' ~ (item | default(none) | tojson) != 'n1'"),
            Self::Range(count) => write!(f, "{:?}", Vec::from_iter(0..*count)),
            Self::Output(step) => write!(f, "steps.{step}.v | default([])"),
            Self::State(step) => write!(f, "steps.{step}.state"),
            Self::IsComplete(step) => write!(f, "'COMPLETE' in (steps.{step}.state | tojson)"),
            Self::RequestState => write!(f, "request.state"),
            Self::HasError => write!(f, "request.error != ''"),
            Self::Broken => write!(f, "request.type | fromjson"),
        }
    }
}

impl File {
    /// Returns the YAML of this file and of the files of its `request` steps, by path.
    pub fn texts(&self) -> BTreeMap<String, String> {
        let mut lines = vec![format!("name: {}", self.name), format!("args: {{a: {ARG}}}")];
        lines.extend(self.options.lines());
        lines.extend(yaml_block("steps", self.steps.iter().flat_map(Step::lines)));
        if !self.finally.is_empty() {
            lines.extend(yaml_block("finally", self.finally.iter().flat_map(Step::lines)));
        }
        let mut texts = BTreeMap::from([(format!("{}.yaml", self.name), lines.join("\n"))]);
        for step in self.steps.iter().chain(&self.finally).flat_map(Step::with_inner) {
            if let Action::Request(file) = &step.action {
                texts.extend(file.texts());
            }
        }
        texts
    }

    /// Returns [`Self::texts`] with keys and forms of cluster version 6 added, which must not change what runs.
    /// `supersede` is harmless, because the requests of one family do not supersede each other.
    pub fn texts_of_v6(&self) -> BTreeMap<String, String> {
        let changes = [
            ("limit: 999", "limit: {max: 999, supersede: running}"),
            ("ports: [1]", "ports: ['2:1']"),
            ("{c: ", "{'c-${{ 1 + 1 }}': "),
        ];
        let change = |text: String| changes.iter().fold(text, |text, (old, new)| text.replace(old, new));
        self.texts()
            .into_iter()
            .map(|(path, text)| (path, format!("umask: '002'\n{}", change(text))))
            .collect()
    }
}

impl Options {
    /// Returns a line of YAML for each option that is set.
    fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.neutral.iter().map(ToString::to_string).collect();
        lines.extend(self.timeout.map(|timeout| format!("timeout: {}ns", timeout.as_nanos())));
        if self.has_artifacts {
            lines.push("artifacts: x".to_owned());
        }
        if !self.inputs.is_empty() {
            lines.push(format!("inputs: {:?}", self.inputs));
        }
        if self.has_workspace {
            lines.push("workspace: true".to_owned());
        }
        lines.extend(self.env.iter().map(|(name, value)| format!("env: {{{name}: \"{}\"}}", as_json(value))));
        lines.extend(self.defaults.iter().map(|(key, value)| match *key {
            "services" => format!("services: {{db: {{image: {value}, ports: [1]}}}}"),
            "volumes" => format!("volumes: [{{host: /srv, path: {value}}}]"),
            "where" => format!("where: {{name: {value}}}"),
            _ => format!("{key}: {value}"),
        }));
        lines
    }
}

impl Step {
    /// Returns this step and, for a group, all steps inside it.
    pub fn with_inner(&self) -> Vec<&Self> {
        let inner = if let Action::Group(steps) = &self.action { &steps[..] } else { &[] };
        [self].into_iter().chain(inner.iter().flat_map(Self::with_inner)).collect()
    }

    /// Returns the YAML of the step: its name, and indented below it its options and its action.
    fn lines(&self) -> Vec<String> {
        let mut lines = self.options.lines();
        lines.extend(self.needs.iter().map(|needs| format!("needs: {needs:?}")));
        lines.extend(self.condition.iter().map(|condition| format!("if: \"{condition}\"")));
        if self.continues {
            lines.push("continue_on_error: true".to_owned());
        }
        if let Some(Each { items, parallel, fails_fast }) = &self.each {
            lines.push(match items {
                Some(items) => format!("each: ${{{{ {items} }}}}"),
                None => format!("everywhere: {{name: {MACHINES:?}}}"),
            });
            lines.extend(parallel.map(|count| format!("parallel: {count}")));
            if !fails_fast {
                lines.push("fail_fast: false".to_owned());
            }
        }
        match (self.retries, self.wait.map(|wait| wait.as_nanos())) {
            (0, _) => {}
            (times, None) => lines.push(format!("retry: {times}")),
            (times, Some(wait)) => {
                lines.push(format!(
                    "retry: {{times: {times}, wait: {wait}ns, backoff: 2, wait_max: {}ns}}",
                    wait * 3
                ));
            }
        }
        lines.extend(self.action_lines());
        yaml_block(&self.name, lines.into_iter())
    }

    /// Returns the YAML of the action. The values are between `<` and `>`, so that they can be found in any args.
    fn action_lines(&self) -> Vec<String> {
        let values = self.reads.iter().map(as_json).collect::<Vec<_>>().join(";");
        vec![match &self.action {
            Action::Run => format!("run: [{PROGRAM}, \"<{values}>\", {}]", self.name),
            Action::Build => format!("build: {{args: {{A: \"<{values}>\"}}}}"),
            Action::Http => format!("http: {{url: 'http://x.example', body: \"<{values}>\"}}"),
            Action::Apply => format!("apply: {{name: web, annotation: \"<{values}>\"}}"),
            Action::Sleep => "sleep: 1s".to_owned(),
            Action::Approve => format!("approve: \"<{values}>\""),
            Action::Uses => {
                return vec!["uses: shell-command".to_owned(), format!("with: {{cmd: \"<{values}>\"}}")];
            }
            Action::Request(file) => {
                return vec![format!("request: {}", file.name), format!("with: {{a: \"({values})\"}}")];
            }
            Action::ComposeJob => {
                let project = self.name.trim_end_matches("-files");
                let compose = format!("compose: {{project: {project}, file: \"<{values}>\"}}");
                return [self.options.lines(), vec![compose]].concat();
            }
            // A `compose` step is modelled as a group of two jobs, and the first one has all its YAML.
            Action::Group(steps) if matches!(steps[0].action, Action::ComposeJob) => {
                return steps[0].action_lines();
            }
            Action::Group(steps) => return yaml_block("steps", steps.iter().flat_map(Self::lines)),
        }]
    }
}

fn as_json(expression: &Expression) -> String {
    format!("${{{{ ({expression}) | tojson }}}}")
}

fn yaml_block(key: &str, lines: impl Iterator<Item = String>) -> Vec<String> {
    [format!("{key}:")].into_iter().chain(lines.map(|line| format!("  {line}"))).collect()
}
