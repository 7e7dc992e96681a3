//! Writes the access log of the API to files, which are forwarded as the output of an instance is.

use std::{io, time::Duration};

use capstan_guardian::output::{Bounds, OutputRecord, Stream, Writer};
use tokio::time::sleep;

use super::{ForwardedFiles, blocking};
use crate::config::telemetry::{AccessLine, AccessLines};

/// Its directory among the outputs. No LRP has this name.
pub(super) const GROUP: &str = ".access";
/// A node that is killed loses the lines of this time.
const WRITE_EVERY: Duration = Duration::from_millis(250);

/// Appends the buffered lines to the files at each interval, and counts those that are lost. Never returns.
pub(super) async fn record(files: &ForwardedFiles) {
    let access_lines = AccessLines::collect();
    let mut writer = None;
    loop {
        sleep(WRITE_EVERY).await;
        let (lines, overflowed_lines) = access_lines.take();
        if lines.is_empty() {
            continue;
        }
        let files = files.clone();
        let open_writer = writer.take();
        let written = blocking(move || {
            let line_count = lines.len() as u64;
            let written = write(open_writer, &files, lines);
            let unwritten_lines = if written.is_err() { line_count } else { 0 };
            files.control.note_dropped(overflowed_lines + unwritten_lines);
            written
        });
        // After an error, the next write opens a new writer.
        writer = written.await.ok();
    }
}

/// Appends the lines to the access log, and returns the writer for the next call. Opens one if necessary.
fn write(open_writer: Option<Writer>, files: &ForwardedFiles, lines: Vec<AccessLine>) -> io::Result<Writer> {
    let directory = files.outputs.join(GROUP).join("api");
    // The cell removes outputs that have been quiet for long. An open writer is then replaced.
    let mut writer = match open_writer.filter(|_| directory.exists()) {
        Some(writer) => writer,
        None => Writer::open(&directory, Bounds::default())?.forwarded_by(Some(files.control.clone())),
    };
    for (at, text) in lines {
        let source = "API".to_owned();
        writer.append(&OutputRecord {
            at,
            stream: Stream::Stderr,
            version: None,
            event: None,
            source,
            text,
        })?;
    }
    Ok(writer)
}
