//! `/health`, `/ready` and `/metrics`, for supervisors, load balancers and monitoring.

use http::{HeaderValue, StatusCode, header::RETRY_AFTER};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    context::Context,
    http::response::{self, Response},
    ops::status::not_ready,
};

/// The response body of the liveness check.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LivenessBody {
    /// `alive`.
    status: &'static str,
}

/// Whether a node should get calls.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ReadinessBody {
    ready: bool,
    /// All reasons in one string, or `ready`.
    message: String,
    /// Why the node should get no API calls, one sentence each.
    reasons: Vec<String>,
}

pub(crate) fn alive() -> Response {
    response::json(StatusCode::OK, &LivenessBody { status: "alive" })
}

/// 200, or 503 with the reasons.
pub(crate) fn ready(api: &Context) -> Response {
    let reasons = not_ready(api);
    if reasons.is_empty() {
        let body = ReadinessBody { ready: true, message: "ready".to_owned(), reasons };
        return response::json(StatusCode::OK, &body);
    }
    let body = ReadinessBody { ready: false, message: reasons.join("; "), reasons };
    let mut response = response::json(StatusCode::SERVICE_UNAVAILABLE, &body);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

pub(crate) fn metrics(api: &Context) -> Response {
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response::with_body(StatusCode::OK, content_type, api.parts.metrics.render())
}
