//! The lines of a try, each once: from its entry in the log of the request, or from a stream that may break.

use capstan_client::{
    CallError, Client, JobOutputQuery, JobOutputStream,
    cluster::JobOutputLine,
    receptor::OutputStream,
    spin_cycle::{JobLogEntry, State},
};

use super::log::Log;
use crate::failure::Failure;

/// How often the output of a try is read again after its stream broke.
const RECONNECTS_MAX: u32 = 3;

/// Counts the lines of a try, so that a second stream does not repeat them. The order of standard output and
/// standard error may differ between two streams, so each has its own count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SeenLines {
    shown: [u64; 2],
    read: [u64; 2],
}

impl SeenLines {
    /// Counts a line, and returns whether it has not been shown yet. A reopened stream repeats its lines, so a line is
    /// new only if more lines have been read since the stream was opened than were shown before.
    pub(super) fn is_new(&mut self, line: &JobOutputLine) -> bool {
        let stream = usize::from(line.stream == OutputStream::Stderr);
        let shown = &mut self.shown[stream];
        let read = &mut self.read[stream];
        if line.is_note {
            // A note marks a gap with an unknown number of lines, so all later lines count as new. Repeating some
            // is better than skipping new ones.
            *shown = *read;
            return true;
        }
        *read += 1;
        let is_new = *read > *shown;
        *shown = (*shown).max(*read);
        is_new
    }

    /// Prepares for a stream that begins at the first line again.
    pub(super) fn rewind(&mut self) {
        self.read = [0; 2];
    }
}

/// Opens the output stream of a try; with `--grep`, the stream of its matching lines.
pub(super) async fn open(
    log: &Log,
    client: &Client,
    job: &str,
    try_no: u64,
    follow: bool,
) -> Result<JobOutputStream, CallError> {
    let query = JobOutputQuery { try_no: Some(try_no), follow, ..JobOutputQuery::default() };
    match &log.grep {
        Some(pattern) => {
            client.search_job_output(&log.id, job, query, pattern, log.around.unwrap_or(0)).await
        }
        None => client.job_output(&log.id, job, query).await,
    }
}

/// Passes the lines of an ended try to `show`, except those that were `seen`.
pub(super) async fn show_ended_try(
    log: &Log,
    client: &Client,
    entry: &JobLogEntry,
    seen: &mut SeenLines,
    mut show: impl FnMut(JobOutputLine) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let nothing_was_seen = *seen == SeenLines::default();
    if !needs_stream(log, entry) && nothing_was_seen {
        for (stream, text) in [(OutputStream::Stdout, &entry.stdout), (OutputStream::Stderr, &entry.stderr)] {
            text.lines().try_for_each(|text| show(JobOutputLine::new(stream, text.to_owned())))?;
        }
        return Ok(());
    }
    show_streamed(log, client, (&entry.job_id, entry.try_no), seen, show).await
}

/// Streams the lines that a try has written so far to `show`, except those that were `seen`. Reconnects if the
/// stream breaks.
pub(super) async fn show_streamed(
    log: &Log,
    client: &Client,
    (job, try_no): (&str, u64),
    seen: &mut SeenLines,
    mut show: impl FnMut(JobOutputLine) -> Result<(), Failure>,
) -> Result<(), Failure> {
    seen.rewind();
    let follow = false;
    let mut opened = open(log, client, job, try_no, follow).await?;
    let mut reconnects = 0;
    loop {
        match opened.next().await {
            Ok(Some(line)) => {
                if seen.is_new(&line) {
                    show(line)?;
                }
            }
            Ok(None) => return Ok(()),
            Err(error) if reconnects == RECONNECTS_MAX => return Err(error.into()),
            Err(_) => {
                reconnects += 1;
                seen.rewind();
                opened = open(log, client, job, try_no, follow).await?;
            }
        }
    }
}

/// Whether the output must come from a stream, because the text in the log entry is not enough.
fn needs_stream(log: &Log, entry: &JobLogEntry) -> bool {
    let is_empty = entry.stdout.is_empty() && entry.stderr.is_empty();
    // A try that was lost with its node has reported no output, but the machine may be back.
    let may_be_lost = is_empty && entry.state != State::Complete;
    let needs_interleaving = !entry.stdout.is_empty() && !entry.stderr.is_empty();
    let wants_lost_output = may_be_lost && (log.raw || log.job_filter().is_some());
    let needs_search = log.grep.is_some() && (may_be_lost || !is_empty);
    entry.truncated || needs_interleaving || wants_lost_output || needs_search
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_stream_repeats_no_line_before_a_gap_and_skips_none_after_it() {
        let mut seen = SeenLines::default();
        // Digits are lines of standard error, and a dash is a gap.
        let line = |text: char| match text {
            '-' => JobOutputLine::note(OutputStream::Stdout, text.into()),
            '0'..='9' => JobOutputLine::new(OutputStream::Stderr, text.into()),
            _ => JobOutputLine::new(OutputStream::Stdout, text.into()),
        };
        for (stream, new) in [("a1b", "a1b"), ("a", ""), ("abc12", "c2"), ("a-yz123", "-yz3")] {
            seen.rewind();
            assert_eq!(stream.chars().filter(|text| seen.is_new(&line(*text))).collect::<String>(), new);
        }
    }
}
