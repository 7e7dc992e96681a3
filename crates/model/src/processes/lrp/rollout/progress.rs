//! The indexes of an LRP that is being updated, sorted by what they need next.
//!
//! These sets are derived from the records. With them, the search for the next steps skips the indexes that
//! the update has not reached yet, or has finished.

use std::cmp::Reverse;

use imbl::OrdSet;

use crate::{
    processes::lrp::{
        actual::{ActualKey, ActualRecord, Group, InstancePhase, StopCause},
        crash,
    },
    time::Timestamp,
};

/// The indexes of an LRP in a rolling update, grouped by what they need next.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::processes::lrp) struct RolloutCounts {
    /// The target version.
    wanted: u32,
    /// Indexes between two versions, and those of the wanted version that are not healthy.
    pub(super) moving: OrdSet<(ReplacementState, u32)>,
    /// Healthy indexes of the wanted version without an old copy, by the time since which they are healthy.
    pub(super) healthy: OrdSet<(Timestamp, u32)>,
    /// Indexes of other versions, in the order in which the update replaces them: first those without a
    /// healthy copy, then the highest.
    pub(super) outdated: OrdSet<(Availability, Reverse<u32>)>,
    /// The same indexes by their version.
    by_version: OrdSet<(u32, u32)>,
}

/// The availability of an LRP index that a rolling update has yet to replace. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Availability {
    /// It has crashed three times in a row, or found no cell.
    Stuck,
    /// It waits for a cell, or starts.
    Down,
    /// It has a healthy copy.
    Up,
}

/// The state of an LRP index in a rolling update that is neither outdated nor done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReplacementState {
    /// The wanted version has crashed so often that its restart waits.
    Crashed,
    /// The wanted version is not healthy yet, or stops.
    Starting,
    /// The wanted version has been healthy since then, beside an old copy.
    Paired { since: Timestamp },
    /// The ordinary copy has neither the wanted version nor that of the old copy: the wanted version changed
    /// during the update. `since` is that of the ordinary copy.
    Retargeted { since: Timestamp },
    /// Another version stops, so that the new one can start.
    Renewing,
    /// Another version stops for another reason.
    Stopping,
}

enum IndexStatus {
    Moving(ReplacementState),
    Healthy { since: Timestamp },
    Outdated { availability: Availability, version: u32 },
}

impl ReplacementState {
    /// Whether the index has the wanted version.
    pub(super) fn is_wanted(self) -> bool {
        matches!(self, Self::Crashed | Self::Starting | Self::Paired { .. })
    }
}

impl RolloutCounts {
    pub(in crate::processes::lrp) fn of<'a>(
        wanted: u32,
        groups: impl Iterator<Item = (&'a ActualKey, &'a Group)>,
    ) -> Self {
        let mut progress = Self { wanted, ..Self::default() };
        for (key, group) in groups {
            progress.add(key.index, group);
        }
        progress
    }

    pub(in crate::processes::lrp) fn wanted(&self) -> u32 {
        self.wanted
    }

    pub(in crate::processes::lrp) fn add(&mut self, index: u32, group: &Group) {
        match index_status(self.wanted, group) {
            Some(IndexStatus::Moving(replacement)) => _ = self.moving.insert((replacement, index)),
            Some(IndexStatus::Healthy { since }) => _ = self.healthy.insert((since, index)),
            Some(IndexStatus::Outdated { availability, version }) => {
                self.outdated.insert((availability, Reverse(index)));
                self.by_version.insert((version, index));
            }
            None => {}
        }
    }

    /// Removes an index from its set. `group` must be the one that [`RolloutCounts::add`] last got for the index.
    pub(in crate::processes::lrp) fn remove(&mut self, index: u32, group: &Group) {
        match index_status(self.wanted, group) {
            Some(IndexStatus::Moving(replacement)) => _ = self.moving.remove(&(replacement, index)),
            Some(IndexStatus::Healthy { since }) => _ = self.healthy.remove(&(since, index)),
            Some(IndexStatus::Outdated { availability, version }) => {
                self.outdated.remove(&(availability, Reverse(index)));
                self.by_version.remove(&(version, index));
            }
            None => {}
        }
    }

    /// The outdated indexes that do not have this version.
    pub(super) fn outdated_except(&self, version: u32) -> impl Iterator<Item = u32> {
        let older = self.by_version.iter().take_while(move |(other, _)| *other < version);
        let newer = self.by_version.range((version + 1, 0)..);
        older.chain(newer).map(|(_, index)| *index)
    }

    /// The number of indexes with a healthy copy of the wanted version.
    pub(super) fn updated(&self) -> usize {
        self.healthy.len()
            + self.with_two_versions().take_while(|(replacement, _)| replacement.is_wanted()).count()
    }

    /// Returns the indexes with copies of two versions: first the `Paired` ones, then the `Retargeted` ones. The
    /// range relies on the order of the variants, in which these two come directly before `Renewing`.
    pub(super) fn with_two_versions(&self) -> impl Iterator<Item = (ReplacementState, u32)> {
        self.moving
            .range((ReplacementState::Paired { since: Timestamp::ZERO }, 0)..(ReplacementState::Renewing, 0))
            .copied()
    }
}

/// Classifies an index for an update to `wanted`. `None` without an ordinary record, because such an index is
/// not desired.
fn index_status(wanted: u32, group: &Group) -> Option<IndexStatus> {
    let actual = group.instance.as_ref()?;
    let old_copy = group.evacuating.as_ref().filter(|old_copy| old_copy.stopping().is_none());
    let is_wanted = actual.version == wanted;
    let outdated = |availability| IndexStatus::Outdated { availability, version: actual.version };
    let replacement = match (actual.stopping(), &actual.phase, old_copy) {
        (Some(_), ..) if is_wanted => ReplacementState::Starting,
        (Some(StopCause::Renewed), ..) => ReplacementState::Renewing,
        (Some(_), ..) => ReplacementState::Stopping,
        (None, _, Some(old_copy)) if !is_wanted && old_copy.version != actual.version => {
            ReplacementState::Retargeted { since: actual.since }
        }
        (None, _, Some(_)) if !is_wanted => return Some(outdated(Availability::Up)),
        (None, _, None) if !is_wanted => return Some(outdated(availability(actual))),
        (None, InstancePhase::Running { .. }, None) => {
            return Some(IndexStatus::Healthy { since: actual.since });
        }
        (None, InstancePhase::Running { .. }, Some(_)) => ReplacementState::Paired { since: actual.since },
        // The index is updated already, and a drain is moving it. Its evacuating copy still serves.
        (None, _, Some(old_copy)) if old_copy.version == wanted => {
            return Some(IndexStatus::Healthy { since: old_copy.since });
        }
        (None, InstancePhase::Crashed, _)
            if crash::Restarts::of(actual).should_fail_update(actual.crash_count) =>
        {
            ReplacementState::Crashed
        }
        (None, ..) => ReplacementState::Starting,
    };
    Some(IndexStatus::Moving(replacement))
}

/// Returns the availability of an index whose only record is `actual`.
fn availability(actual: &ActualRecord) -> Availability {
    let found_no_cell =
        matches!(&actual.phase, InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty());
    if actual.is_running() {
        Availability::Up
    } else if found_no_cell
        || actual.phase == InstancePhase::Crashed
        || actual.crash_count >= crash::WAITS_FROM
    {
        Availability::Stuck
    } else {
        Availability::Down
    }
}
