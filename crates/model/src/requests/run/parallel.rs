//! Expansions with a limit on those that run at a time: their definition in the chain, and their progress.
//!
//! They are admitted in the order of their list. A place becomes free when an expansion *completes*. Once one
//! has failed for good, no further one is admitted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::requests::build::chain::{InvalidChain, JobPlace, JobSpec, SequenceSpec};

/// A loop with a concurrency limit in a job graph: its iterations (expansions), between one job before and one job
/// behind them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParallelSpec {
    /// The job before them all.
    pub begin: JobPlace,
    /// At least one.
    pub running_max: u32,
    /// In the order of their list.
    pub expansions: Vec<Expansion>,
}

/// One iteration of a loop in a job graph, as its first and its last job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expansion {
    /// It comes directly after the job before them all.
    pub first: JobPlace,
    /// The expansion is complete with this job.
    pub last: JobPlace,
}

/// The position of a [`ParallelSpec`] in its chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ParallelPlace(pub u32);

/// The progress of a [`ParallelSpec`]: one row, absent while no expansion is admitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParallelProgress {
    /// The number of expansions that may run or have run, counted from the first.
    pub admitted: u32,
    /// The complete ones among them.
    pub complete: u32,
    /// Whether one has failed for good.
    pub closed: bool,
}

/// All loops with a concurrency limit in a request's job graph, by the jobs around them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Parallels {
    specs: Vec<ParallelSpec>,
    by_begin: BTreeMap<JobPlace, ParallelPlace>,
    by_first: BTreeMap<JobPlace, (ParallelPlace, u32)>,
    by_last: BTreeMap<JobPlace, ParallelPlace>,
}

impl Parallels {
    /// Checks and indexes the loops of a chain. `parents` has the number of parents of each job.
    pub(crate) fn new(
        specs: Vec<ParallelSpec>,
        jobs: &[JobSpec],
        sequences: &[SequenceSpec],
        parents: &[u32],
    ) -> Result<Self, InvalidChain> {
        let mut parallels = Self::default();
        let mut lasts = BTreeSet::new();
        for (place, spec) in (0..).map(ParallelPlace).zip(&specs) {
            let Some(begin) = jobs.get(spec.begin.at()) else { return Err(InvalidChain::Sequences) };
            // A job may begin at most one loop, and be the first or the last job of at most one expansion.
            let mut is_valid = spec.running_max > 0 && !spec.expansions.is_empty();
            is_valid &= parallels.by_begin.insert(spec.begin, place).is_none();
            for (number, expansion) in (0..).zip(&spec.expansions) {
                is_valid &= comes_after(spec.begin, begin, *expansion, jobs, sequences)
                    && parents[expansion.first.at()] == 1
                    && parallels.by_first.insert(expansion.first, (place, number)).is_none()
                    && lasts.insert(expansion.last);
                parallels.by_last.insert(expansion.last, place);
            }
            if !is_valid {
                return Err(InvalidChain::Parallel { begin: begin.id });
            }
        }
        parallels.specs = specs;
        Ok(parallels)
    }

    pub(crate) fn specs(&self) -> &[ParallelSpec] {
        &self.specs
    }

    pub(crate) fn len(&self) -> u32 {
        u32::try_from(self.specs.len()).expect("expansions are fewer than jobs")
    }

    pub(crate) fn holds(&self, place: ParallelPlace) -> bool {
        (place.0 as usize) < self.specs.len()
    }

    pub(crate) fn spec(&self, place: ParallelPlace) -> &ParallelSpec {
        &self.specs[place.0 as usize]
    }

    /// The expansions that start once this job is complete.
    pub(crate) fn behind(&self, job: JobPlace) -> Option<ParallelPlace> {
        self.by_begin.get(&job).copied()
    }

    /// The expansions that start with this job, and its number among them.
    pub(crate) fn started_by(&self, job: JobPlace) -> Option<(ParallelPlace, u32)> {
        self.by_first.get(&job).copied()
    }

    /// The expansions that end with this job.
    pub(crate) fn ended_by(&self, job: JobPlace) -> Option<ParallelPlace> {
        self.by_last.get(&job).copied()
    }
}

/// Whether an expansion is a single job or a whole sequence, and directly follows the job `begin`, which is at
/// `begin_place`.
fn comes_after(
    begin_place: JobPlace,
    begin: &JobSpec,
    Expansion { first, last }: Expansion,
    jobs: &[JobSpec],
    sequences: &[SequenceSpec],
) -> bool {
    let (Some(first_job), Some(last_job)) = (jobs.get(first.at()), jobs.get(last.at())) else { return false };
    let sequence = &sequences[first_job.sequence.at()];
    let is_job = first == last && first_job.sequence == begin.sequence && first != begin_place;
    let is_sequence = sequence.begin == first
        && sequence.parent == Some(begin.sequence)
        && last_job.sequence == first_job.sequence;
    (is_job || is_sequence) && begin.successors.binary_search(&first).is_ok()
}

impl ParallelProgress {
    /// Returns how many expansions may have been admitted by now, counted from the first. At most `running_max` of
    /// them are incomplete, and no more are admitted after one has failed for good.
    pub(super) fn admissible(mut self, spec: &ParallelSpec) -> u32 {
        let mut running_max = spec.running_max;
        mutant!("parallel-off-by-one", running_max += 1);
        mutant!("failed-expansion-ignored", self.closed = false);
        let count = u32::try_from(spec.expansions.len()).expect("a chain is bounded");
        if self.closed {
            return self.admitted;
        }
        self.admitted.max(self.complete.saturating_add(running_max).min(count))
    }
}
