//! The events of the instances in the last day, and the lane that shows them.

use std::collections::BTreeSet;

use capstan_types::{cluster::ExplainedRecord, receptor::ActualLrpState, spin_cycle::UtcTime, words::count};
use maud::{Markup, html};

/// The seconds of one unit of a lane. The lane moves once in this time, so an open page rarely changes.
const STEP_SECS: u64 = 300;
/// The length of a lane, which shows 24 hours.
const STEPS: u64 = 24 * 3_600 / STEP_SECS;

/// The events about the instances of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceHistory {
    /// The oldest first.
    pub news: Vec<InstanceNews>,
    /// Earlier events are not known: they were deleted, or there were too many to read.
    pub known_since: UtcTime,
}

/// An event about an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceNews {
    pub index: u32,
    /// The version of the instance.
    pub version: u32,
    pub at: UtcTime,
    pub step: InstanceStep,
}

/// A step in the life cycle of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstanceStep {
    /// The index began to wait for a cell.
    Wanted,
    /// The cell of this node starts an instance.
    Placed { node: u64 },
    /// The instance is healthy.
    Healthy,
    /// The instance ended by itself. The reason may be empty.
    Crashed { reason: String },
    /// The instance was stopped, or lost with its cell.
    Ended,
}

impl InstanceHistory {
    /// The events about one index, the oldest first.
    pub(super) fn of(&self, index: u32) -> impl DoubleEndedIterator<Item = &InstanceNews> {
        self.news.iter().filter(move |news| news.index == index)
    }

    /// The crashes at the index of a record, without those of other versions.
    pub(super) fn crashes(&self, record: &ExplainedRecord) -> usize {
        let of_version = self.of(record.index).filter(|news| news.version == record.version);
        of_version.filter(|news| matches!(news.step, InstanceStep::Crashed { .. })).count()
    }

    /// The crashes at an index, of all versions.
    pub(super) fn all_crashes(&self, index: u32) -> usize {
        self.of(index).filter(|news| matches!(news.step, InstanceStep::Crashed { .. })).count()
    }

    /// Returns since when an index has had no instance: the time at which it lost its last one, or was first desired.
    /// Returns `None` if the history does not reach back that far.
    pub(super) fn down_since(&self, index: u32) -> Option<UtcTime> {
        let has_instance =
            |news: &&InstanceNews| matches!(news.step, InstanceStep::Placed { .. } | InstanceStep::Healthy);
        let newest_first = self.of(index).rev();
        let while_down = newest_first.take_while(|news| !has_instance(news));
        while_down.last().map(|oldest| oldest.at)
    }
}

/// Draws the last 24 hours of an index: a bar wherever its instance ran, and a mark for each crash of the current
/// version.
pub(super) fn lane(past: &InstanceHistory, record: &ExplainedRecord, now: UtcTime) -> Markup {
    let scale = Scale::until(now);
    let known = scale.place(past.known_since);
    let (runs, crashes) = uptimes_and_crashes(past, record, &scale);
    let words = match past.crashes(record) {
        0 => "No crash in the last 24 hours".to_owned(),
        crashes => format!("{} in the last 24 hours", count(crashes as u64, "crash")),
    };
    html! {
        svg.last-day viewBox={ "0 0 " (STEPS) " 16" } preserveAspectRatio="none" role="img"
            aria-label=(words)
        {
            title { (words) }
            rect.known x=(known) y="7" width=(STEPS - known) height="2" {}
            @for (from, to) in runs { rect.good x=(from) y="5" width=(to - from) height="6" {} }
            @for place in crashes { rect.bad x=(place) y="1" width="2" height="14" {} }
        }
    }
}

/// The places of times on a lane.
struct Scale {
    /// The first step of the lane, counted from 1970.
    start: u64,
}

impl Scale {
    fn until(now: UtcTime) -> Self {
        Self { start: secs(now).div_ceil(STEP_SECS).saturating_sub(STEPS) }
    }

    fn place(&self, at: UtcTime) -> u64 {
        (secs(at) / STEP_SECS).saturating_sub(self.start).min(STEPS)
    }
}

fn secs(time: UtcTime) -> u64 {
    u64::try_from(time.unix_nanos() / 1_000_000_000).unwrap_or_default()
}

/// The beginning and the end of each time in which the instance ran, and the places of its crashes.
fn uptimes_and_crashes(
    past: &InstanceHistory,
    record: &ExplainedRecord,
    scale: &Scale,
) -> (Vec<(u64, u64)>, BTreeSet<u64>) {
    // The instance ran before the known events if the first one is its end, or if it runs and has no events.
    let ran_before = match past.of(record.index).next() {
        Some(first) => matches!(first.step, InstanceStep::Crashed { .. } | InstanceStep::Ended),
        None => record.state == ActualLrpState::Running,
    };
    let mut runs = Vec::new();
    let mut crashes = BTreeSet::new();
    let mut running_since = ran_before.then(|| scale.place(past.known_since));
    for news in past.of(record.index) {
        let place = scale.place(news.at);
        match &news.step {
            InstanceStep::Wanted | InstanceStep::Placed { .. } => {}
            InstanceStep::Healthy => running_since = running_since.or(Some(place)),
            InstanceStep::Crashed { .. } | InstanceStep::Ended => {
                if let Some(from) = running_since.take() {
                    // At least one unit wide, so that a short run is visible.
                    runs.push((from, place.max(from + 1)));
                }
                let is_crash = news.step != InstanceStep::Ended;
                if is_crash && news.version == record.version {
                    // The mark of a crash is two units wide.
                    crashes.insert(place.min(STEPS - 2));
                }
            }
        }
    }
    if let Some(from) = running_since {
        runs.push((from, STEPS.max(from + 1)));
    }
    (runs, crashes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::process::tests::record;

    /// Minutes after midnight.
    fn at(minutes: u64) -> UtcTime {
        UtcTime::from_unix_nanos((20_000 * 1_440 + minutes) * 60_000_000_000)
    }

    fn past(known_since: u64, news: &[(u64, InstanceStep)]) -> InstanceHistory {
        let news = news.iter().map(|(minutes, step)| InstanceNews {
            index: 1,
            version: record(1, ActualLrpState::Running).version,
            at: at(*minutes),
            step: step.clone(),
        });
        InstanceHistory { news: news.collect(), known_since: at(known_since) }
    }

    #[test]
    fn a_lane_shows_when_an_instance_ran_and_crashed() {
        let crash = || InstanceStep::Crashed { reason: String::new() };
        let draw = |past: &InstanceHistory, state| {
            let (runs, crashes) = uptimes_and_crashes(past, &record(1, state), &Scale::until(at(1_440)));
            (runs, crashes.into_iter().collect::<Vec<_>>())
        };
        let running = ActualLrpState::Running;
        assert_eq!(draw(&past(0, &[]), running), (vec![(0, 288)], vec![]));
        assert_eq!(draw(&past(720, &[]), running), (vec![(144, 288)], vec![]), "half of it is known");
        assert_eq!(draw(&past(0, &[]), ActualLrpState::Unclaimed), (vec![], vec![]));
        let news = [
            (60, crash()),
            (61, InstanceStep::Placed { node: 1 }),
            (120, InstanceStep::Healthy),
            (121, crash()),
            (600, InstanceStep::Healthy),
            (720, InstanceStep::Ended),
            (1_439, crash()),
        ];
        let expected = (vec![(0, 12), (24, 25), (120, 144)], vec![12, 24, 286]);
        assert_eq!(draw(&past(0, &news), ActualLrpState::Crashed), expected);
    }

    #[test]
    fn an_index_is_down_since_it_last_had_an_instance() {
        let step = |step: InstanceStep, minutes: u64| (minutes, step);
        let placed = InstanceStep::Placed { node: 1 };
        let ended =
            past(0, &[step(placed.clone(), 5), step(InstanceStep::Ended, 7), step(InstanceStep::Wanted, 8)]);
        assert_eq!(ended.down_since(1), Some(at(7)));
        assert_eq!(ended.down_since(0), None);
        assert_eq!(past(0, &[step(InstanceStep::Wanted, 8)]).down_since(1), Some(at(8)));
        assert_eq!(past(0, &[step(placed, 5)]).down_since(1), None);
    }
}
