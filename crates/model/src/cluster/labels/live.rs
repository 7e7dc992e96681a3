//! The labels in State, with their index and their rows.

use std::{iter::successors, ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};

use super::{Labels, NAME};
use crate::{
    ids::NodeId,
    machine::{
        maps::diff,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
};

/// The most removed machines whose names are kept: those that joined last.
const REMOVED_NAMES_MAX: usize = 1_000;

/// A key, its value, and a machine that has it.
type Entry = (Arc<str>, Arc<str>, NodeId);

/// The labels of all machines. A server has no row until it has proposed its name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LabelTable {
    pub(super) by_node: OrdMap<NodeId, Arc<Labels>>,
    /// All labels, and the names under the key [`NAME`].
    index: OrdSet<Entry>,
    /// The last names of removed machines, for messages. Other machines may have them now. Since version 7.
    pub(super) removed: OrdMap<NodeId, Arc<str>>,
}

impl LabelTable {
    pub fn get(&self, node: NodeId) -> Option<&Labels> {
        self.by_node.get(&node).map(|labels| &**labels)
    }

    /// By id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Labels)> {
        self.by_node.iter().map(|(node, labels)| (*node, &**labels))
    }

    /// Whether no row has changed between two states. Compares only pointers.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.by_node.ptr_eq(&before.by_node)
    }

    /// The machines whose rows differ between two states.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = NodeId> + 'a {
        diff(&before.by_node, &self.by_node).map(|(node, ..)| *node)
    }

    /// The machines with a label, by id.
    pub(super) fn nodes_with<'a>(&'a self, key: &str, value: &str) -> impl Iterator<Item = NodeId> + use<'a> {
        let key: Arc<str> = key.into();
        let value: Arc<str> = value.into();
        let first = (key.clone(), value.clone(), NodeId(0));
        self.index.range(first..=(key, value, NodeId(u64::MAX))).map(|(_, _, node)| *node)
    }

    /// The keys that any machine has, in order.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Arc<str>> {
        // Skip to the first entry of the next key. Values are ASCII, so U+0080 sorts after all of them.
        let next = move |(key, ..): &&Entry| self.first_entry_after(key, "\u{80}");
        successors(self.index.get_min(), next).map(|(key, ..)| key)
    }

    /// The values that any machine has for a key, in order.
    pub(super) fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        let entries =
            successors(self.first_entry_after(key, ""), |(key, value, _)| self.first_entry_after(key, value));
        entries.take_while(move |(found, ..)| **found == *key).map(|(_, value, _)| value)
    }

    /// The first entry of the index after all those with this key and value.
    fn first_entry_after(&self, key: &str, value: &str) -> Option<&Entry> {
        let last: Entry = (key.into(), value.into(), NodeId(u64::MAX));
        self.index.range((Bound::Excluded(last), Bound::Unbounded)).next()
    }

    pub(crate) fn evolve(&mut self, node: NodeId, after: Option<&Arc<Labels>>, sink: &mut RowSink) {
        let before = self.replace(node, after.cloned());
        sink.replace(&key(node), before.as_ref(), after);
    }

    /// Remembers the name of a machine for messages. Call it before the row of the machine is removed.
    pub(crate) fn keep_name(&mut self, node: NodeId, sink: &mut RowSink) {
        let Some(name) = self.by_node.get(&node).map(|labels| labels.name.clone()) else { return };
        let before = self.removed.insert(node, name.clone());
        sink.replace(&removed_key(node), before.as_ref(), Some(&name));
        if self.removed.len() > REMOVED_NAMES_MAX
            && let Some((oldest, name)) = self.removed.get_min().cloned()
        {
            self.removed.remove(&oldest);
            sink.replace(&removed_key(oldest), Some(&name), None);
        }
    }

    /// Inserts, replaces or removes (`None`) the labels of a machine, updates the index, and returns the old labels.
    fn replace(&mut self, node: NodeId, after: Option<Arc<Labels>>) -> Option<Arc<Labels>> {
        let before = self.by_node.remove(&node);
        for entry in before.iter().flat_map(|labels| index_entries(node, labels)) {
            self.index.remove(&entry);
        }
        if let Some(labels) = after {
            self.index.extend(index_entries(node, &labels));
            self.by_node.insert(node, labels);
        }
        before
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let node = NodeId(KeyReader::only_u64(key)?);
        self.replace(node, Some(rows::decode(key, value)?));
        Ok(())
    }

    pub(crate) fn load_removed_name(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        self.removed.insert(NodeId(KeyReader::only_u64(key)?), rows::decode(key, value)?);
        Ok(())
    }

    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (node, name) in &self.removed {
            sink.replace(&removed_key(*node), None, Some(name));
        }
        for (node, labels) in self.iter() {
            sink.replace(&key(node), None, Some(labels));
        }
    }
}

fn index_entries(node: NodeId, labels: &Labels) -> impl Iterator<Item = Entry> {
    let values = labels.values.iter().map(move |(key, value)| (key.clone(), value.clone(), node));
    values.chain([(NAME.into(), labels.name.clone(), node)])
}

fn removed_key(node: NodeId) -> Key {
    Key::new(Table::RemovedName).u64(node.0)
}

fn key(node: NodeId) -> Key {
    Key::new(Table::Labels).u64(node.0)
}
