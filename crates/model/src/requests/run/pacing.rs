//! Admits expansions up to their limit, see [`super::parallel`].

use super::{
    draft::RequestDraft,
    parallel::{ParallelPlace, ParallelProgress},
};
use crate::{
    ids::RequestId,
    requests::{LiveRequests, build::chain::JobPlace, event::WorkflowEvent, request::LiveRequest},
};

impl LiveRequest {
    pub(super) fn parallel_progress(&self, parallel: ParallelPlace) -> ParallelProgress {
        self.parallels.get(&parallel).copied().unwrap_or_default()
    }

    /// Whether the limits of its expansions let a job start.
    pub(crate) fn is_admitted(&self, job: JobPlace) -> bool {
        let expansion = self.chain().parallels().started_by(job);
        !self.is_abandoned(job)
            && expansion.is_none_or(|(parallel, number)| number < self.parallel_progress(parallel).admitted)
    }
}

impl RequestDraft<'_> {
    /// After `job` has completed, admits further expansions up to the parallel limit, both in the loop that begins
    /// after it and in the loop of which it ends an expansion.
    pub(super) fn admit_expansions(&mut self, request: RequestId, job: JobPlace) {
        let parallels = self.request(request).chain().parallels();
        let following_loop = parallels.behind(job);
        let enclosing_loop = parallels.ended_by(job);
        for parallel in following_loop.into_iter().chain(enclosing_loop) {
            let live = self.request(request);
            let progress = live.parallel_progress(parallel);
            let spec = live.chain().parallel(parallel);
            let admitted = progress.admissible(spec);
            if admitted > progress.admitted {
                let newly_admitted = &spec.expansions[progress.admitted as usize..admitted as usize];
                let first_jobs: Vec<JobPlace> =
                    newly_admitted.iter().map(|expansion| expansion.first).collect();
                self.record(WorkflowEvent::ExpansionsAdmitted { request, parallel, admitted });
                for first in first_jobs {
                    self.make_runnable(request, first);
                }
            }
        }
    }

    /// Closes each loop around a job that has failed for good, so that it admits no further expansions.
    pub(super) fn close_parallels(&mut self, request: RequestId, job: JobPlace) {
        let live = self.request(request);
        let chain = live.chain();

        // An expansion begins with the job itself, or with the first job of a sequence around it.
        let sequence_begins = chain.enclosing(job).map(|sequence| chain.sequence(sequence).begin);
        let open_loops: Vec<ParallelPlace> = std::iter::once(job)
            .chain(sequence_begins.filter(|begin| *begin != job))
            .filter_map(|first| chain.parallels().started_by(first))
            .map(|(parallel, _)| parallel)
            .filter(|parallel| !live.parallel_progress(*parallel).closed)
            .collect();
        for parallel in open_loops {
            self.record(WorkflowEvent::ParallelClosed { request, parallel });
        }
    }
}

impl LiveRequests {
    pub(crate) fn change_parallel(
        &mut self,
        request: RequestId,
        parallel: ParallelPlace,
        change: impl FnOnce(&mut ParallelProgress),
    ) {
        let live = self.live_mut(request);
        let mut progress = live.parallel_progress(parallel);
        change(&mut progress);
        live.parallels.insert(parallel, progress);
    }
}
