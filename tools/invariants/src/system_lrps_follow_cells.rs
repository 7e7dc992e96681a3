//! After every entry, a system LRP has an index on each open cell that matches, and none where no reachable cell
//! matches. Only a placed proxy of the ingress stays on a silent cell.

use capstan_model::{
    ids::NodeId,
    ingress::PROXY,
    processes::lrp::actual::{ActualKey, StopCause},
};

use crate::{Committed, Invariant, labels_are_kept::matches, verdicts::judged};

#[derive(Default)]
pub(crate) struct SystemLrpsFollowCells;

impl Invariant for SystemLrpsFollowCells {
    fn name(&self) -> &'static str {
        "each matching cell has one index of a system LRP, and no other cell has one"
    }

    /// If LRPs or labels have changed, checks that each system LRP has an index on every available, matching cell, and
    /// that its indexes elsewhere are retired. The number of such an index is the id of its node.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let state = &committed.after;
        let lrps = &committed.after.lrps;
        if lrps.is_unchanged(&committed.before.lrps) && state.labels.is_unchanged(&committed.before.labels) {
            return Ok(());
        }
        for desired in lrps.all_desired() {
            let (guid, Some(selector)) = (&desired.guid, &desired.definition.everywhere) else { continue };
            for (node, _) in
                lrps.cells().filter(|(node, cell)| cell.is_available() && matches(state, *node, selector))
            {
                let group =
                    u32::try_from(node.0).ok().and_then(|index| lrps.group(&ActualKey::new(guid, index)));
                judged();
                if group.is_none_or(|group| group.instance.is_none()) {
                    return Err(format!("at {} {guid} has no index on node {node}", committed.index));
                }
            }

            for (key, group) in lrps.groups_of(guid) {
                let node = NodeId(key.index.into());
                let is_kept = group
                    .instance
                    .as_ref()
                    .is_some_and(|actual| actual.stopping() != Some(StopCause::Retired));
                let is_placed_proxy = guid.as_str() == PROXY
                    && group.instance.as_ref().is_some_and(|actual| actual.instance().is_some());
                let has_cell = lrps.cell_on(node).is_some_and(|cell| !cell.silent || is_placed_proxy);
                let may_stay = has_cell && matches(state, node, selector);
                if is_kept && !may_stay {
                    return Err(format!("at {} {key} is not retired: {group:?}", committed.index));
                }
            }
        }
        Ok(())
    }
}
