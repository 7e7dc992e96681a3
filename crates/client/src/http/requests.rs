//! Calls about requests. Features that Spin Cycle does not have are under `/cluster/v1`.

use http::{HeaderName, Method};
use serde_json::{Map, Value};

use super::{
    Client, ReadOptions,
    call::{HttpRequest, Repeat},
    error::CallError,
    segment,
};
use crate::{
    cluster::{Decide, JobTry, RequestDetail, RequestOutline, RequestPlan, RetryRequest},
    spin_cycle::{CreateRequest, JobLogEntry, Request, RequestFilter, RequestListEntry, RunningStatus},
};

/// One page of a list of requests.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestPage {
    /// Newest first, without args and chains.
    pub requests: Vec<Request>,
    /// The value of `after` for the next page; `None` on the last one.
    pub next: Option<String>,
}

impl Client {
    /// Lists the types of requests, sorted by name.
    pub async fn request_list(&self) -> Result<Vec<RequestListEntry>, CallError> {
        self.read_json("/api/v1/request-list".to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// Starts a request. The `Idempotency-Key` keeps a repeated call from starting a second one.
    pub async fn create_request(&self, create: &CreateRequest) -> Result<Request, CallError> {
        let call = self.idempotent_write(Method::POST, "/api/v1/requests".to_owned()).with_json(create);
        self.call(&call).await?.json()
    }

    /// Lists requests, newest first, without args and chains.
    pub async fn requests(
        &self,
        filter: &RequestFilter,
        options: ReadOptions,
    ) -> Result<Vec<Request>, CallError> {
        // Spin Cycle returns null when nothing matches.
        let found: Option<Vec<Request>> =
            self.read_json("/api/v1/requests".to_owned(), filter.to_query(), options).await?;
        Ok(found.unwrap_or_default())
    }

    /// As [`Client::requests`], and also returns the start of the next page.
    pub async fn requests_page(
        &self,
        filter: &RequestFilter,
        options: ReadOptions,
    ) -> Result<RequestPage, CallError> {
        let mut call = HttpRequest::read("/api/v1/requests".to_owned(), options);
        call.query.extend(filter.to_query());
        let response = self.call(&call).await?;
        let found: Option<Vec<Request>> = response.json()?;
        Ok(RequestPage { requests: found.unwrap_or_default(), next: response.header(&next_header()) })
    }

    /// Reads a request with its args and job chain. The status is 404 if there is none.
    pub async fn request(&self, id: &str, options: ReadOptions) -> Result<Request, CallError> {
        self.read_json(path(id)?, Vec::new(), options).await
    }

    /// Stops a request. Returns when it has ended, or after about 3 s while its jobs still stop. A finished
    /// request stays as it is.
    pub async fn stop_request(&self, id: &str) -> Result<(), CallError> {
        let call = HttpRequest::new(Method::PUT, format!("{}/stop", path(id)?), Repeat::Harmless);
        self.call(&call).await.map(drop)
    }

    /// Reads a request in full, as [`RequestDetail`]. The status is 404 if there is none.
    pub async fn request_detail(&self, id: &str, options: ReadOptions) -> Result<RequestDetail, CallError> {
        self.read_json(cluster_path(id)?, Vec::new(), options).await
    }

    /// Reads the steps of a request as the author of its specs wrote them. The status is 404 if there is no
    /// such request.
    pub async fn request_outline(&self, id: &str, options: ReadOptions) -> Result<RequestOutline, CallError> {
        self.read_json(format!("{}/outline", cluster_path(id)?), Vec::new(), options).await
    }

    /// Lists the tries of the jobs of a request by their start, without their output. The status is 404 if
    /// there is no such request.
    pub async fn request_tries(&self, id: &str, options: ReadOptions) -> Result<Vec<JobTry>, CallError> {
        self.read_json(format!("{}/tries", cluster_path(id)?), Vec::new(), options).await
    }

    /// Pauses a request: running jobs continue to their end, and no others start. The `Idempotency-Key` keeps
    /// a repeated call from pausing the request again after another user has resumed it.
    pub async fn pause_request(&self, id: &str) -> Result<RequestDetail, CallError> {
        let call = self.idempotent_write(Method::PUT, format!("{}/pause", cluster_path(id)?));
        self.call(&call).await?.json()
    }

    /// Resumes a paused request. The `Idempotency-Key` works as in [`Client::pause_request`].
    pub async fn resume_request(&self, id: &str) -> Result<RequestDetail, CallError> {
        let call = self.idempotent_write(Method::PUT, format!("{}/resume", cluster_path(id)?));
        self.call(&call).await?.json()
    }

    /// Approves or rejects a job that waits for a decision. The `Idempotency-Key` keeps a repeated call from
    /// deciding about a later try.
    pub async fn decide_approval(
        &self,
        id: &str,
        job: &str,
        approved: bool,
        decide: &Decide,
    ) -> Result<RequestDetail, CallError> {
        let verb = if approved { "approve" } else { "reject" };
        let path = format!("{}/jobs/{}/{verb}", cluster_path(id)?, segment(job)?);
        self.call(&self.idempotent_write(Method::POST, path).with_json(decide)).await?.json()
    }

    /// Plans a request without storing it. Planning still calls the `create` operation of each job's type.
    pub async fn dry_run(&self, create: &CreateRequest) -> Result<RequestPlan, CallError> {
        let mut call = HttpRequest::new(Method::POST, "/cluster/v1/requests".to_owned(), Repeat::Harmless);
        call.query.push(("dry_run", "true".to_owned()));
        self.call(&call.with_json(create)).await?.json()
    }

    /// Retries a finished request as a new one. `args` replace those of the same name.
    pub async fn retry_request(
        &self,
        id: &str,
        args: Map<String, Value>,
    ) -> Result<RequestDetail, CallError> {
        let path = format!("{}/retry", cluster_path(id)?);
        let retry = RetryRequest { args, preview: false };
        self.call(&self.idempotent_write(Method::POST, path).with_json(&retry)).await?.json()
    }

    /// Plans a retry without storing it.
    pub async fn preview_retry(&self, id: &str, args: Map<String, Value>) -> Result<RequestPlan, CallError> {
        let call = HttpRequest::new(Method::POST, format!("{}/retry", cluster_path(id)?), Repeat::Harmless);
        self.call(&call.with_json(&RetryRequest { args, preview: true })).await?.json()
    }

    /// Reads the logs of all finished tries of a request, by job id, then try.
    pub async fn request_log(&self, id: &str, options: ReadOptions) -> Result<Vec<JobLogEntry>, CallError> {
        self.read_json(format!("{}/log", path(id)?), Vec::new(), options).await
    }

    /// Reads the log of a job's last finished try. The status is 404 if there is none yet.
    pub async fn job_log(&self, id: &str, job: &str, options: ReadOptions) -> Result<JobLogEntry, CallError> {
        self.read_json(format!("{}/log/{}", path(id)?, segment(job)?), Vec::new(), options).await
    }

    /// Lists the running jobs, of one request or of all. An unknown or finished request has none.
    pub async fn running(
        &self,
        request: Option<&str>,
        options: ReadOptions,
    ) -> Result<RunningStatus, CallError> {
        let query = request.map(|id| ("requestId", id.to_owned())).into_iter().collect();
        self.read_json("/api/v1/status/running".to_owned(), query, options).await
    }
}

/// The header [`crate::NEXT_HEADER`].
pub(super) fn next_header() -> HeaderName {
    HeaderName::from_static("x-capstan-next")
}

fn cluster_path(id: &str) -> Result<String, CallError> {
    Ok(format!("/cluster/v1/requests/{}", segment(id)?))
}

fn path(id: &str) -> Result<String, CallError> {
    Ok(format!("/api/v1/requests/{}", segment(id)?))
}
