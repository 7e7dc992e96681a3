//! *Incidents* are problems that have lasted for a while. Their starts and ends fire the triggers of `problem/…` (ADR 73).
//!
//! The leader finds problems, and [`IncidentWatch`] debounces them. State has the open incidents, so a new leader
//! repeats none.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_types::doctor::Problem;
use serde::{Deserialize, Serialize};

use super::{TriggerEvent, Triggers};
use crate::machine::{event::Event, rejection::Rejection, state::State};

/// A problem becomes an incident after this time, and ends when it has been absent for as long.
const DEBOUNCE: Duration = Duration::from_secs(20);
/// An incident that returns within this time is flapping, and has to be absent for as long before it ends again.
const FLAPPING: Duration = Duration::from_secs(5 * 60);
pub const INCIDENTS_MAX: usize = 1_000;
const REASON_BYTES_MAX: usize = 1_024;

/// The findings of the doctor that lead to an outage or to a loss of data if nobody acts, with their names for triggers.
pub const CLUSTER_PROBLEMS: [(&str, &[Problem]); 6] = [
    ("cluster/disk", &[Problem::DiskFills]),
    ("cluster/certificate", &[Problem::CertificateExpires]),
    ("cluster/backup", &[Problem::NoBackups, Problem::OldBackup]),
    ("cluster/clock", &[Problem::WrongClock]),
    ("cluster/state", &[Problem::StateNearlyFull, Problem::StateDiffers]),
    ("cluster/worker", &[Problem::WorkerAlarm, Problem::WorkerBrake]),
];

/// The problems of a cluster, by name: `lrp/GUID`, `node/NAME` or `cluster/CODE`.
pub type Problems = BTreeMap<Arc<str>, IncidentReason>;

/// The text that notifications show for an incident, a problem that has lasted for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentReason {
    /// The problem alone, for the message about its end.
    pub summary: Arc<str>,
    /// The problem with its evidence and its remedy.
    pub description: Arc<str>,
}

impl IncidentReason {
    /// Truncates long strings.
    pub fn new(summary: &str, description: &str) -> Self {
        let truncate = |text: &str| text[..text.floor_char_boundary(REASON_BYTES_MAX)].into();
        Self { summary: truncate(summary), description: truncate(description) }
    }
}

/// The leader's debouncer, which turns lasting problems into incidents. Its times are on a monotonic clock.
#[derive(Debug, Default)]
pub struct IncidentWatch {
    sightings: BTreeMap<Arc<str>, ProblemSighting>,
    ended_at: BTreeMap<Arc<str>, Duration>,
}

#[derive(Debug)]
struct ProblemSighting {
    first: Duration,
    last: Duration,
    /// The absence after which it is over.
    patience: Duration,
}

impl Triggers {
    /// The open incidents, with their descriptions.
    pub fn incidents(&self) -> impl Iterator<Item = (&Arc<str>, &IncidentReason)> {
        self.incidents.iter()
    }

    /// Whether the leader has to look for problems.
    pub fn follow_problems(&self) -> bool {
        let has_kind = |kind: &str| {
            let next = self.by_subject.get_next(&(Arc::from(kind), Arc::default()));
            next.is_some_and(|(subject, _)| subject.starts_with(kind))
        };
        !self.incidents.is_empty() || has_kind("problem/") || has_kind("node/")
    }
}

impl IncidentWatch {
    /// Takes the present problems. Returns the incidents that begin, with their descriptions, and those that end.
    pub fn changes(
        &mut self,
        triggers: &Triggers,
        found: &Problems,
        now: Duration,
    ) -> Vec<(Arc<str>, Option<IncidentReason>)> {
        let open = &triggers.incidents;
        self.ended_at.retain(|_, at| now - *at < FLAPPING);
        self.sightings.retain(|name, seen| open.contains_key(name) || now - seen.last < DEBOUNCE);
        for name in found.keys().chain(open.keys()) {
            let mut is_flapping = self.ended_at.contains_key(name);
            mutant!("flapping-not-folded", is_flapping = false);
            let patience = if is_flapping { FLAPPING } else { DEBOUNCE };
            let seen = self.sightings.entry(name.clone()).or_insert(ProblemSighting {
                first: now,
                last: now,
                patience,
            });
            if found.contains_key(name) {
                seen.last = now;
            }
        }
        let (mut changes, mut room) = (Vec::new(), open.len()..INCIDENTS_MAX);
        for (name, seen) in &self.sightings {
            match (open.contains_key(name), found.get(name)) {
                (false, Some(reason)) if now - seen.first >= DEBOUNCE && room.next().is_some() => {
                    changes.push((name.clone(), Some(reason.clone())));
                }
                (true, None) if now - seen.last >= seen.patience => {
                    self.ended_at.insert(name.clone(), now);
                    changes.push((name.clone(), None));
                }
                _ => {}
            }
        }
        changes
    }
}

/// Decides on `NoteIncident`.
pub(super) fn note(
    state: &State,
    name: &Arc<str>,
    reason: Option<&IncidentReason>,
    term: u64,
) -> Result<Vec<Event>, Rejection> {
    if term != state.term() {
        return Err(Rejection::OtherTerm { given: term, now: state.term() });
    }
    let is_news = state.triggers.incidents.contains_key(name) != reason.is_some();
    let event = TriggerEvent::Incident { name: name.clone(), reason: reason.cloned() };
    Ok(Vec::from_iter(is_news.then_some(Event::Trigger(event))))
}
