//! Variables: named values of at most 64 KiB, each with a revision.

use serde::{Deserialize, Serialize};

/// The response to a PUT of a variable, with status 201 if the variable is new and 200 if it was replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VariablePut {
    /// The variable's name.
    pub name: String,
    /// The new revision. All variables share one counter, so no revision occurs twice.
    pub revision: u64,
}

/// One page of variables, ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VariableList {
    /// At most `limit` variables.
    pub variables: Vec<VariableEntry>,
    /// The value of `after` for the next page; null on the last one.
    pub next: Option<String>,
}

/// A variable in a list, without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VariableEntry {
    /// The variable's name.
    pub name: String,
    /// The revision of the current value.
    pub revision: u64,
    /// The size of the value, in bytes.
    pub size: u64,
}
