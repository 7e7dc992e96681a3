//! Retries of finished requests. Some of their jobs are complete from the start, with their earlier data.

use super::{
    draft::RequestDraft,
    parallel::{ParallelPlace, ParallelProgress},
};
use crate::{
    ids::RequestId,
    requests::{
        build::chain::JobPlace, job::JobPhase, json::SharedMap, policy::JobData, request::LiveRequest,
    },
};

impl LiveRequest {
    /// Sets up a retry: completes the jobs that it keeps from the earlier request, passes their data on to their
    /// successors, and restores the progress of loops. Does nothing for other requests.
    pub(crate) fn keep_jobs(&mut self, data: &JobData) {
        let policy = self.policy.clone();
        let Some(retry_of) = &policy.retry_of else { return };
        let created = self.created.clone();
        let chain = &created.chain;

        self.take_data(data);
        for place in &retry_of.kept {
            self.complete_kept(*place);
            let passed_on = self.passed_on(*place);
            for next in &chain.job(*place).successors {
                self.jobs[next.at()].parents_left -= 1;
                self.pass_on(*next, &passed_on, data);
            }
        }

        mutant!("kept-expansions-forgotten", return);
        for (place, admitted, complete) in retry_of.expansions(chain) {
            let progress = ParallelProgress { admitted, complete, closed: false };
            self.parallels.insert(place, progress);
        }
    }

    fn take_data(&mut self, data: &JobData) {
        mutant!("kept-data-lost", return);
        for (place, map) in data.iter() {
            self.jobs[place.at()].data = map.clone().into();
        }
    }

    fn complete_kept(&mut self, job: JobPlace) {
        mutant!("kept-job-runs-again", return);
        self.jobs[job.at()].phase = JobPhase::Complete;
    }

    /// Passes data to a job that has no kept data. Kept data already includes the data from its parents.
    fn pass_on(&mut self, job: JobPlace, passed_on: &SharedMap, data: &JobData) {
        if !data.has(job) {
            self.jobs[job.at()].data.merge(passed_on);
        }
    }
}

impl RequestDraft<'_> {
    /// Admits the first expansions of the parallel groups that have begun already in a new request, because a retry
    /// has kept the jobs before them.
    pub(super) fn admit_kept(&mut self, request: RequestId) {
        let begun: Vec<ParallelPlace> = self.request(request).parallels.keys().copied().collect();
        for parallel in begun {
            let begin = self.request(request).chain().parallel(parallel).begin;
            self.admit_expansions(request, begin);
        }
    }
}
