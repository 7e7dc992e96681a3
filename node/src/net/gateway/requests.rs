//! The requests of a worker, and their bounds.
//!
//! Requests beyond the rate wait while the session continues to read, so they delay no heartbeat. A worker
//! has few of them in flight, so waiting slows it down.

use std::{future::pending, mem, sync::Arc, time::Duration};

use capstan_model::{
    blobs::BlobError,
    failpoint,
    ids::Incarnation,
    machine::{rejection::Rejection, state::State},
    mutant,
    placement::assignment::{Assignment, HostReport, REPORT_BYTES_MAX},
    requests::command::TryId,
    secrets::SecretName,
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use super::{
    GatewayState,
    follow::FollowedState,
    forwarding,
    protocol::{REQUESTS_MAX, Request, Response},
    wire::WireError,
};
use crate::net::{
    blobs::BlobCall,
    link::{self, ReportOutcome},
};

/// A worker may send 100 requests a second.
const REQUEST_EVERY: Duration = Duration::from_millis(10);
/// The requests that a worker may send at once after a pause.
const REQUEST_BURST: u32 = 200;
/// A message counts once more against a rate for each of these.
const BYTES_PER_TURN: usize = 16 * 1024;
/// The bytes of other reports than the end of a try count so many times. Honest ones are small, and all enter the
/// log, so this bounds a worker without work to 100 KiB of log a second.
const SMALL_REPORT_WEIGHT: usize = 16;
/// The most bytes of the unfinished requests of a worker.
const REQUEST_BYTES_MAX: usize = 2 * REPORT_BYTES_MAX;
/// The most instances of a name that a worker gets.
const WINDOW_MAX: usize = 100;

/// A rate limit, by the generic cell rate algorithm.
pub(super) struct Rate {
    interval: Duration,
    burst: u32,
    /// The time by which all messages so far are paid for.
    paid_until: Instant,
}

impl Rate {
    pub(super) fn new(interval: Duration, burst: u32) -> Self {
        Self { interval, burst, paid_until: Instant::now() }
    }

    /// Charges a message of this size to the rate limit, and returns the earliest time at which handling it stays
    /// within the limit. Each message costs one `interval`, plus one for every [`BYTES_PER_TURN`]. Up to `burst`
    /// intervals may be owed without a delay.
    pub(super) fn take(&mut self, bytes: usize) -> Instant {
        let now = Instant::now();
        let turns = 1 + bytes / BYTES_PER_TURN;
        self.paid_until = self.paid_until.max(now) + self.interval * turns as u32;
        let backlog = self.paid_until - now;
        let burst_allowance = self.interval * self.burst;
        now + backlog.saturating_sub(burst_allowance)
    }
}

/// The requests of one worker whose responses are not sent yet.
pub(super) struct Requests {
    rate: Rate,
    /// Each yields its id, its size and its response.
    running: FuturesUnordered<BoxFuture<'static, (u64, usize, Response)>>,
    running_bytes: usize,
    finished: Vec<(u64, Box<Response>)>,
}

impl Default for Requests {
    fn default() -> Self {
        let (running, running_bytes, finished) = Default::default();
        Self { rate: Rate::new(REQUEST_EVERY, REQUEST_BURST), running, running_bytes, finished }
    }
}

impl Request {
    /// Returns the factor by which the size of this request is multiplied before it is charged to the worker's rate
    /// limit.
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Report(HostReport::TryEnded { .. })
            | Self::Secret(_)
            | Self::Endpoints(_)
            | Self::DescribeOutput(_)
            | Self::ReportForwarding(_)
            | Self::Blob(BlobCall::DeclareImage(_)) => 1,
            Self::Report(_) => SMALL_REPORT_WEIGHT,
            // Chunks do not enter the log. The rate of requests bounds a worker to 50 MiB a second.
            Self::Blob(_) => 0,
        }
    }
}

impl Requests {
    /// Queues a request, which `response` serves once the rate limit allows it. `weight` says how many times its bytes
    /// count against that limit. A request that exceeds the budget of unfinished bytes gets a failure response.
    pub(super) fn begin(
        &mut self,
        id: u64,
        bytes: usize,
        weight: usize,
        response: impl Future<Output = Response> + Send + 'static,
    ) -> Result<(), WireError> {
        if self.running.len() + self.finished.len() >= REQUESTS_MAX {
            return Err(WireError::invalid(format!("more than {REQUESTS_MAX} requests at once")));
        }
        let due = self.rate.take(bytes * weight);
        let fits = self.running_bytes + bytes <= REQUEST_BYTES_MAX;
        let response = fits.then_some(response);
        let bytes = if fits { bytes } else { 0 };
        self.running_bytes += bytes;
        let served = async move {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            match response {
                Some(response) => (id, bytes, response.await),
                None => (id, bytes, Response::Failed("too many large requests at once".to_owned())),
            }
        };
        self.running.push(served.boxed());
        Ok(())
    }

    /// Waits until a request has finished. Dropping the future loses nothing.
    pub(super) async fn finish_one(&mut self) {
        let Some((id, bytes, response)) = self.running.next().await else { return pending().await };
        self.running_bytes -= bytes;
        self.finished.push((id, Box::new(response)));
    }

    pub(super) fn take_finished(&mut self) -> Vec<(u64, Box<Response>)> {
        mem::take(&mut self.finished)
    }
}

impl GatewayState {
    /// Serves a request of the worker `from`. `sent` is the last assignment that the worker was sent, which helps to
    /// decide which secrets and blobs it may access.
    pub(super) async fn respond(
        self: Arc<Self>,
        from: Incarnation,
        sent: Arc<Assignment>,
        request: Box<Request>,
    ) -> Response {
        let response = match *request {
            Request::Report(report) => self.report(from, report).await,
            Request::Secret(name) => self.secret(from, &sent, &name).await,
            Request::Endpoints(name) => self.endpoints(from, &name),
            Request::Blob(call) if self.may_access_blob(from, &sent, &call) => {
                Ok(Response::Blob(self.parts.blobs.serve(call).await))
            }
            Request::Blob(_) => Ok(Response::Blob(Err(BlobError::NotAssigned))),
            Request::DescribeOutput(origins) => {
                forwarding::describe(self.parts.cluster.view(), origins).await.map(Response::Described)
            }
            Request::ReportForwarding(report) => {
                self.forwarding.note(from.node, report);
                Ok(Response::Noted)
            }
        };
        response.unwrap_or_else(Response::Failed)
    }

    /// Proposes a worker's report, unless it is about a stale try. Responds once the sessions can see its log index.
    async fn report(&self, from: Incarnation, report: HostReport) -> Result<Response, String> {
        let (outcome, index) = if let Some(refused) = self.refuse_stale_try(from, &report) {
            refused
        } else {
            let _permit = self.reports.acquire().await.map_err(|closed| closed.to_string())?;
            let proposed = link::propose(&self.parts.cluster, report, from, self.parts.entropy.u128()).await;
            proposed.map_err(|error| error.to_string())?
        };
        failpoint!("gateway: report committed");
        mutant!("report-answered-before-assignment", return Ok(Response::Reported(outcome, 0)));
        // The session sends the assignment of this index before the response.
        let is_reached = |followed: &Option<FollowedState>| {
            followed.as_ref().is_some_and(|followed| followed.state.index() >= index)
        };
        self.followed.subscribe().wait_for(is_reached).await.map_err(|closed| closed.to_string())?;
        Ok(Response::Reported(outcome, index))
    }

    /// Rejects a report about a try that is not placed on this worker, so that it never enters the log. Returns the
    /// rejection with its log index, or `None` if the report may be proposed.
    ///
    /// A session takes requests only after this server has reached the index of the worker's assignment. So even a
    /// server that lags has the start of every try that the worker knows, and a missing try is over.
    fn refuse_stale_try(&self, from: Incarnation, report: &HostReport) -> Option<(ReportOutcome, u64)> {
        let (HostReport::TryEnded { request, job, try_no, epoch, .. }
        | HostReport::TryAccepted { request, job, try_no, epoch }) = *report
        else {
            return None;
        };
        let id = TryId { request, job, try_no, epoch, incarnation: from };
        let view = self.parts.cluster.view();
        let is_placed_here = view.state().placed_under(from).any(|running| running.id == id);
        if is_placed_here {
            return None;
        }
        Some((ReportOutcome::Rejected(Rejection::TryOver { job, try_no }), view.index()))
    }

    /// Whether a worker may make this call. It reads only the inputs and images of its work, and uploads only for tries
    /// with artifacts and for builds.
    fn may_access_blob(&self, from: Incarnation, sent: &Assignment, call: &BlobCall) -> bool {
        mutant!("any-blob-served", return true);
        let assigned = authorized_work(self.parts.cluster.view().state(), from, sent);
        let mut tries = assigned.tries.values();
        match call {
            BlobCall::Put { blob, .. } => tries.any(|assigned_try| {
                assigned_try.id.request == blob.request && assigned_try.job.has_artifacts()
            }),
            BlobCall::Read { blob, .. } => {
                tries.any(|assigned_try| assigned_try.job.inputs().any(|input| input == *blob))
            }
            BlobCall::DeclareImage(_) | BlobCall::PutImage { .. } => {
                tries.any(|assigned_try| assigned_try.job.pushes_images())
            }
            BlobCall::ReadImage { image, .. } => assigned.has_image(image),
        }
    }

    async fn secret(
        &self,
        from: Incarnation,
        sent: &Assignment,
        name: &SecretName,
    ) -> Result<Response, String> {
        let view = self.parts.cluster.view();
        let state = view.state();
        if !authorized_work(state, from, sent).has_secret(name) {
            return Err(format!("no work of worker {} uses the secret {name}", from.node));
        }
        Ok(Response::Secret(self.parts.secret_keys.reveal(state, name).await))
    }

    /// Returns up to [`WINDOW_MAX`] endpoints of `name` for the worker `from`.
    fn endpoints(&self, from: Incarnation, name: &str) -> Result<Response, String> {
        let table = self.tables.get().and_then(|tables| tables.borrow().clone());
        let table = table.ok_or("the server has not listed the endpoints yet")?;
        // The seed selects which endpoints the worker gets. Hashing spreads workers with consecutive ids over the
        // list.
        let seed = xxhash_rust::xxh3::xxh3_64(&from.node.0.to_le_bytes());
        Ok(Response::Endpoints(table.window(name, seed, WINDOW_MAX)))
    }
}

/// The work whose secrets and blobs a worker may use. The newest state decides, because a worker that does not read
/// could keep an old assignment.
fn authorized_work(state: &State, worker: Incarnation, sent: &Assignment) -> Assignment {
    let is_trusted = state.workers.get(worker.node).is_some_and(|worker| !worker.is_revoked);
    if is_trusted { sent.refreshed(state, worker) } else { Assignment::default() }
}
