//! The timeline: the steps of a request, each with a lane of time.

use std::collections::{BTreeMap, HashMap, HashSet};

use capstan_types::{
    cluster::{JobTry, OutlineItem, WaitReason},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use super::{
    RequestView,
    address::Address,
    axis::Axis,
    choice::Choice,
    lane,
    steps::{is_group, style, wait},
    table::{Columns, StepTable},
};
use crate::{page::Block, pages::text::shortened, parts::took};

/// The longest status of a job in its row, in characters.
const STATUS_CHARS_MAX: usize = 80;

/// The tries of a request by job, each in their order.
pub(super) struct Tries<'a>(HashMap<&'a str, Vec<&'a JobTry>>);

impl<'a> Tries<'a> {
    pub(super) fn new(tries: &'a [JobTry]) -> Self {
        let mut by_job: HashMap<&str, Vec<&JobTry>> = HashMap::new();
        for tried in tries {
            by_job.entry(&tried.job).or_default().push(tried);
        }
        for tries in by_job.values_mut() {
            tries.sort_by_key(|tried| tried.try_no);
        }
        Self(by_job)
    }

    pub(super) fn of_job(&self, job: &str) -> &[&'a JobTry] {
        self.0.get(job).map(Vec::as_slice).unwrap_or_default()
    }

    /// The tries of all jobs of a step.
    fn of(&self, step: &OutlineItem) -> Vec<&'a JobTry> {
        let mut tries = Vec::new();
        let mut unvisited = vec![step];
        while let Some(step) = unvisited.pop() {
            unvisited.extend(&step.items);
            if !is_group(step) {
                tries.extend(self.of_job(&step.id));
            }
        }
        tries
    }
}

struct Lanes<'a> {
    tries: &'a Tries<'a>,
    /// `None` before the first try.
    axis: Option<Axis>,
    address: &'a Address,
    statuses: &'a BTreeMap<String, String>,
    /// The jobs that were complete from the start.
    kept: HashSet<&'a str>,
    now: UtcTime,
}

/// The timeline, with `panel` below the row of the open job.
pub(super) fn blocks(
    shown: &RequestView,
    tries: &Tries<'_>,
    address: &Address,
    choice: &Choice<'_>,
    panel: Vec<Block>,
) -> Vec<Block> {
    let waiting = waiting_jobs(&shown.outline.items);
    let kept = shown.request.jobs.iter().filter(|job| job.kept).map(|job| &*job.id).collect();
    let axis = Axis::new(&shown.tries, &waiting, shown.request.finished_at, shown.now);
    let lanes = Lanes { tries, axis, address, statuses: &shown.statuses, kept, now: shown.now };
    StepTable { choice, address, columns: &lanes }.blocks(panel)
}

/// Returns the ids of the jobs that only wait: approvals and sleeps.
fn waiting_jobs(items: &[OutlineItem]) -> HashSet<&str> {
    let mut ids = HashSet::new();
    let mut unvisited = items.iter().collect::<Vec<_>>();
    while let Some(item) = unvisited.pop() {
        unvisited.extend(&item.items);
        if matches!(&*item.called, "approval" | "sleep") && !is_group(item) {
            ids.insert(&*item.id);
        }
    }
    ids
}

impl Columns for Lanes<'_> {
    fn head(&self) -> Markup {
        html! {
            th.took { "Took" }
            th.track { @if let Some(axis) = &self.axis { (axis.marks()) } }
        }
    }

    /// Renders the duration of a step, from the start of its first try to the end of its last, and its lane.
    fn cells(&self, step: &OutlineItem) -> Markup {
        let tries = self.tries.of(step);
        let begun = tries.iter().map(|tried| tried.started_at).min();
        let ended = tries.iter().filter_map(|tried| tried.finished_at).max();
        let is_over = matches!(&*step.state, "COMPLETE" | "FAIL" | "STOPPED" | "UNKNOWN")
            && tries.iter().all(|tried| tried.finished_at.is_some());
        let finished_at = if is_over { ended } else { None };
        let (status_style, _label) = style(step);
        html! {
            td.took {
                @if let Some(begun) = begun { (took(begun, finished_at, self.now)) }
            }
            td.track {
                @if let Some(axis) = &self.axis {
                    @if is_group(step) { (lane::of_group(axis, &tries)) }
                    @else { (lane::of_job(axis, &tries, status_style, waits_for_try(step))) }
                }
            }
        }
    }

    fn note(&self, job: &OutlineItem) -> Markup {
        // Omit waits for earlier jobs: most jobs have one, and the order of the rows already shows it.
        let waits = job.waits.as_ref().filter(|wait| wait.reason != WaitReason::Jobs);
        html! {
            @if job.try_no > 1 { " · " span.again { "try " (job.try_no) } }
            @if self.kept.contains(&*job.id) { " · kept" }
            @if let Some(waits) = waits { " · " (wait(waits, self.now)) }
            @if let Some(status) = self.statuses.get(&job.id) { " · " (shortened(status, STATUS_CHARS_MAX)) }
        }
    }

    fn link(&self, job: &OutlineItem) -> Option<Address> {
        let is_open = self.address.job.as_ref() == Some(&job.id);
        Some(if is_open { self.address.without_job() } else { self.address.to_job(&job.id) })
    }
}

fn waits_for_try(job: &OutlineItem) -> bool {
    job.waits.as_ref().is_some_and(|wait| wait.reason == WaitReason::Retry)
}
