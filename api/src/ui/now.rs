//! `/ui/`: approvals, updates, failures and problems that need attention, and running requests.
//!
//! The parameter `since` limits the age of the failures on the page. `approvals` is the cursor after which
//! the approvals begin.

use std::{borrow::Cow, cmp::Reverse, sync::Arc, time::Duration};

use capstan_model::{
    auth::{Operation, projects::ObjectKind},
    ids::RequestId,
    machine::{rows::LoadError, state::State},
    processes::lrp::version,
    requests::{
        archive::{self as model, Filter},
        policy::RequestPolicy,
        request::{LiveRequest, RequestState},
        spec::Specs,
        view::RequestSummary,
    },
    time::Timestamp,
};
use capstan_raft_store::handle::View;
use capstan_types::{
    attention::Attention,
    cluster::{ClusterStatus, LrpSummary, OpenUpdate, Outage, UpdateStage},
    doctor::{self, Finding},
    input::when,
};
use capstan_ui::{
    page::Page,
    pages::{
        now::{self as ui, Approval, CountedList, Day, Hour, ListedLrp, ListedUpdate, Now, SHOWN_MAX},
        requests::ListedRequest,
    },
};
use futures::future::{join, join_all};

use super::{
    PageInput,
    compose::stack_service,
    failed_version,
    listed::{self, RequestCache, RequestMatches, find},
    request::{acl, format_of},
};
use crate::{
    context::{VisibleObjects, archive},
    http::{
        error::ApiError,
        query,
        times::{timestamp, utc},
    },
    ops::{self, lrps::updates, nodes, requests::approvals},
};

/// The default of the parameter `since`.
const SINCE: &str = "24h";
const HOUR: Duration = Duration::from_secs(60 * 60);
/// The hours in the chart.
const HOURS: usize = 24;
/// The most items of each kind that are counted.
const COUNTED_MAX: usize = 500;
/// The most failed updates whose output is read: the newest ones.
const OUTPUTS_MAX: usize = 10;

/// The parts of the page about requests.
struct RequestSections {
    failed: CountedList<ListedRequest>,
    /// Of the failed requests on the page, in their order.
    policy: Vec<Arc<RequestPolicy>>,
    running: CountedList<ListedRequest>,
    day: Day,
}

/// Renders the start page: all that needs attention, and the running requests.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    let since = query::first(&input.query, "since").map_or_else(|| SINCE.to_owned(), Cow::into_owned);
    let failed_since = match when::parse(&since) {
        Ok(when) => timestamp(when.from(input.now)),
        Err(fault) => return Err(query::refused("since", &since, &format!("is {fault}")).into()),
    };
    let ui = Arc::clone(&input.ui);
    let visible = input.requests.clone();
    let now = timestamp(input.now);
    let read = move |view: &View| read_requests(&ui.listed, view, &visible, failed_since, now);
    let (requests, findings) = join(archive::read(input.view.clone(), read), findings(input)).await;
    let RequestSections { failed, policy, running, day } = requests?;

    // Without specs, only callers with an admin role may decide or retry.
    let specs = input.api.specs_in_use(input.view.state()).await.ok().map(|in_use| in_use.specs);
    let specs = specs.as_deref();
    let denied = failed.first.iter().zip(policy).filter(|(listed, policy)| {
        let acl = acl(input, specs, &listed.request.kind, format_of(policy));
        !input.may(Operation::Start, acl.as_ref(), policy.project.as_deref())
    });
    let denied_retries = denied.map(|(listed, _)| listed.request.id.clone()).collect();
    let (approvals, approvals_next) = approvals(input, specs);
    let approvals = archive::read(input.view.clone(), |view| mark_superseded(view, approvals)).await?;

    let state = input.view.state();
    let only_problems = true;
    let lrps = ops::lrps::summary::summaries(state, &input.objects, now, only_problems, None, COUNTED_MAX);
    let has_more_lrps = lrps.len() == COUNTED_MAX;
    let updates = updates::waiting_or_failed(state, &input.objects, failed_since).take(COUNTED_MAX).collect();
    let triggers = ops::triggers::list(state, specs, &input.requests).triggers;
    let attention = Attention::of(findings, updates, lrps, triggers);
    let lrps = attention.processes.into_iter().filter_map(|lrp| listed_lrp(state, lrp)).collect();

    Ok(ui::page(&Now {
        approvals,
        approvals_next,
        updates: open_updates(input, attention.updates).await,
        failed,
        denied_retries,
        may_start: input.may_start_any(specs),
        since,
        lrps: CountedList::of(lrps, has_more_lrps),
        findings: attention.findings,
        triggers: CountedList::of(attention.triggers, false),
        running,
        day,
        now: input.now,
    }))
}

/// Returns the findings of the doctor. A caller with a scoped role gets only the outages of the sites that it may see.
async fn findings(input: &PageInput) -> Vec<Finding> {
    if !input.objects.is_all() {
        let is_visible = |guid: &str| input.objects.has(ObjectKind::Lrp, guid);
        return ops::problems::sites_down(input.view.state(), is_visible, timestamp(input.now))
            .iter()
            .map(Outage::finding)
            .collect();
    }
    let views = nodes::views(&input.api).await;
    let statuses: Vec<&ClusterStatus> = views.iter().filter_map(|view| view.status.as_ref()).collect();
    doctor::findings(&statuses, input.now)
}

fn listed_lrp(state: &State, summary: LrpSummary) -> Option<ListedLrp> {
    let desired = state.lrps.desired(&summary.process_guid)?;
    let version = state.lrps.rollout(&summary.process_guid).map_or(version::FIRST, |rollout| rollout.wanted);
    Some(ListedLrp { summary, service: stack_service(state, desired), version, epoch: desired.tag.epoch })
}

/// Lists the updates that wait or have failed, and adds the last output of the newest failures.
async fn open_updates(
    input: &PageInput,
    open: Vec<(OpenUpdate, Option<LrpSummary>)>,
) -> CountedList<ListedUpdate> {
    let state = input.view.state();
    let open: Vec<_> = open
        .into_iter()
        .filter_map(|(open, lrp)| Some((state.lrps.desired(&open.process_guid)?, open.update, lrp)))
        .collect();

    // Only the listed updates get output: the waiting ones, and at most `OUTPUTS_MAX` failed ones.
    let waiting_count = open.iter().filter(|(_, update, _)| update.stage == UpdateStage::Waiting).count();
    let mut reads = Vec::new();
    for (desired, update, _) in open.iter().take(SHOWN_MAX.min(waiting_count + OUTPUTS_MAX)) {
        reads.push(failed_version::last_lines(input, desired, update));
    }
    let mut last_lines = join_all(reads).await.into_iter();

    let has_more = open.len() == COUNTED_MAX;
    let listed = open.into_iter().map(|(desired, update, lrp)| ListedUpdate {
        process_guid: desired.guid.to_string(),
        domain: desired.definition.domain.to_string(),
        service: stack_service(state, desired),
        update,
        lrp: lrp.and_then(|lrp| listed_lrp(state, lrp)),
        last_lines: last_lines.next().unwrap_or_default(),
        refused: input.refusal(
            Operation::WriteLrps,
            None,
            input.owner(ObjectKind::Lrp, desired.guid.as_str()),
        ),
    });
    CountedList::of(listed.collect(), has_more)
}

/// Returns one page of the pending approvals that the caller may see, and the cursor of the next page.
fn approvals(input: &PageInput, specs: Option<&Specs>) -> (CountedList<Approval>, Option<String>) {
    let state = input.view.state();
    let after = query::first(&input.query, "approvals");
    let page = approvals::pending(state, &input.requests, after.as_deref(), SHOWN_MAX);
    // The approvals after this page are only counted.
    let rest =
        page.next.as_deref().map(|next| approvals::pending(state, &input.requests, Some(next), COUNTED_MAX));
    let rest = rest.unwrap_or_default();

    let first = page.approvals.into_iter().map(|awaited| {
        let live = awaited.request_id.parse::<RequestId>().ok().and_then(|id| state.requests.get(&id));
        let acl = live.and_then(|live| acl(input, specs, &awaited.request_type, format_of(&live.policy)));
        let project = live.and_then(|live| live.policy.project.as_deref());
        let refused = input.refusal(Operation::Start, acl.as_ref(), project);
        let args = live
            .map(|live| listed::title_or_args(live.policy.title.as_deref(), &live.created.args))
            .unwrap_or_default();
        // `mark_superseded` fills in `passed_by`.
        Approval { refused, args, awaited, passed_by: None }
    });
    let first: Vec<Approval> = first.collect();
    let count = first.len() + rest.approvals.len();
    (CountedList { first, count, has_more: rest.next.is_some() }, page.next)
}

/// Notes in each approval the later request that supersedes its own, if there is one.
fn mark_superseded(
    view: &View,
    mut approvals: CountedList<Approval>,
) -> Result<CountedList<Approval>, LoadError> {
    for approval in &mut approvals.first {
        let live = approval.awaited.request_id.parse().ok().and_then(|id| view.state().requests.get(&id));
        let later = live.map(|live| model::superseded_by(view.state(), view, &live.summary())).transpose()?;
        approval.passed_by = later.flatten().map(|later| later.to_string());
    }
    Ok(approvals)
}

/// Reads the failed and the running requests, and the chart. A failure counts until a retry or a later run
/// supersedes it.
fn read_requests(
    cache: &RequestCache,
    view: &View,
    visible: &VisibleObjects,
    failed_since: Timestamp,
    now: Timestamp,
) -> Result<RequestSections, LoadError> {
    let present_hour = now.before(Duration::from_nanos(now.0 % nanos(HOUR)));
    let chart_start = present_hour.before(HOUR * (HOURS as u32 - 1));
    let find_ended = |state: RequestState, since: Timestamp| {
        let filter = Filter { states: vec![state], since: Some(since), ..Filter::default() };
        find(view, &visible.narrow(filter), None, COUNTED_MAX)
    };
    let failed = find_ended(RequestState::Failed, failed_since.min(chart_start))?;
    let stopped = find_ended(RequestState::Stopped, chart_start)?;

    let is_recent_and_not_retried = |request: &&RequestSummary| {
        request.finished_at > Some(failed_since) && !model::is_retried(view, request.id)
    };
    let mut open_failures = Vec::new();
    for request in failed.requests.iter().filter(is_recent_and_not_retried) {
        if model::superseded_by(view.state(), view, request)?.is_none() {
            open_failures.push(request.clone());
        }
    }
    open_failures.sort_by_key(|request| Reverse(request.finished_at));
    let listed_failures = &open_failures[..open_failures.len().min(SHOWN_MAX)];

    let live = &view.state().requests;
    let roots = || {
        live.iter().filter(|request| {
            request.policy.parent.is_none() && visible.has_project(request.policy.project.as_deref())
        })
    };
    let oldest: Vec<RequestSummary> = roots().take(SHOWN_MAX).map(LiveRequest::summary).collect();
    let policy = listed_failures.iter().map(|request| model::policy(view.state(), view, request.id));
    Ok(RequestSections {
        policy: policy.collect::<Result<_, _>>()?,
        failed: CountedList {
            first: cache.list(view, listed_failures)?,
            count: open_failures.len(),
            has_more: is_truncated(&failed),
        },
        running: CountedList { first: cache.list(view, &oldest)?, count: roots().count(), has_more: false },
        day: hourly_counts(view, visible, chart_start, &failed, &stopped)?,
    })
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("an hour is short")
}

/// Whether there may be more than were found.
fn is_truncated(found: &RequestMatches) -> bool {
    found.requests.len() == COUNTED_MAX || found.searched_to.is_some()
}

/// Counts the requests that ended in each hour. The archive numbers requests in the order of their ends, so
/// the totals need no search. Only failed and stopped requests are read.
fn hourly_counts(
    view: &View,
    visible: &VisibleObjects,
    from: Timestamp,
    failed: &RequestMatches,
    stopped: &RequestMatches,
) -> Result<Day, LoadError> {
    let archive = view.state().archive;
    let mut hours = Vec::with_capacity(HOURS);
    let mut first_number = archive.first_ended_since(view, from)?;
    let mut hour_end = from;
    while hours.len() < HOURS {
        hour_end = hour_end.after(HOUR);
        // The last hour has all that ended since its start, whatever the clock of this node says.
        let is_last = hours.len() + 1 == HOURS;
        let end_number = if is_last { archive.next() } else { archive.first_ended_since(view, hour_end)? };
        hours.push(Hour { ended: end_number.saturating_sub(first_number), ..Hour::default() });
        first_number = end_number;
    }

    let hour_of = |request: &RequestSummary| {
        let nanos_since_start = request.finished_at?.0.checked_sub(from.0)?;
        let hour = nanos_since_start / nanos(HOUR);
        Some(usize::try_from(hour).unwrap_or(HOURS).min(HOURS - 1))
    };
    if !visible.is_all() {
        // The totals above include all projects, so count the requests that this reader may see instead.
        let visible_requests =
            find(view, &visible.narrow(Filter { since: Some(from), ..Filter::default() }), None, usize::MAX)?;
        hours.fill(Hour::default());
        for hour in visible_requests.requests.iter().filter_map(hour_of) {
            hours[hour].ended += 1;
        }
    }
    for hour in failed.requests.iter().filter_map(hour_of) {
        hours[hour].failed += 1;
    }
    for hour in stopped.requests.iter().filter_map(hour_of) {
        hours[hour].stopped += 1;
    }
    Ok(Day { from: utc(from), hours, has_more: is_truncated(failed) || is_truncated(stopped) })
}
