//! `GET /cluster/v1/requests/export`: requests as lines of JSON.

use bytes::Bytes;

use super::{Client, ReadOptions, call::HttpRequest, error::CallError, lines::Lines};
use crate::spin_cycle::RequestFilter;

/// The longest line in bytes. It fits a request with the most jobs and all their stored output, escaped.
const LINE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The streamed lines of an export of requests. Each is a JSON object: [`crate::cluster::ExportedRequest`].
#[derive(Debug)]
pub struct ExportStream(Lines);

impl Client {
    /// Exports requests with their jobs, and with their logs if `with_logs` is set, newest first.
    pub async fn export_requests(
        &self,
        filter: &RequestFilter,
        with_logs: bool,
        options: ReadOptions,
    ) -> Result<ExportStream, CallError> {
        let mut call = HttpRequest::read("/cluster/v1/requests/export".to_owned(), options);
        call.query.extend(filter.to_query());
        if with_logs {
            call.query.push(("logs", "true".to_owned()));
        }
        let opened = self.open(&call, None).await?;
        Ok(ExportStream(Lines::new(opened, LINE_BYTES_MAX)))
    }
}

impl ExportStream {
    /// Waits for the next line, without its line feed; `None` after the last.
    ///
    /// # Errors
    /// The connection broke before the end. The lines so far are complete. To continue, start an export after
    /// the `cursor` of the last one.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        let line = self.0.next().await?;
        if line.is_none() && self.0.take_rest().is_some() {
            return Err(self.0.broken("the last line is incomplete".to_owned()));
        }
        Ok(line)
    }
}
