//! Stands in for the output of instances, in pages of two lines.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use capstan_api::ports::{
    InstanceOutput, OutputError, OutputFrom, OutputLine, OutputPage, OutputPattern, OutputPlace,
    OutputStream, ReadOutput,
};
use capstan_model::{ids::NodeId, processes::lrp::actual::ActualKey, time::Timestamp};
use futures::future::{self, BoxFuture};

use crate::job_output::TestTries;

/// The lines of each instance on each node.
type Written = BTreeMap<(u64, ActualKey), Vec<OutputLine>>;

/// The output on all nodes. Node 3 is unreachable.
#[derive(Clone, Default)]
pub(crate) struct TestOutput {
    written: Arc<Mutex<Written>>,
    is_busy: Arc<AtomicBool>,
    /// The output of jobs.
    pub(crate) tries: TestTries,
}

impl TestOutput {
    /// Adds a line. Its time, in seconds, is the number of the line.
    pub(crate) fn write(&self, node: u64, key: ActualKey, stream: OutputStream, text: &str) {
        let mut all = self.written.lock().unwrap();
        let lines = all.entry((node, key)).or_default();
        let at = Timestamp(1_000_000_000 * (lines.len() as u64 + 1));
        lines.push(OutputLine {
            at,
            stream,
            source: "APP".to_owned(),
            text: text.to_owned(),
            version: None,
            event: None,
        });
    }

    /// From now on, an instance writes three lines during each read of its output.
    pub(crate) fn write_without_pause(&self) {
        self.is_busy.store(true, Ordering::Relaxed);
    }

    /// The lines at the time of the call decide where a page begins. Lines written meanwhile may extend it.
    fn page(&self, node: NodeId, asked: &ReadOutput) -> Result<OutputPage, OutputError> {
        if node == NodeId(3) {
            return Err(OutputError::Unreachable { node, reason: "it is down".to_owned() });
        }
        let wanted = self.wanted(node, asked);
        let from = match asked.from {
            OutputFrom::Place(place) => place.offset as usize,
            OutputFrom::Lines { since, tail } => {
                let young = wanted.iter().position(|line| Some(line.at) >= since).unwrap_or(wanted.len());
                let last = tail.map_or(0, |tail| wanted.len().saturating_sub(tail as usize));
                young.max(last)
            }
        };
        if self.is_busy.load(Ordering::Relaxed) {
            for _ in 0..3 {
                self.write(node.0, asked.key.clone(), OutputStream::Stdout, "more");
            }
        }
        let wanted = self.wanted(node, asked);
        let end = wanted.len().min(from + 2);
        let next = OutputPlace { file: 1, offset: end as u64 };
        let is_last = end == wanted.len();
        let is_known = self.written.lock().unwrap().contains_key(&(node.0, asked.key.clone()));
        Ok(OutputPage { lines: wanted[from..end].to_vec(), next, is_last, is_known })
    }

    fn wanted(&self, node: NodeId, asked: &ReadOutput) -> Vec<OutputLine> {
        let all = self.written.lock().unwrap();
        let lines = all.get(&(node.0, asked.key.clone())).into_iter().flatten();
        let pattern = OutputPattern::new(asked.grep.as_deref().unwrap_or_default()).unwrap();
        let lines = lines.filter(|line| pattern.is_match(&line.text));
        lines.filter(|line| asked.stream.is_none_or(|stream| stream == line.stream)).cloned().collect()
    }
}

impl InstanceOutput for TestOutput {
    fn read(&self, node: NodeId, asked: ReadOutput) -> BoxFuture<'static, Result<OutputPage, OutputError>> {
        Box::pin(future::ready(self.page(node, &asked)))
    }
}
