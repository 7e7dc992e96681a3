//! The nodes with corrupt data. Some must repair it themselves, and others never will.

use super::{Machines, World};
use crate::{net::Place, oracle::Observation};

impl Machines {
    /// Notes that the data of a node is damaged for good. It may stop, and refuse to start.
    pub fn mark_damaged_for_good(&self, node: Place) {
        self.retired.lock().expect("nothing panics while holding it").insert(node);
        self.net.distrust(node);
        self.oracle.observe(&Observation::Damaged { node });
    }

    /// Whether the data of a node is damaged for good.
    pub fn is_damaged_for_good(&self, node: Place) -> bool {
        self.retired.lock().expect("nothing panics while holding it").contains(&node)
    }

    /// Notes that a part of a node's data is damaged. The node has to replace it by itself.
    pub(crate) fn mark_needs_repair(&self, node: Place) {
        self.hurt.lock().expect("nothing panics while holding it").insert(node);
        self.oracle.observe(&Observation::Damaged { node });
    }

    pub(super) fn needs_repair(&self, node: Place) -> bool {
        self.hurt.lock().expect("nothing panics while holding it").contains(&node)
    }

    /// Notes that a node has replaced its damaged data, or will never do so.
    pub(crate) fn end_repair(&self, node: Place) {
        self.hurt.lock().expect("nothing panics while holding it").remove(&node);
    }

    /// The nodes that still have to replace damaged data.
    pub(crate) fn nodes_needing_repair(&self) -> Vec<Place> {
        self.hurt.lock().expect("nothing panics while holding it").iter().copied().collect()
    }

    /// Whether no data of a node is damaged.
    pub(crate) fn has_undamaged_data(&self, node: Place) -> bool {
        !self.is_damaged_for_good(node) && !self.needs_repair(node)
    }

    /// Keeps a node down after its current incarnation.
    pub fn end_with_this_incarnation(&self, node: Place) {
        self.last_incarnations.lock().expect("nothing panics while holding it").insert(node);
    }

    /// Ends the instances and tasks of nodes that never start again, as an operator does before replacing
    /// them. A node that its peers reject keeps running, like a partitioned one, and so do its instances.
    pub(crate) fn end_units_of_last_incarnations(&self) {
        let nodes = self.last_incarnations.lock().expect("nothing panics while holding it").clone();
        for node in nodes {
            self.end_units(node);
        }
    }
}

impl World {
    /// The servers without damaged data.
    pub fn serving(&self) -> Vec<Place> {
        self.machines.net.nodes().filter(|node| self.machines.has_undamaged_data(*node)).collect()
    }
}
