//! The steps of a request as the author of its specs wrote them.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    ids::{RequestId, TryNo},
    machine::{rows::LoadError, state::State},
    requests::{
        FinishedJob, LiveRequests, archive,
        build::{
            chain::{JobPlace, ValidChain},
            graph::BuiltRequest,
        },
        job::{JobState, Mark},
        outline::{Outline, Step, StepKind, Waits},
        placement::parts::HostNeeds,
        policy::RequestPolicy,
        request::LiveRequest,
    },
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::{JobWait, OutlineItem, OutlineKind, RequestOutline, WaitReason};

use super::steps;
use crate::{http::times::utc, ops::requests::shapes::values};

/// Groups inside this many others are shown without their steps: readers of JSON bound its depth.
const DEPTH_MAX: usize = 32;

/// The outline of a request. `None` for an unknown request.
pub(crate) fn outline(view: &View, request: RequestId) -> Result<Option<RequestOutline>, LoadError> {
    let policy = archive::policy(view.state(), view, request)?;
    if policy.frame.is_some() {
        return steps::outline(view, request, &policy).map(Some);
    }
    of_chain(view, request, &policy)
}

/// The outline of one request, without its children.
pub(super) fn of_chain(
    view: &View,
    request: RequestId,
    policy: &RequestPolicy,
) -> Result<Option<RequestOutline>, LoadError> {
    let Some(detail) = archive::request(view.state(), view, request)? else { return Ok(None) };
    let state = view.state();
    let chain = &detail.created.chain;
    let live = state.requests.get(&request);
    let last_node_by_job =
        if policy.parts.is_empty() { BTreeMap::new() } else { archive::last_node_by_job(view, request)? };
    // A placed job shows the machine that it asks for by name, or else the one on which it runs or last ran.
    let machine_name_of = |job: JobPlace| {
        let part = policy.part(job)?;
        let host = live.and_then(|live| live.runs_on(job));
        let node = host.map(|host| host.node).or_else(|| *last_node_by_job.get(&chain.job(job).id)?);
        part.needs.name.clone().or_else(|| node.map(|node| state.name(node)))
    };
    Ok(Some(to_wire(chain, &detail.jobs, live, state, &machine_name_of)))
}

/// The outline of a request that was not started.
pub(crate) fn outline_of_plan(built: &BuiltRequest) -> RequestOutline {
    let pending = FinishedJob { state: JobState::Pending, try_no: TryNo(0), mark: None };
    let machine = |job| built.policy.part(job)?.needs.name.clone();
    let outline = to_wire(&built.chain, &vec![pending; built.chain.len()], None, &State::default(), &machine);
    match &built.policy.frame {
        Some(frame) => steps::of_plan(frame, outline),
        None => outline,
    }
}

/// Builds the tree of a chain's steps, in which each group counts its jobs by state. `jobs` has the state of each job
/// by its place in the chain. `machine` names the machine of a placed job.
fn to_wire(
    chain: &ValidChain,
    jobs: &[FinishedJob],
    live: Option<&LiveRequest>,
    state: &State,
    machine: &dyn Fn(JobPlace) -> Option<Arc<str>>,
) -> RequestOutline {
    let outline = Outline::of(chain);
    let mut waits = live.map_or_else(Vec::new, |live| outline.waits(live));
    waits.resize(outline.steps.len(), None);
    let mut depths: Vec<usize> = Vec::with_capacity(outline.steps.len());
    for step in &outline.steps {
        let depth = step.group.map_or(0, |group| depths[group] + 1);
        depths.push(depth);
    }

    let mut item_builder =
        Items { chain, jobs, outline: &outline, state, machine, unmatched: BTreeMap::new() };
    // The steps of each group, the last one first. A group comes before its steps, so the loop runs
    // backwards.
    let mut group_contents = vec![RequestOutline::default(); outline.steps.len()];
    let mut root = RequestOutline::default();
    for (position, step) in outline.steps.iter().enumerate().rev() {
        let inner = std::mem::take(&mut group_contents[position]);
        let wait = waits[position].take();
        let mut item = item_builder.item(step, inner, wait);
        if let Some(reason) = live.and_then(|live| state.why_detached(live, step.first)) {
            item.waits = Some(JobWait { detail: Some(reason), ..JobWait::new(WaitReason::Machine) });
        }

        let parent = match step.group {
            Some(group) => &mut group_contents[group],
            None => &mut root,
        };
        if step.kind == StepKind::Job {
            *parent.counts.entry(item.state.clone()).or_default() += 1;
        }
        for (state, count) in &item.counts {
            *parent.counts.entry(state.clone()).or_default() += count;
        }
        if depths[position] < DEPTH_MAX {
            parent.items.push(item);
        }
    }
    root.items.reverse();
    root
}

/// Makes the items of an outline.
struct Items<'a> {
    chain: &'a ValidChain,
    jobs: &'a [FinishedJob],
    outline: &'a Outline,
    state: &'a State,
    machine: &'a dyn Fn(JobPlace) -> Option<Arc<str>>,
    /// Why no machine has these needs. Each entry costs a search of the machines.
    unmatched: BTreeMap<Arc<HostNeeds>, Option<String>>,
}

impl Items<'_> {
    /// Builds the item of a step. `inner` has the steps of a group in reverse order.
    fn item(&mut self, step: &Step, inner: RequestOutline, wait: Option<Waits>) -> OutlineItem {
        let RequestOutline { counts, mut items } = inner;
        items.reverse();
        let (kind, state, try_no) = match step.kind {
            StepKind::Job => {
                let job = self.job(step.first);
                (OutlineKind::Job, job.real_state().name(), job.try_no.0)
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
            waits: if step.kind == StepKind::Job { wait.map(|wait| self.wait(wait)) } else { None },
            node_name: (self.machine)(step.first).map(|name| name.to_string()),
            counts,
            parallel: step.parallel,
            skipped: self.job(step.first).mark == Some(Mark::Skipped),
            continued: matches!(self.job(step.first).mark, Some(Mark::Stopped | Mark::Failed)),
            items,
        }
    }

    /// Describes what a job waits for. If no machine meets its needs, the description says why. That reason is cached,
    /// because finding it searches the machines.
    fn wait(&mut self, wait: Waits) -> JobWait {
        if let Waits::Host(needs, _) = &wait
            && let Some(reason) =
                self.unmatched.entry(needs.clone()).or_insert_with(|| self.state.why_no_host(needs))
        {
            return JobWait { detail: Some(reason.clone()), ..JobWait::new(WaitReason::Machine) };
        }
        of_wait(wait, Some(self.outline), &self.state.requests)
    }

    fn job(&self, place: JobPlace) -> FinishedJob {
        self.jobs[place.0 as usize]
    }

    fn id(&self, step: &Step) -> String {
        self.chain.job(step.first).id.to_string()
    }

    /// Derives the state of a group from its last job, and from `counts`, the number of its jobs in each state.
    fn group_state(&self, step: &Step, counts: &BTreeMap<String, u32>) -> &'static str {
        // The last job of a group also fails if it would pass on too much data.
        let last = self.job(step.last).state;
        let has = |state: JobState| counts.contains_key(state.name());
        let are_all_complete = counts.len() == 1 && has(JobState::Complete);
        let state = if last == JobState::Failed || has(JobState::Failed) {
            JobState::Failed
        } else if has(JobState::Stopped) {
            JobState::Stopped
        } else if last == JobState::Complete || are_all_complete {
            JobState::Complete
        } else if has(JobState::Running) || has(JobState::Complete) {
            JobState::Running
        } else {
            JobState::Pending
        };
        state.name()
    }
}

/// Converts the reason why a job or a request waits for the API. `outline` supplies the names of awaited steps.
pub(super) fn of_wait(wait: Waits, outline: Option<&Outline>, requests: &LiveRequests) -> JobWait {
    const HOLDERS_MAX: usize = 10;
    let wait_for_holders = |reason, name: &str, holders: &mut dyn Iterator<Item = RequestId>| {
        let holders = holders.take(HOLDERS_MAX).map(|id| id.to_string()).collect();
        JobWait { lock: Some(name.to_owned()), holders, ..JobWait::new(reason) }
    };
    let wait_for_memory = |memory_mb: u32| JobWait {
        detail: Some(format!("it needs a slot with {memory_mb} MiB of free memory")),
        ..JobWait::new(WaitReason::Machine)
    };
    match wait {
        Waits::Steps(steps) => {
            let jobs = steps.iter().filter_map(|at| Some(outline?.steps[*at].name.to_string())).collect();
            JobWait { jobs, ..JobWait::new(WaitReason::Jobs) }
        }
        Waits::Memory(memory_mb) => wait_for_memory(memory_mb),
        Waits::Host(needs, None) if needs.peak_mb() > 0 => wait_for_memory(needs.peak_mb()),
        Waits::Slot | Waits::Host(_, None) => JobWait::new(WaitReason::Slot),
        Waits::Parallel => JobWait::new(WaitReason::Parallel),
        Waits::Retry { until } => JobWait { until: until.map(utc), ..JobWait::new(WaitReason::Retry) },
        Waits::Approval => JobWait::new(WaitReason::Approval),
        Waits::Owner => JobWait::new(WaitReason::Node),
        Waits::Pause => JobWait::new(WaitReason::Pause),
        Waits::Lock(lock) | Waits::Host(_, Some(lock)) => {
            wait_for_holders(WaitReason::Lock, &lock, &mut requests.lock_holders(&lock))
        }
        Waits::Limit(name) => wait_for_holders(WaitReason::Limit, &name, &mut requests.limit_holders(&name)),
        Waits::Start(at) => JobWait { until: Some(utc(at)), ..JobWait::new(WaitReason::Start) },
    }
}
