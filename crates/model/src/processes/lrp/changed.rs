//! Compares the LRPs of two states, for [`crate::placement::assignment::changed`].

use std::sync::Arc;

use super::{
    Lrps,
    actual::{ActualRecord, Group},
    guid::ProcessGuid,
    rollout::Rollout,
};
use crate::{ids::NodeId, machine::maps::diff};

impl Lrps {
    /// Returns the nodes whose cells, instance records, programs or stop rules differ from `before`. It can include
    /// unchanged nodes, and duplicates.
    pub(crate) fn cells_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = NodeId> {
        let cells = diff(&before.cells, &self.cells).map(|(node, ..)| *node);
        let restarts = diff(&before.restarts, &self.restarts).map(|(node, ..)| *node);
        let changed_groups =
            diff(&before.actual, &self.actual).flat_map(|(_, old, new)| old.into_iter().chain(new));

        // A change of an LRP's program or of the target of its update affects all nodes that run its instances.
        let update_target =
            |rollout: &Arc<Rollout>| (rollout.is_active(), rollout.wanted, rollout.good, rollout.rules.order);
        let retargeted = diff(&before.rollouts, &self.rollouts)
            .filter(move |(_, old, new)| old.map(update_target) != new.map(update_target));
        let hosts_of_changed_lrps =
            self.redefined_since(before).chain(retargeted.map(|(guid, ..)| guid)).flat_map(|guid| {
                let stranded = self.stranded_of(guid).filter_map(|(_, actual)| node_of(actual));
                self.groups_of(guid).flat_map(|(_, group)| nodes_of(group)).chain(stranded)
            });

        let stranded =
            diff(&before.stranded, &self.stranded).flat_map(|(_, old, new)| old.into_iter().chain(new));
        cells
            .chain(restarts)
            .chain(changed_groups.flat_map(nodes_of))
            .chain(hosts_of_changed_lrps)
            .chain(stranded.filter_map(node_of))
    }

    /// The LRPs whose programs or stop rules differ, and maybe others. Scaling and the steps of an update change neither.
    pub(super) fn redefined_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a ProcessGuid> {
        let desired = diff(&before.desired, &self.desired)
            .filter(|(_, old, new)| old.map(|lrp| &lrp.definition) != new.map(|lrp| &lrp.definition));
        let versions = diff(&before.versions, &self.versions).filter(|(_, old, new)| {
            old.map(|version| (&version.definition, &version.health))
                != new.map(|version| (&version.definition, &version.health))
        });
        let rollouts = diff(&before.rollouts, &self.rollouts).filter(|(_, old, new)| {
            old.map(|rollout| rollout.rules.stop_ms()) != new.map(|rollout| rollout.rules.stop_ms())
        });
        let versions = versions.map(|((guid, _), ..)| guid);
        desired.map(|(guid, ..)| guid).chain(versions).chain(rollouts.map(|(guid, ..)| guid))
    }
}

fn nodes_of(group: &Group) -> impl Iterator<Item = NodeId> {
    group.records().filter_map(|(_, actual)| node_of(actual))
}

fn node_of(actual: &Arc<ActualRecord>) -> Option<NodeId> {
    Some(actual.instance()?.cell.node)
}
