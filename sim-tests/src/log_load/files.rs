//! The output of the program `chatty` on one machine. It follows from the running time, so no byte is stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::{Mutex, MutexGuard},
};

use capstan_api::ports::{JobOutputPiece, ReadJobLog};
use capstan_guardian::{
    captured::{CapturedOutput, STREAM_BYTES_MAX},
    output::Stream,
    protocol::OutputPiece,
};
use capstan_invariants::claims::Try;
use capstan_model::{ids::RequestId, sometimes, time::Timestamp};
use capstan_node::rpc::job_logs::{JobLogs, piece};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::time::Instant;

/// It divides the sizes of tails, so a gap takes whole lines.
const LINE_BYTES: u64 = 1024;
const LINE_EVERY_MS: u128 = 30;
const TAIL_LINES: u64 = STREAM_BYTES_MAX as u64 / LINE_BYTES;
const PAGE_LINES: u64 = 24;

#[derive(Default)]
pub(crate) struct SimLogs(Mutex<BTreeMap<Try, SimLog>>);

#[derive(Debug, Clone, Copy)]
pub(super) struct SimLog {
    pub(super) root: RequestId,
    pub(super) is_pruned: bool,
    started: Instant,
    ended: Option<Instant>,
}

impl SimLog {
    pub(super) fn lines(&self) -> u64 {
        ((self.ended.unwrap_or_else(Instant::now) - self.started).as_millis() / LINE_EVERY_MS) as u64
    }

    pub(super) fn has_files(&self) -> bool {
        self.lines() > TAIL_LINES && !self.is_pruned
    }
}

impl SimLogs {
    pub(crate) fn begin(&self, tried: Try, root: RequestId) {
        self.lock().insert(tried, SimLog { root, is_pruned: false, started: Instant::now(), ended: None });
    }

    /// Ends the log of a try, and returns its tail; `None` for programs other than `chatty`.
    pub(crate) fn end(&self, tried: Try) -> Option<CapturedOutput> {
        self.lock().get_mut(&tried)?.ended.get_or_insert_with(Instant::now);
        let tail = self.tail(tried, 0).map(|tail| CapturedOutput { bytes: tail.bytes, dropped: tail.start });
        Some(tail.unwrap_or_default())
    }

    pub(crate) fn end_all(&self) {
        for log in self.lock().values_mut() {
            log.ended.get_or_insert_with(Instant::now);
        }
    }

    /// The output in the memory of the guardian, from an offset on.
    pub(crate) fn tail(&self, tried: Try, offset: u64) -> Option<OutputPiece> {
        let end = self.lock().get(&tried)?.lines();
        let first_in_memory = end.saturating_sub(TAIL_LINES);
        let first = first_in_memory.max(offset / LINE_BYTES);
        output(tried, first..end)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<Try, SimLog>> {
        self.0.lock().expect("nothing panics while holding it")
    }
}

impl JobLogs for SimLogs {
    fn read(&self, selection: ReadJobLog) -> BoxFuture<'static, io::Result<Vec<JobOutputPiece>>> {
        let tried = (selection.request, selection.job, selection.try_no);
        let end = self.lock().get(&tried).filter(|log| log.has_files()).map_or(0, SimLog::lines);
        let first = selection.after.stdout / LINE_BYTES;
        let page = output(tried, first..end.min(first + PAGE_LINES));
        ready(Ok(Vec::from_iter(page.map(piece)))).boxed()
    }

    fn prune(&self, deleted: BTreeSet<RequestId>) -> BoxFuture<'static, io::Result<BTreeSet<RequestId>>> {
        let mut kept = BTreeSet::new();
        for ((request, ..), log) in self.lock().iter_mut().filter(|(_, log)| log.has_files()) {
            log.is_pruned = deleted.contains(request);
            sometimes!("the log of a try is pruned", log.is_pruned);
            if !log.is_pruned {
                kept.insert(*request);
            }
        }
        ready(Ok(kept)).boxed()
    }
}

/// Generates these lines of the output of a try, each padded to [`LINE_BYTES`]; `None` if the range is empty.
fn output((request, job, try_no): Try, lines: Range<u64>) -> Option<OutputPiece> {
    let start = lines.start * LINE_BYTES;
    let mut bytes = Vec::new();
    for number in lines {
        let end = bytes.len() + LINE_BYTES as usize;
        bytes.extend(format!("{request} {job} {try_no} {number}").bytes());
        bytes.resize(end - 1, b' ');
        bytes.push(b'\n');
    }
    (!bytes.is_empty()).then_some(OutputPiece { at: Timestamp(0), stream: Stream::Stdout, start, bytes })
}

/// Parses the line number from a line of output. Returns `None` if the line is of another try, or has the wrong length.
pub(super) fn number_of((request, job, try_no): Try, line: &str) -> Option<u64> {
    let number = line.strip_prefix(&format!("{request} {job} {try_no} "))?.split(' ').next()?;
    let is_whole = line.len() as u64 + 1 == LINE_BYTES;
    if is_whole { number.parse().ok() } else { None }
}
