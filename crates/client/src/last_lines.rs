//! Adds the end of the output of a crashed instance or a failed task to the message about it.

use std::time::Duration;

use tokio::time::timeout;

use crate::{CallError, LogQuery, LogStream, receptor::OutputLine};

const LINES_MAX: u64 = 10;
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Returns the query for the last lines of output, of one version if it is given.
pub fn query(version: Option<u32>) -> LogQuery {
    LogQuery { tail: Some(LINES_MAX), version, ..LogQuery::default() }
}

/// Appends the lines of `output` to `message`. It ignores read errors, because the next step after the message is the
/// command that shows all output.
pub async fn append(message: &mut String, output: impl Future<Output = Result<LogStream, CallError>>) {
    let read = async {
        let mut lines = output.await?;
        while let Some(line) = lines.next().await? {
            message.push_str("\n  | ");
            message.push_str(&serde_json::from_str::<OutputLine>(&line).map_or(line, |line| line.text));
        }
        Ok::<(), CallError>(())
    };
    let _ = timeout(WAIT_MAX, read).await;
}
