//! Writes the output of instances to files, on a second thread, so that the guardian never waits for a disk.
//!
//! The queue between the threads is bounded in bytes. If the disk is too slow, output that does not fit is
//! dropped, and a line in the file has the number of missing bytes. Neither the guardian nor an instance
//! waits.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    clock,
    drain::Sink,
    forwarding::ForwardingDirectory,
    log::log_line,
    output::{self, Bounds, OutputRecord, Stream, Writer},
    protocol::instance::{Destination, OwnLines},
};

/// The most bytes in the queue.
const QUEUE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The time to write the rest when the guardian ends.
const LAST_WAIT: Duration = Duration::from_secs(1);
/// The time to write the rest before another binary continues the streams. The guardian reads no output
/// meanwhile, so instances that write much have to wait.
const FLUSH_WAIT: Duration = Duration::from_secs(5);

/// The handle of the background thread that writes the output of instances to files. The thread ends when this is
/// dropped.
#[derive(Debug)]
pub(crate) struct Recorder {
    queue: Arc<Queue>,
    streams: u64,
    thread: Option<JoinHandle<()>>,
}

/// Sends the bytes of one output stream of a process to the thread that writes them to files.
#[derive(Debug)]
pub(crate) struct Feed {
    stream: u64,
    lost: u64,
    queue: Arc<Queue>,
}

/// A stream of a process whose lines so far are in the files. Also stored for another version of this binary
/// (`service/state.rs`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedStream {
    #[serde(rename = "folder")]
    directory: PathBuf,
    source: String,
    kind: SavedKind,
    /// The last line, which has no end yet.
    line: Vec<u8>,
    /// The number of bytes after it that are missing, because the disk was too slow.
    lost: u64,
}

/// Begins with the variants of [`Stream`], which 0.3.0 stores in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum SavedKind {
    Stdout,
    Stderr,
    Versioned(Stream, u32),
}

impl RecordedStream {
    fn new(Destination { directory, source, version }: Destination, stream: Stream, line: Vec<u8>) -> Self {
        let kind = match (stream, version) {
            (Stream::Stdout, None) => SavedKind::Stdout,
            (Stream::Stderr, None) => SavedKind::Stderr,
            (_, Some(version)) => SavedKind::Versioned(stream, version),
        };
        Self { directory, source, kind, line, lost: 0 }
    }

    fn open(self) -> RecordingStream {
        let (kind, version) = match self.kind {
            SavedKind::Stdout => (Stream::Stdout, None),
            SavedKind::Stderr => (Stream::Stderr, None),
            SavedKind::Versioned(stream, version) => (stream, Some(version)),
        };
        let to = Destination { directory: self.directory, source: self.source, version };
        RecordingStream { to, kind, splitter: output::Lines::after(self.line) }
    }
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Mutex<RecorderQueue>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct RecorderQueue {
    items: VecDeque<Item>,
    bytes: usize,
    closed: bool,
    finished: bool,
}

#[derive(Debug)]
enum Item {
    Open {
        stream: u64,
        written: RecordedStream,
    },
    Bytes {
        stream: u64,
        lost_before: u64,
        bytes: Vec<u8>,
    },
    End {
        stream: u64,
        lost_before: u64,
    },
    Say(OwnLines),
    Close(PathBuf),
    /// Asks for the open streams. The response comes after all earlier items are written.
    Flush(mpsc::Sender<BTreeMap<u64, RecordedStream>>),
}

impl Recorder {
    /// # Errors
    /// The operating system refuses a thread.
    pub(crate) fn start(forwarding: ForwardingDirectory) -> io::Result<Self> {
        let queue = Arc::new(Queue::default());
        let mut files = Files { forwarding: Some(forwarding), ..Files::default() };
        let items = Arc::clone(&queue);
        let thread =
            thread::Builder::new().name("recorder".to_owned()).spawn(move || files.write_all(&items))?;
        Ok(Self { queue, streams: 0, thread: Some(thread) })
    }

    pub(crate) fn feed(&mut self, to: Destination, kind: Stream) -> Feed {
        self.resume(RecordedStream::new(to, kind, Vec::new()))
    }

    /// Continues a stream of which another recorder has written the beginning.
    pub(crate) fn resume(&mut self, written: RecordedStream) -> Feed {
        self.streams += 1;
        let stream = self.streams;
        let lost = written.lost;
        self.queue.push(Item::Open { stream, written });
        Feed { stream, lost, queue: Arc::clone(&self.queue) }
    }

    /// Waits until all complete lines are in the files. Returns the open streams, for [`Feed::written`].
    ///
    /// # Errors
    /// The disk is too slow.
    pub(crate) fn flush(&self) -> io::Result<BTreeMap<u64, RecordedStream>> {
        let (sender, receiver) = mpsc::channel();
        self.queue.push(Item::Flush(sender));
        let too_slow = |_| io::Error::new(io::ErrorKind::TimedOut, "the disk is too slow for the output");
        receiver.recv_timeout(FLUSH_WAIT).map_err(too_slow)
    }

    /// Adds lines to an output, unless the queue is full.
    pub(crate) fn append_lines(&self, lines: OwnLines) {
        self.queue.try_push(lines.text.len(), Item::Say(lines));
    }

    /// Closes the files of an output. New lines open them again.
    pub(crate) fn close(&self, directory: PathBuf) {
        self.queue.push(Item::Close(directory));
    }
}

/// Waits until everything is written, at most [`LAST_WAIT`].
impl Drop for Recorder {
    fn drop(&mut self) {
        let mut waiting = self.queue.waiting();
        waiting.closed = true;
        self.queue.changed.notify_all();
        // Give the thread a limited time to write the rest, and join it only if it has finished.
        let unfinished = |waiting: &mut RecorderQueue| !waiting.finished;
        let waited = self.queue.changed.wait_timeout_while(waiting, LAST_WAIT, unfinished);
        let (waiting, _) = waited.expect("no holder panics");
        if waiting.finished
            && let Some(thread) = self.thread.take()
        {
            drop(waiting);
            thread.join().expect("the recorder does not panic");
        }
    }
}

impl Feed {
    /// This stream among the result of [`Recorder::flush`].
    pub(crate) fn written(&self, streams: &BTreeMap<u64, RecordedStream>) -> RecordedStream {
        let written = streams.get(&self.stream).expect("a stream is open as long as its feed exists");
        RecordedStream { lost: self.lost, ..written.clone() }
    }
}

impl Sink for Feed {
    /// Queues output for the recorder's thread. If the queue is full, the bytes are dropped, and the next item carries
    /// their count.
    fn push(&mut self, read: &[u8]) {
        let item = Item::Bytes { stream: self.stream, lost_before: self.lost, bytes: read.to_vec() };
        if self.queue.try_push(read.len(), item) {
            self.lost = 0;
        } else {
            self.lost += read.len() as u64;
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.queue.push(Item::End { stream: self.stream, lost_before: self.lost });
    }
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, RecorderQueue> {
        self.waiting.lock().expect("no holder panics")
    }

    /// Adds an item that is small and must not be lost.
    fn push(&self, item: Item) {
        self.waiting().items.push_back(item);
        self.changed.notify_all();
    }

    /// Adds an item unless the queue is full. Returns whether it was added.
    fn try_push(&self, bytes: usize, item: Item) -> bool {
        let mut waiting = self.waiting();
        if waiting.bytes + bytes > QUEUE_BYTES_MAX {
            return false;
        }
        waiting.bytes += bytes;
        waiting.items.push_back(item);
        self.changed.notify_all();
        true
    }

    /// Waits for the next item, and frees its bytes in the queue. Once the queue is closed and empty, signals that the
    /// thread has finished, and returns `None`.
    fn take(&self) -> Option<Item> {
        let must_wait = |waiting: &mut RecorderQueue| waiting.items.is_empty() && !waiting.closed;
        let mut waiting = self.changed.wait_while(self.waiting(), must_wait).expect("no holder panics");
        let item = waiting.items.pop_front();
        waiting.bytes -= match &item {
            Some(Item::Bytes { bytes, .. }) => bytes.len(),
            Some(Item::Say(lines)) => lines.text.len(),
            _ => 0,
        };
        if item.is_none() {
            waiting.finished = true;
            self.changed.notify_all();
        }
        item
    }
}

/// The state of the thread.
#[derive(Debug, Default)]
struct Files {
    forwarding: Option<ForwardingDirectory>,
    streams: BTreeMap<u64, RecordingStream>,
    writers: BTreeMap<PathBuf, Writer>,
    /// The last error of each output that cannot be written, so that it is logged once.
    failing: BTreeMap<PathBuf, String>,
}

#[derive(Debug)]
struct RecordingStream {
    to: Destination,
    kind: Stream,
    splitter: output::Lines,
}

impl Files {
    /// Runs the recorder thread: handles the items of the queue in order, until it is closed.
    fn write_all(&mut self, queue: &Queue) {
        while let Some(item) = queue.take() {
            match item {
                Item::Open { stream, written } => {
                    self.streams.insert(stream, written.open());
                }
                Item::Bytes { stream, lost_before, bytes } => {
                    self.note_loss(stream, lost_before);
                    self.take_lines(stream, |splitter, take| splitter.push(&bytes, take));
                }
                Item::End { stream, lost_before } => {
                    self.note_loss(stream, lost_before);
                    self.take_lines(stream, |splitter, take| splitter.finish(take));
                    self.streams.remove(&stream);
                }
                Item::Say(OwnLines { to, stream, text, event, once: _ }) => {
                    let mut splitter = output::Lines::default();
                    let mut records = Vec::new();
                    splitter.push(text.as_bytes(), |line| records.push(record(&to, stream, line)));
                    splitter.finish(|line| records.push(record(&to, stream, line)));
                    if let Some(first) = records.first_mut() {
                        first.event = event;
                    }
                    self.write(&to.directory, &records);
                }
                Item::Close(directory) => {
                    self.writers.remove(&directory);
                }
                Item::Flush(reply) => {
                    let to_recorded = |open: &RecordingStream| {
                        RecordedStream::new(open.to.clone(), open.kind, open.splitter.partial().to_vec())
                    };
                    let streams =
                        self.streams.iter().map(|(stream, open)| (*stream, to_recorded(open))).collect();
                    // The receiver is gone if the guardian has given up after `FLUSH_WAIT`.
                    let _ = reply.send(streams);
                }
            }
        }
    }

    /// Runs `split` on the line splitter of a stream, and writes the lines that it emits to the files of that stream.
    fn take_lines(&mut self, stream: u64, split: impl FnOnce(&mut output::Lines, &mut dyn FnMut(&str))) {
        let Some(open) = self.streams.get_mut(&stream) else { return };
        let mut records = Vec::new();
        let to = &open.to;
        let kind = open.kind;
        split(&mut open.splitter, &mut |line| records.push(record(to, kind, line)));
        let directory = to.directory.clone();
        self.write(&directory, &records);
    }

    /// If `bytes` of a stream were dropped, ends its unfinished line and adds a line that says so.
    fn note_loss(&mut self, stream: u64, bytes: u64) {
        if bytes == 0 {
            return;
        }
        self.take_lines(stream, |splitter, take| {
            splitter.finish(&mut *take);
            take(&format!("[{bytes} bytes of output are missing: the disk of the node was too slow]"));
        });
    }

    /// Appends records to the output in `directory`. Drops those that cannot be written, and logs an error only if it
    /// differs from the last one.
    fn write(&mut self, directory: &Path, records: &[OutputRecord]) {
        for record in records {
            match self.try_write(directory, record) {
                Ok(()) => {
                    self.failing.remove(directory);
                }
                Err(error) => {
                    // The next record reopens the writer.
                    self.writers.remove(directory);
                    let error = error.to_string();
                    if self.failing.get(directory) != Some(&error) {
                        log_line(format_args!("cannot write output to {}: {error}", directory.display()));
                        self.failing.insert(directory.to_owned(), error);
                    }
                }
            }
        }
    }

    fn try_write(&mut self, directory: &Path, record: &OutputRecord) -> io::Result<()> {
        if !self.writers.contains_key(directory) {
            let writer = Writer::open(directory, Bounds::default())?.forwarded_by(self.forwarding.clone());
            self.writers.insert(directory.to_owned(), writer);
        }
        self.writers.get_mut(directory).expect("it was just put there").append(record)
    }
}

fn record(to: &Destination, stream: Stream, text: &str) -> OutputRecord {
    let source = to.source.clone();
    let text = text.to_owned();
    OutputRecord { at: clock::wall(), stream, version: to.version, event: None, source, text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Cursor, read_from};

    fn to(directory: &Path) -> Destination {
        Destination { directory: directory.to_owned(), source: "APP".into(), version: Some(7) }
    }

    fn texts(directory: &Path) -> Vec<String> {
        let page = read_from(directory, Cursor::default(), u64::MAX).unwrap();
        page.records.into_iter().map(|record| record.text).collect()
    }

    #[test]
    fn everything_is_written_before_it_ends() {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("app/0");
        let mut recorder = Recorder::start(ForwardingDirectory::of(directory.path())).unwrap();
        recorder.append_lines(OwnLines {
            to: to(&output),
            stream: Stream::Stdout,
            text: "begins\n".into(),
            event: None,
            once: None,
        });
        let mut feed = recorder.feed(to(&output), Stream::Stderr);
        feed.push(b"one\ntw");
        recorder.close(output.clone());
        feed.push(b"o\nend");
        drop(feed);
        drop(recorder);
        assert_eq!(texts(&output), ["begins", "one", "two", "end"]);
    }

    #[test]
    fn another_recorder_continues_in_the_middle_of_a_line() {
        let directory = tempfile::tempdir().unwrap();
        let mut first = Recorder::start(ForwardingDirectory::of(directory.path())).unwrap();
        let mut feed = first.feed(to(directory.path()), Stream::Stdout);
        feed.push(b"one\ntw");
        let written = feed.written(&first.flush().unwrap());
        assert_eq!((texts(directory.path()), &*written.line), (vec!["one".to_owned()], &b"tw"[..]));
        // A program that another one replaces drops nothing.
        std::mem::forget((first, feed));
        let mut second = Recorder::start(ForwardingDirectory::of(directory.path())).unwrap();
        second.resume(written).push(b"o\nthree\n");
        drop(second);
        assert_eq!(texts(directory.path()), ["one", "two", "three"]);
        let page = read_from(directory.path(), Cursor::default(), u64::MAX).unwrap();
        assert!(page.records.iter().all(|record| record.version == Some(7)));
    }

    #[test]
    fn output_that_does_not_fit_is_counted() {
        let directory = tempfile::tempdir().unwrap();
        let mut recorder = Recorder { queue: Arc::default(), streams: 0, thread: None };
        let mut feed = recorder.feed(to(directory.path()), Stream::Stdout);
        feed.push(&vec![b'\n'; QUEUE_BYTES_MAX - 10]);
        feed.push(b"before\n");
        feed.push(b"does not fit\n");
        feed.push(b"nor this\n");
        drop(feed);
        recorder.queue.waiting().closed = true;
        Files::default().write_all(&recorder.queue);
        let missing = "[22 bytes of output are missing: the disk of the node was too slow]";
        assert_eq!(texts(directory.path()), ["before", missing]);
    }
}
