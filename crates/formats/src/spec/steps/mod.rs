//! Reads a file in the steps format, and checks it in the same pass.
//!
//! * `args`, `artifacts`, `files`: the keys of these names. `step`: a step and its options. `action`: what a step does.
//! * `apply`: the manifest of an `apply` step. `services`: the containers beside a step.
//! * `resources`: limits and volumes. `caches`: directories that outlive a request.
//! * `visible`: the values that an expression may read at its place. `compose`: the keys of such a step.
//! * `image_build`: the key `build`. `pipes`: the failures that `sh` would hide.

mod action;
mod apply;
mod args;
mod artifacts;
mod caches;
mod compose;
mod files;
mod image_build;
mod pipes;
mod resources;
mod services;
mod step;
mod visible;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::requests::steps::{
    Action, Data, Expression, FINALLY, Frame, FrameShape, GUARDED, STATE, Step, Template, Workspace,
};

use self::visible::NamesInScope;
pub use self::{
    action::{ACTIONS, HTTP_KEYS},
    args::ARG_KEYS,
    compose::COMPOSE_KEYS,
    files::data_paths,
    image_build::BUILD_KEYS,
    services::SERVICE_KEYS,
    step::OPTION_KEYS,
};
use super::{AclRule, Rule, Sequence, decode::SpecReader};
use crate::yaml::{CustomTag, Tree, Value};

/// The keys of a file.
pub const FILE_KEYS: [&str; 24] = [
    "steps",
    "name",
    "description",
    "title",
    "args",
    "env",
    "secrets",
    "secret_files",
    "shell",
    "umask",
    "dir",
    "image",
    "network",
    "egress",
    "files",
    "workspace",
    "where",
    "timeout",
    "limit",
    "priority",
    "acl",
    "triggers",
    "schedule",
    "finally",
];
const UNKNOWN_KEY_HINTS: [(&[&str], &str); 12] = [
    (&["services"], "put it on each step that needs them; a compose file is for capstan compose up"),
    (&["everywhere"], "put it on a step, or on a group with all steps"),
    (
        &["jobs", "stages", "tasks", "templates"],
        "write 'steps', a mapping from names to steps; a step with 'steps' is a group",
    ),
    (&["on"], "write schedule: \"30 2 * * *\", or 'triggers'; callers can start every request"),
    (&["inputs", "params", "parameters", "arguments"], "write args: {NAME: {default: VALUE}}"),
    (&["concurrency", "synchronization", "maxActiveRuns"], "write limit: 1, or limit: {max: 1, by: [ARG]}"),
    (&["onExit", "handlerOn", "post", "after_script"], "write 'finally'"),
    (&["volumes", "memory_mb", "cpu_millis"], "put it on each step that needs it"),
    (&["cron"], "write schedule: \"30 2 * * *\""),
    (&["variables", "environment"], "write 'env'"),
    (&["apiVersion", "kind", "metadata", "spec"], "a file has no envelope: begin with 'steps'"),
    (&["sequences"], "a file is in one format: move 'sequences' to a file of its own"),
];
/// The time limit of the steps of `finally`, unless they have their own.
const FINALLY_TIMEOUT: &str = "10m";

/// The texts of all files, by path.
pub(super) type Texts<'a> = BTreeMap<&'a str, &'a str>;

/// Reads the steps of one file.
struct StepsReader<'r> {
    reader: &'r mut SpecReader,
    request_type: Arc<str>,
    /// The path of the file.
    path: &'r str,
    texts: &'r Texts<'r>,
    /// The names of all steps so far.
    names: BTreeSet<Arc<str>>,
    /// The outputs that expressions read, by step.
    read: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

/// Whether a file is in this format.
pub(super) fn is_steps(file: &Tree) -> bool {
    let has = |key| file.fields().any(|(known, _)| known == key);
    has("steps") && !has("sequences")
}

/// Reads a file in the steps format as a request type. The result is incomplete if the reader has failures.
pub(super) fn read(
    reader: &mut SpecReader,
    file: &Tree,
    tags: &[CustomTag],
    path: &str,
    texts: &Texts<'_>,
) -> Sequence {
    let fields = reader.fields(file, "the file", &FILE_KEYS, &UNKNOWN_KEY_HINTS);
    let name = match fields.get("name") {
        Some(tree) => reader.literal(tree, "name").map(|name| reader.label(&name, tree.at, "a request type")),
        None => None,
    };
    let name = name.unwrap_or_else(|| file_stem(path));
    reader.sequence = Some(name.clone());
    for tag in tags {
        let message =
            "YAML drops this '!'; write 'not' in an expression, and put a script or a path in quotes";
        reader.fail(Rule::P1, tag.name.at, message);
    }

    let args = fields.get("args").map(|args| args::read(reader, args)).unwrap_or_default();
    let timeout = fields.get("timeout").and_then(|timeout| reader.duration(timeout, "timeout"));
    let mut sequence = Sequence {
        description: fields
            .get("description")
            .and_then(|text| reader.text(text, "description"))
            .unwrap_or_default(),
        acl: fields.get("acl").map(|acl| read_acl(reader, acl)).unwrap_or_default(),
        options: reader.request_options(&name, &args, |key| fields.get(key)),
        args,
        timeout,
        is_request: true,
        ..Sequence::empty(name.clone())
    };
    let workspace =
        if reader.flag(fields.get("workspace"), "workspace") { Workspace::Own } else { Workspace::None };
    let files =
        fields.get("files").map(|listed| files::read(reader, listed, path, texts)).unwrap_or_default();

    let (names, read) = Default::default();
    let mut steps = StepsReader { reader, request_type: name, path, texts, names, read };
    let mut visible =
        NamesInScope { has_workspace: workspace == Workspace::Own, ..NamesInScope::new(&sequence.args) };
    let mut environment = steps.environment(&fields, &mut visible);
    environment.umask = fields.get("umask").and_then(|tree| read_umask(steps.reader, tree));
    let expressions = environment.selector.iter().flat_map(Data::expressions);
    let reads_request = expressions.flat_map(Expression::references).any(|path| path[0] == "request");
    if reads_request && let Some(tree) = fields.get("where") {
        steps.reader.fail(Rule::P4, tree.at, "the 'where' of a file can read only args");
    }

    let title = fields.get("title").map(|tree| steps.title(tree, &visible));
    let mut frame = Frame { title, environment, workspace, files, ..Frame::default() };
    let (main, ended) =
        fields.get("steps").map(|tree| steps.group(tree, "steps", &visible)).unwrap_or_default();
    if fields.get("steps").is_none() && !fields.has_unknown {
        steps.reader.fail(Rule::P1, file.at, "the file has no steps; write steps: {hello: echo hello}");
    }
    frame.steps = main;
    if let Some(tree) = fields.get("finally") {
        let (finally_steps, _) = steps.group(tree, "finally", &visible.in_finally(ended));
        append_finally(&mut frame, finally_steps);
    }

    // Each step gets the names of the outputs that expressions read.
    for step in &mut frame.steps {
        step.change_all(&mut |step| step.outputs.extend(steps.read.remove(&step.name).into_iter().flatten()));
    }
    sequence.frame = Some(Arc::new(frame));
    sequence
}

impl StepsReader<'_> {
    fn title(&mut self, tree: &Tree, visible: &NamesInScope) -> Template {
        let mut check = |expression: &Expression| {
            if expression.references().iter().any(|path| matches!(path[0], "request" | "steps")) {
                return vec!["'title' can read only args".to_owned()];
            }
            visible.check(expression, &self.names, &mut self.read)
        };
        self.reader.template(tree, "title", &mut check).unwrap_or_default()
    }
}

/// Replaces the steps of a frame with two groups: one with those steps, and after it one with the steps of `finally`.
fn append_finally(frame: &mut Frame, mut finally_steps: Vec<Step>) {
    for step in &mut finally_steps {
        step.change_all(&mut |step| {
            if step.inner().is_empty() && step.timeout.is_none() {
                step.timeout = Arc::<str>::from(FINALLY_TIMEOUT).try_into().ok();
            }
        });
    }
    let group = |name: &str, steps| Step::new(name.into(), Action::Group { steps, has_workspace: false });
    let outputs = [STATE.into(), "error".into()].into();
    let main = Step { outputs, ..group(GUARDED, std::mem::take(&mut frame.steps)) };
    frame.shape = FrameShape::Guarded;
    frame.steps = vec![main, Step { needs: vec![0], ..group(FINALLY, finally_steps) }];
}

/// The file's name without its directory and its extension.
fn file_stem(path: &str) -> Arc<str> {
    let file = path.rsplit('/').next().unwrap_or(path);
    file.rsplit_once('.').map(|(stem, _)| stem).filter(|stem| !stem.is_empty()).unwrap_or(file).into()
}

/// Reads an octal umask. The owner must keep all rights, because Capstan reads and removes the files.
fn read_umask(reader: &mut SpecReader, tree: &Tree) -> Option<u32> {
    let digits = tree.literal().filter(|text| (3..=4).contains(&text.len()) && text.starts_with('0'));
    let umask = digits.and_then(|digits| u32::from_str_radix(digits, 8).ok()).filter(|umask| *umask <= 0o77);
    if umask.is_none() {
        reader.unexpected(tree, "umask", "three octal digits from \"000\" to \"077\", such as \"022\"");
    }
    umask
}

/// Reads the entries of `acl`. The operation `admin` means the same as `admin: true`.
fn read_acl(reader: &mut SpecReader, tree: &Tree) -> Vec<AclRule> {
    let Value::List(entries) = &tree.value else {
        reader.unexpected(tree, "acl", "a list such as [{role: release, ops: [start, stop]}]");
        return Vec::new();
    };
    let mut rules = Vec::new();
    for entry in entries {
        let fields = reader.fields(entry, "acl", &["role", "ops", "admin"], &[]);
        let ops = fields.get("ops").map(|ops| reader.texts(ops, "ops")).unwrap_or_default();
        let admin = reader.flag(fields.get("admin"), "admin") || ops.iter().any(|op| op.value == "admin");
        for op in ops.iter().filter(|op| op.value != "admin" && !AclRule::OPERATIONS.contains(&&*op.value)) {
            let message = format!("there is no operation '{}'; write start or stop", op.value);
            reader.fail(Rule::P1, op.at, message);
        }
        match fields.get("role").and_then(|role| reader.literal(role, "role")) {
            Some(role) => {
                rules.push(AclRule { role, admin, ops: ops.into_iter().map(|op| op.value.into()).collect() });
            }
            // The unknown key was reported, and may be a misspelled `role`.
            None if fields.has_unknown => {}
            None => reader.fail(Rule::P1, entry.at, "an entry of 'acl' needs a 'role'"),
        }
    }
    rules
}
