//! One request: its problems first, then its steps with every try, the output of a job, and other views.
//!
//! * `address`: the state of the page
//! * `head`, `problems`: the top of all views
//! * `timeline`: the first view, a `table` of the steps that `choice` selects, with a `lane` on the `axis`
//! * `panel`: the open job, with its tries and their output
//! * `artifacts`: the links to the files of steps
//! * `output`, `events`, `spec`, `retry`: the other views
//! * `gone`: the page of a request that was removed
//! * [`start`]: the form and the plan of a new request

mod address;
mod artifacts;
mod axis;
mod choice;
mod events;
mod gone;
mod head;
mod lane;
mod output;
mod panel;
mod problems;
mod retry;
#[cfg(test)]
mod samples;
mod spec;
pub mod start;
pub(super) mod steps;
mod table;
#[cfg(test)]
mod tests;
mod timeline;
mod try_output;

use std::collections::BTreeMap;

use capstan_types::{
    cluster::{ArtifactEntry, EventPage, JobOutputLine, JobTry, RequestDetail, RequestOutline},
    spin_cycle::{RequestArg, UtcTime},
};
use maud::{Markup, html};
use serde_json::{Map, Value};

pub use self::{
    address::{Address, View},
    gone::{RemovedRequest, gone},
    try_output::LINES_MAX,
};
use self::{choice::Choice, timeline::Tries};
use crate::{
    page::{Block, Page, Section},
    pages::{graph, requests::FailedJob},
    parts::{Tab, command, tabs},
};

/// The number of lines in each of [`RequestView::ends`]. They include all that a failed deploy copies from an instance.
pub const END_LINES_MAX: usize = 32;
/// The largest output of a page, in bytes of markup.
const OUTPUT_BYTES_MAX: usize = 44_000;
/// The same on a page with all other parts at their largest.
const OUTPUT_BYTES_MIN: usize = 6_000;
/// The usual size of a row of the timeline, in bytes of markup.
const ROW_BYTES: usize = 760;

/// The data of the page of one request. [`failed_jobs_with_output`] and [`tries_with_output`] say which outputs it shows.
#[derive(Debug, Clone)]
pub struct RequestView {
    pub request: RequestDetail,
    pub format: SpecFormat,
    pub args: Vec<RequestArg>,
    pub outline: RequestOutline,
    /// In the order of their start.
    pub tries: Vec<JobTry>,
    pub artifacts: Vec<ArtifactEntry>,
    /// The status texts that running jobs report, by job.
    pub statuses: BTreeMap<String, String>,
    /// The last lines of failed jobs, by job.
    pub ends: BTreeMap<String, Vec<JobOutputLine>>,
    /// The args of the open job.
    pub job_args: Map<String, Value>,
    /// The last lines of the open try, or why they cannot be read.
    pub job_output: Result<Vec<JobOutputLine>, String>,
    /// The same for each try in [`View::Output`].
    pub outputs: Vec<Result<Vec<JobOutputLine>, String>>,
    /// For [`View::Events`].
    pub events: EventPage,
    /// Why the request cannot be retried; `None` if it can be, or has not ended.
    pub retry_refused: Option<String>,
    /// The user who stopped the request, if that is known.
    pub stopped_by: Option<String>,
    /// Why the reader cannot start, retry or approve; `None` if the reader can.
    pub start_refusal: Option<String>,
    /// Why the reader cannot stop or pause.
    pub stop_refusal: Option<String>,
    pub now: UtcTime,
}

/// The format of the spec from which a request was built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpecFormat {
    Sequences,
    Steps,
    /// Steps in a file that came with the request.
    AdHoc,
}

/// The job that lists show as the cause of a failure.
pub fn first_failed(outline: &RequestOutline) -> Option<FailedJob> {
    let found = steps::failed(&outline.items, 1).pop()?;
    let job = found.job;
    Some(FailedJob {
        id: job.id.clone(),
        name: job.name.clone(),
        element: found.elements(),
        try_no: job.try_no,
    })
}

/// The failed jobs whose last lines of output the page shows.
pub fn failed_jobs_with_output(outline: &RequestOutline) -> Vec<String> {
    let failed = steps::failed(&outline.items, problems::NOTICES_MAX);
    failed.iter().map(|found| found.job.id.clone()).collect()
}

/// The tries for [`RequestView::outputs`], in their order.
pub fn tries_with_output<'a>(tries: &'a [JobTry], address: &Address) -> Vec<&'a JobTry> {
    if address.view == View::Output { output::tries_on_page(tries, address) } else { Vec::new() }
}

/// Renders the page of a request in the view that `address` selects.
pub fn page(shown: &RequestView, address: &Address) -> Page {
    let tries = Tries::new(&shown.tries);
    let mut blocks = vec![
        head::block(shown, address),
        problems::block(shown, &tries, address),
        Block::new("views", views(address)),
    ];
    // The output of the open job gets the bytes that the timeline or the graph leaves.
    let panel = |bytes_before: usize| {
        let bytes_left = OUTPUT_BYTES_MAX.saturating_sub(bytes_before);
        panel::blocks(shown, &tries, address, bytes_left.max(OUTPUT_BYTES_MIN))
    };
    match address.view {
        View::Timeline => {
            let choice = Choice::new(&shown.outline.items, address);
            let panel = panel(ROW_BYTES * choice.lines.len());
            blocks.extend(timeline::blocks(shown, &tries, address, &choice, panel));
            blocks.extend(artifacts::block(shown));
        }
        View::Graph => {
            let link = |job: &str| format!("{}#job", address.to_job(job));
            let graph = graph::block(&shown.outline, &shown.tries, shown.now, &link);
            let panel = panel(graph.markup.0.len());
            blocks.push(graph);
            blocks.extend(panel);
        }
        View::Output => blocks.push(output::block(shown, address, OUTPUT_BYTES_MAX)),
        View::Events => blocks.extend(events::blocks(shown, address)),
        View::Spec => blocks.extend(spec::blocks(shown)),
        View::Retry => blocks.extend(retry::blocks(shown, address)),
    }
    blocks.push(Block::new("command", html! { (command(&command_line(&shown.request.id, address))) }));
    Page { title: title(shown), section: Section::Requests, blocks }
}

/// Returns the title of the browser tab. The state comes first, because browsers truncate titles when many tabs are
/// open.
fn title(shown: &RequestView) -> String {
    let (_, state) = head::state(shown);
    let title = shown.request.title.as_ref().map(|title| format!(" {title}")).unwrap_or_default();
    format!("{state}: {}{title}", shown.request.kind)
}

fn views(address: &Address) -> Markup {
    let tab = |view: View, name: &'static str, key: Option<&'static str>| Tab {
        name,
        address: address.to_view(view).to_string(),
        key,
        is_open: address.view == view,
    };
    tabs(&[
        tab(View::Timeline, "Timeline", Some("t")),
        tab(View::Graph, "Graph", Some("v")),
        tab(View::Output, "Output", Some("l")),
        tab(View::Events, "Events", None),
        tab(View::Spec, "Args and spec", None),
    ])
}

/// The command that shows or does the same as the page.
fn command_line(request: &str, address: &Address) -> String {
    match (address.view, address.shown_job()) {
        (View::Output, _) => format!("capstan request log {request}"),
        (View::Events, _) => format!("capstan event ls --request={request}"),
        (View::Retry, _) => format!("capstan request retry {request}"),
        (_, Some(job)) => format!("capstan request log {request} {job}"),
        (_, None) => format!("capstan request show {request}"),
    }
}
