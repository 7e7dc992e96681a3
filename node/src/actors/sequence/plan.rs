//! Compares the tries and retries of the state with those of the actor. A pure function.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::mutant;

use crate::work::executor::TryKey;

/// An idempotent action that brings the running tries and retry timers of some jobs in line with the desired ones.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SequenceAction {
    Start(TryKey),
    Stop(TryKey),
    ScheduleRetry(TryKey),
    /// The retry was started, or its request was paused, stopped or taken over.
    CancelRetry(TryKey),
    Forget(TryKey),
}

/// The status of a started try of a job, as far as reconciliation needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HeldView {
    pub(super) reporting: bool,
    pub(super) stopping: bool,
}

/// Returns the actions that bring the actor in line with the state. The state has the `wanted` tries, each with whether
/// it must stop, and the waiting `retries`. The actor has the `held` tries and the `retry_timers`.
pub(super) fn plan(
    wanted: &BTreeMap<TryKey, bool>,
    retries: &BTreeSet<TryKey>,
    held: &BTreeMap<TryKey, HeldView>,
    retry_timers: &BTreeSet<TryKey>,
) -> Vec<SequenceAction> {
    let mut steps = Vec::new();
    for (key, stop_requested) in wanted {
        match held.get(key) {
            None => steps.push(SequenceAction::Start(*key)),
            Some(view) if *stop_requested && !view.stopping && !view.reporting => {
                steps.push(SequenceAction::Stop(*key));
            }
            Some(_) => {}
        }
    }
    mutant!("stop-not-passed-on", steps.retain(|step| !matches!(step, SequenceAction::Stop(_))));
    for (key, view) in held.iter().filter(|(key, _)| !wanted.contains_key(key)) {
        // The state wants no such try. Stop it if it runs, and forget it if it was reported.
        match view {
            HeldView { reporting: true, .. } => steps.push(SequenceAction::Forget(*key)),
            HeldView { stopping: false, .. } => steps.push(SequenceAction::Stop(*key)),
            HeldView { stopping: true, .. } => {}
        }
    }
    steps.extend(retry_timers.difference(retries).map(|key| SequenceAction::CancelRetry(*key)));
    steps.extend(retries.difference(retry_timers).map(|key| SequenceAction::ScheduleRetry(*key)));
    steps
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::{Epoch, JobId, RequestId, TryNo};

    use super::*;

    fn key(job: u8, try_no: u32) -> TryKey {
        TryKey { request: RequestId([1; 12]), job: JobId([job; 4]), try_no: TryNo(try_no), epoch: Epoch(1) }
    }

    const RUNS: HeldView = HeldView { reporting: false, stopping: false };
    const STOPS: HeldView = HeldView { reporting: false, stopping: true };
    const REPORTS: HeldView = HeldView { reporting: true, stopping: false };

    #[test]
    fn a_plan_is_the_difference_between_the_state_and_the_held_tries() {
        let a = key(b'a', 1);
        let b = key(b'b', 2);
        let none = BTreeSet::new();
        let cases = [
            ("nothing wanted, nothing held", vec![], vec![], vec![]),
            ("wanted, not held", vec![(a, false)], vec![], vec![SequenceAction::Start(a)]),
            ("wanted and running", vec![(a, false)], vec![(a, RUNS)], vec![]),
            ("to be stopped", vec![(a, true)], vec![(a, RUNS)], vec![SequenceAction::Stop(a)]),
            ("stopping already", vec![(a, true)], vec![(a, STOPS)], vec![]),
            ("ended while it was to be stopped", vec![(a, true)], vec![(a, REPORTS)], vec![]),
            ("reported, not yet committed", vec![(a, false)], vec![(a, REPORTS)], vec![]),
            ("committed", vec![], vec![(a, REPORTS)], vec![SequenceAction::Forget(a)]),
            (
                "taken away while it runs",
                vec![(b, false)],
                vec![(a, RUNS)],
                vec![SequenceAction::Start(b), SequenceAction::Stop(a)],
            ),
        ];
        for (name, wanted, held, steps) in cases {
            let wanted = wanted.into_iter().collect();
            let held = held.into_iter().collect();
            assert_eq!(plan(&wanted, &none, &held, &none), steps, "{name}");
        }
    }

    #[test]
    fn a_retry_is_woken_once() {
        let a = key(b'a', 1);
        let b = key(b'b', 1);
        let steps = plan(&BTreeMap::new(), &[a, b].into(), &BTreeMap::new(), &[a].into());
        assert_eq!(steps, [SequenceAction::ScheduleRetry(b)]);
    }

    #[test]
    fn the_timer_of_a_cancelled_retry_is_cancelled() {
        let a = key(b'a', 1);
        let b = key(b'b', 1);
        let steps = plan(&BTreeMap::new(), &[b].into(), &BTreeMap::new(), &[a, b].into());
        assert_eq!(steps, [SequenceAction::CancelRetry(a)]);
    }
}
