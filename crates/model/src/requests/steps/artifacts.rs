//! The keys `artifacts` and `inputs`.
//!
//! The files of a try are one archive in the blob store. Its id is a hidden output of the step. So it reaches later
//! steps as every output does: out of groups and lists, into `finally`, and from the kept steps of a retry
//! (`docs/design/adr/0053-artifacts-are-outputs.md`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{COMPOSE_FILES, PathPattern, PatternError, Scope, Step, StepError, StepRun, Template};
use crate::{
    blobs::BlobId,
    requests::{command::TryReport, json::JsonText},
};

/// The hidden output. No process can set an output with this name.
pub const ARTIFACT: &str = ":artifact";

/// The files that enter and leave a step. Stored: never rename a field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfers {
    /// Steps with artifacts. The linter has replaced groups with their steps.
    pub inputs: Vec<Arc<str>>,
    pub artifacts: Vec<ArtifactPath>,
}

/// An element of `artifacts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactPath {
    /// Without its `!`.
    pub pattern: Template,
    pub excludes: bool,
}

impl ArtifactPath {
    /// Checks the pattern, with a placeholder for each expression.
    ///
    /// # Errors
    /// It is not a pattern, or has syntax that only a shell would expand.
    pub fn check(&self) -> Result<(), StepError> {
        let text = self.pattern.render_with(|_, _| Ok("…".to_owned()))?;
        // A pattern escapes a character by putting it in brackets, as in `[$]`.
        let has_unescaped = |sign: char| text.replace(&format!("[{sign}]"), "").contains(sign);
        let checked = if has_unescaped('$') {
            Err(PatternError::Variable)
        } else if has_unescaped('{') {
            Err(PatternError::Braces)
        } else {
            PathPattern::try_from((text.clone(), self.excludes)).map(drop)
        };
        checked.map_err(|error| StepError::Artifacts(text, error))
    }

    /// Evaluates the expressions, and parses the pattern. Wildcards in the value of an expression are escaped.
    ///
    /// # Errors
    /// An expression fails, or the result is not a pattern.
    pub fn render(&self, scope: &Scope) -> Result<PathPattern, StepError> {
        let text = self.pattern.render_with(|_, part| Ok(glob::Pattern::escape(&part.text(scope)?)))?;
        let invalid = |error| StepError::Artifacts(text.clone(), error);
        PathPattern::try_from((text.clone(), self.excludes)).map_err(invalid)
    }
}

impl Step {
    pub fn artifacts(&self) -> &[ArtifactPath] {
        self.transfers.as_ref().map_or(&[], |transfers| &transfers.artifacts)
    }

    /// Whether its tries leave an archive.
    pub fn has_archive(&self) -> bool {
        !self.artifacts().is_empty() || self.has_job_type(COMPOSE_FILES)
    }

    pub fn inputs(&self) -> &[Arc<str>] {
        self.transfers.as_ref().map_or(&[], |transfers| &transfers.inputs)
    }

    /// Adds the artifact of this step's last try to the outputs in `report`, if another step reads it. It does not
    /// matter whether the try has succeeded.
    pub(crate) fn pass_on_artifact(&self, report: &mut TryReport) {
        let is_read = self.outputs.contains(ARTIFACT);
        if is_read && let Some(blob) = &report.artifact {
            report.job_data.insert(self.output_key(ARTIFACT), JsonText::string(&blob.to_string()));
        }
    }
}

impl StepRun {
    /// Returns each step that the key `inputs` names, with the blob ids of its artifacts in the order of its items. An
    /// input step that has not run has no artifacts.
    pub fn inputs(&self) -> impl Iterator<Item = (&Arc<str>, Vec<BlobId>)> {
        let will_run = self.skipped == Ok(false);
        let inputs: &[Arc<str>] = if will_run { self.step.inputs() } else { &[] };
        inputs.iter().map(|step| {
            let output = self.scope.outputs.get(&*format!("{step}.{ARTIFACT}"));
            (step, output.map(blobs_in).unwrap_or_default())
        })
    }
}

/// Returns the blob ids in an output. It may be a nested list, because each `each` around a step adds a level.
fn blobs_in(output: &JsonText) -> Vec<BlobId> {
    match output.elements() {
        Ok(items) => items.iter().flat_map(blobs_in).collect(),
        Err(_) => output.to_text().and_then(|id| id.parse().ok()).into_iter().collect(),
    }
}
