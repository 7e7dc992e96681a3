//! A drain can hold back the alerts of its node. The leader opens no incident about the node meanwhile, and its loss
//! fires no trigger. What still lasts afterwards fires then.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{TriggerEvent, Triggers};
use crate::{
    ids::NodeId,
    machine::{event::Event, state::State},
    time::Timestamp,
};

/// A forgotten hold must not hide a node for ever.
pub const ALERT_HOLD_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The last hold of each node.
pub type AlertHolds = Arc<BTreeMap<NodeId, AlertHold>>;

/// The time for which the alerts of a node are held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertHold {
    since: Timestamp,
    until: Timestamp,
}

impl Triggers {
    /// The end of the hold that covers this moment.
    pub fn alerts_held_until(&self, node: NodeId, at: Timestamp) -> Option<Timestamp> {
        let hold = self.head.holds.get(&node)?;
        (hold.since..hold.until).contains(&at).then_some(hold.until)
    }

    /// The nodes whose alerts are held back at this moment, with the ends of their holds.
    pub fn held_nodes(&self, at: Timestamp) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.head.holds.keys().filter_map(move |node| Some((*node, self.alerts_held_until(*node, at)?)))
    }
}

/// Begins a hold of `secs` seconds on the alerts of a node, or gives the present one another end. Also forgets the
/// holds that have expired, unless their nodes are lost.
pub(crate) fn begin(state: &State, at: Timestamp, node: NodeId, secs: u32) -> Event {
    let is_needed = |node: NodeId, hold: &AlertHold| {
        let hides_loss = state.record(node).is_some_and(|record| record.lost);
        state.is_known(node) && (at < hold.until || hides_loss)
    };
    let mut holds = BTreeMap::clone(&state.triggers.head.holds);
    holds.retain(|node, hold| is_needed(*node, hold));
    let since = holds.get(&node).filter(|hold| at < hold.until).map_or(at, |hold| hold.since);
    let until = at.after(Duration::from_secs(secs.into()).min(ALERT_HOLD_MAX));
    holds.insert(node, AlertHold { since, until });
    Event::Trigger(TriggerEvent::AlertsHeld(Arc::new(holds)))
}

/// Returns the event that stops holding back the alerts of a node, or `None` if they are not held back.
pub(crate) fn end(state: &State, at: Timestamp, node: NodeId) -> Option<Event> {
    let is_held = state.triggers.alerts_held_until(node, at).is_some();
    // A hold of zero seconds ends now.
    if is_held { Some(begin(state, at, node, 0)) } else { None }
}
