//! Linearizable reads: one round confirms an index for all reads that wait when it starts.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_model::{buggify, sometimes};
use tokio::sync::{Notify, oneshot};

use crate::{
    handle::ReadError,
    peer::{ForwardError, PeerError},
    write::gather::BatchDelay,
};

/// The pause after a failed round.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Gathers waiting reads, and gets an index for them from this node or from the leader.
pub(crate) struct ReadIndexer {
    waiting: Mutex<Vec<oneshot::Sender<u64>>>,
    ready: Notify,
}

/// Why a quorum did not confirm the read index for linearizable reads.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RoundError {
    #[error("no leader is known")]
    NoLeader,
    #[error("another node leads now")]
    LeaderChanged,
    #[error("this node does not lead, or not for long enough")]
    NotLeader,
    #[error("no quorum confirms this leader")]
    NoQuorum,
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Leader(#[from] ForwardError),
}

/// Confirms a read index for linearizable reads, in one quorum round.
pub(crate) trait Confirm: Send + Sync {
    /// Returns an index that a quorum confirms after this call, or the reason for the failure.
    fn confirm(&self) -> impl Future<Output = Result<u64, RoundError>> + Send;
}

impl ReadIndexer {
    pub(crate) fn new() -> Self {
        Self { waiting: Mutex::default(), ready: Notify::new() }
    }

    /// Waits for an index that a quorum confirmed after this call.
    pub(crate) async fn confirm(&self, timeout: Duration) -> Result<u64, ReadError> {
        capstan_model::mutant!("read-index-skipped", return Ok(0));
        let (sender, confirmed) = oneshot::channel();
        self.waiting.lock().expect("no holder of this lock panics").push(sender);
        self.ready.notify_one();
        match tokio::time::timeout(timeout, confirmed).await {
            Ok(Ok(index)) => Ok(index),
            Ok(Err(_closed)) => Err(ReadError::ShuttingDown),
            Err(_elapsed) => Err(ReadError::NoLeader { waited: timeout }),
        }
    }

    /// Runs rounds until the node stops. Reads that arrive during a round wait for the next one.
    pub(crate) async fn run(self: Arc<Self>, rounds: impl Confirm) {
        let waiting_count = || self.waiting.lock().expect("no holder of this lock panics").len();
        let mut batch_delay = BatchDelay::default();
        loop {
            self.ready.notified().await;
            if waiting_count() > 0 {
                batch_delay.wait(waiting_count, &self.ready).await;
            }
            if buggify!("buggify: a read round begins late") {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            let mut batch = std::mem::take(&mut *self.waiting.lock().expect("no holder of this lock panics"));
            if batch.len() > 1 && buggify!("buggify: a read has a round to itself") {
                let later = batch.split_off(1);
                self.waiting.lock().expect("no holder of this lock panics").splice(0..0, later);
                self.ready.notify_one();
            }

            // Retries until a round succeeds, or all readers of the batch have given up.
            while !batch.is_empty() {
                match rounds.confirm().await {
                    Ok(index) => {
                        // Readers that get a response are likely to read again soon.
                        batch_delay.expect(batch.len() + waiting_count());
                        if capstan_model::mutant!("late-read-joins-round") {
                            let mut waiting = self.waiting.lock().expect("no holder of this lock panics");
                            batch.append(&mut waiting);
                        }
                        for read in batch.drain(..) {
                            // An error means that the reader does not wait any more.
                            let _ = read.send(index);
                        }
                    }
                    Err(reason) => {
                        sometimes!("a read round fails");
                        tracing::debug!(%reason, "a read round failed");
                        tokio::time::sleep(RETRY_PAUSE).await;
                        batch.retain(|read| !read.is_closed());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::mpsc, task::JoinHandle};

    use super::*;

    type Answer = oneshot::Sender<Result<u64, RoundError>>;

    /// Rounds that a test ends by hand.
    struct ByHand(mpsc::UnboundedSender<Answer>);

    impl Confirm for ByHand {
        async fn confirm(&self) -> Result<u64, RoundError> {
            let (response, round) = oneshot::channel();
            self.0.send(response).expect("the test sees every round");
            round.await.expect("the test ends every round")
        }
    }

    fn indexer() -> (Arc<ReadIndexer>, mpsc::UnboundedReceiver<Answer>) {
        let (rounds, begun) = mpsc::unbounded_channel();
        let reads = Arc::new(ReadIndexer::new());
        tokio::spawn(Arc::clone(&reads).run(ByHand(rounds)));
        (reads, begun)
    }

    async fn read(reads: &Arc<ReadIndexer>, timeout: Duration) -> JoinHandle<Result<u64, ReadError>> {
        let reads = Arc::clone(reads);
        let reading = tokio::spawn(async move { reads.confirm(timeout).await });
        tokio::task::yield_now().await;
        reading
    }

    const TIMEOUT: Duration = Duration::from_secs(4);

    #[tokio::test(start_paused = true)]
    async fn a_read_during_a_round_waits_for_the_next() {
        let (reads, mut begun) = indexer();
        let first = read(&reads, TIMEOUT).await;
        let round = begun.recv().await.unwrap();
        let late = [read(&reads, TIMEOUT).await, read(&reads, TIMEOUT).await];
        round.send(Ok(5)).unwrap();
        assert_eq!(first.await.unwrap(), Ok(5));
        let round = begun.recv().await.unwrap();
        assert!(late.iter().all(|read| !read.is_finished()), "index 5 was confirmed too early for them");
        round.send(Ok(6)).unwrap();
        for read in late {
            assert_eq!(read.await.unwrap(), Ok(6), "both share a round");
        }
        assert!(begun.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_round_is_repeated_for_reads_that_still_wait() {
        let (reads, mut begun) = indexer();
        let impatient = read(&reads, Duration::from_millis(10)).await;
        let patient = read(&reads, TIMEOUT).await;
        begun.recv().await.unwrap().send(Err(RoundError::NoLeader)).unwrap();
        let again = begun.recv().await.unwrap();
        assert!(matches!(impatient.await.unwrap(), Err(ReadError::NoLeader { .. })));
        again.send(Ok(9)).unwrap();
        assert_eq!(patient.await.unwrap(), Ok(9));
    }

    #[tokio::test(start_paused = true)]
    async fn no_round_starts_without_a_reader() {
        let (reads, mut begun) = indexer();
        let read = read(&reads, Duration::from_millis(10)).await;
        let round = begun.recv().await.unwrap();
        assert!(read.await.unwrap().is_err());
        round.send(Err(RoundError::NoLeader)).unwrap();
        tokio::time::sleep(TIMEOUT).await;
        assert!(begun.is_empty());
    }
}
