//! Compares the LRPs of two states, for [`crate::placement::assignment::changed`].

use super::{Lrps, actual::Group, guid::ProcessGuid};
use crate::{ids::NodeId, placement::assignment::diff};

impl Lrps {
    /// At least the nodes whose cells, records, programs or stop rules differ. A node may come several times.
    pub(crate) fn cells_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = NodeId> {
        let cells = diff(&before.cells, &self.cells).map(|(node, ..)| *node);
        let restarts = diff(&before.restarts, &self.restarts).map(|(node, ..)| *node);
        let records =
            diff(&before.actual, &self.actual).flat_map(|(_, then, now)| then.into_iter().chain(now));
        let redefined =
            self.redefined_since(before).flat_map(|guid| self.groups_of(guid).map(|(_, group)| group));
        cells.chain(restarts).chain(records.chain(redefined).flat_map(nodes_of))
    }

    /// At least the LRPs whose programs or stop rules differ. Scaling and the steps of an update change neither.
    pub(super) fn redefined_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a ProcessGuid> {
        let desired = diff(&before.desired, &self.desired)
            .filter(|(_, then, now)| then.map(|it| &it.definition) != now.map(|it| &it.definition));
        let versions = diff(&before.versions, &self.versions).filter(|(_, then, now)| {
            then.map(|it| (&it.definition, &it.health)) != now.map(|it| (&it.definition, &it.health))
        });
        let rollouts = diff(&before.rollouts, &self.rollouts)
            .filter(|(_, then, now)| then.map(|it| it.rules.stop_ms()) != now.map(|it| it.rules.stop_ms()));
        let versions = versions.map(|((guid, _), ..)| guid);
        desired.map(|(guid, ..)| guid).chain(versions).chain(rollouts.map(|(guid, ..)| guid))
    }
}

fn nodes_of(group: &Group) -> impl Iterator<Item = NodeId> {
    group.records().filter_map(|(_, actual)| Some(actual.instance()?.cell.node))
}
