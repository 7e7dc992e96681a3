//! The work of an auction: indices of LRPs and tasks that wait for a cell.

use std::{sync::Arc, time::Duration};

use super::{Auction, Constraints};
use crate::{
    lrp::{
        Lrps,
        actual::{ActualKey, Needs},
        definition::Definition,
        guid::Guid,
        tag::ModificationTag,
    },
    state::State,
    time::Timestamp,
};

/// Work that found no cell is tried again after this time.
pub const AGAIN_AFTER: Duration = Duration::from_secs(30);
/// The limit of unplaced indices that are compared with the cells when room becomes free.
const COMPARED_MAX: usize = 4_096;

/// Something that needs a cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Work {
    pub item: Item,
    pub needs: Needs,
    pub rootfs: Arc<str>,
    pub constraints: Constraints,
}

/// The work, and the version that was seen: apply ignores work that has changed since.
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

/// Work that waits to be placed: at most `work_max` indices and as many tasks, those that have waited longest
/// first. Work that found no cell is included if that was before `failed_before`: usually [`AGAIN_AFTER`]
/// ago, but now if there is a new cell. A held cluster has no work: tasks would fail without a cell.
pub fn work(state: &State, failed_before: Timestamp, work_max: usize) -> Vec<Work> {
    if state.is_held() {
        return vec![];
    }
    let unclaimed = state.lrps.unclaimed(failed_before).take(work_max);
    let instances = unclaimed.filter_map(|record| Work::of_index(state, record.key));
    let tasks = state.tasks.pending().take(work_max).map(|task| {
        let item = Item::Task { guid: task.guid.clone(), updated_at: task.updated_at };
        let constraints = Constraints::of(state, task.definition.bindings().as_deref());
        Work { item, needs: task.definition.needs(), rootfs: task.definition.rootfs.clone(), constraints }
    });
    instances.chain(tasks).collect()
}

/// Work that found no cell and would find one now: at most `work_max` of the `COMPARED_MAX` indices that have
/// waited longest.
pub fn work_that_fits(state: &State, work_max: usize) -> Vec<Work> {
    let auction = Auction::of(state);
    let unplaced = state.lrps.unplaced().take(COMPARED_MAX);
    let work = unplaced.filter_map(|record| Work::of_index(state, record.key));
    work.filter(|work| auction.cells().iter().any(|cell| cell.has_room(work))).take(work_max).collect()
}

/// When work that found no cell is tried again, if nothing else happens.
pub fn next_again(state: &State) -> Option<Timestamp> {
    if state.is_held() {
        return None;
    }
    // Strictly older, as in Diego.
    state.lrps.first_unplaced().map(|since| since.after(AGAIN_AFTER + Duration::from_nanos(1)))
}

impl Work {
    /// The work of placing this index, whether it waits or not; `None` if it is not desired.
    pub fn of_index(state: &State, key: &ActualKey) -> Option<Self> {
        let desired = state.lrps.desired(key.guid.as_str())?;
        let actual = state.lrps.group(key)?.instance.as_ref()?;
        let item = Item::Instance { key: key.clone(), tag: actual.tag };
        let definition = state.lrps.definition_of(desired, actual.version);
        let constraints = Constraints::of_instance(state, key, actual.bindings.as_deref());
        Some(Self { item, needs: actual.needs, rootfs: definition.rootfs.clone(), constraints })
    }

    /// The work of placing an instance or a task with this definition, which need not have a record.
    pub fn of(state: &State, item: Item, definition: &Definition) -> Self {
        let bindings = definition.bindings();
        let constraints = match &item {
            Item::Instance { key, .. } => Constraints::of_instance(state, key, bindings.as_deref()),
            Item::Task { .. } => Constraints::of(state, bindings.as_deref()),
        };
        let needs = Needs { memory_mb: definition.memory_mb, disk_mb: definition.disk_mb };
        Self { item, needs, rootfs: definition.rootfs.clone(), constraints }
    }
}

impl Auction {
    /// An auction of State that has counted the instances of the LRPs in this work.
    pub fn about(state: &State, work: &[Work]) -> Self {
        let mut auction = Self::of(state);
        auction.count_all(&state.lrps, work);
        auction
    }

    /// Counts the instances of the LRPs in this work.
    pub(super) fn count_all(&mut self, lrps: &Lrps, work: &[Work]) {
        for work in work {
            if let Item::Instance { key, .. } = &work.item {
                self.count(lrps, &key.guid);
            }
        }
    }
}
