//! The spans of a request, in the JSON form of OTLP 1.

use capstan_model::{
    ids::NodeId,
    requests::{
        archive::JobLog, job::JobState, request::RequestState, trace::TraceParent, view::RequestSummary,
    },
    time::Timestamp,
};
use serde_json::{Value, json};

use super::ids;

/// `SPAN_KIND_INTERNAL`.
const INTERNAL: u8 = 1;
const STATUS_OK: u8 = 1;
const STATUS_ERROR: u8 = 2;
/// The longest error of a span.
const ERROR_CHARS_MAX: usize = 1_000;

/// The span of a finished request.
pub(super) fn of_request(request: &RequestSummary, parent: Option<TraceParent>) -> Value {
    let status = match request.state {
        RequestState::Complete => json!({ "code": STATUS_OK }),
        RequestState::Failed => json!({ "code": STATUS_ERROR }),
        // Somebody stopped it. That is neither a success nor an error.
        _ => json!({}),
    };
    json!({
        "traceId": ids::of_trace(request.id, parent),
        "spanId": ids::of_request(request.id),
        // Empty for a root.
        "parentSpanId": parent.map(|parent| format!("{:016x}", parent.span)).unwrap_or_default(),
        "name": &*request.request_type,
        "kind": INTERNAL,
        "startTimeUnixNano": nanos(request.created_at),
        "endTimeUnixNano": nanos(request.finished_at.unwrap_or(request.created_at)),
        "attributes": [
            text("capstan.request.id", &request.id.to_string()),
            text("capstan.request.state", request.state.name()),
            text("capstan.request.user", &request.user),
        ],
        "status": status,
    })
}

/// The span of a try, without its output. A try that could not start has no times of its own.
pub(super) fn of_try(request: &RequestSummary, log: &JobLog, parent: Option<TraceParent>) -> Value {
    let status = match log.state {
        JobState::Complete => json!({ "code": STATUS_OK }),
        JobState::Failed | JobState::Unknown => {
            let error: String = log.error.chars().take(ERROR_CHARS_MAX).collect();
            json!({ "code": STATUS_ERROR, "message": error })
        }
        _ => json!({}),
    };
    let started_at = Some(log.started_at).filter(|at| *at > Timestamp::ZERO);
    let started_at = started_at.or(request.started_at).unwrap_or(request.created_at);
    json!({
        "traceId": ids::of_trace(log.request, parent),
        "spanId": ids::of_try(log.request, log.job, log.try_no),
        "parentSpanId": ids::of_request(log.request),
        "name": &*log.name,
        "kind": INTERNAL,
        "startTimeUnixNano": nanos(started_at),
        "endTimeUnixNano": nanos(log.finished_at.max(started_at)),
        "attributes": [
            text("capstan.job.id", &log.job.to_string()),
            text("capstan.job.type", &log.job_type),
            text("capstan.job.state", log.state.name()),
            number("capstan.job.try", log.try_no.0.into()),
            number("capstan.job.exit", log.exit),
        ],
        "status": status,
    })
}

/// The body of a call with these spans. `node` sends them.
pub(super) fn body(node: NodeId, spans: &[Value]) -> String {
    let resource = [
        text("service.name", "capstan"),
        text("service.version", env!("CARGO_PKG_VERSION")),
        text("service.instance.id", &format!("node-{node}")),
    ];
    let scope = json!({ "scope": { "name": "capstan" }, "spans": spans });
    json!({ "resourceSpans": [{ "resource": { "attributes": resource }, "scopeSpans": [scope] }] })
        .to_string()
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// JSON of OTLP has 64-bit numbers as strings.
fn number(key: &str, value: i64) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}

fn nanos(at: Timestamp) -> String {
    at.0.to_string()
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::{JobId, RequestId, TryNo},
        requests::output::Output,
    };

    use super::*;

    fn request(state: RequestState) -> RequestSummary {
        RequestSummary {
            id: RequestId([7; 12]),
            request_type: "pack-logs".into(),
            title: None,
            user: "ann".into(),
            state,
            created_at: Timestamp(10),
            started_at: Some(Timestamp(11)),
            finished_at: Some(Timestamp(90)),
            total_jobs: 1,
            finished_jobs: 0,
            owner: None,
        }
    }

    fn log(state: JobState, started_at: u64, finished_at: u64) -> JobLog {
        JobLog {
            request: RequestId([7; 12]),
            job: JobId(*b"ab12"),
            try_no: TryNo(2),
            name: "measure".into(),
            job_type: "shell-command".into(),
            sequence: JobId(*b"ab12"),
            sequence_try: TryNo(1),
            state,
            exit: 3,
            error: "exit status 3".into(),
            cause: None,
            stdout: Output::default(),
            stderr: Output::default(),
            started_at: Timestamp(started_at),
            finished_at: Timestamp(finished_at),
        }
    }

    #[test]
    fn a_try_is_a_child_of_its_request() {
        let failed = request(RequestState::Failed);
        let parent = of_request(&failed, None);
        let child = of_try(&failed, &log(JobState::Failed, 20, 80), None);
        assert_eq!(child["traceId"], parent["traceId"]);
        assert_eq!(child["parentSpanId"], parent["spanId"]);
        assert_eq!((&parent["name"], &child["name"]), (&json!("pack-logs"), &json!("measure")));
        let times = |span: &Value| [span["startTimeUnixNano"].clone(), span["endTimeUnixNano"].clone()];
        assert_eq!((times(&parent), times(&child)), ([json!("10"), json!("90")], [json!("20"), json!("80")]));
        assert_eq!(parent["status"], json!({ "code": 2 }));
        assert_eq!(child["status"], json!({ "code": 2, "message": "exit status 3" }));
        assert!(child["attributes"].to_string().contains(r#""value":{"intValue":"2"}"#), "{child}");
        // A try that could not start.
        let unstarted = of_try(&failed, &log(JobState::Failed, 0, 0), None);
        assert_eq!(times(&unstarted), [json!("11"), json!("11")]);
    }

    #[test]
    fn a_stop_is_neither_a_success_nor_an_error() {
        let statuses = [RequestState::Complete, RequestState::Stopped].map(request);
        let statuses = statuses.map(|request| of_request(&request, None)["status"].clone());
        assert_eq!(statuses, [json!({ "code": 1 }), json!({})]);
        let stopped = request(RequestState::Stopped);
        assert_eq!(of_try(&stopped, &log(JobState::Stopped, 1, 2), None)["status"], json!({}));
    }
}
