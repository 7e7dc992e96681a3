//! `GET /v1/actual_lrps/{process_guid}/index/{index}/logs`: the output of an instance, line by line.

use capstan_types::FILTERED_HEADER;

use super::super::{
    Client, ReadOptions,
    call::HttpRequest,
    error::CallError,
    lines::{Lines, OUTPUT_LINE_BYTES_MAX},
    segment,
};
use crate::spin_cycle::UtcTime;

/// Selects lines. The default is all lines that are stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogQuery {
    /// Also follows new lines.
    pub follow: bool,
    /// Only lines since this time.
    pub since: Option<UtcTime>,
    /// Only lines of this stream.
    pub stream: Option<Stream>,
    /// Only so many of the last stored lines.
    pub tail: Option<u64>,
    /// Only lines of the last instance that ran this version of the LRP, which may be gone.
    pub version: Option<u32>,
}

/// The streams of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Out,
    /// Standard error.
    Err,
}

/// The lines of an instance. Each is a JSON object with `at`, `stream`, `source` and `text`.
#[derive(Debug)]
pub struct LogStream(Lines);

impl Client {
    /// Reads the output of an instance. The status is 404 if there is none.
    pub async fn instance_logs(
        &self,
        guid: &str,
        index: u32,
        query: LogQuery,
    ) -> Result<LogStream, CallError> {
        self.logs(format!("/v1/actual_lrps/{}/index/{index}/logs", segment(guid)?), query, None).await
    }

    /// As [`Self::instance_logs`], for the lines that match a regular expression. The cell searches, and `tail`
    /// counts matches.
    pub async fn search_instance_logs(
        &self,
        guid: &str,
        index: u32,
        query: LogQuery,
        pattern: &str,
    ) -> Result<LogStream, CallError> {
        self.logs(format!("/v1/actual_lrps/{}/index/{index}/logs", segment(guid)?), query, Some(pattern))
            .await
    }

    /// Reads the output of a task, which has no versions. The status is 404 if no cell has any.
    pub async fn task_logs(&self, guid: &str, query: LogQuery) -> Result<LogStream, CallError> {
        self.logs(format!("/v1/tasks/{}/logs", segment(guid)?), query, None).await
    }

    /// Opens the stream of output at `path`, with only the lines that match `grep` if it is given.
    async fn logs(&self, path: String, query: LogQuery, grep: Option<&str>) -> Result<LogStream, CallError> {
        let mut call = HttpRequest::read(path, ReadOptions::default());
        if query.follow {
            call.query.push(("follow", "true".to_owned()));
        }
        call.query.extend(query.since.map(|since| ("since", since.to_string())));
        call.query.extend(query.stream.map(|stream| ("stream", stream.name().to_owned())));
        call.query.extend(query.tail.map(|tail| ("tail", tail.to_string())));
        call.query.extend(query.version.map(|version| ("version", version.to_string())));
        call.query.extend(grep.map(|grep| ("grep", grep.to_owned())));
        let opened = self.open(&call, None).await?;
        let opened = if query.follow { opened.with_pings() } else { opened };
        // A node of an older release ignores `grep`, and would send all lines.
        if grep.is_some() && !opened.response.headers().contains_key(FILTERED_HEADER) {
            return Err(CallError::Unsupported { address: opened.address, parameter: "grep" });
        }
        Ok(LogStream(Lines::new(opened, OUTPUT_LINE_BYTES_MAX)))
    }
}

impl LogStream {
    /// Waits for the next line; `None` is the end. Bytes that are not UTF-8 become U+FFFD.
    ///
    /// # Errors
    /// The connection broke, or a line has more than 1 MiB. The number of lost lines is unknown, so the
    /// caller must start a new stream.
    pub async fn next(&mut self) -> Result<Option<String>, CallError> {
        while let Some(line) = self.0.next().await? {
            // Empty lines are heartbeats.
            if !line.is_empty() {
                return Ok(Some(text(&line)));
            }
        }
        Ok(self.0.take_rest().map(|rest| text(&rest)))
    }
}

impl Stream {
    pub(in crate::http) fn name(self) -> &'static str {
        match self {
            Self::Out => "stdout",
            Self::Err => "stderr",
        }
    }
}

fn text(line: &[u8]) -> String {
    String::from_utf8_lossy(line).into_owned()
}
