//! How messages name machines.
//!
//! An error that is stored or sent has only node ids. Its method `message` takes the names, and its `Display`,
//! which is for logs, shows the ids.

use std::sync::Arc;

use capstan_types::words;
use imbl::OrdMap;

use super::Labels;
use crate::{
    ids::NodeId,
    machine::{state::State, versions},
    processes::lrp::cell::cell_id,
};

/// Looks up the names of machines for messages; cheap to make. The default has none, so it shows ids.
#[derive(Debug, Clone, Default)]
pub struct MachineNames(Option<NameTables>);

#[derive(Debug, Clone)]
struct NameTables {
    present: OrdMap<NodeId, Arc<Labels>>,
    removed: OrdMap<NodeId, Arc<str>>,
}

impl MachineNames {
    /// `None` before the machine has a name, and after its removal.
    pub fn get(&self, node: NodeId) -> Option<&str> {
        self.0.as_ref()?.present.get(&node).map(|labels| &*labels.name)
    }

    /// The name that a removed machine had.
    pub fn former(&self, node: NodeId) -> Option<&str> {
        self.0.as_ref()?.removed.get(&node).map(|name| &**name)
    }

    /// The name. That of a removed machine says so, because another machine may have it now.
    pub fn shown(&self, node: NodeId) -> Option<String> {
        let removed = || self.former(node).map(|name| format!("{name} (removed)"));
        self.get(node).map(str::to_owned).or_else(removed)
    }

    /// The name, or else the node id.
    pub fn node(&self, node: NodeId) -> String {
        words::machine(node, self.shown(node).as_deref())
    }

    /// The name, or else the cell id.
    pub fn cell(&self, node: NodeId) -> String {
        words::machine(cell_id(node), self.shown(node).as_deref())
    }

    /// As [`Self::cell`], for a sentence that itself says whether the machine was removed.
    pub fn cell_without_removed_mark(&self, node: NodeId) -> String {
        words::machine(cell_id(node), self.get(node).or(self.former(node)))
    }
}

impl State {
    pub fn names(&self) -> MachineNames {
        MachineNames(Some(NameTables {
            present: self.labels.by_node.clone(),
            removed: self.labels.removed.clone(),
        }))
    }

    /// The names for a message that apply may store. There are none before [`versions::V5`], because older
    /// replicas store ids.
    pub(crate) fn names_for_stored_messages(&self) -> MachineNames {
        if self.allows(versions::V5) { self.names() } else { MachineNames::default() }
    }
}
