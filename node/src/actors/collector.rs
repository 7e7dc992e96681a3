//! Posts spans or log records to a collector, and interprets its response as
//! [OTLP/HTTP](https://opentelemetry.io/docs/specs/otlp/#otlphttp-response) defines it.

use std::time::Duration;

use capstan_client::spin_cycle::UtcTime;
use capstan_model::{forwarding::HEADERS_SECRET, time::Timestamp};
use capstan_raft_store::ports::Clock;
use prost::Message;
use serde_json::Value;
use tokio::task::spawn_blocking;
use ureq::{
    Agent,
    http::{HeaderName, HeaderValue, Response, header},
};

use crate::{actors::callbacks, os::clock::SystemClock};

/// A wrong `Retry-After` must not stop the export until the next restart.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
const RESPONSE_BYTES_MAX: u64 = 4 << 20;
/// The part of a collector's message that the log gets.
const MESSAGE_CHARS_MAX: usize = 300;
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// A client of an OpenTelemetry collector.
pub(super) struct Collector {
    url: String,
    signal: Signal,
    agent: Agent,
}

/// What a collector gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signal {
    /// As JSON.
    Traces,
    /// As Protobuf, which is smaller, and the only encoding that Vector takes.
    Logs,
}

/// The result of sending spans or log records to an OpenTelemetry collector.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ExportOutcome {
    /// The collector has all items but the `refused` ones, which must not be sent again.
    Final { refused: u64, message: String },
    /// The same request may succeed later, but not before `after`.
    Retry { reason: String, after: Duration },
}

/// `ExportLogsServiceResponse`.
#[derive(Message)]
struct LogsResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
struct PartialSuccess {
    #[prost(uint64, tag = "1")]
    rejected: u64,
    #[prost(string, tag = "2")]
    error_message: String,
}

/// `google.rpc.Status`.
#[derive(Message)]
struct ErrorStatus {
    #[prost(string, tag = "2")]
    message: String,
}

impl Signal {
    fn path(self) -> &'static str {
        match self {
            Self::Traces => "/v1/traces",
            Self::Logs => "/v1/logs",
        }
    }

    fn content_type(self) -> &'static str {
        match self {
            Self::Traces => "application/json",
            Self::Logs => "application/x-protobuf",
        }
    }

    fn setting(self) -> &'static str {
        match self {
            Self::Traces => "telemetry.otlp",
            Self::Logs => "log_collector",
        }
    }
}

impl Collector {
    /// `base` is the value of the signal's setting, with or without the signal's path.
    pub(super) fn new(base: &str, signal: Signal) -> Self {
        let base = base.trim_end_matches('/').trim_end_matches(signal.path());
        Self { url: format!("{base}{}", signal.path()), signal, agent: callbacks::agent() }
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Sends a body with this many spans or records, once.
    pub(super) async fn post(
        &self,
        body: Vec<u8>,
        items: u64,
        headers: &[(HeaderName, HeaderValue)],
    ) -> ExportOutcome {
        let mut request = self.agent.post(&self.url).header(header::CONTENT_TYPE, self.signal.content_type());
        for (name, value) in headers {
            request = request.header(name, value);
        }
        // A redirect would turn the POST into a GET without the body.
        let request = request.config().max_redirects(0).build();
        let task = spawn_blocking(move || {
            let (head, mut body) = request.send(body)?.into_parts();
            let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
            Ok::<_, ureq::Error>(Response::from_parts(head, body))
        });
        let result = match task.await {
            Ok(result) => result.map_err(|http_error| http_error.to_string()),
            Err(join_error) => Err(join_error.to_string()),
        };
        match result {
            Ok(response) => outcome(self.signal, &response, items, SystemClock.wall()),
            Err(reason) => ExportOutcome::Retry { reason, after: Duration::ZERO },
        }
    }
}

/// Decides from the collector's response whether a request with this many `items` is finished or must be retried.
fn outcome(signal: Signal, response: &Response<Vec<u8>>, items: u64, now: Timestamp) -> ExportOutcome {
    let header = |name: HeaderName| response.headers().get(name).and_then(|value| value.to_str().ok());
    let setting = signal.setting();
    // Logs stay on the disk, so they can wait until an operator has corrected an address or a password.
    let misconfigured = |reason| match signal {
        Signal::Traces => ExportOutcome::Final { refused: items, message: reason },
        Signal::Logs => ExportOutcome::Retry { reason, after: Duration::ZERO },
    };
    let error = |status| format!("HTTP {status} {}", error_message(response.body())).trim_end().to_owned();
    match response.status().as_u16() {
        200..300 if header(header::CONTENT_TYPE).is_some_and(|kind| kind.starts_with("text/html")) => {
            misconfigured(format!("the response is a web page: set {setting} to a collector"))
        }
        200..300 => {
            let PartialSuccess { rejected, error_message } = partial_success(response.body());
            ExportOutcome::Final { refused: rejected.min(items), message: shortened(&error_message) }
        }
        status @ 300..400 => {
            // The query of a sign-in page may have secrets.
            let location = header(header::LOCATION).and_then(|url| url.split('?').next()).unwrap_or_default();
            misconfigured(format!(
                "HTTP {status} redirects to {}: set {setting} to the collector itself",
                shortened(location)
            ))
        }
        status @ (429 | 502..=504) => {
            let after = header(header::RETRY_AFTER).and_then(|value| retry_after(value, now));
            ExportOutcome::Retry {
                reason: format!("HTTP {status}"),
                after: after.unwrap_or_default().min(RETRY_AFTER_MAX),
            }
        }
        // The collector rejects the body itself. Retries would fail too, and hold up all later batches.
        status @ (400 | 413 | 422) => ExportOutcome::Final { refused: items, message: error(status) },
        status @ (401 | 403) if signal == Signal::Logs => {
            misconfigured(format!("{}: put the right header into the secret {HEADERS_SECRET}", error(status)))
        }
        status => misconfigured(error(status)),
    }
}

/// Reads the number of rejected items and the reason from a successful response, in JSON or Protobuf.
fn partial_success(body: &[u8]) -> PartialSuccess {
    let Ok(json) = serde_json::from_slice::<Value>(body) else {
        return LogsResponse::decode(body)
            .ok()
            .and_then(|response| response.partial_success)
            .unwrap_or_default();
    };
    let partial = &json["partialSuccess"];
    let rejected = partial.get("rejectedSpans").unwrap_or(&partial["rejectedLogRecords"]);
    PartialSuccess {
        // Protobuf's JSON has 64-bit integers as strings or as numbers.
        rejected: rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or(0),
        error_message: partial["errorMessage"].as_str().unwrap_or_default().to_owned(),
    }
}

/// Reads the message of an error response, in JSON or Protobuf.
fn error_message(body: &[u8]) -> String {
    match serde_json::from_slice::<Value>(body) {
        Ok(json) => shortened(json["message"].as_str().unwrap_or_default()),
        Err(_) => shortened(&ErrorStatus::decode(body).unwrap_or_default().message),
    }
}

fn shortened(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

/// Reads seconds, or a date such as `Fri, 18 Dec 2026 12:05:00 GMT` (RFC 9110, section 10.2.3).
fn retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    match value.split_whitespace().collect::<Vec<_>>()[..] {
        [seconds] => seconds.parse().ok().map(Duration::from_secs),
        [_, day, month, year, time, "GMT"] => {
            let month = MONTHS.iter().position(|name| *name == month)? + 1;
            let at = UtcTime::parse(&format!("{year}-{month:02}-{day}T{time}Z"))?;
            Some(Timestamp(at.unix_nanos().try_into().ok()?).since(now))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// 2026-12-18T12:05:00Z.
    const NOW: Timestamp = Timestamp(1_797_595_500_000_000_000);

    fn of(status: u16, (name, value): (&str, &str), body: &str) -> ExportOutcome {
        let response = Response::builder().status(status).header(name, value).body(body.into()).unwrap();
        outcome(Signal::Traces, &response, 5, NOW)
    }

    #[test]
    fn logs_are_given_up_only_for_their_content() {
        let of_logs = |status: u16, body: Vec<u8>| {
            outcome(Signal::Logs, &Response::builder().status(status).body(body).unwrap(), 5, NOW)
        };
        for status in [302, 401, 403, 404, 415, 500] {
            assert!(matches!(of_logs(status, Vec::new()), ExportOutcome::Retry { .. }), "{status}");
        }
        let too_old = ErrorStatus { message: "too old".to_owned() }.encode_to_vec();
        assert_eq!(
            of_logs(400, too_old),
            ExportOutcome::Final { refused: 5, message: "HTTP 400 too old".to_owned() }
        );
        let partial_success = Some(PartialSuccess { rejected: 2, error_message: "quota".to_owned() });
        let partly = of_logs(200, LogsResponse { partial_success }.encode_to_vec());
        assert_eq!(partly, ExportOutcome::Final { refused: 2, message: "quota".to_owned() });
    }

    #[test]
    fn only_spans_that_the_collector_has_count_as_sent() {
        let json = ("content-type", "application/json");
        for (status, body, refused, message) in [
            (200, "{}", 0, ""),
            (204, "", 0, ""),
            (200, r#"{"partialSuccess":{}}"#, 0, ""),
            (200, r#"{"partialSuccess":{"errorMessage":"old schema"}}"#, 0, "old schema"),
            (200, r#"{"partialSuccess":{"rejectedSpans":"2","errorMessage":"quota"}}"#, 2, "quota"),
            (200, r#"{"partialSuccess":{"rejectedSpans":99}}"#, 5, ""),
            (400, r#"{"message":"no tenant"}"#, 5, "HTTP 400 no tenant"),
            (500, "", 5, "HTTP 500"),
        ] {
            assert_eq!(
                of(status, json, body),
                ExportOutcome::Final { refused, message: message.to_owned() },
                "{body}"
            );
        }
        let page = of(200, ("content-type", "text/html; charset=utf-8"), "<p>Sign in");
        assert!(matches!(page, ExportOutcome::Final { refused: 5, .. }), "{page:?}");
    }

    #[test]
    fn the_collector_chooses_the_earliest_retry() {
        for (status, value, seconds) in [
            (429, "30", 30),
            (503, "Fri, 18 Dec 2026 12:06:30 GMT", 90),
            (503, "Fri, 18 Dec 2026 12:00:00 GMT", 0),
            (429, "999999999", 3_600),
            (502, "soon", 0),
        ] {
            let expected = ExportOutcome::Retry {
                reason: format!("HTTP {status}"),
                after: Duration::from_secs(seconds),
            };
            assert_eq!(of(status, ("retry-after", value), ""), expected, "{value}");
        }
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed() {
        for status in [301, 302, 303, 307, 308] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let collector =
                Collector::new(&format!("http://{}", listener.local_addr().unwrap()), Signal::Traces);
            let redirect = async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                while stream.read_u8().await.unwrap() != b'}' {}
                let head =
                    format!("HTTP/1.1 {status} Moved\r\nLocation: /login?key=1\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(head.as_bytes()).await.unwrap();
            };
            let (outcome, ()) = tokio::join!(collector.post(b"{}".to_vec(), 5, &[]), redirect);
            let message =
                format!("HTTP {status} redirects to /login: set telemetry.otlp to the collector itself");
            assert_eq!(outcome, ExportOutcome::Final { refused: 5, message });
        }
    }

    #[test]
    fn the_url_has_the_path_for_traces_once() {
        for base in ["http://a:4318", "https://a/otlp"] {
            for path in ["", "/", "/v1/traces", "/v1/traces/"] {
                assert_eq!(
                    Collector::new(&format!("{base}{path}"), Signal::Traces).url(),
                    format!("{base}/v1/traces")
                );
            }
        }
    }
}
