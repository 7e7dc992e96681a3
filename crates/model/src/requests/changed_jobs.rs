//! Finds the jobs that differ between two versions of a request.
//!
//! The versions share the parts of their lists of jobs that did not change. The search skips these parts, so
//! it finds a few changes quickly among ten thousand jobs.

use super::{build::chain::JobPlace, job::Job, request::LiveRequest};

impl LiveRequest {
    /// The jobs that `differs` selects by their state in an earlier version of this request and in this one,
    /// in the order of the chain. It is not called for jobs that did not change.
    pub(super) fn changed_jobs(&self, before: &Self, differs: impl Fn(&Job, &Job) -> bool) -> Vec<JobPlace> {
        let mut earlier_jobs = before.jobs.focus();
        let mut changed = Vec::new();
        let mut chunk_start = 0;
        for chunk in self.jobs.leaves() {
            let (_, earlier_chunk) = earlier_jobs.chunk_at(chunk_start);
            let is_shared = std::ptr::eq(earlier_chunk, chunk);
            if !is_shared {
                for (at, after) in (chunk_start..).zip(chunk) {
                    if differs(earlier_jobs.index(at), after) {
                        changed.push(JobPlace(u32::try_from(at).expect("a chain is bounded")));
                    }
                }
            }
            chunk_start += chunk.len();
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, sync::Arc};

    use bytes::Bytes;

    use super::*;
    use crate::{
        ids::{JobId, RequestId},
        requests::{
            build::chain::{ChainParts, JobSpec, SequencePlace, SequenceSpec},
            command::CreateRequest,
            json::JsonMap,
            request::RequestProgress,
        },
        time::Timestamp,
    };

    const JOBS: u32 = 1_000;

    /// One job after the other.
    fn live() -> LiveRequest {
        let job = |at: u32| JobSpec {
            id: JobId(at.to_be_bytes()),
            name: "job".into(),
            job_type: "sleep".into(),
            args: JsonMap::new(),
            bytes: Bytes::new(),
            retry: 0,
            retry_wait: None,
            idempotent: false,
            sequence: SequencePlace(0),
            successors: (at + 1..JOBS).take(1).map(JobPlace).collect(),
        };
        let sequences = vec![SequenceSpec { begin: JobPlace(0), parent: None, retry: 0, retry_wait: None }];
        let parts = ChainParts { jobs: (0..JOBS).map(job).collect(), sequences, parallels: vec![] };
        let created = CreateRequest {
            id: RequestId([1; 12]),
            request_type: "any".into(),
            user: "".into(),
            args: vec![],
            chain: parts.try_into().unwrap(),
            specs: None,
            trace_parent: None,
        };
        LiveRequest::new(Arc::new(created), RequestProgress::new(Timestamp(1)))
    }

    #[test]
    fn changed_jobs_are_found_and_few_others_are_compared() {
        let before = live();
        let mut new = before.clone();
        let changed: [u32; 4] = [0, 64, 700, 999];
        for at in changed {
            new.jobs[at as usize].output_bytes = 1;
        }
        let compared = Cell::new(0);
        let differs = |old: &Job, new: &Job| {
            compared.set(compared.get() + 1);
            old != new
        };
        assert_eq!(new.changed_jobs(&before, differs), changed.map(JobPlace));
        assert!(compared.get() < JOBS / 2, "{} jobs were compared", compared.get());
        assert_eq!(new.changed_jobs(&live(), differs), changed.map(JobPlace), "they need not share memory");
    }
}
