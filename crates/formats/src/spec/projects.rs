//! The specs of projects. The linter sees the files of each project alone, so none can call or break those of another.

use std::{collections::BTreeMap, mem, sync::Arc};

use capstan_model::requests::spec_store::split_path;

use super::{Finding, Level, LintReport, LintedSequence, Rule, Specs, lint_accepted};

/// Reads spec files that were accepted before, given as path and text. The error lists all findings by
/// file and place, including warnings.
pub fn load<P: AsRef<str>, T: AsRef<str>>(
    files: impl IntoIterator<Item = (P, T)>,
) -> Result<Specs, Vec<Finding>> {
    let mut by_project = BTreeMap::<Option<String>, Vec<_>>::new();
    for (path, text) in files {
        let (project, _) = split_path(path.as_ref());
        let project = project.map(str::to_owned);
        by_project.entry(project).or_default().push((path, Ok(text)));
    }
    let mut all = lint_accepted(by_project.remove(&None).unwrap_or_default());
    for (project, files) in by_project {
        let linted = lint_accepted(files).in_project(project.as_deref());
        all.findings.extend(linted.findings);
        all.built.extend(linted.built);
    }
    all.into_specs()
}

impl LintReport {
    /// Gives the sequences the names that they have in a project.
    #[must_use]
    pub fn in_project(mut self, project: Option<&str>) -> Self {
        let Some(project) = project else { return self };
        let unprefixed_specs = Specs::new(mem::take(&mut self.built), Vec::new());
        for LintedSequence { name, file } in &self.sequences {
            let Some(sequence) = unprefixed_specs.sequence(name) else { continue };
            let sequence = sequence.clone().in_project(project, &unprefixed_specs);
            if let Some(duplicate) = self.built.insert(Arc::clone(&sequence.name), sequence) {
                self.findings.push(Finding {
                    level: Level::Error,
                    rule: Rule::P2,
                    file: Arc::clone(file),
                    at: None,
                    sequence: Some(Arc::clone(name)),
                    node: None,
                    message: format!(
                        "two sequences get the name {} in this project; rename one",
                        duplicate.name
                    ),
                });
            }
        }
        self
    }
}
