//! Finds the cells with output of an LRP. The state has the present ones. The events have former ones, and
//! those of instances that came and went between two polls.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use capstan_model::{
    history::{self, EventPlace, PublicEvent},
    machine::{rows::LoadError, state::State},
    processes::lrp::{event::LrpEvent, guid::ProcessGuid, rollout::Rules},
    time::Timestamp,
};
use capstan_raft_store::handle::View;

use super::{CLOCK_SKEW, MergeQuery, SourceId};
use crate::{context::archive, http::error::ArchiveError};

/// The most searches for former cells. Each reads at most 10,000 events of the cluster.
const SEARCHES_MAX: u32 = 5;
/// The most events about the LRP that one search returns.
const EVENTS_MAX: usize = 1_000;

/// The period in which the instances of one LRP index may have written output on a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Placement {
    pub(super) from: Timestamp,
    pub(super) until: Timestamp,
}

/// Returns the period in which each index may have written output on each node. Looks at the current instances, and at
/// the events from the number `first_event` on.
pub(super) async fn find(
    view: &View,
    query: &MergeQuery,
    first_event: u64,
    now: Timestamp,
) -> Result<BTreeMap<SourceId, Placement>, ArchiveError> {
    let state = view.state();
    let events = state.history.first().max(first_event)..state.history.next();
    let grace = grace_period(state, &query.guid);
    let mut sightings = Vec::new();
    if !events.is_empty() {
        let query = query.clone();
        sightings = archive::read(view.clone(), move |view| in_events(view, &query, events)).await?;
    }
    for (key, group) in
        state.lrps.groups_of(&query.guid).filter(|(key, _)| query.indices.contains(&key.index))
    {
        for (_, actual) in group.records() {
            let Some(instance) = actual.instance() else { continue };
            sightings.extend([actual.since, now].map(|at| ((key.index, instance.cell.node), at)));
        }
    }

    let mut placements = BTreeMap::new();
    for (id, at) in sightings {
        let until = at.after(grace);
        let placement = placements.entry(id).or_insert(Placement { from: at, until });
        *placement = Placement { from: placement.from.min(at), until: placement.until.max(until) };
    }

    // Drop the periods that are over and ended before `since`.
    placements.retain(|_, placement| {
        query.since.is_none_or(|since| since <= placement.until || placement.until >= now)
    });
    Ok(placements)
}

/// The time for which a source stays after the last sign of its instance. A replaced instance stops only after
/// its record is gone. The skew counts twice: a source that returns later starts [`CLOCK_SKEW`] early, and the clock
/// of its cell may be off by as much.
pub(super) fn grace_period(state: &State, guid: &ProcessGuid) -> Duration {
    let rules = state.lrps.rollout(guid.as_str()).map_or_else(Rules::default, |rollout| rollout.rules);
    Duration::from_millis(rules.stop_after_ms + rules.stop_within_ms) + 2 * CLOCK_SKEW
}

/// Adds every server that is not lost as a source for each crashed index that has no source in `found`. Such an index
/// crashed so long ago that no event names its cell.
pub(super) fn add_servers_for_old_crashes(
    state: &State,
    query: &MergeQuery,
    found: &mut BTreeMap<SourceId, Placement>,
) {
    for (key, group) in
        state.lrps.groups_of(&query.guid).filter(|(key, _)| query.indices.contains(&key.index))
    {
        let has_crashed = group.records().any(|(_, actual)| actual.crash_count > 0);
        if has_crashed && found.keys().all(|(index, _)| *index != key.index) {
            let servers = state.nodes.iter().filter(|(_, record)| !record.lost);
            found.extend(servers.map(|(node, _)| ((key.index, *node), Placement::default())));
        }
    }
}

/// Returns each wanted source that an event in the range names, with the time of that event. Searches from the newest
/// event backwards, and may stop before the oldest.
fn in_events(
    view: &View,
    query: &MergeQuery,
    events: Range<u64>,
) -> Result<Vec<(SourceId, Timestamp)>, LoadError> {
    let mut sightings = Vec::new();
    let mut place = EventPlace::Newest;
    for _ in 0..SEARCHES_MAX {
        let is_wanted = |event: &PublicEvent| !sources(event, query).is_empty();
        let page = history::find_events(view, events.clone(), place, EVENTS_MAX, is_wanted)?;
        for recorded in &page.events {
            sightings.extend(sources(&recorded.event, query).into_iter().map(|id| (id, recorded.at)));
        }
        let Some(older) = page.older else { break };
        place = EventPlace::Before(older);
    }
    Ok(sightings)
}

/// Returns the index and node of the instances that an event is about, if `query` selects them.
fn sources(event: &PublicEvent, query: &MergeQuery) -> Vec<SourceId> {
    let (key, records) = match event {
        PublicEvent::Lrp(
            LrpEvent::ActualCreated { key, actual, .. } | LrpEvent::ActualRemoved { key, actual, .. },
        ) => (key, [actual, actual]),
        PublicEvent::Lrp(LrpEvent::ActualChanged { key, before, after, .. }) => (key, [before, after]),
        _ => return Vec::new(),
    };
    if key.guid != query.guid || !query.indices.contains(&key.index) {
        return Vec::new();
    }
    records.iter().filter_map(|actual| Some((key.index, actual.instance()?.cell.node))).collect()
}
