//! The nesting of a chain's sequences, and the jobs in each.

use super::chain::{JobPlace, JobSpec, SequencePlace, SequenceSpec};

/// The tree of a chain's sequences, numbered so that a sequence and all it encloses are a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SequenceTree {
    /// By sequence: its number, and the first number after those it encloses.
    numbers: Vec<(usize, usize)>,
    /// All jobs, in the order of their sequences' numbers.
    members: Vec<JobPlace>,
    /// By number: where the sequence's own jobs start in `members`; one more at the end.
    starts: Vec<usize>,
}

impl SequenceTree {
    /// Numbers the sequences. Each comes after the one that encloses it, and the first encloses all.
    pub(crate) fn new(jobs: &[JobSpec], sequences: &[SequenceSpec]) -> Self {
        // By sequence: the size of its subtree, including itself.
        let mut sizes = vec![1; sequences.len()];
        for (at, sequence) in sequences.iter().enumerate().rev() {
            if let Some(parent) = sequence.parent {
                sizes[parent.at()] += sizes[at];
            }
        }

        // Numbers the sequences in pre-order. `next_inside` has, by sequence, the number for its next direct child.
        let mut next_inside = vec![0; sequences.len()];
        let mut numbers = Vec::with_capacity(sequences.len());
        for (at, sequence) in sequences.iter().enumerate() {
            let number = sequence.parent.map_or(0, |parent| next_inside[parent.at()]);
            if let Some(parent) = sequence.parent {
                next_inside[parent.at()] += sizes[at];
            }
            next_inside[at] = number + 1;
            numbers.push((number, number + sizes[at]));
        }

        // Sorts the jobs by the numbers of their sequences, so that the jobs of each subtree are contiguous.
        let number_of = |place: JobPlace| numbers[jobs[place.at()].sequence.at()].0;
        let mut members: Vec<JobPlace> =
            (0..u32::try_from(jobs.len()).expect("a chain is bounded")).map(JobPlace).collect();
        members.sort_by_key(|place| (number_of(*place), *place));
        let starts = (0..=sequences.len())
            .map(|number| members.partition_point(|place| number_of(*place) < number))
            .collect();
        Self { numbers, members, starts }
    }

    /// The jobs of a sequence and of those it encloses.
    pub(crate) fn members(&self, sequence: SequencePlace) -> &[JobPlace] {
        let (from, to) = self.numbers[sequence.at()];
        &self.members[self.starts[from]..self.starts[to]]
    }

    /// Whether `outer` is `inner`, or encloses it. Sequences are numbered so that each forms a range with all that it
    /// encloses.
    pub(crate) fn encloses(&self, outer: SequencePlace, inner: SequencePlace) -> bool {
        let (from, to) = self.numbers[outer.at()];
        let (inner_number, _) = self.numbers[inner.at()];
        (from..to).contains(&inner_number)
    }
}
