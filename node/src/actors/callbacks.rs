//! The completion callbacks of tasks: a POST to the URL that a task names, when it has ended.

use std::{io, sync::Arc, time::Duration};

use capstan_container::http_client;
use capstan_model::processes::task::Task;
use futures::future::{BoxFuture, FutureExt};
use serde_json::json;
use tokio::task::spawn_blocking;
use ureq::{Agent, http::header};

/// The time limit of one call.
const CALL_MAX: Duration = Duration::from_secs(10);

/// Delivers the completion callbacks of tasks.
pub trait Callbacks: Send + Sync {
    /// Sends a JSON body to a URL, once, and returns the status of the response.
    ///
    /// # Errors
    /// There was no response. The text may contain secrets of the URL.
    fn post(&self, url: &str, body: String) -> BoxFuture<'static, io::Result<u16>>;
}

/// Delivers the completion callbacks of tasks as HTTP POST requests.
#[derive(Debug, Clone)]
pub struct HttpCallbacks(Agent);

impl Default for HttpCallbacks {
    fn default() -> Self {
        Self(agent())
    }
}

/// An HTTP client with a timeout, which trusts the certificate authorities of this machine.
pub(crate) fn agent() -> Agent {
    http_client::config().timeout_global(Some(CALL_MAX)).build().into()
}

impl Callbacks for HttpCallbacks {
    fn post(&self, url: &str, body: String) -> BoxFuture<'static, io::Result<u16>> {
        let request = self.0.post(url).header(header::CONTENT_TYPE, "application/json");
        let called = spawn_blocking(move || request.send(body).map(|response| response.status().as_u16()));
        async move { called.await?.map_err(io::Error::other) }.boxed()
    }
}

/// Returns the JSON body of a task's completion callback, in Diego's format. Returns `None` if the task has not ended.
pub(crate) fn body(task: &Arc<Task>) -> Option<String> {
    let outcome = &task.completed()?.outcome;
    let body = json!({
        "task_guid": task.guid.as_str(),
        "failed": outcome.failed,
        "failure_reason": &*outcome.failure_reason,
        "result": &*outcome.result,
        "annotation": &*task.definition.annotation,
        "created_at": task.created_at.0,
    });
    Some(body.to_string())
}
