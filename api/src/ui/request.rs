//! The page of one request.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::{
    auth::{
        Acl, Operation,
        audit::{self, AuditFilter},
    },
    history::EventPlace,
    ids::{JobId, RequestId, TryNo},
    machine::rows::LoadError,
    requests::{archive as model, policy::RequestPolicy, request::LiveRequest, spec::Specs},
};
use capstan_raft_store::handle::View;
use capstan_types::{
    cluster::{ArtifactEntry, EventPage, JobOutputLine, JobTry, RequestDetail, RequestOutline},
    spin_cycle::{RequestArg, UtcTime},
    words::service_output::is_in_summary,
};
use capstan_ui::{
    page::Page,
    pages::request::{
        self as ui, Address, END_LINES_MAX, LINES_MAX, RemovedRequest, RequestView, SpecFormat,
        View as Screen,
    },
};
use futures::future::join_all;
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::PageInput;
use crate::{
    context::{archive, auth::requests::acl_of},
    http::{error::ApiError, query},
    ops::{
        events::{filter::EventFilter, past::past},
        job_output::{filter::LineFilter, first_lines, last_lines},
        machines,
        requests::{self, artifacts::artifacts, outline::outline, shapes, tries::tries},
    },
};

/// The most events on one page.
const EVENTS_MAX: usize = 100;
/// The longest wait for the reports of running jobs. Their node may not respond.
const STATUS_WITHIN: Duration = Duration::from_millis(300);
/// The most records of the audit that are read to find who stopped a request.
const STOPS_MAX: usize = 1_000;

/// Renders the page of a request, with the status and output of its jobs.
///
/// # Errors
/// Failed reads. A request that does not exist has a page of its own.
pub(super) async fn page(input: &PageInput, id: &str) -> Result<Page, ApiError> {
    let Ok(request) = id.parse::<RequestId>() else {
        let created_at = None;
        let request_type = None;
        let gone =
            RemovedRequest { id: id.to_owned(), created_at, kept_days: 0, is_old: false, request_type };
        return Ok(ui::gone(&gone));
    };

    let address = Address::read(query::parameters(&input.query));
    let owned_address = address.clone();
    let rows =
        archive::read(input.view.clone(), move |view| Rows::read(view, request, &owned_address)).await?;
    let Some(rows) = rows else { return removed_request_page(input, request).await };
    let specs = input.api.specs_in_use(input.view.state()).await.ok().map(|in_use| in_use.specs);
    let acl = acl(input, specs.as_deref(), &rows.detail.kind, rows.format);

    let output_reader = Outputs { input, request };
    let (statuses, ends, job_output, outputs) = tokio::join!(
        statuses(input, request),
        output_reader.last_lines_by_job(&rows.outline),
        output_reader.of_job(&rows.tries, &address),
        output_reader.all(&rows.tries, &address),
    );

    let shown = RequestView {
        request: rows.detail,
        format: rows.format,
        args: rows.args,
        outline: rows.outline,
        tries: rows.tries,
        artifacts: rows.artifacts,
        statuses,
        ends,
        job_args: rows.job_args,
        job_output,
        outputs,
        events: rows.events,
        retry_refused: rows.retry_refused,
        stopped_by: rows.stopped_by,
        start_refusal: input.missing_role(Operation::Start, acl.as_ref(), rows.project.as_deref()),
        stop_refusal: input.missing_role(Operation::Stop, acl.as_ref(), rows.project.as_deref()),
        now: input.now,
    };
    Ok(ui::page(&shown, &address))
}

pub(super) fn format_of(policy: &RequestPolicy) -> SpecFormat {
    match &policy.frame {
        None => SpecFormat::Sequences,
        Some(frame) if frame.is_ad_hoc => SpecFormat::AdHoc,
        Some(_) => SpecFormat::Steps,
    }
}

/// Returns the ACL that decides who may change a request. Returns `None` if the specs are unavailable, so that only
/// admins may.
pub(super) fn acl(
    input: &PageInput,
    specs: Option<&Specs>,
    request_type: &str,
    format: SpecFormat,
) -> Option<Acl> {
    let policy = input.view.state().auth.policy();
    if format == SpecFormat::AdHoc { Acl::of_ad_hoc(policy) } else { acl_of(specs?, request_type, policy) }
}

/// The data of a request in the state and in the archive.
struct Rows {
    detail: RequestDetail,
    format: SpecFormat,
    project: Option<Arc<str>>,
    outline: RequestOutline,
    tries: Vec<JobTry>,
    artifacts: Vec<ArtifactEntry>,
    args: Vec<RequestArg>,
    job_args: Map<String, Value>,
    events: EventPage,
    retry_refused: Option<String>,
    stopped_by: Option<String>,
}

impl Rows {
    /// Reads the data for the page at an address; `None` for an unknown request.
    fn read(view: &View, request: RequestId, address: &Address) -> Result<Option<Self>, LoadError> {
        let Some(detail) = requests::detail(view, request)? else { return Ok(None) };
        let (Some(outline), Some(tries)) = (outline(view, request)?, tries(view, request)?) else {
            return Ok(None);
        };

        // Only the spec screen and the details of a job show args.
        let mut args = Vec::new();
        let mut job_args = Map::new();
        let job = address.shown_job().and_then(|job| job.parse::<JobId>().ok());
        if job.is_some() || address.view == Screen::Spec {
            // The job may belong to a child request.
            let holder = match job {
                Some(job) if address.view != Screen::Spec => model::holder(view, request, job)?,
                _ => request,
            };
            let Some(holder_detail) = model::request(view.state(), view, holder)? else { return Ok(None) };
            let chain = &holder_detail.created.chain;
            args = holder_detail.created.args.iter().map(shapes::arg).collect();
            if let Some(place) = job.and_then(|job| chain.place(job)) {
                job_args = shapes::values(&chain.job(place).args);
            }
        }

        let events = if address.view == Screen::Events {
            let before = address.before.as_ref().and_then(|before| before.parse().ok());
            let place = before.map_or(EventPlace::Newest, EventPlace::Before);
            past(view, &events_of(request), place, EVENTS_MAX)?
        } else {
            EventPage::default()
        };
        let retry_refused =
            if address.view == Screen::Retry { why_not_retriable(view, request)? } else { None };
        let stopped_by = if detail.state == "STOPPED" { stopped_by(view, request)? } else { None };
        let policy = model::policy(view.state(), view, request)?;
        let artifacts = artifacts(view, request)?.unwrap_or_default();
        Ok(Some(Self {
            detail,
            format: format_of(&policy),
            project: policy.project.clone(),
            outline,
            tries,
            artifacts,
            args,
            job_args,
            events,
            retry_refused,
            stopped_by,
        }))
    }
}

fn events_of(request: RequestId) -> EventFilter {
    EventFilter { request: Some(request), ..EventFilter::default() }
}

/// Why a request cannot be retried.
fn why_not_retriable(view: &View, request: RequestId) -> Result<Option<String>, LoadError> {
    Ok(match model::finished_for_retry(view, request)? {
        Some(finished) => finished.retry().err().map(|refused| refused.to_string()),
        None => Some(format!("request {request} has not ended: wait for it, or stop it, then retry")),
    })
}

/// Searches the audit log for the caller who stopped a request. Pauses and resumes are logged as the same operation,
/// but the newest record of a stopped request is always its stop.
fn stopped_by(view: &View, request: RequestId) -> Result<Option<String>, LoadError> {
    let wanted = AuditFilter { operation: Some(Operation::Stop), ..AuditFilter::default() };
    let page = audit::page(view, &wanted, STOPS_MAX)?;
    let request = request.to_string();
    let stop = page.records.iter().find(|record| record.what.contains(&request));
    Ok(stop.map(|stop| stop.caller.to_string()))
}

/// Asks the nodes for the status lines of the running jobs of a request and its children, by job id. The map is
/// empty if they do not respond within [`STATUS_WITHIN`].
async fn statuses(input: &PageInput, request: RequestId) -> BTreeMap<String, String> {
    let requests = &input.view.state().requests;
    let nodes = machines::nodes_to_query_for(&Vec::from_iter(requests.family(request)));
    if nodes.is_empty() {
        return BTreeMap::new();
    }
    // A node reports on one request or on all, and children are requests of their own.
    let has_children = requests.children(request).next().is_some();
    let request_filter = if has_children { None } else { Some(request) };
    let reported = input.api.parts.live_status.statuses(nodes, request_filter);
    let reported = timeout(STATUS_WITHIN, reported).await.unwrap_or_default();
    let of_family = reported
        .into_iter()
        .filter(|report| requests.get(&report.request).map(LiveRequest::root) == Some(request));
    of_family.map(|report| (report.job.to_string(), report.status)).collect()
}

/// The last lines of a try, or why they cannot be read.
type Lines = Result<Vec<JobOutputLine>, String>;

/// Reads the output of jobs.
#[derive(Clone, Copy)]
struct Outputs<'a> {
    input: &'a PageInput,
    request: RequestId,
}

impl Outputs<'_> {
    /// Reads the last lines of the jobs that show them in the outline, by job.
    async fn last_lines_by_job(self, outline: &RequestOutline) -> BTreeMap<String, Vec<JobOutputLine>> {
        let reads = ui::failed_jobs_with_output(outline).into_iter().map(|job| async move {
            let mut lines = self.read(&job, None, usize::MAX).await.ok()?;
            lines.retain(|line| is_in_summary(&line.text));
            Some((job, lines.split_off(lines.len().saturating_sub(END_LINES_MAX))))
        });
        join_all(reads).await.into_iter().flatten().collect()
    }

    /// Reads the output of the try that the address selects, or searches it if there is a `grep` pattern. A job that
    /// has no try has no output.
    async fn of_job(self, tries: &[JobTry], address: &Address) -> Lines {
        match address.shown_job().filter(|job| tries.iter().any(|tried| tried.job == *job)) {
            Some(job) if address.grep.is_some() => {
                self.search(job, address.try_no).await.map_err(|error| error.message(&self.input.api.names()))
            }
            Some(job) => self.read(job, address.try_no, LINES_MAX).await,
            None => Ok(Vec::new()),
        }
    }

    /// The outputs of all jobs, if the page shows them.
    async fn all(self, tries: &[JobTry], address: &Address) -> Vec<Lines> {
        let tries = ui::tries_with_output(tries, address).into_iter();
        join_all(tries.map(|tried| self.read(&tried.job, Some(tried.try_no), LINES_MAX))).await
    }

    async fn search(self, job: &str, try_no: Option<u32>) -> Result<Vec<JobOutputLine>, ApiError> {
        let Ok(job) = job.parse::<JobId>() else { return Ok(Vec::new()) };
        let PageInput { api, view, query, .. } = self.input;
        first_lines(api, view, self.request, job, try_no.map(TryNo), LineFilter::of(query)?, LINES_MAX).await
    }

    async fn read(self, job: &str, try_no: Option<u32>, lines_max: usize) -> Lines {
        let Ok(job) = job.parse::<JobId>() else { return Ok(Vec::new()) };
        let PageInput { api, view, .. } = self.input;
        let lines = last_lines(api, view, self.request, job, try_no.map(TryNo), lines_max).await;
        lines.map_err(|error| error.message(&api.names()))
    }
}

/// The page of a request that the cluster does not have. Its id says when it was created.
async fn removed_request_page(input: &PageInput, request: RequestId) -> Result<Page, ApiError> {
    // An id begins with its Unix time in seconds, in big-endian order.
    let [a, b, c, d, ..] = request.0;
    let created_secs = u32::from_be_bytes([a, b, c, d]);
    let created_at = UtcTime::from_unix_nanos(u64::from(created_secs) * 1_000_000_000);
    let retention = input.view.state().settings.archive_age_max();
    let age_nanos = input.now.unix_nanos() - created_at.unix_nanos();
    let is_old = u128::try_from(age_nanos).is_ok_and(|age| age > retention.as_nanos());

    // The remaining events of the request may still name its type.
    let read_events = move |view: &View| past(view, &events_of(request), EventPlace::Newest, EVENTS_MAX);
    let events = archive::read(input.view.clone(), read_events).await?.events;
    let request_type = events.iter().find_map(|event| event.data.get("type")?.as_str().map(str::to_owned));
    Ok(ui::gone(&RemovedRequest {
        id: request.to_string(),
        created_at: Some(created_at),
        kept_days: retention.as_secs() / (24 * 3_600),
        is_old,
        request_type,
    }))
}
