//! The history of the instances of a process in the last day, from the events of the cluster.
//!
//! No index leads from a process to its events, and an open page is rendered again every second. So the node
//! remembers the events that it has read. Each version of the page reads the newest events, and continues
//! with some of the older ones.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_model::{
    history::{self, EventId, EventPlace, PublicEvent, RecordedEvent},
    machine::rows::LoadError,
    processes::lrp::{
        actual::{ActualKey, ActualRecord, Presence},
        crash,
        event::LrpEvent,
        guid::ProcessGuid,
    },
    time::Timestamp,
};
use capstan_raft_store::handle::View;
use capstan_types::spin_cycle::UtcTime;
use capstan_ui::pages::process::{InstanceHistory, InstanceNews, InstanceStep};

use super::PageInput;
use crate::{
    context::archive,
    http::{
        error::ArchiveError,
        quote::excerpt,
        times::{timestamp, utc},
    },
};

/// The time that the page shows.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The most pages whose past is remembered.
const PAGES_MAX: usize = 32;
/// The most events of one search, and about the most that are remembered for a page.
const NEWS_MAX: usize = 2_000;
/// The most searches for older events. Each reads at most 10,000 events of the cluster.
const SEARCHES_MAX: u32 = 20;

/// The instances of one page: those of an LRP with these indices.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Subject {
    guid: ProcessGuid,
    indices: Range<u32>,
}

/// The events that the node has read for its pages. The page that was used last comes last.
#[derive(Default)]
pub(crate) struct HistoryCache(Mutex<VecDeque<(Subject, SharedHistory)>>);

type SharedHistory = Arc<tokio::sync::Mutex<PageHistory>>;

/// The events that were read for one page.
#[derive(Debug, Default)]
struct PageHistory {
    /// The oldest first.
    news: VecDeque<InstanceNews>,
    /// The number of the next event of the cluster; `None` before the first search.
    next: Option<u64>,
    /// The events before this one are still to be read; `None` if there are none.
    older: Option<EventId>,
    /// The number of searches for older events so far.
    searches: u32,
}

/// Returns the last day's history of the instances at `indices`, and updates its cache entry.
pub(super) async fn read(
    input: &PageInput,
    guid: &ProcessGuid,
    indices: &Range<u32>,
) -> Result<InstanceHistory, ArchiveError> {
    let subject = Subject { guid: guid.clone(), indices: indices.clone() };
    let cached = input.ui.pasts.get_or_insert(&subject);
    let mut cached = cached.lock().await;
    // The closure must own the history. If the read fails, the cache entry stays empty.
    let mut history = std::mem::take(&mut *cached);
    let now = timestamp(input.now);
    let (updated, past) = archive::read(input.view.clone(), move |view| {
        let known_since = history.refresh(view, &subject, now)?;
        let past = InstanceHistory { news: history.news.iter().cloned().collect(), known_since };
        Ok((history, past))
    })
    .await?;
    *cached = updated;
    Ok(past)
}

impl HistoryCache {
    /// Returns the cache entry of a subject, or a new one, and marks it as the most recently used.
    fn get_or_insert(&self, subject: &Subject) -> SharedHistory {
        let mut pasts = self.0.lock().expect("no holder of this lock panics");
        let position = pasts.iter().position(|(cached_subject, _)| cached_subject == subject);
        let cached = position.and_then(|position| pasts.remove(position));
        let (_, known) = cached.unwrap_or_else(|| (subject.clone(), Arc::default()));
        pasts.push_back((subject.clone(), Arc::clone(&known)));
        if pasts.len() > PAGES_MAX {
            pasts.pop_front();
        }
        known
    }
}

impl PageHistory {
    /// Reads the events since the last call, and some of the older ones. Returns the time from which on all
    /// events are known.
    fn refresh(&mut self, view: &View, subject: &Subject, now: Timestamp) -> Result<UtcTime, LoadError> {
        let stored = view.state().history.range();
        let day_ago = now.before(DAY);
        let first_of_day = history::first_since(view, &stored, day_ago)?;
        let search = |range: Range<u64>, place: EventPlace| {
            history::find_events(view, range, place, NEWS_MAX, |event| subject.matches_event(event))
        };

        // `self.next` may be beyond this view, because another rendering of the page may have read a newer state.
        let from = self.next.unwrap_or(first_of_day).clamp(first_of_day, stored.end);
        let newest = search(from..stored.end, EventPlace::Newest)?;
        if newest.older.is_some() || self.next.is_none() {
            // On the first search, or if it left a gap after the cached events, start again from the newest events.
            *self = Self { older: newest.older, ..Self::default() };
        } else if let Some(older) = self.older
            && self.may_search()
        {
            let older_page = search(first_of_day..stored.end, EventPlace::Before(older))?;
            for news in steps(&older_page.events).into_iter().rev() {
                self.news.push_front(news);
            }
            self.older = older_page.older;
            self.searches += 1;
        }
        self.next = self.next.max(Some(stored.end));
        self.news.extend(steps(&newest.events));
        while self.news.front().is_some_and(|news| news.at < utc(day_ago)) {
            self.news.pop_front();
        }

        Ok(match (self.older, self.news.front()) {
            // Older events are still unread.
            (Some(_), oldest) => oldest.map_or(utc(now), |news| news.at),
            (None, _) if first_of_day == stored.start && first_of_day > 0 => {
                // Earlier events were deleted.
                let oldest_stored = history::events_from(view, first_of_day, 1)?;
                utc(oldest_stored.first().map_or(now, |event| event.at).max(day_ago))
            }
            (None, _) => utc(day_ago),
        })
    }

    fn may_search(&self) -> bool {
        self.searches < SEARCHES_MAX && self.news.len() < NEWS_MAX
    }
}

impl Subject {
    fn matches_event(&self, event: &PublicEvent) -> bool {
        let key = match event {
            PublicEvent::Lrp(
                LrpEvent::ActualCreated { key, .. }
                | LrpEvent::ActualChanged { key, .. }
                | LrpEvent::ActualRemoved { key, .. },
            ) => key,
            _ => return false,
        };
        key.guid == self.guid && self.indices.contains(&key.index)
    }
}

/// Converts events, newest first, to the lifecycle steps of instances, oldest first.
fn steps(events: &[RecordedEvent]) -> Vec<InstanceNews> {
    // The instance whose evacuating record the previous LRP event created.
    let mut evacuating_key: Option<&ActualKey> = None;
    let mut steps = Vec::new();
    for event in events.iter().rev() {
        let PublicEvent::Lrp(change) = &event.event else { continue };
        let step = step(change, event.at, evacuating_key.take());
        if let LrpEvent::ActualCreated { key, presence: Presence::Evacuating, .. } = change {
            evacuating_key = Some(key);
        }
        let at = utc(event.at);
        steps.extend(step.map(|(index, version, step)| InstanceNews { index, version, at, step }));
    }
    steps
}

/// Returns the index and version of the instance that an event is about, and its lifecycle step; `None` if the event
/// is not such a step. `evacuating_key` is the instance that the previous event kept running on its drained cell.
fn step(
    event: &LrpEvent,
    at: Timestamp,
    evacuating_key: Option<&ActualKey>,
) -> Option<(u32, u32, InstanceStep)> {
    match event {
        LrpEvent::ActualCreated { key, presence: Presence::Ordinary, actual } => {
            // The old instance of an update continues if its version is wanted again.
            let step = if actual.is_running() { InstanceStep::Healthy } else { InstanceStep::Wanted };
            Some((key.index, actual.version, step))
        }
        LrpEvent::ActualChanged { key, before, after, .. } => {
            let step = match (before.instance(), after.instance()) {
                (None, Some(instance)) => InstanceStep::Placed { node: instance.cell.node.0 },
                (Some(_), Some(_)) if !before.is_running() => InstanceStep::Healthy,
                // The instance continues to run on its drained cell.
                (Some(_), None) if evacuating_key == Some(key) => return None,
                (Some(_), None) if has_crashed(before, after, at) => {
                    InstanceStep::Crashed { reason: excerpt(&after.crash_reason) }
                }
                (Some(_), None) => InstanceStep::Ended,
                _ => return None,
            };
            let record = if before.instance().is_some() { before } else { after };
            Some((key.index, record.version, step))
        }
        LrpEvent::ActualRemoved { key, presence: Presence::Ordinary, actual } => {
            actual.instance().map(|_| (key.index, actual.version, InstanceStep::Ended))
        }
        _ => None,
    }
}

/// Whether an instance has crashed. Otherwise it was taken from a cell that is drained.
fn has_crashed(before: &ActualRecord, after: &ActualRecord, at: Timestamp) -> bool {
    after.crash_count == crash::count_after(before, at)
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::{Incarnation, NodeId},
        processes::lrp::{
            actual::{InstanceKey, InstancePhase, NetInfo, ResourceNeeds},
            tag::ModificationTag,
        },
    };

    use super::*;

    const CELL: Incarnation = Incarnation { node: NodeId(2), boot: 1, nonce: 0 };

    fn record(phase: InstancePhase, crash_count: u32) -> Arc<ActualRecord> {
        Arc::new(ActualRecord {
            domain: "d".into(),
            needs: ResourceNeeds::default(),
            phase,
            crash_count,
            crash_reason: "exit 1".into(),
            crash_cause: None,
            placement_cause: None,
            prepared: None,
            since: Timestamp(0),
            tag: ModificationTag { epoch: 1, index: 0 },
            version: 1,
            bindings: None,
            attachment: None,
        })
    }

    fn waits() -> InstancePhase {
        InstancePhase::Unclaimed { placement_error: "".into() }
    }

    fn starts() -> InstancePhase {
        InstancePhase::Claimed { instance: InstanceKey { instance_guid: 1, cell: CELL }, stopping: None }
    }

    fn runs() -> InstancePhase {
        let net = Arc::new(NetInfo { address: "10.0.0.2".into(), ..NetInfo::default() });
        InstancePhase::Running { instance: InstanceKey { instance_guid: 1, cell: CELL }, net, stopping: None }
    }

    fn key() -> ActualKey {
        ActualKey::new(&"web".parse().unwrap(), 3)
    }

    fn changed(before: (InstancePhase, u32), after: (InstancePhase, u32)) -> LrpEvent {
        let before = record(before.0, before.1);
        let after = record(after.0, after.1);
        LrpEvent::ActualChanged { key: key(), presence: Presence::Ordinary, before, after }
    }

    /// The steps of events, of which the first one is the oldest. A second passes between two.
    fn steps_of(events: Vec<LrpEvent>) -> Vec<InstanceStep> {
        let recorded = (1..).zip(events).map(|(number, event)| RecordedEvent {
            number,
            id: EventId { index: number, ordinal: 0 },
            at: Timestamp(number * 1_000_000_000),
            event: PublicEvent::Lrp(event),
        });
        let mut recorded: Vec<RecordedEvent> = recorded.collect();
        recorded.reverse();
        steps(&recorded).into_iter().map(|news| news.step).collect()
    }

    #[test]
    fn the_life_of_an_instance_has_steps() {
        let presence = Presence::Ordinary;
        let actual = record(waits(), 0);
        let events = vec![
            LrpEvent::ActualCreated { key: key(), presence, actual },
            changed((waits(), 0), (starts(), 0)),
            changed((starts(), 0), (runs(), 0)),
            changed((runs(), 0), (waits(), 1)),
            changed((waits(), 1), (starts(), 1)),
            LrpEvent::ActualRemoved { key: key(), presence, actual: record(starts(), 1) },
        ];
        let expected = [
            InstanceStep::Wanted,
            InstanceStep::Placed { node: 2 },
            InstanceStep::Healthy,
            InstanceStep::Crashed { reason: "exit 1".to_owned() },
            InstanceStep::Placed { node: 2 },
            InstanceStep::Ended,
        ];
        assert_eq!(steps_of(events), expected);
    }

    #[test]
    fn an_instance_on_a_drained_cell_continues_to_run() {
        let kept = || LrpEvent::ActualCreated {
            key: key(),
            presence: Presence::Evacuating,
            actual: record(runs(), 1),
        };
        assert_eq!(steps_of(vec![kept(), changed((runs(), 1), (waits(), 1))]), []);
        // A drained cell does not keep an instance that did not run yet.
        assert_eq!(steps_of(vec![changed((starts(), 0), (waits(), 0))]), [InstanceStep::Ended]);
    }

    #[test]
    fn an_old_instance_continues_when_its_version_is_wanted_again() {
        let presence = Presence::Ordinary;
        let events = vec![
            LrpEvent::ActualRemoved { key: key(), presence, actual: record(starts(), 2) },
            LrpEvent::ActualCreated { key: key(), presence, actual: record(runs(), 0) },
        ];
        assert_eq!(steps_of(events), [InstanceStep::Ended, InstanceStep::Healthy]);
    }

    #[test]
    fn a_node_remembers_the_pages_that_were_used_last() {
        let pasts = HistoryCache::default();
        let subject = |index: u32| Subject { guid: "web".parse().unwrap(), indices: index..index + 1 };
        let first = pasts.get_or_insert(&subject(0));
        for index in 1..PAGES_MAX as u32 {
            pasts.get_or_insert(&subject(index));
        }
        assert!(Arc::ptr_eq(&first, &pasts.get_or_insert(&subject(0))), "it was used again");
        pasts.get_or_insert(&subject(1_000));
        assert!(Arc::ptr_eq(&first, &pasts.get_or_insert(&subject(0))), "another one was dropped");
        assert_eq!(pasts.0.lock().unwrap().len(), PAGES_MAX);
    }
}
