//! Reads the keys `artifacts` and `inputs`.

use std::sync::Arc;

use capstan_model::requests::steps::{ARTIFACT, ArtifactPath, PATTERNS_MAX, Template, Transfers};

use super::{
    StepsReader,
    visible::{NamesInScope, unavailable_step_error},
};
use crate::{
    spec::{Rule, strict::Fields},
    yaml::{Tree, Value},
};

impl StepsReader<'_> {
    pub(super) fn transfers(
        &mut self,
        fields: &Fields<'_>,
        visible: &NamesInScope,
    ) -> Option<Box<Transfers>> {
        let transfers = Transfers {
            inputs: fields.get("inputs").map(|tree| self.inputs(tree, visible)).unwrap_or_default(),
            artifacts: fields.get("artifacts").map(|tree| self.artifacts(tree, visible)).unwrap_or_default(),
        };
        if transfers == Transfers::default() { None } else { Some(Box::new(transfers)) }
    }

    /// Reads `inputs`, and returns the steps whose artifacts it names, each at its last mention. Notes that their
    /// artifacts are read.
    fn inputs(&mut self, tree: &Tree, visible: &NamesInScope) -> Vec<Arc<str>> {
        let mut inputs = Vec::<Arc<str>>::new();
        if matches!(tree.value, Value::Mapping(_)) {
            self.reader.unexpected(tree, "inputs", "a list of steps with 'artifacts'");
            return inputs;
        }
        for name in self.reader.texts(tree, "inputs") {
            let problem = match visible.steps.get(name.value.as_str()) {
                Some(ended) if !ended.with_artifacts.is_empty() => {
                    inputs.retain(|known| !ended.with_artifacts.contains(known));
                    inputs.extend_from_slice(&ended.with_artifacts);
                    continue;
                }
                Some(_) => format!("step '{}' has no 'artifacts'; list its files there", name.value),
                None => unavailable_step_error(&name.value, &self.names),
            };
            self.reader.fail(Rule::P4, name.at, problem);
        }
        for step in &inputs {
            self.read.entry(step.clone()).or_default().insert(ARTIFACT.into());
        }
        inputs
    }

    /// Reads `artifacts`, which is a list, or a string with a pattern on each line.
    fn artifacts(&mut self, tree: &Tree, visible: &NamesInScope) -> Vec<ArtifactPath> {
        let failures_before = self.reader.failures;
        let mut paths = Vec::new();
        match &tree.value {
            Value::Mapping(_) => self.reader.unexpected(tree, "artifacts", "a list such as [dist, '*.xml']"),
            Value::List(list) => {
                paths.extend(list.iter().flat_map(|tree| self.artifact_lines(tree, visible)));
            }
            _ => paths = self.artifact_lines(tree, visible),
        }
        if paths.len() > PATTERNS_MAX {
            let message = format!("'artifacts' has more than {PATTERNS_MAX} paths; list their directories");
            self.reader.fail(Rule::P1, tree.at, message);
        } else if self.reader.failures == failures_before && paths.first().is_none_or(|first| first.excludes)
        {
            let message = "'artifacts' must begin with a path to keep, such as . or dist";
            self.reader.fail(Rule::P1, tree.at, message);
        }
        paths
    }

    /// Reads the path pattern on each line of a string. Skips empty lines and comments.
    fn artifact_lines(&mut self, tree: &Tree, visible: &NamesInScope) -> Vec<ArtifactPath> {
        let failures_before = self.reader.failures;
        let mut paths = Vec::new();
        // Checks the expressions of all lines.
        self.template(tree, "artifacts", visible);
        if self.reader.failures != failures_before {
            return paths;
        }
        let text = tree.literal().unwrap_or_default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("# ")) {
            match read_path(line) {
                Ok(path) => paths.push(path),
                Err(problem) => self.reader.fail(Rule::P1, tree.at, problem),
            }
        }
        paths
    }
}

fn read_path(line: &str) -> Result<ArtifactPath, String> {
    let pattern =
        Template::parse(line.strip_prefix('!').unwrap_or(line)).map_err(|error| error.to_string())?;
    let path = ArtifactPath { pattern, excludes: line.starts_with('!') };
    path.check().map_err(|error| error.to_string())?;
    Ok(path)
}
