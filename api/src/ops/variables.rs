//! Lists variables.

use capstan_model::{
    auth::projects::ObjectKind,
    ids::VariableName,
    variables::{Variable, Variables},
};
use capstan_types::cluster::{VariableEntry, VariableList};

use crate::context::VisibleObjects;

/// At most `limit` variables whose names begin with `prefix` and come after `after`.
pub(crate) fn page(
    variables: &Variables,
    visible: &VisibleObjects,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> VariableList {
    let page = variables.list(prefix, after, limit, |name| visible.has(ObjectKind::Variable, name));
    VariableList {
        variables: page.variables.iter().map(|(name, variable)| entry(name, variable)).collect(),
        next: page.next.map(|name| name.as_str().to_owned()),
    }
}

pub(crate) fn entry(name: &VariableName, variable: &Variable) -> VariableEntry {
    VariableEntry {
        name: name.as_str().to_owned(),
        revision: variable.revision,
        size: variable.value.len() as u64,
    }
}
