//! Finds the specs that a request needs, and lints them as `capstan spec push` does.
//!
//! The directory of a file may have manifests and broken specs too. So only the files that define a name which the
//! spec mentions, directly or through others, are read with it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_formats::{
    spec::{JobTypes, LintReport, OtherTypes, SpecFile, lint, lint_ad_hoc, lint_alone},
    text_file::ParseError,
    yaml::{self, Tree, Value},
};
use capstan_model::requests::spec::{Sequence, did_you_mean};
use capstan_node::{server::specs::directory, work::jobs};
use futures::FutureExt;

use crate::trial::TrialError;

/// Specs without errors.
pub(super) struct LintedSpecs {
    /// The path and the text of each file, also of the data of steps.
    pub(super) files: Vec<(String, String)>,
    pub(super) sequences: Vec<Sequence>,
    /// The request types that the user's own file defines.
    own_types: Vec<Arc<str>>,
    pub(super) warnings: Vec<String>,
}

impl LintedSpecs {
    /// Reads and lints the spec at `path`, and the specs that it mentions. Fails if the linter finds an error.
    pub(super) fn read(path: &Path) -> Result<Self, TrialError> {
        let own_name = path.file_name().unwrap_or_default().to_string_lossy();
        let files = with_mentioned_files(path)?;
        let mut report = lint(texts(&files), &job_types());
        if report.sequences.is_empty() && report.is_ok() {
            // The file defines nothing. Lint it as an ad hoc spec, whose errors say what the steps format needs.
            report = lint_ad_hoc(&own_name, texts(&files), &job_types());
        }
        if !report.is_ok() {
            return Err(lint_errors(path, &report));
        }

        let is_own = |sequence: &&Sequence| {
            report.sequences.iter().any(|linted| linted.name == sequence.name && *linted.file == *own_name)
        };
        let own_requests = report.built().filter(|sequence| sequence.is_request).filter(is_own);
        Ok(Self {
            own_types: own_requests.map(|sequence| Arc::clone(&sequence.name)).collect(),
            sequences: report.built().cloned().collect(),
            warnings: report.findings.iter().map(ToString::to_string).collect(),
            files: files.into_iter().filter_map(|(path, text)| Some((path, text.ok()?))).collect(),
        })
    }

    /// Returns the request type that the user has `named`, or else the only one that the file defines. The error lists
    /// the choices.
    pub(super) fn request_type(&self, path: &Path, named: Option<&str>) -> Result<Arc<str>, TrialError> {
        let file = path.display();
        let (message, choices) = match (named, &self.own_types[..]) {
            (None, [only]) => return Ok(Arc::clone(only)),
            (_, []) => {
                let next = "name a spec with `steps`, or one with a sequence that has `request: true`";
                return Err(TrialError::input(format!("{file} defines no request type"), next));
            }
            (None, several) => (format!("{file} defines several request types"), several),
            (Some(name), all) if all.iter().any(|known| **known == *name) => return Ok(name.into()),
            (Some(name), all) => {
                let near = did_you_mean(name, all.iter().map(|known| &**known));
                (format!("{file} defines no request type {name}{near}"), all)
            }
        };
        Err(TrialError::input(message, format!("choose one with --request: {}", choices.join(", "))))
    }
}

/// The built-in job types. Any other may be a plugin.
pub(super) fn job_types() -> JobTypes {
    let known = jobs::JobTypes::built_in().signatures().now_or_never();
    JobTypes {
        known: known.expect("only plugins need time to describe themselves"),
        others: OtherTypes::Plugins,
    }
}

fn lint_errors(path: &Path, report: &LintReport) -> TrialError {
    let mut lines = vec![format!("{} has errors", path.display())];
    for finding in &report.findings {
        let level = if finding.is_error() { "error" } else { "warning" };
        lines.push(format!("  {level}: {finding}"));
    }
    TrialError::input(lines.join("\n"), "correct them; docs/reference/spec-lint.md explains each rule")
}

fn texts(files: &[SpecFile]) -> impl Iterator<Item = (&String, Result<&String, ParseError>)> {
    files.iter().map(|(path, text)| (path, text.as_ref().map_err(Clone::clone)))
}

/// Reads the spec at `path` with its data, and each spec in the same directory that it mentions, directly or through
/// others.
fn with_mentioned_files(path: &Path) -> Result<Vec<SpecFile>, TrialError> {
    let own_spec =
        directory::read(path).map_err(|error| TrialError::input(error.to_string(), "name a spec"))?;
    let mut names_to_resolve = mentions_of(&own_spec.files);
    let mut resolved_names = names_of(&own_spec.files);
    let mut files = BTreeMap::from_iter(own_spec.files);

    // The directory is read only if the spec mentions a name that it does not define.
    let mut neighbours = None;
    while let Some(name) = names_to_resolve.pop_first() {
        if !resolved_names.insert(name.clone()) {
            continue;
        }
        let neighbours = neighbours.get_or_insert_with(|| neighbours_of(path));
        if let Some((_, spec)) = neighbours.iter().find(|(names, _)| names.contains(&name)) {
            names_to_resolve.extend(mentions_of(spec));
            files.extend(spec.iter().cloned());
        }
    }
    Ok(files.into_iter().collect())
}

/// Reads each spec in the directory of `path`, and skips unreadable ones. Returns the names that each defines, and its
/// files.
fn neighbours_of(path: &Path) -> Vec<(BTreeSet<String>, Vec<SpecFile>)> {
    let parent = Path::new(".").join(path.parent().unwrap_or(path));
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let is_yaml = |path: &PathBuf| path.extension().is_some_and(|end| end == "yaml" || end == "yml");
    let paths: BTreeSet<PathBuf> = entries.map(|entry| entry.path()).filter(is_yaml).collect();
    let specs = paths.iter().filter(|path| path.is_file()).filter_map(|path| directory::read(path).ok());
    specs.map(|spec| (names_of(&spec.files), spec.files)).collect()
}

fn names_of(files: &[SpecFile]) -> BTreeSet<String> {
    let report = lint_alone(texts(files), &JobTypes::default());
    report.sequences.iter().map(|sequence| sequence.name.to_string()).collect()
}

/// The request types and sequences that these files may call, or whose ends they await.
fn mentions_of(files: &[SpecFile]) -> BTreeSet<String> {
    let documents = files.iter().filter_map(|(_, text)| yaml::read(text.as_ref().ok()?).ok());
    let mut names = BTreeSet::new();
    for document in documents {
        add_mentions(&document.tree, &mut names);
    }
    names
}

/// Adds to `names` each request type and sequence that a YAML tree refers to, at any depth.
fn add_mentions(tree: &Tree, names: &mut BTreeSet<String>) {
    let calls_sequence =
        tree.fields().any(|(key, value)| key == "category" && value.literal() != Some("job"));
    for (key, value) in tree.fields() {
        let mentioned: Vec<&str> = match key {
            "request" => Vec::from_iter(value.literal()),
            "type" if calls_sequence => Vec::from_iter(value.literal()),
            // The branches of a conditional name sequences.
            "eq" => value.fields().filter_map(|(_, branch)| branch.literal()).collect(),
            "after" => scalars(value).filter_map(|source| source.strip_prefix("request/")).collect(),
            _ => Vec::new(),
        };
        names.extend(mentioned.into_iter().map(str::to_owned));
        add_mentions(value, names);
    }
}

/// Returns the value of a scalar, or the scalar items of a list.
fn scalars(tree: &Tree) -> impl Iterator<Item = &str> {
    let items = match &tree.value {
        Value::List(items) => &items[..],
        _ => std::slice::from_ref(tree),
    };
    items.iter().filter_map(Tree::literal)
}
