//! The API calls of `capstan status`. They run at the same time, and each fails on its own.

use capstan_client::{
    CallError, Client, ReadOptions,
    attention::FAILED_WITHIN,
    cluster::{ApprovalList, ComposeProject, LrpSummary, OpenUpdateList, RequestDetail, TriggerList},
    spin_cycle::{RequestFilter, State, UtcTime},
};
use futures::{StreamExt, stream};

use crate::{
    cluster::doctor::{self, DoctorReport},
    failure::Failure,
    options::CallOptions,
    text::when::When,
};

/// The most unfinished requests that are counted.
const UNFINISHED_MAX: u64 = 1_000;
/// Maximum number of failed requests to read. Each takes an API call.
const FAILED_MAX: u64 = 50;
/// Maximum number of these API calls in flight.
const CALLS_MAX: usize = 8;

/// The results of the API calls from which the status report is built.
pub(super) struct Responses {
    pub(super) cluster: Result<DoctorReport, CallError>,
    pub(super) processes: Result<Vec<LrpSummary>, CallError>,
    pub(super) updates: Result<OpenUpdateList, CallError>,
    pub(super) requests: Result<UnfinishedRequests, CallError>,
    pub(super) approvals: Result<ApprovalList, CallError>,
    pub(super) failures: Result<Failures, CallError>,
    pub(super) triggers: Result<TriggerList, CallError>,
    pub(super) stacks: Result<Vec<ComposeProject>, CallError>,
}

/// The type and the state of each request that has not ended, the newest first.
pub(super) struct UnfinishedRequests {
    pub(super) requests: Vec<(String, State)>,
    pub(super) has_more: bool,
}

/// The failed requests of the last day without a retry or a later success, the newest first.
pub(super) struct Failures {
    pub(super) requests: Vec<RequestDetail>,
    /// Whether older ones were not read.
    pub(super) has_more: bool,
}

pub(super) async fn all(options: &CallOptions, now: UtcTime) -> Result<Responses, Failure> {
    let client = options.client()?;
    let (cluster, processes, updates, requests, approvals, failures, triggers, stacks) = tokio::join!(
        doctor::examine(options, now),
        client.lrp_summaries(false),
        client.open_updates(ReadOptions::default()),
        unfinished(&client),
        client.approvals(None, ReadOptions::default()),
        failures(&client, now),
        client.triggers(ReadOptions::default()),
        stacks(&client),
    );
    let cluster = cluster?.require_a_response();
    Ok(Responses { cluster, processes, updates, requests, approvals, failures, triggers, stacks })
}

async fn stacks(client: &Client) -> Result<Vec<ComposeProject>, CallError> {
    match client.compose_projects().await {
        // A node of 0.4.0 knows no stacks.
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        stacks => stacks,
    }
}

async fn unfinished(client: &Client) -> Result<UnfinishedRequests, CallError> {
    let states = vec![State::Pending, State::Running, State::Suspended];
    let filter = RequestFilter { states, limit: UNFINISHED_MAX, ..RequestFilter::default() };
    let page = client.requests_page(&filter, ReadOptions::default()).await?;
    let requests = page.requests.into_iter().map(|request| (request.kind, request.state)).collect();
    Ok(UnfinishedRequests { requests, has_more: page.next.is_some() })
}

/// Reads the requests that failed recently, except those that were retried or superseded.
async fn failures(client: &Client, now: UtcTime) -> Result<Failures, CallError> {
    let since = Some(When::Ago(FAILED_WITHIN).from(now));
    let filter =
        RequestFilter { states: vec![State::Fail], since, limit: FAILED_MAX, ..RequestFilter::default() };
    let page = client.requests_page(&filter, ReadOptions::default()).await?;
    let detail = |id: String| async move { client.request_detail(&id, ReadOptions::default()).await };
    let ids: Vec<String> = page.requests.into_iter().map(|request| request.id).collect();
    let mut details = stream::iter(ids).map(detail).buffered(CALLS_MAX);
    let mut requests = Vec::new();
    while let Some(detail) = details.next().await {
        match detail {
            Ok(request) if request.retried_by.is_empty() && request.superseded_by.is_none() => {
                requests.push(request);
            }
            Ok(_) => {}
            // The history has dropped it since the list was read.
            Err(error) if matches!(error.status(), Some(404 | 410)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Failures { requests, has_more: page.next.is_some() })
}
