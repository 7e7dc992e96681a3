//! Clients that write all the time, through any node, and check that no write is lost or happens twice.
//!
//! A write may be sent several times, and must happen once: most writes name the revision that they replace
//! (`If-Match`), and some have an `Idempotency-Key`. Revisions count all writes of variables. So at the end
//! the writers must have got the revisions 1, 2, 3 … without a gap. A gap is a write that happened twice, and
//! a missing value is a lost write.

use std::{
    fmt,
    io::ErrorKind,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use tokio::task::JoinSet;

use super::{
    Cluster, until,
    wire::{Answer, Wire},
};

/// The wait before a failed write is repeated.
const RETRY_EVERY: Duration = Duration::from_millis(20);
/// One of so many writers uses keys instead of conditions. They are few, because a cluster keeps at most
/// 100,000 keys.
const KEYED_EVERY: usize = 16;

/// The running clients.
pub(crate) struct Writers {
    nodes: Vec<SocketAddr>,
    shared: Arc<Shared>,
    tasks: JoinSet<Record>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The length that the values at least have.
    value_bytes: AtomicUsize,
    /// The times of all acknowledged writes, in the order of their responses. Only the last attempt of a write
    /// counts.
    acknowledged: Mutex<Vec<Acknowledged>>,
}

/// A write that succeeded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Acknowledged {
    pub(crate) writer: usize,
    /// Counts the writes of this writer, from 0.
    number: usize,
    pub(crate) revision: u64,
    /// The log entry with this write. `None` if an earlier attempt may have written it.
    pub(crate) index: Option<u64>,
    sent: Instant,
    answered: Instant,
    /// The wall clock when the response arrived.
    pub(crate) at: SystemTime,
}

impl Acknowledged {
    /// The value that it wrote, without padding.
    pub(crate) fn value(&self) -> String {
        value(self.writer, self.number, 0)
    }
}

/// The variable of a writer.
pub(crate) fn path(writer: usize) -> String {
    format!("/cluster/v1/variables/writer-{writer}")
}

/// The value of a write, with at least `bytes` bytes.
fn value(writer: usize, number: usize, bytes: usize) -> String {
    format!("{number:bytes$} of {writer}")
}

/// The results of one writer.
struct Record {
    path: String,
    /// Ascending, because each write replaced the one before.
    revisions: Vec<u64>,
    value: String,
    /// The number of attempts with an unknown outcome.
    unknown: usize,
}

/// The results of all writers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Summary {
    writes: usize,
    /// The number of attempts with an unknown outcome.
    unknown: usize,
    /// The longest time without a success of any writer.
    pub(crate) silence: Duration,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { writes, unknown, silence } = self;
        write!(
            f,
            "{writes} writes acknowledged, {unknown} attempts at first unknown, none lost, none twice, \
             longest silence {} ms",
            silence.as_millis()
        )
    }
}

impl Writers {
    /// Starts `count` writers of small values, each on its own variable.
    pub(crate) fn start(cluster: &Cluster, count: usize) -> Self {
        let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.http).collect();
        let shared = Arc::new(Shared::default());
        let mut tasks = JoinSet::new();
        for number in 0..count {
            let writer = Writer::new(number, &nodes, Arc::clone(&shared));
            tasks.spawn(writer.run());
        }
        Self { nodes, shared, tasks }
    }

    /// From now on, new values have at least so many bytes.
    pub(crate) fn enlarge_values(&self, bytes: usize) {
        self.shared.value_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Waits for so many more acknowledged writes.
    pub(crate) async fn progress(&self, writes: usize) {
        let wanted = self.shared.count() + writes;
        until("writers to make progress", async || (self.shared.count() >= wanted).then_some(())).await;
    }

    /// Returns the time from `moment` to the first success of a write that was sent after it.
    #[allow(dead_code, reason = "only the quick set calls it")]
    pub(crate) async fn first_success_after(&self, moment: Instant) -> Duration {
        let begin = self.shared.count();
        let answered = until("a write to succeed", async || {
            let acknowledged = self.shared.acknowledged.lock().unwrap();
            // The last writes before this call may also have been sent after `moment`.
            let recent = acknowledged.iter().skip(begin.saturating_sub(1_000));
            recent.filter(|write| write.sent >= moment).map(|write| write.answered).min()
        });
        answered.await.duration_since(moment)
    }

    /// Ends all writers at once, because their cluster is lost. Returns the writes that succeeded, in the
    /// order of their responses.
    pub(crate) async fn abandon(mut self) -> Vec<Acknowledged> {
        self.tasks.abort_all();
        while let Some(ended) = self.tasks.join_next().await {
            let is_aborted = ended.is_err_and(|error| error.is_cancelled());
            assert!(is_aborted, "a writer found a broken promise");
        }
        std::mem::take(&mut *self.shared.acknowledged.lock().unwrap())
    }

    /// Stops all writers after their present writes, and checks every node against their results.
    pub(crate) async fn stop_and_verify(mut self) -> Summary {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut records = Vec::new();
        while let Some(record) = self.tasks.join_next().await {
            records.push(record.expect("a writer found a broken promise"));
        }
        for node in &self.nodes {
            let mut wire = Wire::to(*node);
            for record in &records {
                // A node responds with 503 while it knows no leader.
                let read = until("a read", async || {
                    let response = wire.call("GET", &record.path, &[], b"").await.unwrap();
                    assert!(matches!(response.status, 200 | 503), "{response:?}");
                    (response.status == 200).then_some(response)
                });
                let read = read.await;
                let found = (read.text(), read.revision());
                let newest = *record.revisions.last().expect("every writer wrote");
                assert_eq!(found, (record.value.clone(), newest), "{} on {node}", record.path);
            }
        }
        let mut all: Vec<u64> = Vec::new();
        for record in &records {
            assert!(record.revisions.is_sorted_by(|a, b| a < b), "{}: a revision went back", record.path);
            all.extend(&record.revisions);
        }
        all.sort_unstable();
        for (expected, revision) in (1..).zip(&all) {
            assert_eq!(
                expected, *revision,
                "revision {expected} was given twice, or to a write that happened twice"
            );
        }
        Summary {
            writes: all.len(),
            unknown: records.iter().map(|record| record.unknown).sum(),
            silence: self.shared.longest_silence(),
        }
    }
}

impl Shared {
    fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    fn longest_silence(&self) -> Duration {
        let acknowledged = self.acknowledged.lock().unwrap();
        let gaps =
            acknowledged.windows(2).map(|pair| pair[1].answered.saturating_duration_since(pair[0].answered));
        gaps.max().unwrap_or_default()
    }
}

/// One client with one variable.
struct Writer {
    number: usize,
    path: String,
    wires: Vec<Wire>,
    /// The place of the present node in `wires`.
    at: usize,
    shared: Arc<Shared>,
    revisions: Vec<u64>,
    unknown: usize,
}

impl Writer {
    fn new(number: usize, nodes: &[SocketAddr], shared: Arc<Shared>) -> Self {
        Self {
            number,
            path: path(number),
            wires: nodes.iter().copied().map(Wire::to).collect(),
            at: number % nodes.len(),
            shared,
            revisions: Vec::new(),
            unknown: 0,
        }
    }

    async fn run(mut self) -> Record {
        let mut newest = String::new();
        while !self.shared.stop.load(Ordering::Relaxed) || self.revisions.is_empty() {
            let bytes = self.shared.value_bytes.load(Ordering::Relaxed);
            newest = value(self.number, self.revisions.len(), bytes);
            let revision = if self.number.is_multiple_of(KEYED_EVERY) {
                let key = format!("{}-{}", self.number, self.revisions.len());
                self.write(&newest, ("Idempotency-Key", &key)).await
            } else if let Some(replaced) = self.revisions.last() {
                let tag = format!("\"{replaced}\"");
                self.write(&newest, ("If-Match", &tag)).await
            } else {
                self.write(&newest, ("If-None-Match", "*")).await
            };
            self.revisions.push(revision);
        }
        Record { path: self.path, revisions: self.revisions, value: newest, unknown: self.unknown }
    }

    /// Repeats one write until it has certainly happened, and returns its revision.
    async fn write(&mut self, value: &str, header: (&str, &str)) -> u64 {
        let mut may_have_happened = false;
        loop {
            let sent = Instant::now();
            match self.wires[self.at].call("PUT", &self.path, &[header], value.as_bytes()).await {
                Ok(response) => match response.status {
                    200 | 201 => {
                        let revision = response.revision();
                        self.shared.acknowledged.lock().unwrap().push(Acknowledged {
                            writer: self.number,
                            number: self.revisions.len(),
                            revision,
                            index: (!may_have_happened).then(|| response.index()),
                            sent,
                            answered: Instant::now(),
                            at: SystemTime::now(),
                        });
                        return revision;
                    }
                    412 if may_have_happened => {
                        if let Some(found) = self.read().await {
                            assert_eq!(
                                found.text(),
                                value,
                                "refused, but the value is not there: {response:?}"
                            );
                            return found.revision();
                        }
                    }
                    429 | 503 | 507 => {}
                    504 => may_have_happened = true,
                    _ => panic!("writer {}, {header:?}: {response:?} {}", self.number, response.text()),
                },
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
                Err(_) => may_have_happened = true,
            }
            self.unknown += usize::from(may_have_happened);
            self.at = (self.at + 1) % self.wires.len();
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    /// The present value; `None` if this node cannot read it.
    async fn read(&mut self) -> Option<Answer> {
        let response = self.wires[self.at].call("GET", &self.path, &[], b"").await.ok()?;
        (response.status == 200).then_some(response)
    }
}
