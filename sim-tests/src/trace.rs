//! The events of a run, and a rolling hash of them. Equal seeds must give equal hashes.

use std::{
    fmt,
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use serde::Serialize;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    oracle::Observation,
    timeline::{Line, Narrator, Timeline},
};

/// The number of events between two stored hashes, which show where two runs differ.
const HASH_EVERY: u64 = 1_000;

pub struct Trace {
    start: Instant,
    inner: Mutex<Inner>,
    /// Only if the run records a timeline.
    story: Option<Mutex<Story>>,
}

#[derive(Default)]
struct Story {
    narrator: Narrator,
    timeline: Timeline,
}

struct Inner {
    hash: u64,
    events: u64,
    hashes: Vec<u64>,
    file: Option<BufWriter<File>>,
    kept: Option<Vec<Event>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Event {
    /// In microseconds of virtual time.
    pub us: u64,
    /// 0 for events of no node.
    pub node: u64,
    pub kind: String,
    /// The calls, incarnations, indexes or processes, depending on the kind.
    pub ids: Vec<u64>,
    /// Its text, or a hash of its bytes.
    pub payload: String,
}

/// A line for reports.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { us, node, kind, ids, payload } = self;
        let secs = Duration::from_micros(*us).as_secs_f64();
        let who = if *node == 0 { "world ".to_owned() } else { format!("node {node}") };
        write!(f, "{secs:>10.6} {who} {kind:<16} {ids:?} {payload}")
    }
}

/// The hash and the number of the events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceSummary {
    /// The rolling hash after the last event.
    pub hash: u64,
    /// The number of events.
    pub events: u64,
    /// The rolling hash after every thousandth event.
    pub hashes: Vec<u64>,
}

impl Trace {
    /// Starts at the current virtual time. Also writes all events to a file, or keeps them, on demand. Fails
    /// if the file cannot be created.
    pub fn start(path: Option<&Path>, keeps_events: bool) -> io::Result<Self> {
        let file = path.map(File::create).transpose()?.map(BufWriter::new);
        Ok(Self {
            start: Instant::now(),
            inner: Mutex::new(Inner {
                hash: 0,
                events: 0,
                hashes: Vec::new(),
                file,
                kept: keeps_events.then(Vec::new),
            }),
            story: None,
        })
    }

    /// Also records a timeline, if `is_wanted`.
    pub(crate) fn with_timeline(self, is_wanted: bool) -> Self {
        Self { story: is_wanted.then(Mutex::default), ..self }
    }

    /// Adds a line to the timeline, if the run records one. It is no event, so it does not change the hash.
    pub(crate) fn tell(&self, line: impl FnOnce() -> Line) {
        if let Some(mut story) = self.story() {
            story.timeline.push(self.start.elapsed(), line());
        }
    }

    /// Adds the lines that describe an observation to the timeline, if the run records one.
    pub(crate) fn narrate(&self, observation: &Observation<'_>) {
        let Some(mut story) = self.story() else { return };
        for line in story.narrator.lines(observation) {
            story.timeline.push(self.start.elapsed(), line);
        }
    }

    /// Returns the timeline so far.
    pub(crate) fn take_timeline(&self) -> Timeline {
        self.story().map(|mut story| std::mem::take(&mut story.timeline)).unwrap_or_default()
    }

    fn story(&self) -> Option<MutexGuard<'_, Story>> {
        Some(self.story.as_ref()?.lock().expect("nothing panics while holding it"))
    }

    /// The virtual time at which it was started.
    pub(crate) fn started_at(&self) -> Instant {
        self.start
    }

    /// Microseconds of virtual time since the start.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).expect("a run is shorter than 500 years")
    }

    /// Adds an event of a node, or of none if `node` is 0, to the rolling hash. Also writes or keeps the event, if
    /// the trace was started so.
    pub fn event(&self, node: u64, kind: &str, ids: &[u64], payload: &[u8]) {
        let at = self.now_us();
        let mut inner = self.lock();
        let mut hash = xxh3_64_with_seed(payload, inner.hash);
        hash = xxh3_64_with_seed(kind.as_bytes(), hash);
        for number in [at, node].iter().chain(ids) {
            hash = xxh3_64_with_seed(&number.to_le_bytes(), hash);
        }
        inner.hash = hash;
        inner.events += 1;
        if inner.events.is_multiple_of(HASH_EVERY) {
            inner.hashes.push(hash);
        }

        if inner.file.is_some() || inner.kept.is_some() {
            // A payload that is not printable text is shown as its hash.
            let text = std::str::from_utf8(payload).ok().filter(|text| text.chars().all(|c| !c.is_control()));
            let payload =
                text.map_or_else(|| format!("{:016x}", xxh3_64_with_seed(payload, 0)), ToOwned::to_owned);
            inner.keep(Event { us: at, node, kind: kind.to_owned(), ids: ids.to_vec(), payload });
        }
    }

    /// Flushes the file, and returns the hashes.
    pub fn summary(&self) -> TraceSummary {
        let mut inner = self.lock();
        if let Some(file) = &mut inner.file {
            file.flush().expect("the trace file can be written");
        }
        TraceSummary { hash: inner.hash, events: inner.events, hashes: inner.hashes.clone() }
    }

    /// Returns the events that were kept.
    pub fn take_events(&self) -> Vec<Event> {
        self.lock().kept.take().unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("nothing panics while holding it")
    }
}

impl Inner {
    fn keep(&mut self, event: Event) {
        if let Some(file) = &mut self.file {
            let line = serde_json::to_string(&event).expect("events are serialisable");
            writeln!(file, "{line}").expect("the trace file can be written");
        }
        if let Some(kept) = &mut self.kept {
            kept.push(event);
        }
    }
}
