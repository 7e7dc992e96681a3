//! The words and shapes for a step of a request, and the search for steps.

use std::collections::{HashMap, HashSet};

use capstan_types::{
    cluster::{JobTry, JobWait, OutlineItem, OutlineKind, WaitReason},
    spin_cycle::UtcTime,
    words::plain,
};
use maud::{Markup, html};
use serde_json::{Map, Value};

use crate::{
    pages::text::shortened,
    parts::{StatusStyle, at, until},
};

/// The longest name of an element, in characters.
const ELEMENT_CHARS_MAX: usize = 60;
/// The most holders of a lock or a limit that a wait names.
const HOLDERS_MAX: usize = 3;

/// A job, and the groups around it from the request inwards.
#[derive(Debug, Clone)]
pub(super) struct LocatedJob<'a> {
    pub(super) job: &'a OutlineItem,
    pub(super) groups: Vec<&'a OutlineItem>,
}

/// Finds the first jobs of an outline that fit.
pub(super) fn find<'a>(
    items: &'a [OutlineItem],
    found_max: usize,
    fits: &dyn Fn(&OutlineItem) -> bool,
) -> Vec<LocatedJob<'a>> {
    let mut found = Vec::new();
    search(items, found_max, fits, &mut Vec::new(), &mut found);
    found
}

/// Appends the jobs that fit to `found`, depth first, until it has `found_max`. `groups` is the stack of the groups
/// around `items`.
fn search<'a>(
    items: &'a [OutlineItem],
    found_max: usize,
    fits: &dyn Fn(&OutlineItem) -> bool,
    groups: &mut Vec<&'a OutlineItem>,
    found: &mut Vec<LocatedJob<'a>>,
) {
    for item in items {
        if found.len() == found_max {
            return;
        }
        if is_group(item) {
            groups.push(item);
            search(&item.items, found_max, fits, groups, found);
            groups.pop();
        } else if fits(item) {
            found.push(LocatedJob { job: item, groups: groups.clone() });
        }
    }
}

/// The first failed jobs. Those after which the request continued come last.
pub(super) fn failed(items: &[OutlineItem], found_max: usize) -> Vec<LocatedJob<'_>> {
    let mut failed = find(items, usize::MAX, &has_failed);
    failed.sort_by_key(LocatedJob::is_continued);
    failed.truncate(found_max);
    failed
}

impl LocatedJob<'_> {
    /// Whether the request continued after a failure of the job, or of a group around it.
    pub(super) fn is_continued(&self) -> bool {
        self.job.continued || self.groups.iter().any(|group| group.continued)
    }

    /// The names of the elements to which the job belongs, such as `web-03`; empty outside of lists.
    pub(super) fn elements(&self) -> String {
        let names = self.groups.iter().copied().chain([self.job]).map(|step| element_name(&step.element));
        names.filter(|name| !name.is_empty()).collect::<Vec<_>>().join(", ")
    }

    /// The name of the job with its elements, such as `start-agent for web-03`.
    pub(super) fn name(&self) -> String {
        let name = &self.job.name;
        let elements = self.elements();
        if elements.is_empty() { name.clone() } else { format!("{name} for {elements}") }
    }
}

/// Maps job ids to their names, as [`LocatedJob::name`] gives them. Leaves out generated jobs, which are not in the
/// outline.
pub(super) fn names<'a>(
    items: &[OutlineItem],
    ids: impl Iterator<Item = &'a str>,
) -> HashMap<String, String> {
    let ids: HashSet<&str> = ids.collect();
    let found = find(items, ids.len(), &|job| ids.contains(&*job.id));
    found.iter().map(|found| (found.job.id.clone(), found.name())).collect()
}

pub(in crate::pages) fn is_group(item: &OutlineItem) -> bool {
    item.kind != OutlineKind::Job
}

pub(in crate::pages) fn is_list(item: &OutlineItem) -> bool {
    item.kind == OutlineKind::Repeat
}

/// Whether a job has failed for good. Of a group, whether one of its jobs has.
pub(super) fn has_failed(item: &OutlineItem) -> bool {
    matches!(&*item.state, "FAIL" | "UNKNOWN")
}

pub(super) fn is_failure(tried: &JobTry) -> bool {
    StatusStyle::of_state(&tried.state) == StatusStyle::Bad
}

/// Whether a job waits for an approval. Of a group, whether one of its jobs does.
pub(super) fn needs_approval(item: &OutlineItem) -> bool {
    waits_for(item, WaitReason::Approval) || item.items.iter().any(needs_approval)
}

fn waits_for(item: &OutlineItem, reason: WaitReason) -> bool {
    item.waits.as_ref().is_some_and(|wait| wait.reason == reason)
}

/// The word for the state of a job, a try or a request, by its name in Spin Cycle.
pub(in crate::pages) fn state_word(state: &str) -> &'static str {
    match state {
        "COMPLETE" => "complete",
        "FAIL" => "failed",
        "UNKNOWN" => "outcome unknown",
        "STOPPED" => "stopped",
        "RUNNING" => "running",
        _ => "not started",
    }
}

/// Returns the status style of a step and its label. For a step that has not ended, a wait overrides the state.
pub(in crate::pages) fn style(item: &OutlineItem) -> (StatusStyle, &'static str) {
    if item.skipped {
        return (StatusStyle::Idle, "skipped");
    }
    let has_ended = matches!(&*item.state, "COMPLETE" | "FAIL" | "UNKNOWN" | "STOPPED");
    if !has_ended {
        if needs_approval(item) {
            return (StatusStyle::Asks, "needs approval");
        }
        if waits_for(item, WaitReason::Retry) {
            return (StatusStyle::Again, "waits for its next try");
        }
        if item.waits.is_some() {
            return (StatusStyle::Idle, "waits");
        }
    }
    (StatusStyle::of_state(&item.state), state_word(&item.state))
}

/// The note after a step that was skipped, or after whose failure the request continued.
pub(super) fn outcome(item: &OutlineItem) -> Markup {
    html! {
        @if item.skipped { " · skipped" }
        @if item.continued { " · " span.again { (state_word(&item.state)) ", continued" } }
    }
}

/// The name of a step. An element of a list is named by the args in which it differs from the others, or else
/// by its number.
pub(in crate::pages) fn title(item: &OutlineItem, number: Option<usize>) -> String {
    match (element_name(&item.element), number) {
        (name, _) if !name.is_empty() => name,
        (_, Some(number)) => format!("{} {number}", item.name),
        (_, None) => item.name.clone(),
    }
}

fn element_name(element: &Map<String, Value>) -> String {
    let name = element.values().map(plain).collect::<Vec<_>>().join(", ");
    shortened(&name, ELEMENT_CHARS_MAX)
}

/// Why a job or a request does not run yet.
pub(super) fn wait(wait: &JobWait, now: UtcTime) -> Markup {
    html! {
        @match wait.reason {
            WaitReason::Jobs if wait.jobs.is_empty() => "waits for the jobs before it",
            WaitReason::Jobs => { "waits for " (wait.jobs.join(", ")) }
            WaitReason::Slot => "waits for a free slot of its node",
            WaitReason::Parallel => "waits for its turn in the list",
            WaitReason::Retry => {
                "waits for its next try"
                @if let Some(at) = wait.until { ", in " (until(at, now)) }
            }
            WaitReason::Approval => "waits for approval",
            WaitReason::Node => "waits for a node",
            WaitReason::Pause => "waits for the end of the pause",
            WaitReason::Lock => { "waits for the lock " (lock_with_holders(wait)) }
            WaitReason::Limit => { "waits for the limit of " (lock_with_holders(wait)) }
            WaitReason::Start => {
                "waits for its start time"
                @if let Some(moment) = wait.until { ", " (at(moment)) ", in " (until(moment, now)) }
            }
            WaitReason::Machine => { "waits: " (wait.detail.as_deref().unwrap_or_default()) }
            WaitReason::Unknown => "waits",
        }
    }
}

/// A lock or a limit, with links to the requests that hold it.
fn lock_with_holders(wait: &JobWait) -> Markup {
    html! {
        code { (wait.lock.as_deref().unwrap_or_default()) }
        @for (number, id) in wait.holders.iter().take(HOLDERS_MAX).enumerate() {
            (if number == 0 { ", held by " } else { ", " })
            a href={ "/ui/requests/" (id) } { code { (id) } }
        }
        @if wait.holders.len() > HOLDERS_MAX { " and others" }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn step(value: Value) -> OutlineItem {
        let mut whole = json!({ "id": "a", "kind": "job", "name": "n", "called": "c", "state": "PENDING" });
        whole.as_object_mut().unwrap().extend(value.as_object().unwrap().clone());
        serde_json::from_value(whole).unwrap()
    }

    #[test]
    fn elements_are_named_by_their_args() {
        let of = |element: Value, number| title(&step(json!({ "element": element })), number);
        assert_eq!(of(json!({ "host": "web-03" }), Some(3)), "web-03");
        assert_eq!(of(json!({ "host": "web-03", "port": 80 }), Some(3)), "web-03, 80");
        assert_eq!(of(json!({}), Some(3)), "n 3");
        assert_eq!(of(json!({}), None), "n");
        assert_eq!(of(json!({ "text": "ä".repeat(61) }), None).chars().count(), 61);
    }

    #[test]
    fn a_group_asks_while_a_job_of_it_waits_for_approval() {
        let asking = json!({
            "id": "b", "kind": "job", "name": "ok", "called": "approval", "state": "RUNNING",
            "waits": { "reason": "approval" },
        });
        let group = step(json!({ "kind": "sequence", "state": "RUNNING", "items": [asking] }));
        assert_eq!(style(&group), (StatusStyle::Asks, "needs approval"));
        assert_eq!(style(&step(json!({ "state": "RUNNING" }))), (StatusStyle::Runs, "running"));
        let retry = json!({ "state": "RUNNING", "waits": { "reason": "retry" } });
        assert_eq!(style(&step(retry)).0, StatusStyle::Again);
        assert_eq!(style(&step(json!({ "waits": { "reason": "slot" } }))), (StatusStyle::Idle, "waits"));
    }

    #[test]
    fn jobs_are_found_with_the_groups_around_them() {
        let job = |id: &str, state: &str| {
            let name = id;
            json!({ "id": id, "kind": "job", "name": name, "called": "c", "state": state })
        };
        let group = step(json!({
            "id": "g", "kind": "sequence", "element": { "host": "web-03" },
            "items": [job("x", "COMPLETE"), job("y", "FAIL"), job("z", "FAIL")],
        }));
        let items = [group, step(job("w", "FAIL"))];
        let found = find(&items, 2, &has_failed);
        let ids: Vec<&str> = found.iter().map(|found| &*found.job.id).collect();
        assert_eq!(ids, ["y", "z"]);
        assert_eq!(found[0].name(), "y for web-03");
        assert_eq!(find(&items, 9, &has_failed)[2].name(), "w");
        let names = names(&items, ["x", "g", "other"].into_iter());
        assert_eq!(names, HashMap::from([("x".to_owned(), "x for web-03".to_owned())]));
    }
}
