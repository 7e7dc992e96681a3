//! Trials: a user's spec, manifest or compose file on a simulated cluster, with one fault in each run.
//! `docs/guides/trying-failures.md` explains their use.
//!
//! No program of the user runs: each is a [stand-in](StandIns). The first run has no faults. It proves that the file
//! works, and measures the time in which the faults of the other runs strike.
//!
//! * `input` reads the files. `layout` is the cluster that they need, and `setup` creates it through the API.
//! * `seed` is one run. It injects a `fault` while `request` or `service` observes the work.
//! * `finding` is a weakness that a run has shown. `summary` adds up all runs, and `text` prints the result.

mod api;
mod fault;
mod finding;
mod input;
mod layout;
mod request;
mod seed;
mod service;
mod setup;
mod stand_ins;
mod summary;
mod text;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
};

pub use self::{
    fault::FaultKind,
    finding::FindingKind,
    input::TrialFiles,
    seed::TrialRun,
    stand_ins::StandIns,
    summary::{FindingSummary, OutageSummary, TrialSummary, ViolationSummary},
};
use self::{
    input::{TrialInput, Work},
    seed::{RunOutcome, RunResult},
};
use crate::timeline::Timeline;

/// The seed of the run without faults.
pub const FAULTLESS_SEED: u64 = 0;

/// Why a trial has no statistics.
#[derive(Debug)]
pub enum TrialError {
    /// A file or an arg is wrong, or the work fails without any fault.
    Input { message: String, next: String },
    /// Capstan has violated one of its own invariants in the run without faults.
    Violation(ViolationSummary),
}

/// Files that have passed their checks and their run without faults.
pub struct Trial {
    input: Arc<TrialInput>,
    faults: Vec<FaultKind>,
    baseline: Arc<RunOutcome>,
}

impl Trial {
    /// Reads the files, and runs them without faults. Later runs choose among `faults`.
    pub fn new(files: &TrialFiles, faults: &[FaultKind]) -> Result<Self, TrialError> {
        let input = Arc::new(TrialInput::read(files)?);
        let (result, _) = TrialRun::faultless(&input).execute(false);
        let baseline = Arc::new(working_outcome(&input, result)?);
        Ok(Self { input, faults: faults.to_vec(), baseline })
    }

    /// The timeline of the run without faults, also if that fails.
    pub fn faultless_timeline(files: &TrialFiles) -> Result<Timeline, TrialError> {
        let input = Arc::new(TrialInput::read(files)?);
        let (_, timeline) = TrialRun::faultless(&input).execute(true);
        Ok(timeline)
    }

    /// Runs the seeds from 1 to `count` on `jobs` threads, and calls `on_run` after each.
    pub fn run(&self, count: u64, jobs: usize, mut on_run: impl FnMut()) -> TrialSummary {
        let next_seed = &AtomicU64::new(FAULTLESS_SEED + 1);
        let (sender, finished) = mpsc::channel();
        let mut results = Vec::new();
        thread::scope(|scope| {
            // `vec!` consumes the original sender, so the channel closes when the last thread ends.
            for sender in vec![sender; jobs.max(1)] {
                scope.spawn(move || {
                    let seeds = std::iter::repeat_with(|| next_seed.fetch_add(1, Ordering::Relaxed));
                    for seed in seeds.take_while(|seed| *seed <= count) {
                        let keeps_timeline = false;
                        let (result, _) = self.with_fault(seed).execute(keeps_timeline);
                        sender.send((seed, result)).expect("the receiver outlives the threads");
                    }
                });
            }
            for result in finished {
                results.push(result);
                on_run();
            }
        });

        results.sort_by_key(|(seed, _)| *seed);
        TrialSummary::new(&self.input, &self.baseline, results.into_iter().map(|(_, result)| result))
    }

    /// Runs one seed with a fault, and returns its timeline too.
    pub fn replay(&self, seed: u64) -> (TrialSummary, Timeline) {
        let (result, timeline) = self.with_fault(seed).execute(true);
        (TrialSummary::new(&self.input, &self.baseline, [result]), timeline)
    }

    fn with_fault(&self, seed: u64) -> TrialRun {
        TrialRun::with_fault(&self.input, seed, &self.faults, &self.baseline)
    }
}

/// Returns the outcome of the run without faults, or an error if the work has failed there. Statistics about work that
/// fails by itself would blame the faults.
fn working_outcome(input: &TrialInput, result: RunResult) -> Result<RunOutcome, TrialError> {
    let outcome = match result {
        RunResult::Ended(outcome) => outcome,
        RunResult::Violated(violation) => return Err(TrialError::Violation(violation)),
        RunResult::Refused { reason, .. } => {
            let message = format!("the simulated cluster rejects {}: {reason}", input.name);
            return Err(TrialError::input(message, "correct the file or its args"));
        }
    };
    let Some(error) = &outcome.error else { return Ok(outcome) };

    let missing_outputs = match &input.work {
        Work::Request(pipeline) => pipeline.missing_outputs_example(),
        Work::Services(_) => None,
    };
    let remedy = match missing_outputs {
        Some(example) => {
            format!("to give the missing outputs, write this into a file for --stand-ins: {example}")
        }
        None => "a file for --stand-ins sets durations and machines".to_owned(),
    };
    let next = format!("add --seed {FAULTLESS_SEED} to see the timeline; {remedy}");
    Err(TrialError::input(format!("{} fails without any fault: {error}", input.name), next))
}

impl TrialError {
    fn input(message: impl Into<String>, next: impl Into<String>) -> Self {
        Self::Input { message: message.into(), next: next.into() }
    }
}

impl fmt::Display for TrialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Input { message, next } => write!(f, "{message}\nnext: {next}"),
            Self::Violation(violation) => violation.fmt(f),
        }
    }
}

impl std::error::Error for TrialError {}
