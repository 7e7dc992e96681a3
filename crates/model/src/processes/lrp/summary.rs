//! The instance counts of an LRP, and its worst problem.

use std::time::Duration;

use super::{
    Lrps,
    actual::{ActualRecord, InstancePhase},
    crash,
    desired::DesiredRecord,
    live::KeyedRecord,
};
use crate::time::Timestamp;

/// A start is not a problem for this long, or for the start timeout of the LRP if that is longer.
const STARTS_WITHIN: Duration = Duration::from_secs(60);

/// The desired instances of an LRP, as clients see them: a drained cell runs an instance until another does.
#[derive(Debug, Clone, Copy, Default)]
pub struct Summary<'a> {
    pub running: u32,
    /// Those that crashed so often that their restart waits.
    pub crashed: u32,
    /// Those that found no cell.
    pub unplaced: u32,
    /// The instance with the worst problem. An instance without a cell is worse than one that crashes, and
    /// both are worse than one that takes too long to start.
    pub problem: Option<KeyedRecord<'a>>,
}

impl Lrps {
    /// Counts the desired instances of an LRP. `at` is the present log time.
    pub fn summary(&self, desired: &DesiredRecord, at: Timestamp) -> Summary<'_> {
        let wanted = desired.instances();
        if !self.indexes.down.contains_key(&desired.guid) {
            // Each desired index has an ordinary record, so all of them run if none is down.
            return Summary { running: wanted, ..Summary::default() };
        }
        let start_timeout = Duration::from_secs(desired.definition.start_timeout_secs.into());
        let starts_within = STARTS_WITHIN.max(start_timeout);
        let mut summary = Summary::default();
        let mut first_late = None;
        let mut first_crashed = None;
        let mut first_unplaced = None;
        for (key, group) in self.desired_groups(desired) {
            let Some((presence, actual)) = group.resolved(None) else { continue };
            let record = KeyedRecord { key, presence, actual };
            match &actual.phase {
                InstancePhase::Running { .. } => summary.running += 1,
                InstancePhase::Crashed => {
                    summary.crashed += 1;
                    first_crashed.get_or_insert(record);
                }
                InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
                    summary.unplaced += 1;
                    first_unplaced.get_or_insert(record);
                }
                InstancePhase::Unclaimed { .. } | InstancePhase::Claimed { .. } => {
                    if is_late(actual, at, starts_within) {
                        first_late.get_or_insert(record);
                    }
                }
            }
        }
        Summary { problem: first_unplaced.or(first_crashed).or(first_late), ..summary }
    }
}

/// Whether a start takes too long, or follows so many crashes that another crash is likely.
fn is_late(actual: &ActualRecord, at: Timestamp, starts_within: Duration) -> bool {
    actual.crash_count >= crash::WAITS_FROM
        || crash::Restarts::of(actual).are_used_up(actual.crash_count)
        || at.since(actual.since) > starts_within
}
