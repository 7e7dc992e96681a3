//! The steps of a request as the author of its specs wrote them, as a table.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client, ReadOptions,
    cluster::{JobTry, JobWait, OutlineItem, OutlineKind, RequestDetail, RequestOutline, WaitReason},
    spin_cycle::{JobChain, JobStatus, Request, State, UtcTime},
    words::plain,
};
use capstan_model::requests::job::is_child;
use futures::future::try_join_all;

use crate::{
    console::{Shade, shade_of},
    failure::Failure,
    run::COMMAND,
    text::{
        table::{Cell, Table},
        time::{ago, between, duration},
    },
};

/// In requests with more jobs, the table hides the steps of groups that are complete or have not begun.
const EXPANDED_JOBS_MAX: u32 = 30;
/// The most elements of a list in the table. Those with problems have priority.
const ELEMENTS_MAX: usize = 12;
/// The outlines that a list of requests reads at a time.
const READS_AT_ONCE: usize = 8;

/// The number of jobs by state.
type Counts = BTreeMap<String, u32>;

/// The step tree of a request, with the newest tries of its failed jobs.
pub(super) struct Outline {
    steps: RequestOutline,
    failed: BTreeMap<String, JobTry>,
}

/// The table so far, and the facts for its next rows.
struct Rows<'a> {
    table: Table,
    /// The number of jobs that the table leaves out.
    hidden: u32,
    expands_all_groups: bool,
    elements_max: usize,
    /// Whether the table has a column for the machines of placed jobs.
    has_nodes: bool,
    failed: &'a BTreeMap<String, JobTry>,
    running: BTreeMap<&'a str, &'a JobStatus>,
    chain: &'a JobChain,
    now: UtcTime,
}

/// Reads the outline of a request. `None` if the version of the node has no outlines.
pub(super) async fn read(client: &Client, id: &str) -> Result<Option<Outline>, Failure> {
    let Some(steps) = steps(client, id).await? else { return Ok(None) };
    let has_failed = steps.counts.contains_key(State::Fail.name());
    let tries = if has_failed { client.request_tries(id, ReadOptions::default()).await? } else { Vec::new() };
    // The tries are in the order of their start, so the newest one of each job stays.
    let failed = tries.into_iter().map(|job_try| (job_try.job.clone(), job_try)).collect();
    Ok(Some(Outline { steps, failed }))
}

/// Reads the outline of a request. Returns `None` if the node responds with 404.
pub(super) async fn steps(client: &Client, id: &str) -> Result<Option<RequestOutline>, Failure> {
    match client.request_outline(id, ReadOptions::default()).await {
        Ok(steps) => Ok(Some(steps)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Replaces Spin Cycle's counts of jobs, which include the noops around sequences and lists, by those of the
/// outline.
pub(super) async fn use_outline_counts(client: &Client, request: &mut Request) -> Result<(), Failure> {
    if let Some(RequestOutline { counts, .. }) = steps(client, &request.id).await? {
        request.finished_jobs = count_in_state(&counts, State::Complete).into();
        request.total_jobs = total(&counts).into();
    }
    Ok(())
}

/// As [`use_outline_counts`], for the requests of a table.
pub(super) async fn use_outline_counts_for_all(
    client: &Client,
    requests: Vec<&mut Request>,
) -> Result<(), Failure> {
    let mut requests = requests.into_iter().peekable();
    while requests.peek().is_some() {
        try_join_all(
            requests.by_ref().take(READS_AT_ONCE).map(|request| use_outline_counts(client, request)),
        )
        .await?;
    }
    Ok(())
}

/// The number of jobs that a retry has kept, and of all its jobs. Only those of the outline count.
pub(super) async fn count_kept_jobs(client: &Client, retry: &RequestDetail) -> Result<(usize, u32), Failure> {
    let kept: BTreeSet<&str> = retry.jobs.iter().filter(|job| job.kept).map(|job| &*job.id).collect();
    let Some(steps) = steps(client, &retry.id).await? else { return Ok((kept.len(), retry.total_jobs)) };
    let has_children = retry.jobs.iter().any(|job| is_child(&job.kind));
    let mut count = 0;
    let mut unvisited = Vec::from_iter(&steps.items);
    while let Some(item) = unvisited.pop() {
        // `retry` lacks the jobs of child requests. Only a kept job is complete without a try.
        let is_kept_in_child =
            has_children && item.state == State::Complete.name() && item.try_no == 0 && !item.skipped;
        let is_kept = kept.contains(&*item.id) || is_kept_in_child;
        if item.kind == OutlineKind::Job && is_kept {
            count += 1;
        }
        unvisited.extend(&item.items);
    }
    Ok((count, total(&steps.counts)))
}

impl Outline {
    /// The number of complete jobs, and of all jobs.
    pub(super) fn progress(&self) -> (u32, u32) {
        (count_in_state(&self.steps.counts, State::Complete), total(&self.steps.counts))
    }

    /// Whether the machine of any placed job is known.
    pub(super) fn has_nodes(&self) -> bool {
        has_nodes(&self.steps.items)
    }

    /// Draws the steps. Also returns the number of jobs that the table leaves out, unless it shows `all`.
    pub(super) fn table(
        &self,
        chain: &JobChain,
        running: &[JobStatus],
        now: UtcTime,
        all: bool,
    ) -> (Table, u32) {
        let head = ["JOB", "STEP", "TYPE", "STATE", "TRY", "FOR", "STATUS"];
        let has_nodes = self.has_nodes();
        let mut rows = Rows {
            table: Table::with(&head, &["NODE"], has_nodes),
            has_nodes,
            hidden: 0,
            expands_all_groups: all || total(&self.steps.counts) <= EXPANDED_JOBS_MAX,
            elements_max: if all { usize::MAX } else { ELEMENTS_MAX },
            failed: &self.failed,
            running: running.iter().map(|job| (job.job_id.as_str(), job)).collect(),
            chain,
            now,
        };
        for item in &self.steps.items {
            rows.step(item, &item.name, 0);
        }
        (rows.table, rows.hidden)
    }
}

impl Rows<'_> {
    /// Adds the row of a job, or the rows of a group and its steps. A group that is complete or pending gets only its
    /// own row, unless all groups are expanded.
    fn step(&mut self, item: &OutlineItem, name: &str, depth: usize) {
        let name = format!("{}{name}", "  ".repeat(depth));
        if item.kind == OutlineKind::Job {
            return self.job(item, &name);
        }
        let is_list = item.kind == OutlineKind::Repeat;
        let name = if is_list { format!("{name} × {}", item.items.len()) } else { name };
        self.group(&name, &item.called, Some(&item.state), &item.counts);
        let is_collapsible = [State::Complete, State::Pending].iter().any(|state| state.name() == item.state);
        if is_collapsible && !self.expands_all_groups {
            self.hidden += total(&item.counts);
        } else if is_list {
            self.elements(&item.items, depth + 1);
        } else {
            for item in &item.items {
                self.step(item, &item.name, depth + 1);
            }
        }
    }

    /// Adds the row of a job, from its outline item, its status if it is active, and its last try if it has failed.
    fn job(&mut self, item: &OutlineItem, name: &str) {
        let live = self.running.get(item.id.as_str()).copied();
        // For a job that has not begun, the API gives the start of its request.
        let has_begun = item.waits.as_ref().is_none_or(|wait| wait.reason == WaitReason::Approval);
        let begun = if has_begun { live } else { None };
        let since = begun.and_then(|live| u64::try_from(live.started_at).ok()).map(UtcTime::from_unix_nanos);
        let failed = if item.state == State::Fail.name() { self.failed.get(&item.id) } else { None };
        // The chain lacks the jobs of child requests.
        let tries_max =
            self.chain.jobs.get(&item.id).map(|job| format!(" of {}", job.retry + 1)).unwrap_or_default();
        let try_no = live.map(|live| live.try_no).or(failed.map(|failed| failed.try_no.into()));

        let state = match item {
            OutlineItem { skipped: true, .. } => "SKIPPED",
            OutlineItem { continued: true, .. } => "FAIL",
            _ => &item.state,
        };
        let status = match (live, failed, &item.waits) {
            _ if item.skipped => String::new(),
            (_, _, Some(wait)) if wait.lock.is_some() || wait.detail.is_some() => self.reason(wait),
            (Some(live), ..) if !live.status.is_empty() => live.status.clone(),
            (_, Some(failed), _) if item.continued => format!("continued after {}", failure(failed)),
            (_, Some(failed), _) => failure(failed),
            (_, _, Some(wait)) => self.reason(wait),
            _ => String::new(),
        };
        let elapsed = since.and_then(|since| between(since, self.now));
        self.row(
            item.node_name.as_deref(),
            [
                Cell::text(&item.id),
                Cell::text(name),
                Cell::text(&item.called),
                Cell::text(state).shaded(shade(state)),
                Cell::maybe(try_no.map(|try_no| format!("{try_no}{tries_max}"))),
                Cell::maybe(elapsed.map(duration)),
                Cell::text(status),
            ],
        );
    }

    fn row(&mut self, node: Option<&str>, cells: [Cell; 7]) {
        self.table.row(cells.into_iter().chain(self.has_nodes.then(|| Cell::maybe(node))));
    }

    /// Adds one row that sums up several jobs by state. `called` goes into the column TYPE.
    fn group(&mut self, name: &str, called: &str, state: Option<&str>, counts: &Counts) {
        let mut parts =
            vec![format!("{} of {} complete", count_in_state(counts, State::Complete), total(counts))];
        for (state, word) in
            [(State::Fail, "failed"), (State::Stopped, "stopped"), (State::Running, "running")]
        {
            let count = count_in_state(counts, state);
            if count > 0 {
                parts.push(format!("{count} {word}"));
            }
        }
        self.row(
            None,
            [
                Cell::text("-"),
                Cell::text(name),
                Cell::text(called),
                Cell::maybe(state).shaded(state.map_or(Shade::Plain, shade)),
                Cell::text("-"),
                Cell::text("-"),
                Cell::text(parts.join(", ")),
            ],
        );
    }

    /// Adds the elements of a list in their order. If there are too many, the ones that need the least
    /// attention share one row.
    fn elements(&mut self, items: &[OutlineItem], depth: usize) {
        let mut shown: Vec<(usize, &OutlineItem)> = (1..).zip(items).collect();
        shown.sort_by_key(|(_, item)| attention_rank(&item.state));
        let collapsed = shown.split_off(shown.len().min(self.elements_max));
        shown.sort_by_key(|(number, _)| *number);
        for (number, item) in shown {
            self.step(item, &element_name(item, number), depth);
        }
        if !collapsed.is_empty() {
            let mut counts = Counts::new();
            for (_, item) in &collapsed {
                let single_job = Counts::from([(item.state.clone(), 1)]);
                let item_counts = if item.kind == OutlineKind::Job { &single_job } else { &item.counts };
                for (state, count) in item_counts {
                    *counts.entry(state.clone()).or_default() += count;
                }
            }
            self.hidden += total(&counts);
            self.group(&format!("{}{} more", "  ".repeat(depth), collapsed.len()), "", None, &counts);
        }
    }

    fn reason(&self, wait: &JobWait) -> String {
        match wait.reason {
            WaitReason::Jobs => format!("waits for {}", wait.jobs.join(", ")),
            WaitReason::Slot => "waits for a free slot".to_owned(),
            WaitReason::Parallel => "waits for an earlier element".to_owned(),
            WaitReason::Retry => match wait.until {
                Some(until) => format!("next try {}", ago(until, self.now)),
                None => "next try after the running jobs of its sequence".to_owned(),
            },
            WaitReason::Approval => "waits for approval".to_owned(),
            WaitReason::Node => "waits for a node".to_owned(),
            WaitReason::Pause => "the request is paused".to_owned(),
            WaitReason::Lock
            | WaitReason::Limit
            | WaitReason::Start
            | WaitReason::Machine
            | WaitReason::Unknown => wait.turn(self.now).unwrap_or_else(|| "waits".to_owned()),
        }
    }
}

fn has_nodes(items: &[OutlineItem]) -> bool {
    items.iter().any(|item| item.node_name.is_some() || has_nodes(&item.items))
}

/// Counts the machines of `capstan run --everywhere` by their results, and names those that did not complete.
/// `None` if the request has no such step.
pub(super) async fn summarize_machines(client: &Client, id: &str) -> Result<Option<String>, Failure> {
    let step = steps(client, id).await?.and_then(|outline| outline.items.into_iter().next());
    let Some(step) = step.filter(|step| step.name == COMMAND && step.kind == OutlineKind::Repeat) else {
        return Ok(None);
    };
    let mut machines_by_result = BTreeMap::<&str, Vec<String>>::new();
    for (number, item) in (1..).zip(&step.items) {
        let result = match item.state.parse() {
            _ if item.skipped => "skipped",
            Ok(State::Complete) => "complete",
            Ok(State::Fail) => "failed",
            Ok(State::Stopped) => "stopped",
            _ => "not started",
        };
        machines_by_result.entry(result).or_default().push(element_name(item, number));
    }
    let counted = machines_by_result.iter().map(|(result, names)| {
        let more = if names.len() > ELEMENTS_MAX { ", …" } else { "" };
        if *result == "complete" {
            return format!("{} complete", names.len());
        }
        let shown_names = names[..names.len().min(ELEMENTS_MAX)].join(", ");
        format!("{} {result} ({shown_names}{more})", names.len())
    });
    Ok(Some(format!("machines: {}", counted.collect::<Vec<_>>().join(", "))))
}

/// Names an element of an `each` list after the args in which it differs from the other elements. If there are none, it
/// uses the step's name and the element's `number`.
fn element_name(item: &OutlineItem, number: usize) -> String {
    match item.element.values().collect::<Vec<_>>()[..] {
        [] => format!("{} {number}", item.name),
        [only] => plain(only),
        _ => {
            let args = item.element.iter().map(|(name, value)| format!("{name}={}", plain(value)));
            args.collect::<Vec<_>>().join(" ")
        }
    }
}

/// Returns the first line of a failed try's error, or else its exit status. The error comes first because a try has an
/// exit status even if no process exited, as after the loss of its node.
fn failure(failed: &JobTry) -> String {
    match failed.error.lines().next() {
        Some(error) if !error.is_empty() => error.to_owned(),
        _ => format!("exit status {}", failed.exit),
    }
}

/// Lower for states that need attention.
fn attention_rank(state: &str) -> usize {
    let order = [State::Fail, State::Stopped, State::Running, State::Pending, State::Complete];
    order.iter().position(|other| other.name() == state).unwrap_or(0)
}

fn shade(state: &str) -> Shade {
    state.parse().map_or(Shade::Plain, shade_of)
}

fn count_in_state(counts: &Counts, state: State) -> u32 {
    counts.get(state.name()).copied().unwrap_or(0)
}

fn total(counts: &Counts) -> u32 {
    counts.values().sum()
}
