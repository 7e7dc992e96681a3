//! The part of [OTLP's messages for logs](https://opentelemetry.io/docs/specs/otel/logs/data-model/) that Capstan sends.

use capstan_guardian::output::Stream;
use capstan_model::{forwarding::ResourceAttributes, time::Timestamp};
use prost::Message;

/// `ExportLogsServiceRequest`.
#[derive(Message)]
pub(super) struct LogsRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) resources: Vec<ResourceLogs>,
}

/// The records of one instance, task or try.
#[derive(Message)]
pub(super) struct ResourceLogs {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeLogs>,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeLogs {
    #[prost(message, repeated, tag = "2")]
    records: Vec<LogRecord>,
}

/// One line.
#[derive(Message)]
pub(super) struct LogRecord {
    #[prost(fixed64, tag = "1")]
    time_unix_nano: u64,
    #[prost(message, optional, tag = "5")]
    body: Option<AnyValue>,
    #[prost(message, repeated, tag = "6")]
    attributes: Vec<KeyValue>,
    #[prost(fixed64, tag = "11")]
    observed_time_unix_nano: u64,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

/// Capstan sends only strings.
#[derive(Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    string_value: Option<String>,
}

impl ResourceLogs {
    pub(super) fn new(mut attributes: ResourceAttributes, node: &str, records: Vec<LogRecord>) -> Self {
        attributes.add("host.name", node);
        let attributes = attributes.0.into_iter().map(|(key, value)| KeyValue::new(key, value)).collect();
        Self { resource: Some(Resource { attributes }), scopes: vec![ScopeLogs { records }] }
    }

    pub(super) fn count(&self) -> u64 {
        self.scopes.iter().map(|scope| scope.records.len() as u64).sum()
    }
}

impl LogRecord {
    pub(super) fn new(at: Timestamp, text: String) -> Self {
        Self {
            time_unix_nano: at.0,
            body: Some(AnyValue { string_value: Some(text) }),
            attributes: Vec::new(),
            observed_time_unix_nano: at.0,
        }
    }

    pub(super) fn of_stream(at: Timestamp, stream: Stream, text: String) -> Self {
        let name = match stream {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        };
        Self::new(at, text).with("log.iostream", name)
    }

    pub(super) fn with(mut self, key: &str, value: impl Into<String>) -> Self {
        self.attributes.reserve_exact(1);
        self.attributes.push(KeyValue::new(key.to_owned(), value.into()));
        self
    }

    #[cfg(test)]
    pub(super) fn text(&self) -> &str {
        self.body.as_ref().and_then(|body| body.string_value.as_deref()).unwrap_or_default()
    }
}

impl KeyValue {
    fn new(key: String, value: String) -> Self {
        Self { key, value: Some(AnyValue { string_value: Some(value) }) }
    }
}
