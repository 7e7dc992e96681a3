//! Variables: named values with a revision.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    ids::VariableName,
    machine::{
        command::WriteCondition,
        event::Event,
        rejection::Rejection,
        reply::{CommandOutput, Decision},
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
        state::State,
    },
};

pub const VALUE_BYTES_MAX: usize = 64 * 1024;

/// A variable's value, and the number of the write that set it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variable {
    /// Counts the writes of all variables. A number is never reused, so equal revisions mean equal values.
    pub revision: u64,
    /// Any bytes, at most [`VALUE_BYTES_MAX`].
    pub value: Bytes,
}

/// The cluster's key-value variables in the replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Variables {
    /// Each variable has its own `Arc`, since a write copies some nodes of the map with all their entries.
    by_name: OrdMap<VariableName, Arc<Variable>>,
    /// The newest revision, also of a deleted variable.
    revision: u64,
}

/// Some variables, ordered by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<'a> {
    pub variables: Vec<(&'a VariableName, &'a Variable)>,
    /// The last name, if more follow. The next page starts after it.
    pub next: Option<&'a VariableName>,
}

impl Variables {
    pub fn get(&self, name: &VariableName) -> Option<&Variable> {
        self.by_name.get(name).map(Arc::as_ref)
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&VariableName, &Variable)> {
        self.by_name.iter().map(|(name, variable)| (name, &**variable))
    }

    /// The newest revision; zero before the first write.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The first `limit` variables whose name starts with `prefix` and comes after `after`. Neither needs to
    /// be a valid name.
    pub fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Page<'_> {
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let range = self.by_name.range::<_, str>((from, Bound::Unbounded));
        let range = range.map(|(name, variable)| (name, &**variable));
        let mut matching = range
            .take_while(|(name, _)| name.as_str().starts_with(prefix))
            .filter(|(name, _)| is_wanted(name.as_str()));
        let variables: Vec<_> = matching.by_ref().take(limit).collect();
        let has_more = matching.next().is_some();
        let next = if has_more { variables.last().map(|(name, _)| *name) } else { None };
        Page { variables, next }
    }

    pub(crate) fn evolve_put(
        &mut self,
        name: &VariableName,
        value: &Bytes,
        revision: u64,
        sink: &mut RowSink,
    ) {
        let new = Arc::new(Variable { revision, value: value.clone() });
        let old = self.by_name.insert(name.clone(), Arc::clone(&new));
        sink.replace(&key(name), old.as_ref(), Some(&new));
        self.revision = revision;
    }

    pub(crate) fn evolve_deleted(&mut self, name: &VariableName, sink: &mut RowSink) {
        let old = self.by_name.remove(name).expect("only a variable that exists is deleted");
        sink.replace(&key(name), Some(&old), None);
    }

    /// Leaves out revisions that another cluster with the same content may have used.
    pub(crate) fn skip_revisions(&mut self, count: u64) {
        self.revision += count;
    }

    pub(crate) fn load_revision(&mut self, revision: u64) {
        mutant!("revision-not-loaded", return);
        self.revision = revision;
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let name = std::str::from_utf8(KeyReader::new(key).rest()).ok().and_then(|name| name.parse().ok());
        let name = name.ok_or_else(|| LoadError::unknown_key(key))?;
        self.by_name.insert(name, Arc::new(rows::decode(key, value)?));
        Ok(())
    }

    /// Writes every row of the variables as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (name, variable) in &self.by_name {
            sink.replace(&key(name), None, Some(variable));
        }
    }
}

fn key(name: &VariableName) -> Key {
    Key::new(Table::Variable).fixed(name.as_str().as_bytes())
}

/// Decides on a write of a variable: checks its size, its condition and the number of variables, and gives it the next
/// revision.
pub(crate) fn put(state: &State, name: &VariableName, value: &Bytes, condition: WriteCondition) -> Decision {
    if value.len() > VALUE_BYTES_MAX {
        let what = format!("the value of variable {name}");
        return Err(Rejection::too_large(&what, value.len(), VALUE_BYTES_MAX));
    }
    let current_revision = state.variables.get(name).map(|variable| variable.revision);
    check(name, current_revision, condition)?;
    let count_max = state.settings.variables_max();
    if current_revision.is_none() && state.variables.len() as u64 >= count_max {
        return Err(Rejection::TooMany { what: "variables".to_owned(), count_max });
    }
    let mut revision = state.variables.revision + 1;
    mutant!("revision-reused", revision = current_revision.unwrap_or(0) + 1);
    let event = Event::VariablePut { name: name.clone(), value: value.clone(), revision };
    Ok((CommandOutput::VariablePut { revision, created: current_revision.is_none() }, vec![event]))
}

/// Decides on `DeleteVariable`. Without a condition, a variable that does not exist is
/// [`Rejection::NoSuchVariable`]; with a condition on its revision it is a mismatch.
pub(crate) fn delete(state: &State, name: &VariableName, condition: WriteCondition) -> Decision {
    let current = state.variables.get(name).map(|variable| variable.revision);
    check(name, current, condition)?;
    if current.is_none() {
        return Err(Rejection::NoSuchVariable { name: name.clone() });
    }
    Ok((CommandOutput::VariableDeleted, vec![Event::VariableDeleted { name: name.clone() }]))
}

fn check(name: &VariableName, current: Option<u64>, condition: WriteCondition) -> Result<(), Rejection> {
    if mutant!("if-revision-ignored") && matches!(condition, WriteCondition::Revision(_)) {
        return Ok(());
    }
    let holds = match condition {
        WriteCondition::Any => true,
        WriteCondition::Revision(revision) => current == Some(revision),
        WriteCondition::Absent => current.is_none(),
    };
    if holds { Ok(()) } else { Err(Rejection::RevisionMismatch { name: name.clone(), current }) }
}
