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
    /// Admits expansions up to the limit, after the job before them or the last job of one is complete.
    pub(super) fn admit_expansions(&mut self, request: RequestId, job: JobPlace) {
        let parallels = self.request(request).chain().parallels();
        let behind = parallels.behind(job);
        let ended = parallels.ended_by(job);
        for parallel in behind.into_iter().chain(ended) {
            let live = self.request(request);
            let progress = live.parallel_progress(parallel);
            let spec = live.chain().parallel(parallel);
            let admitted = progress.admissible(spec);
            if admitted > progress.admitted {
                let new = &spec.expansions[progress.admitted as usize..admitted as usize];
                let firsts: Vec<JobPlace> = new.iter().map(|expansion| expansion.first).collect();
                self.record(WorkflowEvent::ExpansionsAdmitted { request, parallel, admitted });
                for first in firsts {
                    self.make_runnable(request, first);
                }
            }
        }
    }

    /// Admits no further expansions beside one with a job that failed for good.
    pub(super) fn close_parallels(&mut self, request: RequestId, job: JobPlace) {
        let live = self.request(request);
        let chain = live.chain();
        let begins = chain.enclosing(job).map(|sequence| chain.sequence(sequence).begin);
        let around: Vec<ParallelPlace> = std::iter::once(job)
            .chain(begins.filter(|begin| *begin != job))
            .filter_map(|first| chain.parallels().started_by(first))
            .map(|(parallel, _)| parallel)
            .filter(|parallel| !live.parallel_progress(*parallel).closed)
            .collect();
        for parallel in around {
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
