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
pub struct MachineNames(Option<OrdMap<NodeId, Arc<Labels>>>);

impl MachineNames {
    /// `None` before the machine has a name, and after its removal.
    pub fn get(&self, node: NodeId) -> Option<&str> {
        self.0.as_ref()?.get(&node).map(|labels| &*labels.name)
    }

    /// The name, or else the node id.
    pub fn node(&self, node: NodeId) -> String {
        words::machine(node, self.get(node))
    }

    /// The name, or else the cell id.
    pub fn cell(&self, node: NodeId) -> String {
        words::machine(cell_id(node), self.get(node))
    }
}

impl State {
    pub fn names(&self) -> MachineNames {
        MachineNames(Some(self.labels.by_node.clone()))
    }

    /// The names for a message that apply may store. There are none before [`versions::V5`], because older
    /// replicas store ids.
    pub(crate) fn names_to_store(&self) -> MachineNames {
        if self.allows(versions::V5) { self.names() } else { MachineNames::default() }
    }
}
