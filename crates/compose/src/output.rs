//! Reads the output of instances and tasks.

use std::time::Duration;

use capstan_client::{
    CallError, Client, LogQuery, LogStream, Poller, Stream, VolumeComparison, last_lines,
    receptor::{OutputEvent, OutputLine, Task},
    spin_cycle::UtcTime,
};
use tokio::time::timeout;

use crate::{ANY_VERSION, Error, deployed};

const READ_TIME: Duration = Duration::from_secs(3);
/// A search returns so many lines.
const FOUND_LINES: usize = 64;
/// So many lines before a crash explain it.
const CRASH_LINES: usize = 10;

/// The position of a reader that polls a log by time. Each poll returns the lines with the newest time again.
#[derive(Debug, Default)]
pub(crate) struct LogCursor {
    /// The time of the last new line.
    since: Option<UtcTime>,
    /// How many lines had that time.
    lines_at_since: usize,
    /// How many of those the present poll has yet to repeat.
    lines_to_skip: usize,
}

impl LogCursor {
    /// Returns the query for the next poll.
    pub(crate) fn begin_poll(&mut self) -> LogQuery {
        self.lines_to_skip = self.lines_at_since;
        LogQuery { since: self.since, ..LogQuery::default() }
    }

    /// Moves past a line with the time `at`, and returns whether that line is new.
    pub(crate) fn advance(&mut self, at: UtcTime) -> bool {
        if self.since != Some(at) {
            *self = Self { since: Some(at), lines_at_since: 1, lines_to_skip: 0 };
            return true;
        }
        if self.lines_to_skip > 0 {
            self.lines_to_skip -= 1;
            return false;
        }
        self.lines_at_since += 1;
        true
    }
}

/// Opens a log stream, and calls `visit` with each line. Skips lines that are not valid JSON of an `OutputLine`.
pub(crate) async fn for_each(
    output: impl Future<Output = Result<LogStream, CallError>>,
    mut visit: impl FnMut(OutputLine),
) -> Result<(), CallError> {
    let mut lines = output.await?;
    while let Some(line) = lines.next().await? {
        if let Ok(line) = serde_json::from_str(&line) {
            visit(line);
        }
    }
    Ok(())
}

/// Builds a log query that starts at the last `Creating` event of a task. That selects its last run: the cell also
/// keeps the output of earlier tasks with the same guid.
pub(crate) async fn query_for_last_run(client: &Client, guid: &str) -> LogQuery {
    let mut query = LogQuery::default();
    let read = for_each(client.task_logs(guid, query), |line| {
        if line.event_or_inferred() == Some(OutputEvent::Creating) {
            query.since = Some(line.at);
        }
    });
    // Ignore errors: the caller reads the same log next, and reports them.
    let _ = read.await;
    query
}

/// Applies `pick` to each line in the standard error of an instance, and returns its last [`FOUND_LINES`] results. Read
/// errors are ignored, because the results only help to explain a failure.
pub(crate) async fn find_in_stderr(
    pick: fn(OutputLine) -> Option<String>,
    client: &Client,
    guid: &str,
    index: u32,
    version: Option<u32>,
) -> Vec<String> {
    let query = LogQuery { stream: Some(Stream::Err), version, ..LogQuery::default() };
    let mut found = Vec::new();
    let read = for_each(client.instance_logs(guid, index, query), |line| {
        found.extend(pick(line));
        found.drain(..found.len().saturating_sub(FOUND_LINES));
    });
    let _ = timeout(READ_TIME, read).await;
    found
}

/// The lines before the last exit of an instance with an error.
pub(crate) async fn before_crash(client: &Client, guid: &str, index: u32) -> Vec<String> {
    let mut recent = Vec::new();
    let mut crash_lines = Vec::new();
    let read = for_each(client.instance_logs(guid, index, LogQuery::default()), |line| {
        match line.event_or_inferred() {
            Some(OutputEvent::Exited { status: 1.. }) => crash_lines = std::mem::take(&mut recent),
            Some(OutputEvent::Creating) => recent.clear(),
            Some(_) => {}
            None => {
                recent.push(line.text);
                recent.drain(..recent.len().saturating_sub(CRASH_LINES));
            }
        }
    });
    // The lines only explain a failure, so a failed or slow read returns what has arrived.
    let _ = timeout(READ_TIME, read).await;
    crash_lines
}

/// Searches the output of instance 0 of `version` for the launcher's warning that it has not copied the local files.
/// Returns the last such warning.
pub(crate) async fn find_skipped_copy_warning(client: &Client, guid: &str, version: u32) -> Option<String> {
    let query = LogQuery { stream: Some(Stream::Err), version: Some(version), ..LogQuery::default() };
    let mut found = None;
    let search = client.search_instance_logs(guid, 0, query, VolumeComparison::NOT_COPIED);
    let read = for_each(search, |line| found = Some(line.text.replacen("warning: ", "", 1)));
    let _ = timeout(READ_TIME, read).await;
    found
}

/// Waits briefly for the last line of an ended task, which may arrive after its result.
pub(crate) async fn wait_for_last_line(client: &Client, guid: &str) {
    let mut poller = Poller::new(READ_TIME);
    let mut has_exit = false;
    while !has_exit && poller.tick().await {
        let read = for_each(client.task_logs(guid, last_lines::query(ANY_VERSION)), |line| {
            has_exit |= matches!(line.event_or_inferred(), Some(OutputEvent::Exited { .. }));
        });
        // The caller reads the output, and reports errors.
        let _ = poller.read(read).await;
    }
}

pub(crate) async fn until_ended(client: &Client, guid: &str, wait_max: Duration) -> Result<Task, Error> {
    let mut poller = Poller::new(wait_max);
    while poller.tick().await {
        if let Some(task) = poller.read(client.task(guid)).await?.filter(deployed::has_ended) {
            return Ok(task);
        }
    }
    Err(Error::timed_out(format!("{guid} has not ended in time"), format!("capstan task show {guid}")))
}
