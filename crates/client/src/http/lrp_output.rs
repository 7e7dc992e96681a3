//! `GET /cluster/v1/lrps/{process_guid}/output`: the output of all instances, merged by time.

use std::collections::VecDeque;

use super::{
    Client, ReadOptions,
    call::HttpRequest,
    error::CallError,
    lines::{Lines, OUTPUT_LINE_BYTES_MAX},
    receptor::Stream,
    segment,
};
use crate::{cluster::LrpOutputRecord, spin_cycle::UtcTime};

/// A followed stream fails after this many connections in a row that broke before their first cursor.
const FAILED_RESUMES_MAX: u32 = 5;

/// Selects lines of an LRP's output. The default is all lines that the cells have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LrpOutputQuery {
    /// Only instances with this index or a higher one.
    pub first_index: Option<u32>,
    /// Only lines since this time.
    pub since: Option<UtcTime>,
    /// Only so many of the last lines of each instance.
    pub tail: Option<u64>,
    /// Only lines of this stream.
    pub stream: Option<Stream>,
    /// Only lines that match this regular expression.
    pub grep: Option<String>,
    /// Also follows new lines, until the LRP is gone.
    pub follow: bool,
}

/// The records of an LRP's output. If the connection of a followed stream breaks, it resumes at another node,
/// and no line is lost or repeated.
#[derive(Debug)]
pub struct LrpOutputStream {
    client: Client,
    path: String,
    query: LrpOutputQuery,
    /// The open response, and the index of its node.
    connection: (Lines, usize),
    /// The position after `ready`.
    cursor: Option<String>,
    ready: VecDeque<LrpOutputRecord>,
    /// The records after the cursor. They are held back, because a resumed stream sends them again.
    held: Vec<LrpOutputRecord>,
    failed_resumes: u32,
}

impl Client {
    /// Reads the output of all instances of an LRP. The status is 404 if there is no such LRP.
    pub async fn lrp_output(&self, guid: &str, query: LrpOutputQuery) -> Result<LrpOutputStream, CallError> {
        let path = format!("/cluster/v1/lrps/{}/output", segment(guid)?);
        let connection = self.connect_to_output(&path, &query, None, None).await?;
        let client = self.clone();
        let ready = VecDeque::new();
        let held = Vec::new();
        Ok(LrpOutputStream { client, path, query, connection, cursor: None, ready, held, failed_resumes: 0 })
    }

    /// Opens the stream, after `cursor` if it resumes. Returns its lines, and the index of the node that sends
    /// them.
    async fn connect_to_output(
        &self,
        path: &str,
        query: &LrpOutputQuery,
        cursor: Option<String>,
        last_node: Option<usize>,
    ) -> Result<(Lines, usize), CallError> {
        let mut call = HttpRequest::read(path.to_owned(), ReadOptions::default());
        call.query.extend(query.first_index.map(|index| ("first_index", index.to_string())));
        call.query.extend(query.since.map(|since| ("since", since.to_string())));
        call.query.extend(query.tail.map(|tail| ("tail", tail.to_string())));
        call.query.extend(query.stream.map(|stream| ("stream", stream.name().to_owned())));
        call.query.extend(query.grep.clone().map(|grep| ("grep", grep)));
        if query.follow {
            call.query.push(("follow", "true".to_owned()));
        }
        call.query.extend(cursor.map(|cursor| ("cursor", cursor)));
        let opened = self.open(&call, last_node).await?;
        let opened = if query.follow { opened.with_pings() } else { opened };
        let node = opened.node_index;
        Ok((Lines::new(opened, OUTPUT_LINE_BYTES_MAX), node))
    }
}

impl LrpOutputStream {
    /// Waits for the next record; `None` after the last. It never is a cursor.
    ///
    /// # Errors
    /// The connection broke, and the stream is not followed or no node resumed it. The records so far are
    /// complete.
    pub async fn next(&mut self) -> Result<Option<LrpOutputRecord>, CallError> {
        loop {
            if let Some(record) = self.ready.pop_front() {
                return Ok(Some(record));
            }
            match self.read().await {
                Ok(Some(LrpOutputRecord::Cursor { cursor })) => {
                    // The stream can resume from here, so the records before this cursor cannot arrive again.
                    self.ready.extend(self.held.drain(..));
                    self.cursor = Some(cursor);
                    self.failed_resumes = 0;
                }
                Ok(Some(record)) if self.query.follow => self.held.push(record),
                Err(_) if self.query.follow && self.failed_resumes < FAILED_RESUMES_MAX => {
                    // Resume at another node, which sends the records after the last cursor again.
                    self.held.clear();
                    self.failed_resumes += 1;
                    let cursor = self.cursor.clone();
                    let (_, last_node) = self.connection;
                    self.connection = self
                        .client
                        .connect_to_output(&self.path, &self.query, cursor, Some(last_node))
                        .await?;
                }
                result => return result,
            }
        }
    }

    /// Parses the next record or cursor of the open connection; `None` at its end. Fails if the response ends within a
    /// line, or before the cursor that follows the held records.
    async fn read(&mut self) -> Result<Option<LrpOutputRecord>, CallError> {
        let (lines, _) = &mut self.connection;
        while let Some(line) = lines.next().await? {
            // Empty lines are heartbeats.
            if !line.is_empty() {
                let read = serde_json::from_slice(&line);
                return read.map(Some).map_err(|error| lines.broken(format!("cannot read a line: {error}")));
            }
        }
        if lines.take_rest().is_some() || !self.held.is_empty() {
            return Err(lines.broken("the last lines are incomplete".to_owned()));
        }
        Ok(None)
    }
}
