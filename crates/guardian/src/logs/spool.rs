//! The queue between the event loop and the thread that writes logs.
//!
//! The event loop never waits for the disk. While the queue is full, it does not read the pipes of tries with a log,
//! so those tries wait instead of losing output.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, Receiver, Sender, TryRecvError},
    },
    thread,
    time::Duration,
};

use super::{LogDirectory, LogKey, log_name, store::LogStore};
use crate::{
    clock::BootTime,
    forwarding::{ActiveOutput, ForwardingDirectory},
    protocol::{OutputPiece, QuestionId, key::ProcessKey},
};

/// From this size on, the queue is full.
const QUEUE_BYTES: usize = 8 * 1024 * 1024;
/// The time between two checks of a full queue, or of a flush.
const POLL_EVERY: Duration = Duration::from_millis(2);
/// The time to write the rest before the guardian ends, or continues with another binary.
const FLUSH_WAIT: Duration = Duration::from_secs(5);

type Work = Box<dyn FnOnce(&mut LogStore) + Send>;

/// A bounded queue of output that waits to be written to a log.
#[derive(Debug)]
pub(crate) struct Spool {
    queue: Sender<Work>,
    forwarding: ForwardingDirectory,
    queued_bytes: Arc<AtomicUsize>,
    /// As of the last [`Spool::poll`], so that the timer and the choice of pipes agree.
    is_full: bool,
    flushes: Vec<(QuestionId, Receiver<()>)>,
}

impl Spool {
    /// Starts the thread that writes the logs of tries.
    ///
    /// # Errors
    /// The operating system refuses a thread.
    pub(crate) fn start(directory: LogDirectory, forwarding: ForwardingDirectory) -> io::Result<Self> {
        let (queue, queued) = mpsc::channel::<Work>();
        let mut store = LogStore::new(directory);
        let write_all = move || queued.into_iter().for_each(|work| work(&mut store));
        thread::Builder::new().name("spool".to_owned()).spawn(write_all)?;
        Ok(Self { queue, forwarding, queued_bytes: Arc::default(), is_full: false, flushes: Vec::new() })
    }

    pub(crate) fn set_budget(&self, bytes: u64) {
        self.push(move |store| store.set_budget(bytes));
    }

    /// Whether a process needs a log however little it writes, because the node forwards all output from the logs.
    pub(crate) fn forwards_output_of(&self, key: ProcessKey) -> bool {
        log_of(key).is_some() && self.forwarding.is_on()
    }

    /// Queues the next output of a process, which has written `total` bytes by now.
    pub(crate) fn append(&self, key: ProcessKey, pieces: Vec<OutputPiece>, total: u64) {
        let Some(key) = log_of(key) else { return };
        if pieces.is_empty() {
            return;
        }
        let bytes: usize = pieces.iter().map(|piece| piece.bytes.len()).sum();
        let is_first_output = bytes as u64 == total;
        if is_first_output {
            // This removes an older log of the same name.
            self.push(move |store| store.begin(key));
        }

        // The queue is charged for the pieces themselves too, until the thread has written them.
        let size = bytes + size_of_val(&*pieces);
        let queued = Arc::clone(&self.queued_bytes);
        queued.fetch_add(size, Ordering::Relaxed);
        let forwarding = self.forwarding.clone();
        self.push(move |store| {
            store.append(key, &pieces);
            forwarding.mark(&ActiveOutput::Try(log_name(key)));
            queued.fetch_sub(size, Ordering::Relaxed);
        });
    }

    /// Queues all output of an ended process.
    pub(crate) fn write_whole(&self, key: ProcessKey, pieces: Vec<OutputPiece>) {
        let total = pieces.iter().map(|piece| piece.bytes.len() as u64).sum();
        self.append(key, pieces, total);
        self.close(key);
    }

    pub(crate) fn close(&self, key: ProcessKey) {
        if let Some(key) = log_of(key) {
            self.push(move |store| store.close(key));
        }
    }

    /// [`Spool::poll`] returns `id` when the output so far is written.
    pub(crate) fn begin_flush(&mut self, id: QuestionId) {
        self.flushes.push((id, self.barrier()));
    }

    /// Forgets the flushes of an earlier node, because the next one uses the same ids.
    pub(crate) fn cancel_flushes(&mut self) {
        self.flushes.clear();
    }

    /// Waits until the output so far is written, at most [`FLUSH_WAIT`].
    pub(crate) fn flush(&self) {
        let _ = self.barrier().recv_timeout(FLUSH_WAIT);
    }

    /// Notes the progress of the thread, and returns the flushes that are complete.
    pub(crate) fn poll(&mut self) -> Vec<QuestionId> {
        self.is_full = self.queued_bytes.load(Ordering::Relaxed) >= QUEUE_BYTES;
        let complete =
            self.flushes.extract_if(.., |(_, barrier)| barrier.try_recv() != Err(TryRecvError::Empty));
        complete.map(|(id, _)| id).collect()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// When to call [`Spool::poll`] again.
    pub(crate) fn due_at(&self) -> Option<BootTime> {
        (self.is_full || !self.flushes.is_empty()).then(|| BootTime::now().after(POLL_EVERY))
    }

    /// A channel that closes when the thread has done all earlier work.
    fn barrier(&self) -> Receiver<()> {
        let (reached, barrier) = mpsc::channel();
        self.push(move |_| drop(reached));
        barrier
    }

    pub(super) fn push(&self, work: impl FnOnce(&mut LogStore) + Send + 'static) {
        self.queue.send(Box::new(work)).expect("the thread ends only with the queue");
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.flush();
    }
}

/// The key of a try's log; `None` for a call, which has no log.
fn log_of(key: ProcessKey) -> Option<LogKey> {
    let ProcessKey::Try(key) = key else { return None };
    Some((key.request, key.job, key.try_no))
}
