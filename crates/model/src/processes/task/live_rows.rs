//! The rows of tasks.

use std::sync::Arc;

use super::{
    indexes::Indexes,
    live::{Task, TaskRow, Tasks},
};
use crate::{
    machine::rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    processes::lrp::{Lrps, guid::Guid},
};

/// Writes the rows of a task that was created, changed or removed. The definition never changes and may be
/// large, so it is written once.
pub(super) fn replace(guid: &Guid, before: Option<&Task>, after: Option<&Task>, sink: &mut RowSink) {
    if before.is_some() != after.is_some() {
        let definition = |task: &'_ Task| task.definition.clone();
        let old = before.map(definition);
        let new = after.map(definition);
        sink.replace(&definition_key(guid), old.as_deref(), new.as_deref());
    }
    sink.replace(&task_key(guid), before.map(Task::row).as_ref(), after.map(Task::row).as_ref());
}

impl Tasks {
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for task in self.iter() {
            replace(&task.guid, None, Some(task), sink);
        }
    }

    /// Loads one row. Rows come in key order, so definitions come first.
    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        let guid: Guid = parts.text()?.parse().map_err(|_| LoadError::unknown_key(key))?;
        parts.end()?;
        if Table::of(key) == Some(Table::TaskDefinition) {
            self.loading.insert(guid, rows::decode(key, value)?);
            return Ok(());
        }
        let definition = self.loading.remove(&guid).ok_or_else(|| contradiction(&guid, "no definition"))?;
        let TaskRow { created_at, updated_at, phase } = rows::decode(key, value)?;
        let definition = Arc::new(definition);
        let task = Task { guid: guid.clone(), definition, created_at, updated_at, phase };
        self.by_guid.insert(guid, Arc::new(task));
        Ok(())
    }

    /// Builds the indexes after the last row.
    pub(crate) fn finish_load(&mut self, lrps: &Lrps) -> Result<(), LoadError> {
        if let Some(guid) = self.loading.keys().next() {
            return Err(contradiction(guid, "a definition alone"));
        }
        self.indexes = self.rebuild_indexes();
        self.ended_cells =
            self.indexes.used.keys().copied().filter(|cell| lrps.host_of(*cell).is_none()).collect();
        Ok(())
    }

    /// Builds the indexes again from the tasks.
    pub(super) fn rebuild_indexes(&self) -> Indexes {
        let mut indexes = Indexes::default();
        for task in self.iter() {
            indexes.add(task);
        }
        indexes
    }
}

fn contradiction(guid: &Guid, what: &str) -> LoadError {
    LoadError::Contradiction { reason: format!("task {guid} has {what}") }
}

fn definition_key(guid: &Guid) -> Key {
    Key::new(Table::TaskDefinition).text(guid.as_str())
}

fn task_key(guid: &Guid) -> Key {
    Key::new(Table::Task).text(guid.as_str())
}
