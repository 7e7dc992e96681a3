//! The steps of a request as the author of its specs wrote them.

use std::collections::BTreeMap;

use capstan_model::{
    archive,
    ids::{RequestId, TryNo},
    rows::LoadError,
    workflow::{
        FinishedJob,
        chain::{JobPlace, ValidChain},
        graph::Built,
        job::JobState,
        outline::{Outline, Step, StepKind, Waits},
        request::LiveRequest,
    },
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::{JobWait, OutlineItem, OutlineKind, RequestOutline, WaitReason};

use crate::{http::times::utc, ops::requests::shapes::values};

/// Groups inside this many others are shown without their steps: readers of JSON bound its depth.
const DEPTH_MAX: usize = 32;

/// The outline of a request. `None` for an unknown request.
pub(crate) fn outline(view: &View, request: RequestId) -> Result<Option<RequestOutline>, LoadError> {
    let Some(detail) = archive::request(view.state(), view, request)? else { return Ok(None) };
    let live = view.state().requests.get(&request);
    Ok(Some(shown(&detail.created.chain, &detail.jobs, live)))
}

/// The outline of a request that was not started.
pub(crate) fn outline_of_plan(built: &Built) -> RequestOutline {
    let pending = FinishedJob { state: JobState::Pending, try_no: TryNo(0) };
    shown(&built.chain, &vec![pending; built.chain.len()], None)
}

/// `jobs` has the state of each job by its place in the chain.
fn shown(chain: &ValidChain, jobs: &[FinishedJob], live: Option<&LiveRequest>) -> RequestOutline {
    let outline = Outline::of(chain);
    let mut waits = live.map_or_else(Vec::new, |live| outline.waits(live));
    waits.resize(outline.steps.len(), None);
    let mut depths: Vec<usize> = Vec::with_capacity(outline.steps.len());
    for step in &outline.steps {
        let depth = step.group.map_or(0, |group| depths[group] + 1);
        depths.push(depth);
    }
    let items = Items { chain, jobs, outline: &outline };
    // The steps of each group, the last one first. A group comes before its steps, so the loop runs
    // backwards.
    let mut inside = vec![RequestOutline::default(); outline.steps.len()];
    let mut whole = RequestOutline::default();
    for (at, step) in outline.steps.iter().enumerate().rev() {
        let (own, wait) = (std::mem::take(&mut inside[at]), waits[at].take());
        let item = items.item(step, own, wait);
        let around = match step.group {
            Some(group) => &mut inside[group],
            None => &mut whole,
        };
        if step.kind == StepKind::Job {
            *around.counts.entry(item.state.clone()).or_default() += 1;
        }
        for (state, count) in &item.counts {
            *around.counts.entry(state.clone()).or_default() += count;
        }
        if depths[at] < DEPTH_MAX {
            around.items.push(item);
        }
    }
    whole.items.reverse();
    whole
}

/// Makes the items of an outline.
struct Items<'a> {
    chain: &'a ValidChain,
    jobs: &'a [FinishedJob],
    outline: &'a Outline,
}

impl Items<'_> {
    /// `own` has the steps of a group in reverse order.
    fn item(&self, step: &Step, own: RequestOutline, wait: Option<Waits>) -> OutlineItem {
        let RequestOutline { counts, mut items } = own;
        items.reverse();
        let (kind, state, try_no) = match step.kind {
            StepKind::Job => {
                let job = self.job(step.first);
                (OutlineKind::Job, job.state.name(), job.try_no.0)
            }
            StepKind::Sequence => (OutlineKind::Sequence, self.group_state(step, &counts), 0),
            StepKind::Repeat => (OutlineKind::Repeat, self.group_state(step, &counts), 0),
        };
        OutlineItem {
            id: self.id(step),
            kind,
            name: step.name.to_string(),
            called: step.called.to_string(),
            element: values(&step.element),
            after: step.after.iter().map(|at| self.id(&self.outline.steps[*at])).collect(),
            state: state.to_owned(),
            try_no,
            waits: wait.filter(|_| step.kind == StepKind::Job).map(|wait| self.wait(wait)),
            counts,
            parallel: step.parallel,
            items,
        }
    }

    fn job(&self, place: JobPlace) -> FinishedJob {
        self.jobs[place.0 as usize]
    }

    fn id(&self, step: &Step) -> String {
        self.chain.job(step.first).id.to_string()
    }

    fn group_state(&self, step: &Step, counts: &BTreeMap<String, u32>) -> &'static str {
        // The last job of a group also fails if it would pass on too much data.
        let last = self.job(step.last).state;
        let has = |state: JobState| counts.contains_key(state.name());
        let state = if last == JobState::Failed || has(JobState::Failed) {
            JobState::Failed
        } else if has(JobState::Stopped) {
            JobState::Stopped
        } else if last == JobState::Complete || counts.len() == 1 && has(JobState::Complete) {
            JobState::Complete
        } else if has(JobState::Running) || has(JobState::Complete) {
            JobState::Running
        } else {
            JobState::Pending
        };
        state.name()
    }

    fn wait(&self, wait: Waits) -> JobWait {
        let name = |at: &usize| self.outline.steps[*at].name.to_string();
        let (reason, jobs, until) = match wait {
            Waits::Steps(steps) => (WaitReason::Jobs, steps.iter().map(name).collect(), None),
            Waits::Slot => (WaitReason::Slot, Vec::new(), None),
            Waits::Parallel => (WaitReason::Parallel, Vec::new(), None),
            Waits::Retry { until } => (WaitReason::Retry, Vec::new(), until.map(utc)),
            Waits::Approval => (WaitReason::Approval, Vec::new(), None),
            Waits::Owner => (WaitReason::Node, Vec::new(), None),
            Waits::Pause => (WaitReason::Pause, Vec::new(), None),
        };
        JobWait { reason, jobs, until }
    }
}
