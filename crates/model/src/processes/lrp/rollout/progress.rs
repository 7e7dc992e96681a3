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
    /// The version that the update leads to.
    wanted: u32,
    /// Indexes between two versions, and those of the wanted version that are not healthy.
    pub(super) moving: OrdSet<(Motion, u32)>,
    /// Healthy indexes of the wanted version without an old copy, by the time since which they are healthy.
    pub(super) healthy: OrdSet<(Timestamp, u32)>,
    /// Indexes of other versions, in the order in which the update replaces them: first those without a
    /// healthy copy, then the highest.
    pub(super) outdated: OrdSet<(Service, Reverse<u32>)>,
    /// The same indexes by their version.
    by_version: OrdSet<(u32, u32)>,
}

/// The availability of an LRP index that a rolling update has yet to replace. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    /// Nothing: it has crashed three times in a row, or found no cell.
    Stuck,
    /// Nothing at the moment: it waits for a cell, or starts.
    Down,
    /// It has a healthy copy.
    Up,
}

/// The state of an LRP index in a rolling update that is neither outdated nor done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Motion {
    /// The wanted version has crashed so often that its restart waits.
    Crashed,
    /// The wanted version is not healthy yet, or stops.
    Starting,
    /// The wanted version has been healthy since then, beside an old copy.
    Paired { since: Timestamp },
    /// The ordinary copy has neither the wanted version nor that of the old copy: the wanted version changed
    /// during the update. `since` is that of the ordinary copy.
    Torn { since: Timestamp },
    /// Another version stops, so that the new one can start.
    Renewing,
    /// Another version stops for another reason.
    Stopping,
}

enum IndexStatus {
    Moving(Motion),
    Healthy { since: Timestamp },
    Outdated { service: Service, version: u32 },
}

impl Motion {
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
            Some(IndexStatus::Moving(motion)) => _ = self.moving.insert((motion, index)),
            Some(IndexStatus::Healthy { since }) => _ = self.healthy.insert((since, index)),
            Some(IndexStatus::Outdated { service, version }) => {
                self.outdated.insert((service, Reverse(index)));
                self.by_version.insert((version, index));
            }
            None => {}
        }
    }

    /// `group` is that of the last call of [`RolloutCounts::add`] for the index.
    pub(in crate::processes::lrp) fn remove(&mut self, index: u32, group: &Group) {
        match index_status(self.wanted, group) {
            Some(IndexStatus::Moving(motion)) => _ = self.moving.remove(&(motion, index)),
            Some(IndexStatus::Healthy { since }) => _ = self.healthy.remove(&(since, index)),
            Some(IndexStatus::Outdated { service, version }) => {
                self.outdated.remove(&(service, Reverse(index)));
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
        self.healthy.len() + self.doubled().take_while(|(motion, _)| motion.is_wanted()).count()
    }

    /// The indexes with copies of two versions: the paired ones, then the torn ones.
    pub(super) fn doubled(&self) -> impl Iterator<Item = (Motion, u32)> {
        self.moving.range((Motion::Paired { since: Timestamp::ZERO }, 0)..(Motion::Renewing, 0)).copied()
    }
}

/// Classifies an index for an update to `wanted`. `None` without an ordinary record, because such an index is
/// not desired.
fn index_status(wanted: u32, group: &Group) -> Option<IndexStatus> {
    let actual = group.instance.as_ref()?;
    let copy = group.evacuating.as_ref().filter(|copy| copy.stopping().is_none());
    let is_wanted = actual.version == wanted;
    let outdated = |service| IndexStatus::Outdated { service, version: actual.version };
    let motion = match (actual.stopping(), &actual.phase, copy) {
        (Some(_), ..) if is_wanted => Motion::Starting,
        (Some(StopCause::Renewed), ..) => Motion::Renewing,
        (Some(_), ..) => Motion::Stopping,
        (None, _, Some(copy)) if !is_wanted && copy.version != actual.version => {
            Motion::Torn { since: actual.since }
        }
        (None, _, Some(_)) if !is_wanted => return Some(outdated(Service::Up)),
        (None, _, None) if !is_wanted => return Some(outdated(service(actual))),
        (None, InstancePhase::Running { .. }, None) => {
            return Some(IndexStatus::Healthy { since: actual.since });
        }
        (None, InstancePhase::Running { .. }, Some(_)) => Motion::Paired { since: actual.since },
        // A drain moves an index that is done.
        (None, _, Some(copy)) if copy.version == wanted => {
            return Some(IndexStatus::Healthy { since: copy.since });
        }
        (None, InstancePhase::Crashed, _) if crash::Restarts::of(actual).fail_update(actual.crash_count) => {
            Motion::Crashed
        }
        (None, ..) => Motion::Starting,
    };
    Some(IndexStatus::Moving(motion))
}

/// Returns the availability of an index whose only record is `actual`.
fn service(actual: &ActualRecord) -> Service {
    let found_no_cell =
        matches!(&actual.phase, InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty());
    if actual.is_running() {
        Service::Up
    } else if found_no_cell
        || actual.phase == InstancePhase::Crashed
        || actual.crash_count >= crash::WAITS_FROM
    {
        Service::Stuck
    } else {
        Service::Down
    }
}
