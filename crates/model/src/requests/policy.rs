//! The parts of a request that Spin Cycle does not have: timeouts, growing waits, locks, hosts, steps, and the
//! requests that it is related to.
//!
//! They have a row of their own beside the chain, and only if there are any, so that the rows of other
//! requests do not change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    FinishedJob,
    build::chain::{JobPlace, SequencePlace, ValidChain},
    job::{JOB_DATA_BYTES_MAX, JobPhase, takes_slot},
    json::{self, JsonMap},
    placement::{
        locks::Lock,
        parts::{Part, PartPlace},
    },
    request::LiveRequest,
    run::{children::Parent, parallel::ParallelPlace},
};
use crate::{
    ids::RequestId,
    machine::encoding::{self, added},
    requests::{
        spec::{Backoff, Wait},
        steps::{Frame, FrameShape},
        triggers::TriggerOrigin,
    },
    secrets::JobSecrets,
    time::Timestamp,
};

/// The immutable policy of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestPolicy {
    /// The time limit from its start. Time without an owner does not count.
    pub timeout: Option<Wait>,
    /// Only jobs that have any.
    pub jobs: BTreeMap<JobPlace, JobPolicy>,
    /// Only sequences with growing waits between their tries.
    pub sequences: BTreeMap<SequencePlace, Backoff>,
    /// The finished request that it retries.
    pub retry_of: Option<RetryOf>,
    /// The steps that the request runs. `None` for a request in Spin Cycle's format.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub frame: Option<Arc<Frame>>,
    /// Only of a child request. Apply sets it.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub parent: Option<Parent>,
    /// It stays pending while the limit has no room.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub limit: Option<Lock>,
    /// `None` is [`super::placement::locks::PRIORITY_DEFAULT`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub priority: Option<u8>,
    /// It stays pending until this log time.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub not_before: Option<Timestamp>,
    /// Apply sets it if a trigger led to the request. A retry has that of the request that it retries.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub origin: Option<TriggerOrigin>,
    /// The hosts that its placed jobs need.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub parts: Vec<Part>,
    /// Whether job data stays in the row of its job, and is not copied to all later ones. Apply sets it for steps,
    /// from version 5 on.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub data_stays: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub title: Option<Arc<str>>,
    /// The project to which it belongs, and with whose rights it acts. The steps of a file have that of the file.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub project: Option<Arc<str>>,
}

/// The policy of one job, such as its timeout, backoff and lock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPolicy {
    /// The time limit of each try.
    pub timeout: Option<Wait>,
    /// The growth of the wait between its tries.
    pub backoff: Option<Backoff>,
    /// Each try holds it while it runs.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub lock: Option<Lock>,
    /// Only in Spin Cycle's format; a step has its own.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub secrets: Option<Arc<JobSecrets>>,
    /// `None` if it runs on the owner.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub part: Option<PartPlace>,
    /// Whether it is a `noop` in the place of a machine that `skip_down` leaves out.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_skipped: bool,
}

/// What a retried request takes over from the finished one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryOf {
    pub request: RequestId,
    /// The jobs that are complete from the start, with all jobs that they depend on.
    pub kept: BTreeSet<JobPlace>,
    /// For readers only; apply ignores it. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub ends: BTreeMap<JobPlace, StepEnds>,
}

/// Of a kept step and the steps of its group, those that were skipped or did not complete, by name.
pub type StepEnds = BTreeMap<Arc<str>, FinishedJob>;

/// The reason why a request's policy does not fit its job graph (chain). Replies store these strings, so
/// released ones must never change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTerms {
    /// The chain has no such job or sequence.
    #[error("a job or sequence that is not in the chain has terms")]
    Place,
    /// A job would be complete before one it depends on.
    #[error("job {job} cannot be kept: one it depends on is not")]
    NotReached {
        /// The job's name.
        job: Arc<str>,
    },
    /// More of the expansions behind a job have begun than may run at a time.
    #[error("more expansions after job {begin} have begun than may run at a time")]
    Parallel {
        /// The name of the job before them.
        begin: Arc<str>,
    },
    /// Nothing is left to run.
    #[error("every job would be kept: nothing is left to run")]
    NothingLeft,
    /// A job would begin with more data than a job may have.
    #[error("job {job} would begin with more than {JOB_DATA_BYTES_MAX} bytes of job data")]
    Data {
        /// The job's name.
        job: Arc<str>,
    },
}

impl RequestPolicy {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the row to store; `None` for an empty policy, which has none.
    pub(super) fn row(&self) -> Option<&Self> {
        (!self.is_empty()).then_some(self)
    }

    /// Returns the timeout that the spec gives the request. With `finally`, it is stored on the group of all other
    /// steps.
    pub fn request_timeout(&self) -> Option<&Wait> {
        match &self.frame {
            Some(frame) if frame.shape == FrameShape::Guarded => frame.steps[0].timeout.as_ref(),
            _ => self.timeout.as_ref(),
        }
    }

    /// The value of `request.scheduled_at`, for a request that was created at this time.
    pub fn scheduled_at(&self, created_at: Timestamp) -> Timestamp {
        self.origin.as_ref().and_then(|origin| origin.due).or(self.not_before).unwrap_or(created_at)
    }

    /// The stored size of a request with this chain.
    pub fn stored_bytes_with_chain(&self, chain: &ValidChain) -> u64 {
        (encoding::encode(self).len() + encoding::encode(chain).len()) as u64
    }

    /// Whether a job is the last `noop` of a child that runs a step of its parent's file.
    pub fn is_end_of_step(&self, job: JobPlace) -> bool {
        job.0 > 0
            && self.frame.as_ref().is_some_and(|frame| frame.base.is_some() && frame.step(job).is_none())
    }

    /// The time limit of each try of a job.
    pub fn try_timeout(&self, job: JobPlace) -> Option<&Wait> {
        self.jobs.get(&job)?.timeout.as_ref()
    }

    pub fn lock(&self, job: JobPlace) -> Option<&Lock> {
        self.jobs.get(&job)?.lock.as_ref()
    }

    /// The growth of the wait between the tries of a job.
    pub(super) fn job_backoff(&self, job: JobPlace) -> Option<&Backoff> {
        self.jobs.get(&job)?.backoff.as_ref()
    }

    /// Whether a job is complete from the start.
    pub fn keeps(&self, job: JobPlace) -> bool {
        self.retry_of.as_ref().is_some_and(|retry_of| retry_of.kept.contains(&job))
    }

    /// Checks that the policy fits a chain: its jobs and sequences exist, only jobs that take a slot are placed, the
    /// steps match the jobs, and the kept jobs of a retry are consistent.
    pub fn check(&self, chain: &ValidChain) -> Result<(), InvalidTerms> {
        let is_job = |place: &JobPlace| place.at() < chain.len();
        let kept = self.retry_of.iter().flat_map(|retry_of| &retry_of.kept);
        let sequences = chain.sequences().count();
        let has_valid_places = self.jobs.keys().chain(kept).all(is_job)
            && self.sequences.keys().all(|sequence| sequence.at() < sequences);
        if !has_valid_places {
            return Err(InvalidTerms::Place);
        }

        let fits_part = |job: JobPlace| self.part(job).is_some() && takes_slot(&chain.job(job).job_type);
        if !self.jobs.iter().all(|(job, policy)| policy.part.is_none() || fits_part(*job)) {
            return Err(InvalidTerms::Place);
        }

        if let Some(frame) = &self.frame {
            let step_count = chain.places().filter(|job| frame.step(*job).is_some()).count();
            let last_is_no_step = chain.places().last().is_some_and(|last| frame.step(last).is_none());
            // The chain has a `noop` before the steps, and one behind them.
            if step_count + 2 != chain.len() || !last_is_no_step {
                return Err(InvalidTerms::Place);
            }
        }
        self.retry_of.as_ref().map_or(Ok(()), |retry_of| retry_of.check(chain))
    }
}

impl RetryOf {
    pub fn new(request: RequestId, kept: BTreeSet<JobPlace>) -> Self {
        Self { request, kept, ends: BTreeMap::new() }
    }

    /// Checks that a retry can start with the kept jobs complete: some job is left to run, all parents of a kept job
    /// are kept, and no loop exceeds its parallel limit.
    fn check(&self, chain: &ValidChain) -> Result<(), InvalidTerms> {
        if self.kept.len() == chain.len() {
            return Err(InvalidTerms::NothingLeft);
        }

        let mut kept_parents = vec![0; chain.len()];
        for place in &self.kept {
            for next in &chain.job(*place).successors {
                kept_parents[next.at()] += 1;
            }
        }
        let has_only_kept_parents = |place: &&JobPlace| kept_parents[place.at()] == chain.parents(**place);
        if let Some(place) = self.kept.iter().find(|place| !has_only_kept_parents(place)) {
            return Err(InvalidTerms::NotReached { job: chain.job(*place).name.clone() });
        }

        for (place, begun, complete) in self.expansions(chain) {
            let spec = chain.parallel(place);
            if begun > complete.saturating_add(spec.running_max) {
                return Err(InvalidTerms::Parallel { begin: chain.job(spec.begin).name.clone() });
            }
        }
        Ok(())
    }

    /// For each loop with a parallel limit that the kept jobs reach, returns its place, the number of expansions up
    /// to the last one that has begun, and the number of complete ones.
    pub(super) fn expansions<'a>(
        &'a self,
        chain: &'a ValidChain,
    ) -> impl Iterator<Item = (ParallelPlace, u32, u32)> + 'a {
        let reached_loops =
            chain.parallel_places().filter(|place| self.kept.contains(&chain.parallel(*place).begin));
        reached_loops.map(|place| {
            let expansions = &chain.parallel(place).expansions;
            let last_begun = expansions.iter().rposition(|expansion| self.kept.contains(&expansion.first));
            let begun = last_begun.map_or(0, |index| index + 1);
            let complete = expansions.iter().filter(|expansion| self.kept.contains(&expansion.last)).count();
            let to_u32 = |count: usize| u32::try_from(count).expect("a chain is bounded");
            (place, to_u32(begun), to_u32(complete))
        })
    }
}

impl LiveRequest {
    /// Returns when the request times out. Time without an owner does not count. Returns `None` if the request has no
    /// timeout or no owner, or is being stopped.
    pub fn deadline(&self) -> Option<Timestamp> {
        let timeout = self.policy.timeout.as_ref()?.duration();
        let is_counting = self.progress.owner.is_some() && self.progress.stopped_at.is_none();
        if !is_counting {
            return None;
        }
        let started_at = self.progress.started_at?;
        mutant!("time-without-owner-counts", return Some(started_at.after(timeout)));
        Some(started_at.after(timeout).after(self.control.unowned))
    }

    /// When the try of a job times out; `None` if it has no timeout, does not run, or is being stopped.
    pub fn try_deadline(&self, job: JobPlace) -> Option<Timestamp> {
        try_deadline(self.job_at(job).phase, self.active_try_timeout(job))
    }

    /// The time limit of each try of a job; `None` while the try is only offered, or the request is being stopped.
    pub(super) fn active_try_timeout(&self, job: JobPlace) -> Option<Duration> {
        let timeout = self.policy.try_timeout(job)?;
        let is_counting = self.progress.stopped_at.is_none() && !self.is_offered(job);
        is_counting.then(|| timeout.duration())
    }
}

/// When a try in this phase times out.
pub(super) fn try_deadline(phase: JobPhase, countdown: Option<Duration>) -> Option<Timestamp> {
    match phase {
        JobPhase::Running { since } | JobPhase::Awaiting { since } => Some(since.after(countdown?)),
        _ => None,
    }
}

/// The job data with which a request begins: each distinct map once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobData {
    maps: Vec<Arc<JsonMap>>,
    /// Each job with the number of its map, ascending.
    jobs: Vec<(JobPlace, u32)>,
}

impl JobData {
    /// Jobs without data are left out.
    pub fn new(jobs: impl IntoIterator<Item = (JobPlace, Arc<JsonMap>)>) -> Self {
        Self::within(usize::MAX, jobs).expect("no data has so many bytes")
    }

    /// Collects the data of jobs, and stores each distinct map once. Fails as soon as the maps exceed `bytes_max`,
    /// with their size so far.
    pub(super) fn within(
        bytes_max: usize,
        jobs: impl IntoIterator<Item = (JobPlace, Arc<JsonMap>)>,
    ) -> Result<Self, usize> {
        let jobs: BTreeMap<JobPlace, Arc<JsonMap>> =
            jobs.into_iter().filter(|(_, data)| !data.is_empty()).collect();
        let mut number_by_content = BTreeMap::<&JsonMap, u32>::new();
        // Most jobs share the map of an earlier one, and maps are large, so a known map is not compared
        // again. Nodes may share different maps, but get the same result.
        let mut number_by_address = BTreeMap::<*const JsonMap, u32>::new();
        let mut data = Self::default();
        let mut bytes = 0;
        for (place, map) in &jobs {
            let known_number =
                number_by_address.get(&Arc::as_ptr(map)).or_else(|| number_by_content.get(&**map)).copied();
            let number =
                known_number.unwrap_or_else(|| u32::try_from(data.maps.len()).expect("a chain is bounded"));
            if known_number.is_none() {
                bytes += json::size(map);
                if bytes > bytes_max {
                    return Err(bytes);
                }
                data.maps.push(map.clone());
                number_by_content.insert(map, number);
            }
            number_by_address.insert(Arc::as_ptr(map), number);
            data.jobs.push((*place, number));
        }
        Ok(data)
    }

    /// Each job with its data. A job whose map is missing has none.
    pub fn iter(&self) -> impl Iterator<Item = (JobPlace, &Arc<JsonMap>)> {
        self.jobs.iter().filter_map(|(place, number)| Some((*place, self.maps.get(*number as usize)?)))
    }

    pub fn has(&self, job: JobPlace) -> bool {
        self.jobs.binary_search_by_key(&job, |(place, _)| *place).is_ok()
    }

    /// The size, in bytes of names and values.
    pub fn bytes(&self) -> usize {
        self.maps.iter().map(|map| json::size(map)).sum()
    }

    /// Checks that each job with data exists in `chain`, and has at most `JOB_DATA_BYTES_MAX` bytes of it.
    pub fn check(&self, chain: &ValidChain) -> Result<(), InvalidTerms> {
        for (place, map) in self.iter() {
            let spec = chain.jobs().get(place.at()).ok_or(InvalidTerms::Place)?;
            if json::size(map) > JOB_DATA_BYTES_MAX {
                return Err(InvalidTerms::Data { job: spec.name.clone() });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        ids::JobId,
        requests::{
            build::chain::{ChainParts, JobSpec, SequenceSpec},
            json::JsonText,
            run::parallel::{Expansion, ParallelSpec},
        },
    };

    /// `a`, three jobs behind it of which one runs at a time, and `e` behind them.
    fn fan() -> ValidChain {
        let job = |number: u8, successors: &[u32]| JobSpec {
            id: JobId([b'0', b'0', b'0', b'0' + number]),
            name: char::from(b'a' + number).to_string().into(),
            job_type: "ok".into(),
            args: JsonMap::new(),
            bytes: Bytes::new(),
            retry: 0,
            retry_wait: None,
            idempotent: false,
            sequence: SequencePlace(0),
            successors: successors.iter().copied().map(JobPlace).collect(),
        };
        let jobs = vec![job(0, &[1, 2, 3]), job(1, &[4]), job(2, &[4]), job(3, &[4]), job(4, &[])];
        let sequences = vec![SequenceSpec { begin: JobPlace(0), parent: None, retry: 0, retry_wait: None }];
        let one = |place| Expansion { first: JobPlace(place), last: JobPlace(place) };
        let parallels = vec![ParallelSpec {
            begin: JobPlace(0),
            running_max: 1,
            expansions: [1, 2, 3].map(one).to_vec(),
        }];
        ValidChain::try_from(ChainParts { jobs, sequences, parallels }).unwrap()
    }

    fn keeping(kept: &[u32]) -> RequestPolicy {
        let kept = kept.iter().copied().map(JobPlace).collect();
        RequestPolicy { retry_of: Some(RetryOf::new(RequestId([1; 12]), kept)), ..RequestPolicy::default() }
    }

    #[test]
    fn terms_that_do_not_fit_a_chain_are_refused() {
        let named = |name: &str| Arc::<str>::from(name);
        let of_job =
            RequestPolicy { jobs: [(JobPlace(5), JobPolicy::default())].into(), ..RequestPolicy::default() };
        let factor = crate::requests::spec::Factor::try_from(2_000).unwrap();
        let backoff = Backoff { factor, wait_max: None };
        let of_sequence =
            RequestPolicy { sequences: [(SequencePlace(1), backoff)].into(), ..RequestPolicy::default() };
        let cases = [
            ("terms of no job", of_job, Err(InvalidTerms::Place)),
            ("terms of no sequence", of_sequence, Err(InvalidTerms::Place)),
            ("no job is kept", keeping(&[0, 5]), Err(InvalidTerms::Place)),
            ("everything is kept", keeping(&[0, 1, 2, 3, 4]), Err(InvalidTerms::NothingLeft)),
            ("what is before it is not", keeping(&[1]), Err(InvalidTerms::NotReached { job: named("b") })),
            (
                "the third before the first",
                keeping(&[0, 3]),
                Err(InvalidTerms::Parallel { begin: named("a") }),
            ),
            ("the second before the first", keeping(&[0, 2]), Ok(())),
            ("in order", keeping(&[0, 1, 2]), Ok(())),
            ("nothing", keeping(&[]), Ok(())),
        ];
        for (name, policy, expected) in cases {
            assert_eq!(policy.check(&fan()), expected, "{name}");
        }
    }

    fn map(bytes: usize) -> Arc<JsonMap> {
        Arc::new(JsonMap::from([(Arc::from("k"), JsonText::string(&"x".repeat(bytes)))]))
    }

    #[test]
    fn a_job_begins_with_no_more_data_than_it_may_have() {
        let data = |place, bytes| JobData::new([(JobPlace(place), map(bytes))]);
        assert_eq!(data(4, 10).check(&fan()), Ok(()));
        assert_eq!(data(5, 10).check(&fan()), Err(InvalidTerms::Place));
        let too_much = Err(InvalidTerms::Data { job: "c".into() });
        assert_eq!(data(2, JOB_DATA_BYTES_MAX).check(&fan()), too_much);
    }

    #[test]
    fn data_is_the_same_whether_jobs_share_their_maps_or_not() {
        let small = map(10);
        let large = map(1_000);
        let shared = [&small, &large, &small, &large].map(Arc::clone);
        let apart = [10, 1_000, 10, 1_000].map(map);
        let within = |bytes_max, maps: &[Arc<JsonMap>; 4]| {
            JobData::within(bytes_max, (0..).map(JobPlace).zip(maps.iter().cloned()))
        };
        let each_once = json::size(&small) + json::size(&large);
        let data = within(each_once, &shared).unwrap();
        assert_eq!((data.maps.len(), data.jobs.len(), data.bytes()), (2, 4, each_once));
        assert_eq!(within(each_once, &apart), Ok(data));
        for maps in [&shared, &apart] {
            assert_eq!(within(each_once - 1, maps), Err(each_once));
        }
    }
}
