//! The immutable part of a request: its jobs, their order, and their sequences.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::{
    chain_checks::{
        check_acyclic, check_ends, check_sequences, check_ways_in_and_out, count_parents, topological_order,
    },
    nesting::SequenceTree,
};
use crate::{
    ids::JobId,
    requests::{
        job,
        json::JsonMap,
        run::parallel::{self, ParallelPlace, ParallelSpec},
        spec::Wait,
    },
};

/// The most jobs of one request.
pub const JOBS_MAX: usize = 10_000;

/// The job graph (chain) of a request, with the properties that all other code relies on: unique ids in order, one
/// source, one sink, no cycle, nested sequences with one first and one last job each, and loop iterations (expansions)
/// that run side by side. Decoding checks it again.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "ChainParts")]
pub struct ValidChain {
    jobs: Vec<JobSpec>,
    sequences: Vec<SequenceSpec>,
    /// By place: the number of jobs on which a job directly depends.
    parents: Vec<u32>,
    source: JobPlace,
    nesting: SequenceTree,
    parallels: parallel::Parallels,
    /// Sorted; without `noop`, which every node can run.
    job_types: JobTypes,
}

/// The job types of a chain, sorted. Shared, since waiting requests are also found by them.
pub(crate) type JobTypes = Arc<[Arc<str>]>;

/// The parts of a request's job graph (chain), checked or not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainParts {
    /// In the order of their ids.
    pub jobs: Vec<JobSpec>,
    /// Each after the one that encloses it.
    pub sequences: Vec<SequenceSpec>,
    /// Only expansions with a limit on those that run at a time.
    pub parallels: Vec<ParallelSpec>,
}

/// The index of a job in the job graph (chain) of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobPlace(pub u32);

/// The index of a sequence (jobs that are retried together) in the job graph of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SequencePlace(pub u32);

/// One job, as it was created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// Unique in the request.
    pub id: JobId,
    /// The node's name; not unique.
    pub name: Arc<str>,
    pub job_type: Arc<str>,
    /// The args it was created with.
    pub args: JsonMap,
    /// The result of its type's `create`, for its runs; opaque. A `noop` of the builder may have a label for
    /// an outline.
    pub bytes: Bytes,
    /// Retries within one try of its sequence.
    pub retry: u32,
    /// The wait between two tries.
    pub retry_wait: Option<Wait>,
    /// Whether it is safe to run it again after a try with an unknown end.
    pub idempotent: bool,
    /// The innermost sequence around it.
    pub sequence: SequencePlace,
    /// The jobs that directly depend on it, in order.
    pub successors: Vec<JobPlace>,
}

impl JobSpec {
    /// A job without args, retries or successors.
    pub(crate) fn new(id: JobId, name: Arc<str>, job_type: Arc<str>, sequence: SequencePlace) -> Self {
        let (args, bytes, retry, retry_wait, idempotent, successors) = Default::default();
        Self { id, name, job_type, args, bytes, retry, retry_wait, idempotent, sequence, successors }
    }
}

/// A sequence in the job graph of a request: a group of jobs that are retried together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceSpec {
    /// Its first job, whose id is the sequence's id.
    pub begin: JobPlace,
    /// The sequence that encloses it; `None` for the request's own.
    pub parent: Option<SequencePlace>,
    /// Retries within one try of the enclosing sequence.
    pub retry: u32,
    /// The wait between two tries.
    pub retry_wait: Option<Wait>,
}

/// Why the job graph (chain) of a request is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidChain {
    /// More than [`JOBS_MAX`], or none.
    #[error("the chain has {jobs} jobs; it must have 1 to {JOBS_MAX}")]
    JobCount { jobs: usize },
    /// Ids are not strictly ascending.
    #[error("job {job} is out of order or occurs twice")]
    Order { job: JobId },
    /// A successor is not in the chain, or listed twice.
    #[error("job {job} has an impossible successor")]
    Successor { job: JobId },
    /// Not exactly one job without parents, or not exactly one without successors.
    #[error("a chain has one source and one sink, this one has {sources} and {sinks}")]
    Ends {
        /// Jobs without parents.
        sources: usize,
        /// Jobs without successors.
        sinks: usize,
    },
    /// A job depends on itself through others.
    #[error("the chain has a cycle")]
    Cycle,
    /// A job's sequence does not exist; or a sequence is not enclosed by an earlier one, begins with a job of
    /// another, or has several first or last jobs.
    #[error("the chain's sequences do not enclose each other")]
    Sequences,
    /// Expansions do not run side by side.
    #[error("the expansions after job {begin} do not run side by side")]
    Parallel {
        /// The job before them.
        begin: JobId,
    },
}

impl JobPlace {
    pub(crate) fn at(self) -> usize {
        self.0 as usize
    }
}

impl SequencePlace {
    pub(crate) fn at(self) -> usize {
        self.0 as usize
    }
}

impl ValidChain {
    /// In the order of their ids.
    pub fn jobs(&self) -> &[JobSpec] {
        &self.jobs
    }

    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Always false: a chain has a source.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// In order.
    pub fn places(&self) -> impl DoubleEndedIterator<Item = JobPlace> + use<> {
        (0..u32::try_from(self.jobs.len()).expect("a chain is bounded")).map(JobPlace)
    }

    pub fn place(&self, job: JobId) -> Option<JobPlace> {
        let at = self.jobs.binary_search_by_key(&job, |spec| spec.id).ok()?;
        Some(JobPlace(u32::try_from(at).expect("a chain is bounded")))
    }

    pub fn job(&self, place: JobPlace) -> &JobSpec {
        &self.jobs[place.at()]
    }

    /// The id of a job's sequence: that of the sequence's first job.
    pub fn sequence_id(&self, job: &JobSpec) -> JobId {
        self.job(self.sequence(job.sequence).begin).id
    }

    pub fn sequence(&self, place: SequencePlace) -> &SequenceSpec {
        &self.sequences[place.at()]
    }

    /// In order.
    pub fn sequences(&self) -> impl Iterator<Item = SequencePlace> + use<> {
        (0..u32::try_from(self.sequences.len()).expect("sequences are fewer than jobs")).map(SequencePlace)
    }

    /// The sequences around a job, the innermost first.
    pub fn enclosing(&self, job: JobPlace) -> impl Iterator<Item = SequencePlace> + '_ {
        let innermost = self.job(job).sequence;
        std::iter::successors(Some(innermost), |sequence| self.sequence(*sequence).parent)
    }

    /// The jobs of a sequence and of those it encloses.
    pub fn members(&self, sequence: SequencePlace) -> &[JobPlace] {
        self.nesting.members(sequence)
    }

    /// Whether a sequence is another, or encloses it.
    pub fn encloses(&self, outer: SequencePlace, inner: SequencePlace) -> bool {
        self.nesting.encloses(outer, inner)
    }

    /// Only expansions with a limit on those that run at a time.
    pub(crate) fn parallels(&self) -> &parallel::Parallels {
        &self.parallels
    }

    /// By place.
    pub fn parallel_specs(&self) -> &[ParallelSpec] {
        self.parallels.specs()
    }

    pub fn parallel(&self, place: ParallelPlace) -> &ParallelSpec {
        self.parallels.spec(place)
    }

    pub(crate) fn parallel_places(&self) -> impl Iterator<Item = ParallelPlace> + use<> {
        (0..self.parallels.len()).map(ParallelPlace)
    }

    /// The number of jobs on which a job directly depends.
    pub fn parents(&self, place: JobPlace) -> u32 {
        self.parents[place.at()]
    }

    /// The places of all jobs, each after those on which it depends.
    pub fn in_order(&self) -> Vec<JobPlace> {
        topological_order(&self.jobs, &self.parents, self.source)
    }

    /// The same chain with consecutive ids, from a number on.
    pub(crate) fn numbered_from(&self, first: u32) -> Self {
        let mut chain = self.clone();
        for (number, job) in (first..).zip(&mut chain.jobs) {
            job.id = JobId::numbered(number);
        }
        chain
    }

    /// The same chain, in which the expansions that begin with these jobs do not count against their limit.
    pub(super) fn without_expansions(&self, jobs: &BTreeSet<JobPlace>) -> Self {
        let mut parallels = self.parallel_specs().to_vec();
        parallels.retain_mut(|parallel| {
            parallel.expansions.retain(|expansion| !jobs.contains(&expansion.first));
            !parallel.expansions.is_empty()
        });
        let parts = ChainParts { jobs: self.jobs.clone(), sequences: self.sequences.clone(), parallels };
        parts.try_into().expect("fewer expansions still run side by side")
    }

    /// The one job that depends on none.
    pub fn source(&self) -> JobPlace {
        self.source
    }

    /// The types of its jobs, sorted; without `noop`.
    pub fn job_types(&self) -> &[Arc<str>] {
        &self.job_types
    }

    pub(crate) fn shared_job_types(&self) -> &JobTypes {
        &self.job_types
    }
}

impl TryFrom<ChainParts> for ValidChain {
    type Error = InvalidChain;

    fn try_from(ChainParts { jobs, sequences, parallels }: ChainParts) -> Result<Self, InvalidChain> {
        if jobs.is_empty() || jobs.len() > JOBS_MAX {
            return Err(InvalidChain::JobCount { jobs: jobs.len() });
        }
        if let Some(pair) = jobs.windows(2).find(|pair| pair[0].id >= pair[1].id) {
            return Err(InvalidChain::Order { job: pair[1].id });
        }
        check_sequences(&jobs, &sequences)?;
        let parents = count_parents(&jobs)?;
        let source = check_ends(&jobs, &parents)?;
        check_acyclic(&jobs, &parents, source)?;
        check_ways_in_and_out(&jobs, &sequences)?;
        let parallels = parallel::Parallels::new(parallels, &jobs, &sequences, &parents)?;
        let nesting = SequenceTree::new(&jobs, &sequences);
        let job_types = job_types_of(&jobs);
        Ok(Self { jobs, sequences, parents, source, nesting, parallels, job_types })
    }
}

fn job_types_of(jobs: &[JobSpec]) -> JobTypes {
    let job_types: BTreeSet<&Arc<str>> = jobs.iter().map(|job| &job.job_type).collect();
    job_types.into_iter().filter(|kind| !job::is_noop(kind)).cloned().collect()
}

/// Encodes a chain like its [`ChainParts`], but does not copy them, because nodes encode each chain several
/// times.
impl Serialize for ValidChain {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(rename = "ChainParts")]
        struct Parts<'a> {
            jobs: &'a [JobSpec],
            sequences: &'a [SequenceSpec],
            parallels: &'a [ParallelSpec],
        }
        let jobs = &self.jobs;
        let sequences = &self.sequences;
        let parallels = self.parallel_specs();
        Parts { jobs, sequences, parallels }.serialize(serializer)
    }
}
