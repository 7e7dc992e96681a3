//! J7: processes and recorded tries agree. A try counts as lost only if the incarnation that ran it is over.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{
    claims::{Claims, Try},
    verdicts::judged,
};
use capstan_model::{
    ids::Incarnation,
    machine::{command::Command, state::State},
    requests::{
        command::{TryEnd, TryReport},
        event::WorkflowEvent,
        steps,
    },
    time::Timestamp,
};
use capstan_node::work::executor::TryKey;

use super::Invariant;
use crate::{oracle::Observation, repeatable};

/// In the end every process has a record, and every record has a process or a reason for its absence.
#[derive(Default)]
pub(crate) struct TriesAreAccounted {
    claims: Claims,
    processes: BTreeMap<Try, TryKey>,
    /// The tries with a process, according to their reports.
    reported: BTreeMap<Try, String>,
    /// The tries that child requests run.
    delegated: BTreeSet<Try>,
}

impl Invariant for TriesAreAccounted {
    fn name(&self) -> &'static str {
        "every process is recorded, every recorded end had one, and a try is lost only with its life"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::ProcessStarted { process } => {
                let key = process.key;
                judged();
                self.processes.insert((key.request, key.job, key.try_no), key);
                Ok(())
            }
            Observation::Committed(committed) => {
                let mut first_failure = Ok(());
                for event in committed.workflow_events() {
                    // Another invariant judges the claims.
                    drop(self.claims.record(committed.index, event));
                    if let WorkflowEvent::RequestCreated { policy, .. } = event
                        && let Some(parent) = policy.parent
                    {
                        self.delegated.insert((parent.request, parent.job_id, parent.try_no));
                    }
                    let WorkflowEvent::TryEnded(ended) = event else { continue };
                    let spec = self.claims.spec(ended.request, ended.job);
                    let name = (ended.request, spec.id, ended.try_no);
                    let kind = &*spec.job_type;
                    if matches!(kind, "noop" | "approval") || self.delegated.remove(&name) {
                        continue; // They have no process.
                    }
                    let accepted_report =
                        committed.commands.iter().find_map(|(command, reply)| match command {
                            Command::FinishTry(finish) if reply.is_ok() => {
                                let id = &finish.id;
                                let report = &finish.report;
                                ((id.request, id.job, id.try_no) == name).then_some(report)
                            }
                            _ => None,
                        });
                    match accepted_report {
                        // No host has taken it, so it never ran.
                        None if self.claims.of(&name).is_none_or(|claim| claim.is_offered)
                            && !self.processes.contains_key(&name) => {}
                        None => {
                            first_failure =
                                first_failure.and(self.check_lost(&name, committed.index, &committed.after));
                        }
                        Some(report)
                            if matches!(kind, "shell-command" | repeatable::NAME) && has_run(report) =>
                        {
                            self.reported.insert(name, format!("{report:?}"));
                        }
                        // A step may also fail while it waits for a key.
                        Some(report)
                            if kind == steps::RUN && report.end == TryEnd::Complete && !report.skipped =>
                        {
                            self.reported.insert(name, format!("{report:?}"));
                        }
                        Some(_) => {}
                    }
                }
                first_failure
            }
            Observation::Settled { .. } => self.check_final_records(),
            _ => Ok(()),
        }
    }
}

impl TriesAreAccounted {
    /// Checks a try that has ended without a report. Fails unless the incarnation that claimed it is over.
    fn check_lost(&self, name: &Try, index: u64, after: &State) -> Result<(), String> {
        let owner = self.claims.of(name).map(|claim| claim.owner);
        if owner.is_some_and(|owner| is_over(after, owner)) {
            return Ok(());
        }
        Err(format!("{name:?} is recorded as lost at {index}, and {owner:?} is not"))
    }

    /// Fails if a process ran whose try has no recorded end, or if a try was reported as run and had no process.
    fn check_final_records(&self) -> Result<(), String> {
        let unrecorded =
            self.processes.iter().find(|(name, _)| self.claims.of(name).is_none_or(|it| it.ended.is_none()));
        if let Some((_, key)) = unrecorded {
            return Err(format!("{key} ran, and no end of it is recorded"));
        }
        match self.reported.iter().find(|(name, _)| !self.processes.contains_key(name)) {
            Some((name, report)) => Err(format!("{name:?} did not run, and is recorded as {report}")),
            None => Ok(()),
        }
    }
}

/// Whether the report needs a process. A try that is stopped before its start has none.
fn has_run(report: &TryReport) -> bool {
    report.started_at != Timestamp::ZERO && report.end != TryEnd::Stopped
}

fn is_over(state: &State, incarnation: Incarnation) -> bool {
    state.record(incarnation.node).is_none_or(|record| record.lost || record.incarnation != incarnation)
}
