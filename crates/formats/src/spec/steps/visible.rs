//! The values that an expression may read at its place in a file.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::requests::steps::{ArgType, Expression, ImageBuild, Reference, STATE};

use crate::spec::{Arg, did_you_mean};

const REQUEST_FIELDS: [&str; 6] = ["id", "type", "user", "url", "scheduled_at", "project"];
const STATES: [&str; 5] = ["COMPLETE", "FAIL", "SKIPPED", "STOPPED", "PENDING"];

/// Steps that have ended, by name.
pub(super) type EndedSteps = BTreeMap<Arc<str>, EndedStep>;

/// An earlier step, as the expressions of later steps can reference it.
#[derive(Debug, Clone)]
pub(super) struct EndedStep {
    /// Whether it has other outputs than its state.
    pub(super) has_outputs: bool,
    pub(super) is_build: bool,
    /// Itself, or the steps inside it, if they have `artifacts`.
    pub(super) with_artifacts: Arc<[Arc<str>]>,
    /// Whether it may have been skipped, or may have failed.
    pub(super) is_uncertain: bool,
    /// Its own `if`, if that is the only reason for which it may have no outputs.
    pub(super) condition: Option<Expression>,
}

/// The names that an expression may reference at its position in a spec file.
#[derive(Debug, Clone, Default)]
pub(super) struct NamesInScope {
    pub(super) args: Arc<BTreeSet<Arc<str>>>,
    /// The args of the type `string`.
    pub(super) strings: Arc<BTreeSet<Arc<str>>>,
    pub(super) steps: EndedSteps,
    pub(super) has_item: bool,
    pub(super) has_image: bool,
    pub(super) has_egress: bool,
    pub(super) shell: Option<Arc<str>>,
    pub(super) has_workspace: bool,
    /// The variables of the secrets at this place.
    pub(super) secrets: BTreeSet<Arc<str>>,
    /// Whether `secrets.NAME` is allowed.
    pub(super) is_http: bool,
    /// The `if` of the step and of the groups around it.
    pub(super) conditions: Vec<Expression>,
    /// The groups around the place.
    pub(super) depth: usize,
    pub is_finally: bool,
}

impl NamesInScope {
    pub(super) fn new(args: &[Arg]) -> Self {
        let is_string =
            |arg: &&Arg| arg.rules.as_ref().is_some_and(|rules| rules.value_type == ArgType::String);
        Self {
            args: Arc::new(args.iter().map(|arg| arg.name.clone()).collect()),
            strings: Arc::new(args.iter().filter(is_string).map(|arg| arg.name.clone()).collect()),
            ..Self::default()
        }
    }

    /// Returns the scope for `finally`, in which each of the `steps` may have failed or been skipped.
    pub(super) fn in_finally(self, mut steps: EndedSteps) -> Self {
        for step in steps.values_mut() {
            step.is_uncertain = true;
            step.condition = None;
        }
        Self { steps, is_finally: true, ..self }
    }

    /// Returns the problems of an expression, and adds the outputs that it reads to `read`, by step. `names` has all
    /// steps so far.
    pub(super) fn check(
        &self,
        expression: &Expression,
        names: &BTreeSet<Arc<str>>,
        read: &mut BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    ) -> Vec<String> {
        let references = expression.references();
        for path in &references {
            if let ["steps", step, output, ..] = path[..] {
                read.entry(step.into()).or_default().insert(output.into());
            }
        }
        let mismatches = expression
            .comparisons()
            .into_iter()
            .filter_map(|(name, other)| self.comparison_error(name, other));
        let bad_references =
            references.iter().filter_map(|path| self.reference_error(expression, path, names));
        bad_references.chain(mismatches).collect()
    }

    /// Finds a comparison with a state that does not exist, or of a number with a value that is always a string.
    fn comparison_error(&self, name: &str, other: &str) -> Option<String> {
        let is_number = other.parse::<f64>().is_ok();
        let path: Reference<'_> = name.split('.').collect();
        let quoted_word = other.strip_prefix(['\'', '"']).and_then(|rest| rest.strip_suffix(['\'', '"']));
        let is_unknown_state = quoted_word
            .is_some_and(|quoted_word| !STATES.contains(&quoted_word) && !quoted_word.contains(['\'', '"']));
        let remedy = match path[..] {
            ["steps", _, STATE] | ["request", STATE] if is_unknown_state => {
                return Some(format!("{name} is never {other}; the states are {}", STATES.join(", ")));
            }
            ["args", arg] if is_number && self.strings.contains(arg) => {
                format!("write {name} | int, or give the arg 'type: number'")
            }
            ["steps", _, "stdout" | "body"] if is_number => format!("write {name} | int"),
            ["steps", _, STATE] | ["request", STATE] if is_number => {
                "compare it with 'COMPLETE' or 'FAIL'".to_owned()
            }
            _ => return None,
        };
        Some(format!("{name} is a string, and {other} is a number; {remedy}"))
    }

    /// Why an expression cannot read this reference here; `None` if it can.
    fn reference_error(
        &self,
        expression: &Expression,
        path: &Reference<'_>,
        names: &BTreeSet<Arc<str>>,
    ) -> Option<String> {
        Some(match path[..] {
            ["args"] | ["request"] => return None,
            ["args", name, ..] if self.args.contains(name) => return None,
            ["args", name, ..] => {
                let near = did_you_mean(name, self.args.iter().map(|arg| &**arg));
                format!(
                    "there is no arg '{name}'{}",
                    if near.is_empty() { "; declare it under 'args'" } else { &near }
                )
            }
            ["item", ..] if self.has_item => return None,
            ["item", ..] => "'item' exists only in a step with 'each' or 'everywhere'".to_owned(),
            ["request", field, ..] if REQUEST_FIELDS.contains(&field) => return None,
            ["request", "state" | "error", ..] if self.is_finally => return None,
            ["request", field @ ("state" | "error"), ..] => {
                format!("request.{field} exists only under 'finally'")
            }
            ["request", field, ..] => {
                format!("a request has no '{field}'; it has {}", REQUEST_FIELDS.join(", "))
            }
            ["secrets", name] if self.is_http && self.secrets.contains(name) => return None,
            ["secrets", name, ..] if self.is_http => {
                format!("name the secret first: secrets: {{{name}: SECRET}}")
            }
            ["secrets", ..] => {
                "only 'http' can read secrets.NAME; others get a variable with secrets: {NAME: SECRET}"
                    .to_owned()
            }
            ["steps", step, "outputs", output, ..] => {
                format!("write steps.{step}.{output}, without 'outputs'")
            }
            ["steps", step, "outcome" | "conclusion"] => {
                format!("write steps.{step}.state, which is 'COMPLETE', 'FAIL' or 'SKIPPED'")
            }
            ["steps", step, output, ..] => return self.output_problem(expression, step, output, names),
            ["steps", ..] => "name one output, as in steps.NAME.OUTPUT".to_owned(),
            _ => format!("'{}' exists only in the args of a trigger", path[0]),
        })
    }

    /// Why `expression` cannot read `steps.STEP.OUTPUT` here; `None` if it can. The output of a step that may not
    /// complete needs a default, or a condition that guards it.
    fn output_problem(
        &self,
        expression: &Expression,
        step: &str,
        output: &str,
        names: &BTreeSet<Arc<str>>,
    ) -> Option<String> {
        let Some(ended) = self.steps.get(step) else { return Some(unavailable_step_error(step, names)) };
        // A condition guards the output if it is the step's own `if`, or reads the step's state.
        let guards_output = |condition: &Expression| {
            ended.condition.as_ref() == Some(condition)
                || condition.references().iter().any(|path| path[..] == ["steps", step, STATE])
        };
        if output == STATE {
            None
        } else if !ended.has_outputs {
            Some(format!("step '{step}' has only 'state'; name a step inside a group by itself"))
        } else if ended.is_build && output != ImageBuild::OUTPUT {
            Some(format!("step '{step}' has only 'image' and 'state'"))
        } else if ended.is_uncertain
            && !expression.has_default()
            && !self.conditions.iter().chain([expression]).any(guards_output)
        {
            Some(format!("step '{step}' may not complete; write steps.{step}.{output} | default('')"))
        } else {
            None
        }
    }
}

/// Returns the error message for a reference to a step that is not known to have ended at this point. `names` has the
/// names of all steps so far.
pub(super) fn unavailable_step_error(step: &str, names: &BTreeSet<Arc<str>>) -> String {
    if names.contains(step) {
        return format!("step '{step}' may not have ended here; add it to 'needs'");
    }
    let near = did_you_mean(step, names.iter().map(|name| &**name));
    format!("no step '{step}' comes before this one{near}")
}
