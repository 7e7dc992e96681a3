//! The checks of a chain's jobs, order and sequences.

use super::chain::{InvalidChain, JobPlace, JobSpec, SequencePlace, SequenceSpec};

/// Checks that the sequence of each job exists, that each sequence contains its first job, and that each comes
/// after its parent. Only the first sequence has no parent.
pub(super) fn check_sequences(jobs: &[JobSpec], sequences: &[SequenceSpec]) -> Result<(), InvalidChain> {
    let known = |place: SequencePlace| place.at() < sequences.len();
    let contains_its_first_job = |(at, sequence): (usize, &SequenceSpec)| {
        jobs.get(sequence.begin.at()).is_some_and(|begin| begin.sequence.at() == at)
    };
    let follows_its_parent = |(at, sequence): (usize, &SequenceSpec)| match sequence.parent {
        None => at == 0,
        Some(parent) => parent.at() < at,
    };
    let valid = jobs.iter().all(|job| known(job.sequence))
        && sequences.iter().enumerate().all(contains_its_first_job)
        && sequences.iter().enumerate().all(follows_its_parent);
    if valid { Ok(()) } else { Err(InvalidChain::Sequences) }
}

/// Checks that a sequence is entered only through its first job, and left only through its last job, into the
/// enclosing sequence. This ensures that later jobs wait for the whole sequence, and that resetting it affects no job
/// outside.
pub(super) fn check_ways_in_and_out(
    jobs: &[JobSpec],
    sequences: &[SequenceSpec],
) -> Result<(), InvalidChain> {
    let parent = |sequence: SequencePlace| sequences[sequence.at()].parent;
    // The sequence that the predecessors of a job must be in: the enclosing one for a first job, or else its own.
    let entered_from = |place: JobPlace| {
        let sequence = jobs[place.at()].sequence;
        if sequences[sequence.at()].begin == place { parent(sequence) } else { Some(sequence) }
    };
    let mut exit_counts = vec![0_u32; sequences.len()];
    for job in jobs {
        let leaves_sequence =
            job.successors.first().is_none_or(|next| entered_from(*next) != Some(job.sequence));
        let goes_to = if leaves_sequence { parent(job.sequence) } else { Some(job.sequence) };
        exit_counts[job.sequence.at()] += u32::from(leaves_sequence);
        let has_successor_elsewhere = job.successors.iter().any(|next| entered_from(*next) != goes_to);
        let is_dead_end = job.successors.is_empty() && goes_to.is_some();
        if has_successor_elsewhere || is_dead_end {
            return Err(InvalidChain::Sequences);
        }
    }
    if exit_counts.iter().all(|count| *count == 1) { Ok(()) } else { Err(InvalidChain::Sequences) }
}

/// Counts, for each job, the jobs on which it directly depends. Fails if the successors of a job are not strictly
/// ascending, or are not in the chain.
pub(super) fn count_parents(jobs: &[JobSpec]) -> Result<Vec<u32>, InvalidChain> {
    let mut parents = vec![0_u32; jobs.len()];
    for job in jobs {
        let impossible = || InvalidChain::Successor { job: job.id };
        if !job.successors.is_sorted_by(|a, b| a < b) {
            return Err(impossible());
        }
        for successor in &job.successors {
            *parents.get_mut(successor.at()).ok_or_else(impossible)? += 1;
        }
    }
    Ok(parents)
}

/// Checks that a chain has exactly one source and one sink. Returns the source.
pub(super) fn check_ends(jobs: &[JobSpec], parents: &[u32]) -> Result<JobPlace, InvalidChain> {
    let sources: Vec<usize> = (0..jobs.len()).filter(|at| parents[*at] == 0).collect();
    let sinks = jobs.iter().filter(|job| job.successors.is_empty()).count();
    match sources[..] {
        [source] if sinks == 1 => Ok(JobPlace(u32::try_from(source).expect("a chain is bounded"))),
        _ => Err(InvalidChain::Ends { sources: sources.len(), sinks }),
    }
}

pub(super) fn check_acyclic(jobs: &[JobSpec], parents: &[u32], source: JobPlace) -> Result<(), InvalidChain> {
    if topological_order(jobs, parents, source).len() == jobs.len() {
        Ok(())
    } else {
        Err(InvalidChain::Cycle)
    }
}

/// The jobs, each after its parents (Kahn's algorithm, breadth first). Leaves out a cycle and all jobs behind it.
pub(super) fn topological_order(jobs: &[JobSpec], parents: &[u32], source: JobPlace) -> Vec<JobPlace> {
    let mut parents_left = parents.to_vec();
    let mut order = vec![source];
    for at in 0..jobs.len() {
        let Some(&place) = order.get(at) else { break };
        for next in &jobs[place.at()].successors {
            parents_left[next.at()] -= 1;
            if parents_left[next.at()] == 0 {
                order.push(*next);
            }
        }
    }
    order
}
