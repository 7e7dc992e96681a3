//! The metrics of calls, by operation.

use std::{collections::BTreeMap, time::Duration};

use http::StatusCode;
use metrics::{Counter, Histogram};

use crate::{context::metric::Metric, routes};

const CALLS: Metric = Metric::counter(
    "capstan_http_calls_total",
    &["operation", "outcome"],
    "HTTP requests served: succeeded, refused (4xx), failed (5xx)",
);
const SECONDS: Metric = Metric::histogram(
    "capstan_http_call_seconds",
    &["operation"],
    "Time from the arrival of an HTTP request to its response headers",
);
pub(super) const METRICS: &[Metric] = &[CALLS, SECONDS];

/// The operation of calls that no route serves.
pub(crate) const UNKNOWN: &str = "unknown";

/// The metrics of all operations. They use the recorder that was installed when they were made.
pub(crate) struct CallMetrics(BTreeMap<&'static str, OperationMetrics>);

struct OperationMetrics {
    succeeded: Counter,
    refused: Counter,
    failed: Counter,
    seconds: Histogram,
}

impl CallMetrics {
    pub(crate) fn new() -> Self {
        let operations = routes::all().map(|route| route.counted_as).chain([UNKNOWN]);
        Self(operations.map(|operation| (operation, OperationMetrics::new(operation))).collect())
    }

    /// Counts one completed call.
    pub(crate) fn record(&self, operation: &str, status: StatusCode, took: Duration) {
        let metrics = &self.0[operation];
        let counter = match status.as_u16() {
            ..400 => &metrics.succeeded,
            400..500 => &metrics.refused,
            500.. => &metrics.failed,
        };
        counter.increment(1);
        metrics.seconds.record(took);
    }
}

impl OperationMetrics {
    fn new(operation: &str) -> Self {
        let calls = |outcome| CALLS.as_counter(&[operation, outcome]);
        Self {
            succeeded: calls("succeeded"),
            refused: calls("refused"),
            failed: calls("failed"),
            seconds: SECONDS.as_histogram(&[operation]),
        }
    }
}
