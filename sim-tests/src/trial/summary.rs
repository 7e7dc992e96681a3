//! Adds up the runs of a trial. The JSON of `sim try` is that of these types.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use super::{
    FaultKind, FindingKind,
    finding::{Advice, Finding},
    input::{TrialInput, Work},
    seed::{RunOutcome, RunResult},
};
use crate::oracle::Violation;

/// The result of a trial.
#[derive(Debug, Clone, Default, Serialize)]
pub struct TrialSummary {
    pub file: String,
    /// `None` for services.
    pub request_type: Option<String>,
    /// The duration of the request or the update without faults; `None` for services without an update.
    pub faultless_secs: Option<f64>,
    /// The runs with a fault.
    pub runs: u64,
    /// The runs in which the request completed, or all services ran their newest manifests in the end.
    pub completed: u64,
    /// The runs in which all steps of `finally` completed; `None` without `finally`.
    pub finally_completed: Option<u64>,
    /// By service.
    pub outages: BTreeMap<String, OutageSummary>,
    /// The weaknesses of the file, by kind and frequency.
    pub findings: Vec<FindingSummary>,
    /// The effects that the file has asked for, or that no key can change.
    pub notes: Vec<FindingSummary>,
    /// The bugs of Capstan or of the simulator.
    pub violations: Vec<ViolationSummary>,
    pub warnings: Vec<String>,
}

/// The times for which a service had no healthy instance.
#[derive(Debug, Clone, Default, Serialize)]
pub struct OutageSummary {
    /// The runs with an outage.
    pub runs: u64,
    /// Of these runs.
    pub mean_secs: f64,
    pub longest_secs: f64,
}

/// One finding over all runs.
#[derive(Debug, Clone, Serialize)]
pub struct FindingSummary {
    pub kind: FindingKind,
    /// The name of a step, a request type or a service.
    pub subject: String,
    pub message: String,
    /// The number of runs with it.
    pub runs: u64,
    /// The same by their faults.
    pub faults: BTreeMap<FaultKind, u64>,
    /// The first run with it, or the one with the longest outage.
    pub seed: u64,
    /// The fault of that run, and its effect.
    pub example: String,
    /// The key of the file that would help.
    pub key: Option<&'static str>,
    pub advice: &'static str,
    /// The outage of that run.
    #[serde(skip)]
    outage: Duration,
}

/// An invariant of Capstan that a run has violated.
#[derive(Debug, Clone, Serialize)]
pub struct ViolationSummary {
    pub seed: u64,
    pub invariant: String,
    pub found: String,
}

impl TrialSummary {
    /// Adds up the run without faults (`baseline`) and the `results` of the other runs, which are in the order of their
    /// seeds.
    pub(super) fn new(
        input: &TrialInput,
        baseline: &RunOutcome,
        results: impl IntoIterator<Item = RunResult>,
    ) -> Self {
        let request_type = match &input.work {
            Work::Request(pipeline) => Some(pipeline.request_type.to_string()),
            Work::Services(_) => None,
        };
        // Only a request or an update has a duration.
        let has_duration = match &input.work {
            Work::Request(_) => true,
            Work::Services(stack) => !stack.updates.is_empty(),
        };
        // The count starts at 0 if the request has `finally`, and stays `None` otherwise.
        let finally_completed = baseline.is_finally_complete.map(|_| 0);
        let mut summary = Self {
            file: input.name.clone(),
            request_type,
            faultless_secs: has_duration.then_some(baseline.duration.as_secs_f64()),
            finally_completed,
            warnings: input.warnings.clone(),
            ..Self::default()
        };
        if let Work::Request(pipeline) = &input.work {
            summary.warnings.extend(pipeline.warnings(&baseline.reached_steps));
        }

        summary.add_findings(baseline);
        for result in results {
            summary.add_run(result);
        }
        for list in [&mut summary.findings, &mut summary.notes] {
            list.sort_by_key(|finding| (finding.kind, std::cmp::Reverse(finding.runs)));
        }
        summary
    }

    /// Adds one run to the counts, the outages and the findings. A refusal counts as a violation, because the run
    /// without faults has accepted the same work.
    fn add_run(&mut self, result: RunResult) {
        self.runs += 1;
        let outcome = match result {
            RunResult::Ended(outcome) => outcome,
            RunResult::Violated(violation) => return self.violations.push(violation),
            RunResult::Refused { seed, reason } => {
                let invariant = "a cluster without faults accepts what another has accepted".to_owned();
                return self.violations.push(ViolationSummary { seed, invariant, found: reason });
            }
        };

        self.completed += u64::from(outcome.is_complete);
        if let Some(count) = &mut self.finally_completed {
            *count += u64::from(outcome.is_finally_complete == Some(true));
        }
        for (service, outage) in &outcome.outages {
            self.outages.entry(service.clone()).or_default().add(*outage);
        }
        self.add_findings(&outcome);
    }

    /// Merges the findings of one run into `findings` or `notes`, by their message and advice.
    fn add_findings(&mut self, outcome: &RunOutcome) {
        // A run counts once, also if several items of a step have the same finding.
        let distinct: BTreeMap<(&str, Advice), &Finding> = outcome
            .findings
            .iter()
            .map(|finding| ((finding.message.as_str(), finding.advice), finding))
            .collect();
        for finding in distinct.into_values() {
            let list = if finding.advice.is_note { &mut self.notes } else { &mut self.findings };
            let new = FindingSummary::new(finding, outcome);
            match list.iter_mut().find(|known| known.message == new.message && known.advice == new.advice) {
                Some(known) => known.merge(new),
                None => list.push(new),
            }
        }
    }
}

impl OutageSummary {
    /// Adds the outage of one run to the running mean and the maximum. A run without an outage is not counted.
    fn add(&mut self, outage: Duration) {
        if outage.is_zero() {
            return;
        }
        self.runs += 1;
        self.mean_secs += (outage.as_secs_f64() - self.mean_secs) / self.runs as f64;
        self.longest_secs = self.longest_secs.max(outage.as_secs_f64());
    }
}

impl FindingSummary {
    fn new(finding: &Finding, outcome: &RunOutcome) -> Self {
        let mut example = outcome.fault.map_or_else(|| "no fault".to_owned(), |fault| fault.to_string());
        if !finding.detail.is_empty() {
            example = format!("{example}; {}", finding.detail);
        }
        Self {
            kind: finding.kind,
            subject: finding.subject.clone(),
            message: finding.message.clone(),
            runs: 1,
            faults: outcome.fault.iter().map(|fault| (fault.kind, 1)).collect(),
            seed: outcome.seed,
            example,
            key: finding.advice.key,
            advice: finding.advice.text,
            outage: outcome.outages.get(&finding.subject).copied().unwrap_or_default(),
        }
    }

    /// Adds the counts of the same finding from other runs. The run with the longest outage becomes the example.
    fn merge(&mut self, other: Self) {
        self.runs += other.runs;
        for (fault, runs) in other.faults {
            *self.faults.entry(fault).or_default() += runs;
        }
        if other.outage > self.outage {
            self.seed = other.seed;
            self.example = other.example;
            self.outage = other.outage;
        }
    }
}

impl ViolationSummary {
    pub(super) fn new(seed: u64, violation: &Violation) -> Self {
        Self { seed, invariant: violation.invariant.clone(), found: violation.found.clone() }
    }
}
