//! Finds the jobs of one chain in another: by their sequences, and by their nodes' names, types and args.
//!
//! Job ids do not help, since each request generates its own. Expansions of one node that are sequences differ by
//! their number in the list. Expansions that are jobs need no number: they differ by their args.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use derive_more::Display;

use crate::requests::{
    build::chain::{JobPlace, SequencePlace, ValidChain},
    json::JsonMap,
};

/// Identifies a sequence in both chains: those at the same place have the same number.
type SequenceNumber = usize;
/// The enclosing sequence, the name of its first job, and its number among sequences with that name.
type SequenceKey<'a> = (Option<SequenceNumber>, &'a Arc<str>, usize);
/// The sequence and the name of a job.
type JobKey<'a> = (SequenceNumber, &'a Arc<str>);

/// The difference that a complete job would have in the new chain.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum Mismatch {
    /// It would be missing.
    #[display("would be missing")]
    Gone,
    /// It would have another type.
    #[display("would be of another type")]
    Type,
    /// These args would differ.
    #[display("would have another value of {}", _0.join(", "))]
    Args(Vec<Arc<str>>),
    /// The new chain would have fewer jobs like it.
    #[display("there would be fewer like it")]
    Fewer,
    /// Its `where` or its machine of `everywhere` would differ.
    #[display("would run on other machines")]
    Machine,
}

/// Matches the job graph (chain) of a finished request with that of its retry.
pub(super) struct ChainMatch<'a> {
    old: &'a ValidChain,
    new: &'a ValidChain,
    old_sequences: Vec<SequenceNumber>,
    new_sequences: Vec<SequenceNumber>,
}

impl<'a> ChainMatch<'a> {
    pub(super) fn new(old: &'a ValidChain, new: &'a ValidChain) -> Self {
        let mut numbers = BTreeMap::<SequenceKey<'a>, SequenceNumber>::new();
        let old_sequences = number_sequences(old, &mut numbers);
        let new_sequences = number_sequences(new, &mut numbers);
        Self { old, new, old_sequences, new_sequences }
    }

    /// Maps each `wanted` job of the old chain to a job of the new one with the same sequence, name, type and args.
    /// The error has the first missing job in the order of the chain, and the reason.
    pub(super) fn find(
        &self,
        wanted: &BTreeSet<JobPlace>,
    ) -> Result<BTreeMap<JobPlace, JobPlace>, (JobPlace, Mismatch)> {
        let mut candidates = BTreeMap::<JobKey<'_>, Vec<JobPlace>>::new();
        for place in self.new.in_order() {
            let spec = self.new.job(place);
            let sequence = self.new_sequences[spec.sequence.at()];
            candidates.entry((sequence, &spec.name)).or_default().push(place);
        }
        // Expansions begin in the order of their list, so the first ones are those that can be kept.
        for candidates_with_name in candidates.values_mut() {
            candidates_with_name
                .sort_by_key(|place| self.new.parallels().started_by(*place).map(|(_, number)| number));
        }

        let mut new_places = BTreeMap::new();
        for place in self.old.in_order().into_iter().filter(|place| wanted.contains(place)) {
            let spec = self.old.job(place);
            let key = (self.old_sequences[spec.sequence.at()], &spec.name);
            let candidates_with_name = candidates.get_mut(&key).ok_or((place, Mismatch::Gone))?;
            let is_same = |candidate: &JobPlace| {
                let candidate = self.new.job(*candidate);
                candidate.job_type == spec.job_type && candidate.args == spec.args
            };
            match candidates_with_name.iter().position(is_same) {
                // The order is kept: the first of two equal jobs stays the first.
                Some(at) => new_places.insert(place, candidates_with_name.remove(at)),
                None => return Err((place, self.mismatch(place, candidates_with_name))),
            };
        }
        Ok(new_places)
    }

    /// Explains why the old job at `place` equals none of the remaining new jobs with its name.
    fn mismatch(&self, place: JobPlace, candidates_with_name: &[JobPlace]) -> Mismatch {
        let spec = self.old.job(place);
        let Some(first) = candidates_with_name.first().map(|first| self.new.job(*first)) else {
            return Mismatch::Fewer;
        };
        if first.job_type != spec.job_type {
            Mismatch::Type
        } else {
            Mismatch::Args(differing(&spec.args, &first.args))
        }
    }

    /// Whether the jobs that `matched` does not map are the same in both chains too, so that no job would run
    /// differently. `matched` is the result of [`Self::find`].
    pub(super) fn are_other_jobs_equal(&self, matched: &BTreeMap<JobPlace, JobPlace>) -> bool {
        let matched_new_places: BTreeSet<JobPlace> = matched.values().copied().collect();
        let unmatched_jobs =
            |chain: &'a ValidChain, sequences: &[SequenceNumber], is_matched: &dyn Fn(&JobPlace) -> bool| {
                let mut jobs: Vec<_> = chain
                    .places()
                    .filter(|place| !is_matched(place))
                    .map(|place| chain.job(place))
                    .map(|spec| (sequences[spec.sequence.at()], &spec.name, &spec.job_type, &spec.args))
                    .collect();
                jobs.sort();
                jobs
            };
        unmatched_jobs(self.old, &self.old_sequences, &|place| matched.contains_key(place))
            == unmatched_jobs(self.new, &self.new_sequences, &|place| matched_new_places.contains(place))
    }
}

/// Gives each sequence of a chain its number. Sequences at the same place in other chains get the same one.
fn number_sequences<'a>(
    chain: &'a ValidChain,
    numbers: &mut BTreeMap<SequenceKey<'a>, SequenceNumber>,
) -> Vec<SequenceNumber> {
    let mut occurrences = BTreeMap::<(Option<SequenceNumber>, &Arc<str>), usize>::new();
    let mut chain_numbers: Vec<SequenceNumber> = Vec::new();
    for place in chain.sequences() {
        let sequence = chain.sequence(place);
        // A sequence comes after the one that encloses it.
        let parent = sequence.parent.map(|parent| chain_numbers[parent.at()]);
        let first_job_name = &chain.job(sequence.begin).name;
        let count = occurrences.entry((parent, first_job_name)).or_insert(0);
        let unused_number = numbers.len();
        let number = *numbers.entry((parent, first_job_name, *count)).or_insert(unused_number);
        chain_numbers.push(number);
        *count += 1;
    }
    chain_numbers
}

/// The path of a job: the names of the nodes around it, and its own, as in `deploy/rollout[2]/restart`.
pub(super) fn path(chain: &ValidChain, job: JobPlace) -> String {
    let name_of = |sequence: SequencePlace| {
        let spec = chain.sequence(sequence);
        let begin = &chain.job(spec.begin).name;
        let is_namesake = |other: &SequencePlace| {
            let other = chain.sequence(*other);
            other.parent == spec.parent && chain.job(other.begin).name == *begin
        };
        let name = begin.strip_suffix("_begin").unwrap_or(begin);
        let kinds = ["request_", "sequence_", "conditional_"];
        let name = kinds.iter().find_map(|kind| name.strip_prefix(kind)).unwrap_or(name);
        if chain.sequences().filter(is_namesake).count() == 1 {
            return name.to_owned();
        }
        let position = chain.sequences().take_while(|at| *at < sequence).filter(is_namesake).count();
        format!("{name}[{position}]")
    };
    let mut parts: Vec<String> = chain.enclosing(job).map(name_of).collect();
    parts.reverse();
    parts.push(chain.job(job).name.to_string());
    parts.join("/")
}

/// The names of the args that differ.
fn differing(before: &JsonMap, after: &JsonMap) -> Vec<Arc<str>> {
    let names: BTreeSet<&Arc<str>> = before.keys().chain(after.keys()).collect();
    names.into_iter().filter(|name| before.get(*name) != after.get(*name)).cloned().collect()
}

#[cfg(test)]
mod tests;
