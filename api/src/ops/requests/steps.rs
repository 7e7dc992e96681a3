//! The outline of a request in the steps format: each child request in the place of its job.

use std::collections::BTreeMap;

use capstan_model::{
    ids::RequestId,
    machine::rows::LoadError,
    requests::{
        ChildRow, archive,
        build::chain::JobPlace,
        job::{JobState, Mark},
        policy::{RequestPolicy, StepEnds},
        steps::{Frame, FrameShape, Step},
    },
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::{OutlineItem, OutlineKind, RequestOutline};

use super::outline::of_chain;

/// The newest child of each job of a family, by the job's id.
type Children = BTreeMap<String, ChildRow>;

/// Builds the outline of a request in the steps format. The steps of its child requests replace the jobs that started
/// them.
pub(super) fn outline(
    view: &View,
    request: RequestId,
    policy: &RequestPolicy,
) -> Result<RequestOutline, LoadError> {
    let children = archive::descendants(view, policy.parent.map_or(request, |parent| parent.root))?;
    let children = children.into_iter().map(|child| (child.job.to_string(), child)).collect();
    Ok(with_job_counts(items(view, request, policy, &children)?))
}

/// Adds the step definitions of `frame` to `outline`, the outline of its chain, for a request that was not started.
pub(super) fn of_plan(frame: &Frame, mut outline: RequestOutline) -> RequestOutline {
    for (place, item) in (1..).map(JobPlace).zip(&mut outline.items) {
        if let Some(step) = frame.step(place) {
            apply_step_definition(item, step, &StepEnds::new());
        }
    }
    with_job_counts(flatten_guarded(frame, outline.items))
}

/// Builds the items of a request, and replaces each job that has started a child by the items of that child.
fn items(
    view: &View,
    request: RequestId,
    policy: &RequestPolicy,
    children: &Children,
) -> Result<Vec<OutlineItem>, LoadError> {
    let mut items = of_chain(view, request, policy)?.unwrap_or_default().items;
    let Some(frame) = &policy.frame else { return Ok(items) };
    // Maps the id of a job to that of the child's only job, which takes its place. Later `after` lists must follow.
    let mut replacement_ids = BTreeMap::new();
    for (place, item) in (1..).map(JobPlace).zip(&mut items) {
        let Some(step) = frame.step(place) else { continue };
        let kept_ends = policy.retry_of.as_ref().and_then(|retry_of| retry_of.ends.get(&place));
        apply_step_definition(item, step, kept_ends.unwrap_or(&StepEnds::new()));
        // A step of a list shows the start of its element.
        if let (FrameShape::Each { .. }, Some(element)) = (&frame.shape, frame.item(place)) {
            let shortened: String = element.to_plain().chars().take(100).collect();
            item.element.insert("item".to_owned(), shortened.into());
        }
        for id in &mut item.after {
            *id = replacement_ids.get(id).unwrap_or(id).clone();
        }

        let Some(child) = children.get(&item.id).filter(|child| child.try_no.0 == item.try_no) else {
            continue;
        };
        let child_policy = archive::policy(view.state(), view, child.id)?;
        let mut child_items = self::items(view, child.id, &child_policy, children)?;
        match child_policy.frame.as_ref().map(|frame| &frame.shape) {
            Some(FrameShape::Single) if !child_items.is_empty() => {
                replacement_ids.insert(item.id.clone(), child_items[0].id.clone());
                *item = OutlineItem {
                    after: item.after.clone(),
                    element: item.element.clone(),
                    ..child_items.remove(0)
                };
            }
            Some(FrameShape::Each { parallel, .. }) => {
                item.kind = OutlineKind::Repeat;
                item.parallel = *parallel;
                item.items = child_items;
            }
            _ => {
                item.kind = OutlineKind::Sequence;
                item.items = child_items;
            }
        }
    }
    Ok(flatten_guarded(frame, items))
}

/// Fills an item from its step in the spec. The steps of a group have no jobs before its child starts, so they get
/// ids of their own, such as `0003.1`. `ends` is empty unless a retry has kept the step.
fn apply_step_definition(item: &mut OutlineItem, step: &Step, ends: &StepEnds) {
    step.called().clone_into(&mut item.called);
    if let Some(end) = ends.get(&step.name) {
        end.real_state().name().clone_into(&mut item.state);
        item.skipped = end.mark == Some(Mark::Skipped);
        item.continued = matches!(end.mark, Some(Mark::Stopped | Mark::Failed));
    }
    if step.inner().is_empty() || step.each.is_some() {
        return;
    }
    let id = |number: u32| format!("{}.{number}", item.id);
    let is_done = item.state == JobState::Complete.name()
        || step.inner().iter().any(|step| ends.contains_key(&step.name));
    let inner = (0..).zip(step.inner()).map(|(number, step)| {
        let mut inner = OutlineItem {
            id: id(number),
            kind: OutlineKind::Job,
            name: step.name.to_string(),
            after: step.needs.iter().copied().map(id).collect(),
            // A group can be complete without a child: it was skipped, or a retry has kept it.
            state: if is_done { JobState::Complete } else { JobState::Pending }.name().to_owned(),
            try_no: 0,
            continued: false,
            element: Default::default(),
            items: Vec::new(),
            ..item.clone()
        };
        apply_step_definition(&mut inner, step, ends);
        inner
    });
    item.items = inner.collect();
    item.kind = OutlineKind::Sequence;
}

/// Shows the steps before `finally` as those of the request itself.
fn flatten_guarded(frame: &Frame, mut items: Vec<OutlineItem>) -> Vec<OutlineItem> {
    if frame.shape != FrameShape::Guarded {
        return items;
    }
    // Such a frame has two groups: the guarded steps, and `finally`.
    let Some(mut finally_group) = items.pop() else { return items };
    let mut items = items.pop().map(|guarded| guarded.items).unwrap_or_default();

    // The guarded group disappears, so `finally` waits for its last steps instead, and names up to three of them.
    let has_no_successor = |item: &&OutlineItem| items.iter().all(|other| !other.after.contains(&item.id));
    finally_group.after = items.iter().filter(has_no_successor).map(|item| item.id.clone()).collect();
    let last_step_names: Vec<String> =
        items.iter().filter(has_no_successor).take(3).map(|item| item.name.clone()).collect();
    let waits = finally_group.items.iter_mut().filter_map(|item| item.waits.as_mut());
    for wait in waits.filter(|wait| wait.jobs == [capstan_model::requests::steps::GUARDED]) {
        wait.jobs.clone_from(&last_step_names);
    }
    items.push(finally_group);
    items
}

/// Builds an outline from `items`. Recounts the jobs of each group by state, recursively, and clears the `waits` of
/// groups.
fn with_job_counts(mut items: Vec<OutlineItem>) -> RequestOutline {
    let mut counts = BTreeMap::<String, u32>::new();
    for item in &mut items {
        if item.kind == OutlineKind::Job {
            *counts.entry(item.state.clone()).or_default() += 1;
            continue;
        }
        // A group of Spin Cycle's that is nested too deeply has counts, but no items.
        if !item.items.is_empty() {
            let group = with_job_counts(std::mem::take(&mut item.items));
            item.counts = group.counts;
            item.items = group.items;
        }
        item.waits = None;
        for (state, count) in &item.counts {
            *counts.entry(state.clone()).or_default() += count;
        }
    }
    RequestOutline { counts, items }
}
