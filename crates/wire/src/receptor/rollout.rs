//! Compares the instances of an LRP with the desired number.

use std::fmt;

use super::{ActualLrp, ActualLrpState};
use crate::DesiredLrpCreate;

/// The instances of one long-running process (LRP), counted by state beside the desired number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rollout {
    /// The desired number.
    pub wanted: u32,
    /// Desired instances that run, also on a drained cell.
    pub running: u32,
    /// Desired instances that a cell starts.
    pub starting: u32,
    /// Desired instances that wait for a cell.
    pub unplaced: u32,
    /// Desired instances that wait for a restart, after three crashes or more.
    pub crashed: u32,
    /// Other instances, which are stopping.
    pub leaving: u32,
}

impl Rollout {
    /// Counts the instances of an LRP of which `wanted` are desired.
    pub fn of(wanted: u32, instances: &[ActualLrp]) -> Self {
        Self::count(wanted, instances, |index| index >= wanted)
    }

    /// Counts the instances of a desired LRP.
    pub fn of_lrp(lrp: &DesiredLrpCreate, instances: &[ActualLrp]) -> Self {
        let wanted = u32::try_from(lrp.instances).unwrap_or_default();
        if lrp.everywhere.is_none() {
            return Self::of(wanted, instances);
        }
        // With `everywhere` the indexes are node ids, so an index does not show whether its instance is leaving.
        // Only the number of leaving instances is known. They are CLAIMED or RUNNING.
        let counted = Self::count(wanted, instances, |_| false);
        let leaving =
            (counted.starting + counted.running + counted.unplaced + counted.crashed).saturating_sub(wanted);
        // Subtract them from the starting instances first, and the rest from the running ones.
        let starting = counted.starting.saturating_sub(leaving);
        let leaving_and_running = leaving.saturating_sub(counted.starting);
        let running = counted.running.saturating_sub(leaving_and_running);
        Self { leaving, running, starting, ..counted }
    }

    fn count(wanted: u32, instances: &[ActualLrp], is_leaving: impl Fn(u32) -> bool) -> Self {
        let mut rollout = Self { wanted, ..Self::default() };
        for instance in instances {
            let count = match instance.state {
                _ if is_leaving(instance.index) => &mut rollout.leaving,
                ActualLrpState::Running => &mut rollout.running,
                ActualLrpState::Claimed => &mut rollout.starting,
                ActualLrpState::Crashed => &mut rollout.crashed,
                ActualLrpState::Unclaimed | ActualLrpState::Invalid => &mut rollout.unplaced,
            };
            *count += 1;
        }
        rollout
    }

    /// Whether all desired instances run, and no others.
    pub fn is_done(&self) -> bool {
        self.running == self.wanted && self.leaving == 0
    }
}

impl fmt::Display for Rollout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} running", self.running, self.wanted)?;
        let parts = [
            (self.starting, "starting"),
            (self.unplaced, "waiting for a node"),
            (self.crashed, "crashed"),
            (self.leaving, "stopping"),
        ];
        parts
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::receptor::ModificationTag;

    fn instance(index: u32, state: ActualLrpState) -> ActualLrp {
        ActualLrp {
            process_guid: "p".to_owned(),
            instance_guid: String::new(),
            cell_id: String::new(),
            domain: "d".to_owned(),
            index,
            address: String::new(),
            ports: vec![],
            state,
            crash_count: 0,
            crash_reason: String::new(),
            placement_error: String::new(),
            since: 0,
            evacuating: false,
            modification_tag: ModificationTag::default(),
        }
    }

    #[test]
    fn the_indexes_of_a_system_lrp_may_have_gaps() {
        let everywhere = Some(crate::Selector::default());
        let lrp = DesiredLrpCreate { instances: 2, everywhere, ..DesiredLrpCreate::default() };
        let mut instances = vec![instance(4, ActualLrpState::Running), instance(9, ActualLrpState::Running)];
        assert!(Rollout::of_lrp(&lrp, &instances).is_done());
        instances.push(instance(1, ActualLrpState::Claimed));
        assert_eq!(Rollout::of_lrp(&lrp, &instances).to_string(), "2 of 2 running, 1 stopping");
    }

    #[test]
    fn it_is_done_when_what_is_wanted_runs_and_nothing_else_is_there() {
        use ActualLrpState::{Claimed, Crashed, Running, Unclaimed};
        let cases: [(u32, &[ActualLrpState], bool); 8] = [
            (0, &[], true),
            (2, &[Running, Running], true),
            (2, &[Running], false),
            (2, &[Running, Claimed], false),
            (2, &[Running, Unclaimed], false),
            (2, &[Running, Crashed], false),
            (1, &[Running, Running], false),
            (0, &[Claimed], false),
        ];
        for (wanted, states, done) in cases {
            let instances: Vec<_> = (0..).zip(states).map(|(index, state)| instance(index, *state)).collect();
            assert_eq!(Rollout::of(wanted, &instances).is_done(), done, "{wanted} wanted of {states:?}");
        }
    }
}
