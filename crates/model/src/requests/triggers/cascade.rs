//! A *cascade* is all requests that one end leads to. No trigger occurs twice on a path, but the paths can multiply:
//! six triggers that fire each other have 1,956. So a cascade has a budget.

use std::{collections::BTreeSet, sync::Arc};

use super::{MissedRuns, PendingStart, Trigger, TriggerEvent, handle::changed};
use crate::machine::{event::Event, state::State};

/// The most starts of a cascade, for each trigger with `after` that the cluster has. Without loops, each trigger starts
/// one request, and a few report on all of those.
const STARTS_PER_TRIGGER_MAX: usize = 10;

/// Counts the starts that an end causes, and removes those beyond the budget. Returns the events that store the count
/// and record the removed starts as missed. `cascade` is that of the end; without one, the starts begin a new cascade.
pub(super) fn admit(state: &State, cascade: Option<u64>, starts: &mut Vec<PendingStart>) -> Vec<Event> {
    let triggers = &state.triggers;
    let Some(cascade) = cascade else {
        // A cascade is named after the number that its first pending start gets.
        for start in starts.iter_mut() {
            start.cascade = Some(triggers.head.next_pending);
        }
        return Vec::new();
    };

    let mut counts = (*triggers.head.cascades).clone();
    if !counts.contains_key(&cascade) {
        // Before adding a count, forget the cascades that have ended.
        let of_requests = state.requests.iter().filter_map(|live| live.policy.origin.as_ref()?.cascade);
        let open: BTreeSet<_> =
            triggers.pending().filter_map(|(_, start)| start.cascade).chain(of_requests).collect();
        counts.retain(|cascade, _| open.contains(cascade));
    }

    let count = counts.entry(cascade).or_default();
    let count_max = STARTS_PER_TRIGGER_MAX * triggers.by_subject.len();
    let budget_left = count_max.saturating_sub(*count as usize);
    let refused = starts.split_off(starts.len().min(budget_left));
    *count += u32::try_from(starts.len()).expect("triggers are bounded");

    let mut events = vec![Event::Trigger(TriggerEvent::Counted(Arc::new(counts)))];
    for PendingStart { trigger: name, earlier, .. } in refused {
        let Some(trigger) = triggers.get(&name) else { continue };
        let reason =
            format!("one end has led to {count_max} requests, because triggers fire each other").into();
        let missed = MissedRuns { at: state.log_time(), count: 1, reason };
        events.push(changed(&name, Trigger { missed: Some(missed.clone()), ..(**trigger).clone() }));
        events.push(Event::Trigger(TriggerEvent::Missed { name, missed, earlier, cascade: Some(cascade) }));
    }
    events
}
