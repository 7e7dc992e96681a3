//! A request in a list. On phones it takes two lines.

use capstan_types::spin_cycle::{Request, State, UtcTime};
use maud::{Markup, html};

use crate::{
    page::{Block, Row},
    pages::crash::FailedDeploy,
    parts::{StatusStyle, at, bar, icon, took},
};

/// A request in a list, with facts that the lists of the API do not have.
#[derive(Debug, Clone, PartialEq)]
pub struct ListedRequest {
    /// The request as in the lists of the API.
    pub request: Request,
    /// Its title, or else the args that its caller gave, such as `host=db7`.
    pub args: String,
    pub jobs: JobCounts,
    pub is_paused: bool,
    /// Whether it waits for its limit or its start time.
    pub is_queued: bool,
    /// Whether one of its jobs waits for an approval.
    pub needs_approval: bool,
    /// Why it failed; `None` for other requests.
    pub failure: Option<RequestFailure>,
}

/// The number of jobs that an author wrote, without those that Capstan adds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobCounts {
    pub total: u32,
    pub complete: u32,
    pub failed: u32,
    pub running: u32,
}

/// Why a request failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestFailure {
    /// The first job that failed; `None` if the request ended for another reason.
    pub job: Option<FailedJob>,
    /// One line.
    pub reason: String,
    /// The last lines of the job's output; may be empty.
    pub output: String,
    /// The instance that made the job fail; `None` unless the job deployed a process.
    pub deploy: Option<FailedDeploy>,
}

/// A job that failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FailedJob {
    pub id: String,
    pub name: String,
    /// The elements of lists to which it belongs, such as `web-03`; empty for a job outside of lists.
    pub element: String,
    pub try_no: u32,
}

impl ListedRequest {
    /// The state as a shape and in words.
    pub(super) fn style(&self) -> (StatusStyle, &'static str) {
        match self.request.state {
            State::Complete => (StatusStyle::Good, "complete"),
            State::Fail | State::Unknown | State::Reserved => (StatusStyle::Bad, "failed"),
            State::Stopped => (StatusStyle::Stopped, "stopped"),
            _ if self.is_paused => (StatusStyle::Again, "paused"),
            _ if self.needs_approval => (StatusStyle::Asks, "needs approval"),
            _ if self.is_queued => (StatusStyle::Idle, "queued"),
            State::Running => (StatusStyle::Runs, "running"),
            State::Pending | State::Suspended => (StatusStyle::Again, "waits for a node"),
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("/ui/requests/{}", self.request.id)
    }
}

impl RequestFailure {
    /// The job and the reason, such as `start-agent for web-03: exit status 1`.
    pub(crate) fn line(&self) -> Markup {
        html! {
            @if let Some(FailedJob { name, element, .. }) = &self.job {
                b { (name) } @if !element.is_empty() { " for " b { (element) } } ": "
            }
            (self.reason)
        }
    }
}

/// Renders the requests as a table, in the given order. `around` wraps the table, for example to add a heading.
pub(crate) fn table(
    id: &str,
    listed: &[ListedRequest],
    now: UtcTime,
    around: impl Fn(Markup) -> Markup,
) -> Block {
    let has_titles = listed.iter().any(|listed| listed.request.title.is_some());
    let rows = listed.iter().map(|listed| row(listed, now)).collect();
    Block::list(id, rows, |rows| {
        around(html! {
            table.requests {
                thead {
                    tr {
                        th.name { "Request" }
                        th.about { @if has_titles { "Title or args" } @else { "Args" } }
                        th.user { "User" }
                        th.created { "Created" }
                        th.took { "Took" }
                        th.jobs { "Jobs" }
                    }
                }
                tbody id={ (id) "-rows" } { (rows) }
            }
        })
    })
}

/// Renders the row of a request: its state and type, its args or failure, user, times, and a progress bar of its
/// jobs.
fn row(listed: &ListedRequest, now: UtcTime) -> Row {
    let ListedRequest { request, args, jobs, failure, .. } = listed;
    let (style, word) = listed.style();
    let bar_segments = [
        (StatusStyle::Good, u64::from(jobs.complete)),
        (StatusStyle::Runs, u64::from(jobs.running)),
        (StatusStyle::Bad, u64::from(jobs.failed)),
    ];
    let failed_suffix = if jobs.failed > 0 { format!(", {} failed", jobs.failed) } else { String::new() };
    let progress = format!("{} of {} jobs are complete{failed_suffix}", jobs.complete, jobs.total);
    let id = format!("r-{}", request.id);
    let markup = html! {
        tr id=(id) {
            td.name {
                (icon(style, word)) " " a href=(listed.address()) { (request.kind) } " "
                small { (word) @if !request.state.is_final() { span.bad { (failed_suffix) } } }
            }
            td.about {
                div {
                    @if !args.is_empty() { span title=(args) { (args) } }
                    @if let Some(failure) = failure { span.bad title=(failure.reason) { (failure.line()) } }
                }
            }
            td.user { (request.user) }
            td.created { (at(request.created_at)) }
            td.took {
                @if let Some(started) = request.started_at { (took(started, request.finished_at, now)) }
            }
            td.jobs {
                div { (bar(&bar_segments, jobs.total.into(), &progress)) span { (jobs.complete) "/" (jobs.total) } }
            }
        }
    };
    Row::new(id, markup)
}
