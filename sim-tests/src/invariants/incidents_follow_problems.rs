//! A problem that lasts for 20 s opens an incident, and the incident ends when the problem has been gone for as long.
//! One that returns within five minutes ends only after five minutes.
//!
//! The committed state shows the problems of LRPs and nodes. The leader only polls them, so it may miss a short one.

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::verdicts::excused;
use capstan_model::{
    machine::{event::Event, state::State},
    processes::lrp::{actual::InstancePhase, desired::DesiredRecord},
    requests::triggers::TriggerEvent,
    sometimes,
};
use tokio::time::Instant;

use super::{
    Invariant,
    deadlines::{Duty, OpenDuties},
    stalls::Stalls,
};
use crate::{ledger::Committed, oracle::Observation};

const DEBOUNCE: Duration = Duration::from_secs(20);
const FLAPPING: Duration = Duration::from_secs(5 * 60);
/// The longest time between two polls of a leader, which may wait for an unreachable server.
const POLL_MAX: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(crate) struct IncidentsFollowProblems {
    problems: BTreeMap<String, Problem>,
    duties: OpenDuties,
    stalls: Stalls,
}

/// Whether the state shows a problem. The leader may or may not count an LRP that is still starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Absent,
    Possible,
    Certain,
}

/// The past of one problem.
struct Problem {
    evidence: Evidence,
    /// When it got that evidence.
    since: Instant,
    /// When it appeared. Gaps that are too short to end an incident do not count.
    began_at: Instant,
    /// The last time at which it had been certain for so long that the leader must have seen it.
    noticed_at: Option<Instant>,
    /// The time and the term of the end of its last incident.
    resolved: Option<(Instant, u64)>,
}

impl Invariant for IncidentsFollowProblems {
    fn name(&self) -> &'static str {
        "a lasting problem opens an incident, which ends when the problem has been gone for 20 s"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.stalls.observe(observation);
        match observation {
            Observation::Committed(committed) if committed.before.triggers.needs_problem_checks() => {
                self.check_entry(committed)
            }
            Observation::Committed(committed) => {
                self.problems.retain(|_, problem| problem.evidence == Evidence::Absent);
                if committed.after.triggers.needs_problem_checks() {
                    self.update(&committed.after);
                }
                Ok(())
            }
            _ => self.duties.observe(observation, |conditions| duties(&self.problems, &conditions.state)),
        }
    }
}

impl IncidentsFollowProblems {
    /// Checks each incident that begins or ends in an entry against the history of its problem. Then updates the
    /// problems from the new state.
    fn check_entry(&mut self, committed: &Committed) -> Result<(), String> {
        for problem in self.problems.values_mut() {
            if problem.evidence == Evidence::Certain && problem.since.elapsed() >= POLL_MAX {
                problem.noticed_at = Some(Instant::now());
            }
        }

        for event in &committed.events {
            let Event::Trigger(TriggerEvent::Incident { name, reason }) = event else { continue };
            sometimes!("an incident begins", reason.is_some());
            sometimes!("an incident ends", reason.is_none());
            let reported = committed
                .before
                .triggers
                .incidents()
                .find(|(open, _)| *open == name)
                .map(|(_, reported)| reported);
            let has_new_facts = reported
                .zip(reason.as_ref())
                .is_some_and(|(reported, current)| !current.facts.is_subset(&reported.facts));
            if has_new_facts {
                sometimes!("an incident gets worse");
                continue;
            }
            let is_repeated = is_open(&committed.before, name) == reason.is_some();
            if is_repeated && committed.commands.len() == 1 {
                return Err(format!("the incident {name} is reported twice in a row"));
            }
            // The committed state shows only the problems of LRPs and nodes.
            if name.starts_with("cluster/") {
                continue;
            }
            let problem = self.problems.get_mut(&**name);
            let verdict = match (problem, reason) {
                (Some(problem), Some(_)) => problem.judge_start(),
                (Some(problem), None) => problem.judge_end(committed.term),
                (None, Some(_)) => Err("begins, although there is no such problem".to_owned()),
                (None, None) => Ok(()),
            };
            if !excused(self.stalls.may_affect(2 * DEBOUNCE)) {
                verdict.map_err(|found| format!("the incident {name} {found}"))?;
            }
        }
        self.update(&committed.after);
        Ok(())
    }

    /// Updates the evidence of each known problem from the state, and begins to track new problems.
    fn update(&mut self, state: &State) {
        let now = Instant::now();
        let mut found = problems(state);
        for (name, problem) in &mut self.problems {
            problem.change(found.remove(name).unwrap_or(Evidence::Absent));
        }
        for (name, evidence) in found {
            let problem = Problem { evidence, since: now, began_at: now, noticed_at: None, resolved: None };
            self.problems.insert(name, problem);
        }
    }
}

impl Problem {
    /// Sets the evidence. After an absence that is long enough to end an incident, the problem begins anew.
    fn change(&mut self, evidence: Evidence) {
        if evidence == self.evidence {
            return;
        }
        if self.evidence == Evidence::Absent && self.since.elapsed() > DEBOUNCE + POLL_MAX {
            self.began_at = Instant::now();
        }
        self.evidence = evidence;
        self.since = Instant::now();
    }

    /// Fails if an incident begins long after this problem has gone, or before it has lasted for [`DEBOUNCE`].
    fn judge_start(&self) -> Result<(), String> {
        let lasted = self.began_at.elapsed();
        if self.evidence == Evidence::Absent && self.since.elapsed() > DEBOUNCE {
            Err(format!("begins {:.1?} after its problem has gone", self.since.elapsed()))
        } else if lasted + Duration::from_secs(1) < DEBOUNCE {
            Err(format!("begins after its problem has lasted only {lasted:.1?}, and not {DEBOUNCE:?}"))
        } else {
            Ok(())
        }
    }

    /// Notes the end of an incident. Fails if the problem has not been gone for [`DEBOUNCE`], or for [`FLAPPING`] if
    /// its previous incident ended recently.
    fn judge_end(&mut self, term: u64) -> Result<(), String> {
        // A new leader does not know which incidents have just ended.
        let is_flapping = self
            .resolved
            .is_some_and(|(at, resolved_in_term)| resolved_in_term == term && at.elapsed() < FLAPPING);
        let patience = if is_flapping { FLAPPING } else { DEBOUNCE };
        self.resolved = Some((Instant::now(), term));
        match self.noticed_at.take().map(|at| at.elapsed()) {
            Some(gone_for) if gone_for + POLL_MAX < patience => Err(format!(
                "ends when its problem has been gone for {gone_for:.1?}, and not for {patience:?}"
            )),
            _ => Ok(()),
        }
    }

    /// The longest absence after which its incident must have ended.
    fn patience_max(&self) -> Duration {
        let may_flap = self.resolved.is_some_and(|(at, _)| self.began_at < at + FLAPPING + POLL_MAX);
        if may_flap { FLAPPING } else { DEBOUNCE }
    }
}

/// Lists a duty for each certain problem without an incident, and for each open incident whose problem has gone.
fn duties(problems: &BTreeMap<String, Problem>, state: &State) -> Vec<Duty> {
    let is_new_loss = |(name, problem): (&String, &Problem)| {
        name.starts_with("node/") && problem.evidence != Evidence::Absent && !is_open(state, name)
    };
    let awaits_cause = problems.iter().any(is_new_loss);
    let duty = |(name, problem): (&String, &Problem)| {
        let (within, condition) = match (problem.evidence, is_open(state, name)) {
            // It may follow from the loss of that node, whose own duty bounds the wait.
            (Evidence::Certain, false) if awaits_cause && name.starts_with("lrp/") => return None,
            (Evidence::Certain, false) => (DEBOUNCE, format!("the problem {name} has no incident")),
            (Evidence::Absent, true) => {
                (problem.patience_max(), format!("the incident {name} has no problem"))
            }
            _ => return None,
        };
        // A problem that changes between two polls starts its time anew.
        let is_steady = problem.since.elapsed() > Duration::from_secs(1);
        is_steady.then(|| Duty::new(within + POLL_MAX, condition))
    };
    problems.iter().filter_map(duty).collect()
}

fn is_open(state: &State, name: &str) -> bool {
    state.triggers.incidents().any(|(open, _)| **open == *name)
}

/// Returns the problems that the state shows, by name (`lrp/GUID` or `node/NAME`), each with how certain it is.
fn problems(state: &State) -> BTreeMap<String, Evidence> {
    let mut found = BTreeMap::new();
    for desired in state.lrps.all_desired() {
        found
            .extend(lrp_evidence(state, desired).map(|evidence| (format!("lrp/{}", desired.guid), evidence)));
    }
    for record in state.records() {
        let node = record.incarnation.node;
        let cell = state.lrps.cell_on(record.incarnation.node);
        let is_away = record.lost || cell.is_some_and(|cell| cell.silent);
        let is_restarting = cell.is_some_and(|cell| state.lrps.is_away(cell.incarnation));
        if is_away && !is_restarting && state.is_known(node) && !state.is_leaving(node) {
            found.insert(format!("node/{}", state.name(node)), Evidence::Certain);
        }
    }
    let is_held = |node| state.triggers.alerts_held_until(node, state.log_time()).is_some();
    if state.records().any(|record| is_held(record.incarnation.node)) {
        // While a drain suppresses alerts, no problem is certain. The scenarios check which ones it suppresses.
        for evidence in found.values_mut() {
            *evidence = Evidence::Possible;
        }
    }
    found
}

/// Returns how certainly an LRP without a running instance is a problem; `None` if an instance runs. It is certain if
/// an instance has failed or an earlier version was good, except for system LRPs.
fn lrp_evidence(state: &State, desired: &DesiredRecord) -> Option<Evidence> {
    let groups = state.lrps.desired_groups(desired);
    let records: Vec<_> =
        groups.filter_map(|(_, group)| group.resolved(None)).map(|(_, actual)| actual).collect();
    if records.iter().any(|actual| actual.is_running()) {
        return None;
    }
    let has_failed =
        records.iter().any(|it| it.phase == InstancePhase::Crashed || it.placement_error().is_some());
    let has_run = state.lrps.rollout(desired.guid.as_str()).is_some_and(|rollout| rollout.good.is_some());
    let has_ordinary_instances = !records.is_empty() && !desired.is_system();
    let is_certain = has_ordinary_instances && (has_failed || has_run);
    Some(if is_certain { Evidence::Certain } else { Evidence::Possible })
}
