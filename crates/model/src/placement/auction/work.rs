//! The work of an auction: indices of LRPs and tasks that wait for a cell.

use std::{sync::Arc, time::Duration};

use super::{Auction, Constraints};
use crate::{
    machine::state::State,
    processes::lrp::{
        actual::{ActualKey, ResourceNeeds},
        definition::Definition,
        guid::Guid,
        tag::ModificationTag,
    },
    time::Timestamp,
};

/// Work that found no cell is tried again after this time.
pub const AGAIN_AFTER: Duration = Duration::from_secs(30);
/// The limit of unplaced indices that are compared with the cells when room becomes free.
const COMPARED_MAX: usize = 4_096;

/// Something that needs a cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuctionWork {
    pub item: Item,
    pub needs: ResourceNeeds,
    pub rootfs: Arc<str>,
    pub constraints: Constraints,
}

/// An instance or a task to schedule, and the version that was seen: apply ignores work that has changed since.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Instance {
        key: ActualKey,
        tag: ModificationTag,
    },
    Task {
        guid: Guid,
        /// When it last changed.
        updated_at: Timestamp,
    },
}

/// Returns the work that waits for a cell, oldest first: at most `work_max` indices, and as many tasks.
///
/// An index that found no cell is retried if it failed before `failed_before`. That time is usually [`AGAIN_AFTER`]
/// ago, or the present if there is a new cell. A restored cluster places nothing until its release, because tasks
/// would fail for lack of a cell.
pub fn work(state: &State, failed_before: Timestamp, work_max: usize) -> Vec<AuctionWork> {
    if state.is_held() {
        return vec![];
    }
    let unclaimed = state.lrps.unclaimed(failed_before).take(work_max);
    let instances = unclaimed.filter_map(|record| AuctionWork::of_index(state, record.key));
    let tasks = state.tasks.pending().take(work_max).map(|task| {
        let item = Item::Task { guid: task.guid.clone(), updated_at: task.updated_at };
        let constraints = Constraints::of_task(state, task.guid.as_str(), &task.definition);
        AuctionWork {
            item,
            needs: task.definition.needs(),
            rootfs: task.definition.rootfs.clone(),
            constraints,
        }
    });
    instances.chain(tasks).collect()
}

/// As [`Auction::work_that_fits`].
pub fn work_that_fits(state: &State, work_max: usize) -> Vec<AuctionWork> {
    Auction::of(state).work_that_fits(work_max)
}

/// When work that found no cell is tried again, if nothing else happens.
pub fn next_retry_at(state: &State) -> Option<Timestamp> {
    if state.is_held() {
        return None;
    }
    // The failure must be strictly older than `AGAIN_AFTER`, as in Diego.
    state.lrps.first_unplaced().map(|since| since.after(AGAIN_AFTER + Duration::from_nanos(1)))
}

impl AuctionWork {
    /// The work of placing this index, whether it waits or not; `None` if it is not desired.
    pub fn of_index(state: &State, key: &ActualKey) -> Option<Self> {
        let desired = state.lrps.desired(key.guid.as_str())?;
        let actual = state.lrps.group(key)?.instance.as_ref()?;
        Some(Self::of(state, key, actual.tag, &state.lrps.definition_of(desired, actual.version)))
    }

    /// Describes an instance with this definition for an auction. Its index need not exist yet, as in a preview.
    pub fn of(state: &State, key: &ActualKey, tag: ModificationTag, definition: &Definition) -> Self {
        Self {
            item: Item::Instance { key: key.clone(), tag },
            needs: ResourceNeeds { memory_mb: definition.memory_mb, disk_mb: definition.disk_mb },
            rootfs: definition.rootfs.clone(),
            constraints: Constraints::of_instance(state, key, definition),
        }
    }
}

impl Auction {
    /// An auction of State that has counted the instances of the LRPs in this work.
    pub fn about(state: &State, work: &[AuctionWork]) -> Self {
        let mut auction = Self::of(state);
        for work in work {
            auction.count_instances(work);
        }
        auction
    }

    /// Returns at most `work_max` indices that found no cell earlier but would find one now. Checks only the
    /// `COMPARED_MAX` indices that have waited longest.
    pub fn work_that_fits(&mut self, work_max: usize) -> Vec<AuctionWork> {
        let state = self.state.clone();
        let unplaced = state.lrps.unplaced().take(COMPARED_MAX);
        let work = unplaced.filter_map(|record| AuctionWork::of_index(&state, record.key));
        work.filter(|work| self.choose(work).is_ok()).take(work_max).collect()
    }
}
