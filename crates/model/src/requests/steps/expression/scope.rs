//! The values that expressions read.

use minijinja::Value;
use serde::{Deserialize, Serialize};

use super::{Fault, budget::Budget, value::from_json};
use crate::requests::{
    json::{self, JsonMap, JsonText},
    steps::{GUARDED, STATE},
};

/// The values that an expression can read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    pub args: JsonMap,
    /// As `STEP.OUTPUT`.
    pub outputs: JsonMap,
    /// `item`, `request` and the like, by their names.
    pub others: JsonMap,
    #[serde(skip)]
    pub budget: Budget,
}

impl Scope {
    /// Returns the value at a path, or undefined. Converts only the named part, so a large body costs little.
    pub(super) fn look_up(&self, path: &[&str]) -> Result<Value, Fault> {
        let output = |step, name| self.outputs.get(&*format!("{step}.{name}")).map(JsonText::as_str);
        // Find the stored JSON that the path begins with, and the fields that remain to be followed.
        let (mut selected_json, fields) = match (path, request_outputs(path)) {
            (["args"], _) => return from_json(&json::object(&self.args), &self.budget),
            (["args", name, fields @ ..], _) => (self.args.get(*name).map(JsonText::as_str), fields),
            // A step that has not ended has no state among the outputs.
            (["steps", step, STATE], _) => (output(*step, STATE).or(Some("\"PENDING\"")), &[][..]),
            (["steps", step, name, fields @ ..], _) => (output(step, name), fields),
            (_, Some((step, name))) => (output(step, name), &path[2..]),
            _ => (Some(self.others.get(path[0]).map_or("{}", JsonText::as_str)), &path[1..]),
        };
        for name in fields {
            // Skipping JSON is much quicker than converting it.
            self.budget.spend(selected_json.map_or(0, str::len) / 4)?;
            selected_json = selected_json.and_then(|json| json::pick(json, &[name]).into_values().next());
        }
        selected_json.map_or(Ok(Value::UNDEFINED), |json| from_json(json, &self.budget))
    }
}

/// Maps `request.state` and `request.error` to the step and the output that hold their values. Returns `None` for other
/// paths.
pub(crate) fn request_outputs<'a>(path: &[&'a str]) -> Option<(&'a str, &'a str)> {
    match path {
        ["request", field @ ("state" | "error"), ..] => Some((GUARDED, field)),
        _ => None,
    }
}
