//! The jobs of a request that is being built, before they are ordered by id.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::{BuildError, error::DRAWS_MAX};
use crate::{
    cluster::labels::Selector,
    ids::JobId,
    machine::command::COMMAND_BYTES_MAX,
    requests::{
        build::{
            chain::{ChainParts, JOBS_MAX, JobPlace, JobSpec, SequencePlace, SequenceSpec, ValidChain},
            label::Label,
        },
        json::{self, JsonMap},
        placement::parts::{HostNeeds, HostSharing, PartList, PartPlace},
        policy::{JobPolicy, RequestPolicy},
        run::parallel::{Expansion, ParallelSpec},
        spec::{Backoff, Wait},
    },
};

/// The most bytes of a job in a command beside its names, args and bytes.
const JOB_BYTES: usize = 32;
/// The most bytes of a wait or a factor beside its text: its owner, and the length of the text.
const WAIT_BYTES: usize = 8;
/// The largest content with which a request gets labels. Beyond it, they could make the command too large.
const LABELLED_BYTES_MAX: usize = COMMAND_BYTES_MAX / 2;

/// The job graph (chain) of a request while it is being built: jobs, their order, and their sequences. Until the chain
/// is ordered, a job's place is its position here.
pub(super) struct ChainPlan<D> {
    draw_id: D,
    jobs: Vec<NewJob>,
    ids: BTreeSet<JobId>,
    sequences: Vec<SequenceSpec>,
    backoffs: BTreeMap<SequencePlace, Backoff>,
    parallels: Vec<ParallelSpec>,
    pub(super) parts: PartList,
    /// Labels for an outline, by job.
    labels: Vec<(usize, Bytes)>,
    /// The size of the jobs' content.
    bytes: usize,
}

struct NewJob {
    spec: JobSpec,
    policy: JobPolicy,
    successors: BTreeSet<usize>,
}

/// The first and the last job of a subgraph: a spec node, a sequence or a loop iteration.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) first: usize,
    pub(super) last: usize,
}

impl<D: FnMut() -> JobId> ChainPlan<D> {
    /// Creates a plan without jobs. `draw_id` generates a random job id.
    pub(super) fn new(draw_id: D) -> Self {
        Self {
            draw_id,
            jobs: Vec::new(),
            ids: BTreeSet::new(),
            sequences: Vec::new(),
            backoffs: BTreeMap::new(),
            parallels: Vec::new(),
            parts: PartList::default(),
            labels: Vec::new(),
            bytes: 0,
        }
    }

    /// Refuses too many jobs before any of them is made.
    pub(super) fn reserve(&self, jobs: usize) -> Result<(), BuildError> {
        if self.jobs.len().saturating_add(jobs) > JOBS_MAX { Err(BuildError::TooManyJobs) } else { Ok(()) }
    }

    /// Adds the size of some content, and refuses more than fits into a command.
    pub(super) fn add_bytes(&mut self, bytes: usize) -> Result<(), BuildError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > COMMAND_BYTES_MAX { Err(BuildError::TooLarge) } else { Ok(()) }
    }

    pub(super) fn add_job(
        &mut self,
        name: &Arc<str>,
        job_type: &Arc<str>,
        sequence: SequencePlace,
        args: JsonMap,
    ) -> Result<usize, BuildError> {
        self.reserve(1)?;
        self.add_bytes(JOB_BYTES + name.len() + job_type.len() + json::size(&args))?;
        let spec =
            JobSpec { args, ..JobSpec::new(self.free_id()?, name.clone(), job_type.clone(), sequence) };
        self.jobs.push(NewJob { spec, policy: JobPolicy::default(), successors: BTreeSet::new() });
        Ok(self.jobs.len() - 1)
    }

    fn free_id(&mut self) -> Result<JobId, BuildError> {
        let drawn =
            std::iter::repeat_with(&mut self.draw_id).take(DRAWS_MAX).find(|id| !self.ids.contains(id));
        let id = drawn.ok_or(BuildError::NoJobId)?;
        self.ids.insert(id);
        Ok(id)
    }

    /// Adds a pair of `noop`s that enclose other jobs.
    pub(super) fn add_wrappers(&mut self, name: &str, sequence: SequencePlace) -> Result<Span, BuildError> {
        let mut wrapper = |end: &str| {
            self.add_job(&format!("{name}_{end}").into(), &"noop".into(), sequence, JsonMap::new())
        };
        Ok(Span { first: wrapper("begin")?, last: wrapper("end")? })
    }

    /// Makes one job depend on another.
    pub(super) fn link(&mut self, before: usize, behind: usize) {
        self.jobs[before].successors.insert(behind);
    }

    pub(super) fn spec(&self, job: usize) -> &JobSpec {
        &self.jobs[job].spec
    }

    pub(super) fn spec_mut(&mut self, job: usize) -> &mut JobSpec {
        &mut self.jobs[job].spec
    }

    pub(super) fn next_sequence(&self) -> SequencePlace {
        SequencePlace(u32::try_from(self.sequences.len()).expect("sequences are fewer than jobs"))
    }

    /// Sets the time limit of each try of a job, and the growth of the wait between them.
    pub(super) fn set_policy(&mut self, job: usize, policy: JobPolicy) -> Result<(), BuildError> {
        self.add_bytes(
            policy.timeout.as_ref().map_or(0, wait_size) + policy.backoff.as_ref().map_or(0, backoff_size),
        )?;
        self.jobs[job].policy = policy;
        Ok(())
    }

    /// Adds a part, which is a group of jobs that share a host that matches `selector`. With `job_type` it holds one
    /// job of that type, otherwise the jobs of a sequence. Its size only counts if the list has no such part yet.
    pub(super) fn add_part(
        &mut self,
        selector: Selector,
        job_type: Option<&Arc<str>>,
    ) -> Result<PartPlace, BuildError> {
        let words = selector.terms().flat_map(|(key, values)| values.iter().chain([key]));
        let bytes = JOB_BYTES + words.map(|word| word.len() + 2).sum::<usize>();
        let parts_before = self.parts.parts.len();
        let sharing = if job_type.is_some() { HostSharing::Alone } else { HostSharing::Part };
        let part = self.parts.add(HostNeeds::new(selector, job_type.into_iter().cloned().collect()), sharing);
        let is_new = self.parts.parts.len() > parts_before;
        self.add_bytes(if is_new { bytes } else { 0 })?;
        Ok(part)
    }

    /// Sets the retries of a job, and the wait before them.
    pub(super) fn set_retry(&mut self, job: usize, retry: u32, wait: Option<Wait>) -> Result<(), BuildError> {
        self.add_bytes(wait.as_ref().map_or(0, wait_size))?;
        let spec = &mut self.jobs[job].spec;
        spec.retry = retry;
        spec.retry_wait = wait;
        Ok(())
    }

    pub(super) fn add_sequence(
        &mut self,
        sequence: SequenceSpec,
        backoff: Option<Backoff>,
    ) -> Result<(), BuildError> {
        self.add_bytes(
            sequence.retry_wait.as_ref().map_or(0, wait_size) + backoff.as_ref().map_or(0, backoff_size),
        )?;
        let place = self.next_sequence();
        if let Some(backoff) = backoff {
            self.backoffs.insert(place, backoff);
        }
        self.sequences.push(sequence);
        Ok(())
    }

    /// Limits the number of expansions behind a job that run at a time.
    pub(super) fn add_parallel(&mut self, begin: usize, running_max: u32, expansions: &[Span]) {
        let expansions = expansions
            .iter()
            .map(|span| Expansion { first: to_place(span.first), last: to_place(span.last) })
            .collect();
        self.parallels.push(ParallelSpec { begin: to_place(begin), running_max, expansions });
    }

    /// Adds a label to a `noop` that encloses other jobs. [`Self::keep_outline`] stores it.
    pub(super) fn label(&mut self, job: usize, label: &Label) {
        self.labels.push((job, label.to_bytes()));
    }

    /// Redistributes the generated ids so that they ascend along `order`, and stores the labels in their jobs. The
    /// labels are dropped if they could make the command too large.
    pub(super) fn keep_outline(&mut self, order: &[usize]) {
        for (job, id) in order.iter().zip(&self.ids) {
            self.jobs[*job].spec.id = *id;
        }
        let labels = std::mem::take(&mut self.labels);
        let bytes = labels.iter().map(|(_, label)| label.len()).sum::<usize>();
        if self.bytes + bytes <= LABELLED_BYTES_MAX {
            for (job, label) in labels {
                self.jobs[job].spec.bytes = label;
            }
        }
        // This label takes only one byte, so it fits even if the others do not.
        self.jobs[order[0]].spec.bytes = Label::Request.to_bytes();
    }

    /// Builds the chain: sorts the jobs by id, and translates each provisional place to the final one. The returned
    /// policy has only the settings of jobs, sequences and parts; those of the request itself are not known here.
    pub(super) fn into_chain(self) -> (ValidChain, RequestPolicy) {
        let Self { jobs, mut sequences, backoffs, mut parallels, parts, .. } = self;
        let mut order: Vec<usize> = (0..jobs.len()).collect();
        order.sort_by_key(|at| jobs[*at].spec.id);
        let mut places = vec![JobPlace(0); jobs.len()];
        for (place, at) in order.iter().enumerate() {
            places[*at] = to_place(place);
        }

        let final_place = |place: JobPlace| places[place.0 as usize];
        for sequence in &mut sequences {
            sequence.begin = final_place(sequence.begin);
        }
        for parallel in &mut parallels {
            parallel.begin = final_place(parallel.begin);
            for expansion in &mut parallel.expansions {
                *expansion =
                    Expansion { first: final_place(expansion.first), last: final_place(expansion.last) };
            }
        }

        let with_policy = jobs.iter().enumerate().filter(|(_, job)| job.policy != JobPolicy::default());
        let job_policy = with_policy.map(|(at, job)| (places[at], job.policy.clone())).collect();
        let policy = RequestPolicy {
            jobs: job_policy,
            sequences: backoffs,
            parts: parts.parts,
            ..RequestPolicy::default()
        };

        let mut specs: Vec<JobSpec> = jobs
            .into_iter()
            .map(|NewJob { spec, policy: _, successors }| {
                let mut successors: Vec<JobPlace> = successors.into_iter().map(|at| places[at]).collect();
                successors.sort_unstable();
                JobSpec { successors, ..spec }
            })
            .collect();
        specs.sort_by_key(|spec| spec.id);
        let chain = ValidChain::try_from(ChainParts { jobs: specs, sequences, parallels })
            .expect("a builder builds valid chains");
        (chain, policy)
    }
}

/// The size of a wait in a command, which has it as it was written.
fn wait_size(wait: &Wait) -> usize {
    WAIT_BYTES + wait.text().len()
}

fn backoff_size(backoff: &Backoff) -> usize {
    WAIT_BYTES + backoff.wait_max.as_ref().map_or(0, wait_size)
}

/// Converts a job's position to a place. It is provisional until `into_chain` has sorted the jobs by id.
pub(super) fn to_place(job: usize) -> JobPlace {
    JobPlace(u32::try_from(job).expect("jobs are bounded"))
}
