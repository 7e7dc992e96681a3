//! *Incidents* are problems that have lasted for a while. Their starts and ends fire the triggers of `problem/…` (ADR 73).
//!
//! The leader finds problems, and [`IncidentWatch`] debounces them. State has the open incidents, so a new leader
//! repeats none. An open incident fires again when it gains a fact, such as one more disk that is full.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_types::doctor::Problem;
use serde::{Deserialize, Serialize};

use super::{TriggerEvent, Triggers};
use crate::{
    ids::NodeId,
    ingress::is_proxy,
    machine::{encoding::added, event::Event, rejection::Rejection, state::State},
};

/// A problem becomes an incident after this time, and ends when it has been absent for as long.
const DEBOUNCE: Duration = Duration::from_secs(20);
/// An incident that returns within this time is flapping, and has to be absent for as long before it ends again.
const FLAPPING: Duration = Duration::from_secs(5 * 60);
pub const INCIDENTS_MAX: usize = 1_000;
const REASON_BYTES_MAX: usize = 1_024;
const FACTS_MAX: usize = 64;

/// The findings of the doctor that lead to an outage or to a loss of data if nobody acts, with their names for triggers.
pub const CLUSTER_PROBLEMS: [(&str, &[Problem]); 8] = [
    ("cluster/disk", &[Problem::DiskFills]),
    ("cluster/certificate", &[Problem::CertificateExpires]),
    ("cluster/backup", &[Problem::NoBackups, Problem::OldBackup]),
    ("cluster/clock", &[Problem::WrongClock]),
    ("cluster/state", &[Problem::StateNearlyFull, Problem::StateDiffers]),
    ("cluster/worker", &[Problem::WorkerAlarm, Problem::WorkerBrake]),
    (LOGS_PROBLEM, &[]),
    (LOST_LOGS_PROBLEM, &[]),
];
/// Logs do not reach the collector. These findings have no code of their own.
pub const LOGS_PROBLEM: &str = "cluster/logs";
/// A loss stays a finding for an hour, and must not hide the next outage of the collector.
pub const LOST_LOGS_PROBLEM: &str = "cluster/lost-logs";

/// The problems of a cluster, by name: `lrp/GUID`, `node/NAME` or `cluster/CODE`.
pub type Problems = BTreeMap<Arc<str>, IncidentReason>;

/// The text that notifications show for an incident, a problem that has lasted for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentReason {
    /// The problem alone, for the message about its end.
    pub summary: Arc<str>,
    /// The problem with its evidence and its remedy.
    pub description: Arc<str>,
    /// Hashes of what is wrong, without the numbers that change. This field and the next ones exist since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub facts: BTreeSet<u64>,
    /// The incident that has led to this one, and names it. A trigger that follows both fires only for the cause.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub cause: Option<Arc<str>>,
    /// The machines that have the problem.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub nodes: Vec<NodeId>,
}

impl IncidentReason {
    /// Creates a reason, and truncates both strings to `REASON_BYTES_MAX`.
    pub fn new(summary: &str, description: &str) -> Self {
        let truncate = |text: &str| text[..text.floor_char_boundary(REASON_BYTES_MAX)].into();
        Self {
            summary: truncate(summary),
            description: truncate(description),
            facts: BTreeSet::new(),
            cause: None,
            nodes: Vec::new(),
        }
    }

    pub fn add_fact(&mut self, fact: &str) {
        if self.facts.len() < FACTS_MAX {
            self.facts.insert(xxhash_rust::xxh3::xxh3_64(fact.as_bytes()));
        }
    }

    /// Whether it fires again in place of `before`. An incident from before version 7 has no facts to compare.
    pub fn is_worse_than(&self, before: &Self) -> bool {
        !before.facts.is_empty() && !self.facts.is_subset(&before.facts)
    }
}

/// The leader's debouncer, which turns lasting problems into incidents. Its times are on a monotonic clock.
#[derive(Debug, Default)]
pub struct IncidentWatch {
    sightings: BTreeMap<Arc<str>, ProblemSighting>,
    ended_at: BTreeMap<Arc<str>, Duration>,
    /// For each open incident, the facts that only it or only its problem has, and since when.
    changed_facts: BTreeMap<(Arc<str>, u64), Duration>,
}

#[derive(Debug)]
struct ProblemSighting {
    first: Duration,
    last: Duration,
    /// The absence after which it is over.
    absence_to_resolve: Duration,
}

impl Triggers {
    /// The open incidents, with their descriptions.
    pub fn incidents(&self) -> impl Iterator<Item = (&Arc<str>, &IncidentReason)> {
        self.incidents.iter()
    }

    /// Whether the leader has to look for problems: an incident is open, or a trigger waits for a problem or a node.
    pub fn needs_problem_checks(&self) -> bool {
        let has_kind = |kind: &str| {
            let next = self.by_subject.get_next(&(Arc::from(kind), Arc::default()));
            next.is_some_and(|(subject, _)| subject.starts_with(kind))
        };
        !self.incidents.is_empty() || has_kind("problem/") || has_kind("node/")
    }
}

impl IncidentWatch {
    /// Records which problems are present. Returns the incidents that begin or change, with their reasons, and those
    /// that end, with `None`.
    pub fn changes(
        &mut self,
        triggers: &Triggers,
        problems: &Problems,
        now: Duration,
    ) -> Vec<(Arc<str>, Option<IncidentReason>)> {
        let open = &triggers.incidents;
        self.ended_at.retain(|_, at| now - *at < FLAPPING);
        self.sightings.retain(|name, sighting| open.contains_key(name) || now - sighting.last < DEBOUNCE);
        for name in problems.keys().chain(open.keys()) {
            let mut is_flapping = self.ended_at.contains_key(name);
            mutant!("flapping-not-folded", is_flapping = false);
            let absence_to_resolve = if is_flapping { FLAPPING } else { DEBOUNCE };
            let sighting = self.sightings.entry(name.clone()).or_insert(ProblemSighting {
                first: now,
                last: now,
                absence_to_resolve,
            });
            if problems.contains_key(name) {
                sighting.last = now;
            }
        }

        let mut changes = self.revisions(triggers, problems, now);
        let mut open_count = open.len();
        let has_lasted = |name: &Arc<str>| {
            self.sightings.get(name).is_some_and(|sighting| now - sighting.first >= DEBOUNCE)
        };
        // A consequence waits for its cause, so that one message names both.
        let waits_for_cause = |reason: &IncidentReason| {
            reason.cause.as_ref().is_some_and(|cause| !open.contains_key(cause) && !has_lasted(cause))
        };
        for (name, sighting) in &self.sightings {
            match (open.contains_key(name), problems.get(name)) {
                (false, Some(reason))
                    if has_lasted(name) && !waits_for_cause(reason) && open_count < INCIDENTS_MAX =>
                {
                    open_count += 1;
                    changes.push((name.clone(), Some(reason.clone())));
                }
                (true, None) if now - sighting.last >= sighting.absence_to_resolve => {
                    self.ended_at.insert(name.clone(), now);
                    changes.push((name.clone(), None));
                }
                _ => {}
            }
        }
        changes
    }

    /// Returns new reasons for the open incidents that have gained a fact for [`DEBOUNCE`], or lost one for
    /// [`FLAPPING`]. Remembers since when each fact has differed.
    fn revisions(
        &mut self,
        triggers: &Triggers,
        problems: &Problems,
        now: Duration,
    ) -> Vec<(Arc<str>, Option<IncidentReason>)> {
        let changed_since = std::mem::take(&mut self.changed_facts);
        let mut revisions = Vec::new();
        for (name, reported) in &triggers.incidents {
            let Some(present) = problems.get(name) else { continue };
            let mut has_gained = false;
            let mut kept_facts = reported.facts.clone();
            for fact in reported.facts.symmetric_difference(&present.facts) {
                let key = (name.clone(), *fact);
                let since = changed_since.get(&key).copied().unwrap_or(now);
                self.changed_facts.insert(key, since);
                if present.facts.contains(fact) {
                    has_gained |= now - since >= DEBOUNCE;
                } else if now - since >= FLAPPING {
                    kept_facts.remove(fact);
                }
            }

            mutant!("worse-incident-silent", has_gained = false);
            if has_gained {
                let mut worse = present.clone();
                worse.facts.extend(kept_facts.into_iter().take(FACTS_MAX));
                // An incident that was reported without a cause gets none later. With one, the triggers that follow
                // that cause would not fire for its end.
                if reported.cause.is_none() {
                    worse.cause = None;
                }
                revisions.push((name.clone(), Some(worse)));
            } else if kept_facts != reported.facts && !kept_facts.is_empty() {
                revisions
                    .push((name.clone(), Some(IncidentReason { facts: kept_facts, ..reported.clone() })));
            }
        }
        revisions
    }
}

/// Returns the message for an incident that ends without a recovery, because its LRP was removed or stopped, or one of
/// its nodes is gone. Returns `None` for a real recovery.
pub(super) fn why_gone(state: &State, name: &str, reason: &IncidentReason) -> Option<String> {
    let summary = &reason.summary;
    if let Some(guid) = name.strip_prefix("lrp/") {
        let what = match state.lrps.desired(guid) {
            None => "removed",
            Some(lrp) if lrp.instances() == 0 && !is_proxy(state, &lrp.guid) => "stopped",
            Some(_) => return None,
        };
        return Some(format!("{guid} was {what}, and has not recovered"));
    }
    reason.nodes.iter().find_map(|node| {
        let machine = state.names().cell_without_removed_mark(*node);
        if !state.is_known(*node) {
            return Some(format!("node {machine} was removed, and has not recovered"));
        }
        if state.is_leaving(*node) {
            return Some(format!("node {machine} is being removed, so this is no longer checked: {summary}"));
        }
        let is_lost = state.record(*node)?.lost;
        is_lost.then(|| format!("node {machine} is lost, so this is no longer checked: {summary}"))
    })
}

/// Decides on `NoteIncident`: opens, revises or ends an incident. A revision fires triggers only if it is worse.
pub(super) fn note(
    state: &State,
    name: &Arc<str>,
    reason: Option<&IncidentReason>,
    term: u64,
) -> Result<Vec<Event>, Rejection> {
    if term != state.term() {
        return Err(Rejection::OtherTerm { given: term, now: state.term() });
    }
    let before = state.triggers.incidents.get(name);
    let name = name.clone();
    let event = match (before, reason) {
        _ if before == reason => None,
        // Before version 7, reasons have no facts and never change.
        (Some(before), Some(reason)) if before.facts == reason.facts => None,
        (Some(before), Some(reason)) if !reason.is_worse_than(before) => {
            Some(TriggerEvent::IncidentRevised { name, reason: reason.clone() })
        }
        _ => Some(TriggerEvent::Incident { name, reason: reason.cloned() }),
    };
    Ok(Vec::from_iter(event.map(Event::Trigger)))
}
