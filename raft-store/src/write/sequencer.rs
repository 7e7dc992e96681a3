//! The leader's side of a write: batches from all nodes become log entries, stamped with log time.
//!
//! It merges the waiting batches into one entry. Under load, and over slow networks or disks, up to four entries are in
//! flight. Otherwise only one is, and the sequencer [waits a moment](super::gather) for commands that are likely to
//! follow, unless none came the last time.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use capstan_model::{
    buggify,
    cluster::members::Raise,
    failpoint,
    ids::NodeId,
    machine::command::{
        Act, BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, EncodedCommand, Entry, LONE_COMMAND_BYTES, SettledMark,
    },
    sometimes,
};
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use openraft::{
    errors::ClientWriteError, impls::ProgressResponder, raft::ClientWriteResult,
    type_config::alias::OneshotReceiverOf,
};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};

use crate::{
    membership::heartbeat::Heartbeats,
    peer::{Batch, ForwardError},
    type_config::{EntryData, Raft, TypeConfig},
    write::{gather::BatchDelay, publish::Publisher, stamp::Stamper},
};

/// Entries that may be on their way to a quorum. Meanwhile the next one gathers commands, so entries grow
/// with the load. On one machine, any number from 1 to 8 is equally fast.
const ENTRIES_IN_FLIGHT: usize = 4;
/// From this usual time of a commit on, waiting for the entry in flight costs a command more than an entry of its own.
const SLOW_COMMIT: Duration = Duration::from_millis(5);
/// The share of one commit in their average, as a divisor.
const COMMITS_AVERAGED: u32 = 8;
/// Client commands that may wait at the leader. It refuses further ones.
const CLIENT_QUEUE_MAX: usize = 16 * 1024;

type ReplySender = oneshot::Sender<Result<u64, ForwardError>>;
type Outcome = Result<ClientWriteResult<TypeConfig>, String>;

/// The leader's queue of command batches that wait to become Raft log entries.
pub(crate) struct Sequencer {
    queue: Mutex<Queue>,
    ready: Notify,
    disk_nearly_full: AtomicBool,
}

#[derive(Default)]
struct Queue {
    batches: VecDeque<(Batch, ReplySender)>,
    client_commands: usize,
    raises: VecDeque<(PendingRaise, ReplySender)>,
    /// The nodes with commands in the newest entry, or in an entry that was in flight together with it.
    proposers: BTreeSet<NodeId>,
}

/// A new cluster version, which travels in an entry of its own.
struct PendingRaise {
    /// The term in which the leader has decided on it.
    term: u64,
    raise: Box<Raise>,
}

/// An entry on its way to a quorum.
struct EntryInFlight {
    responses: Vec<ReplySender>,
    /// The number of commands in the entry.
    commands: usize,
    written_at: Instant,
}

/// The content of the next entry.
enum Content {
    Commands(EntryCommands),
    Raise(PendingRaise),
}

impl Content {
    fn commands(&self) -> usize {
        match self {
            Self::Commands(gathered) => gathered.progress.len() + gathered.client.len(),
            Self::Raise(_) => 0,
        }
    }
}

/// Turns the leader's queued command batches into Raft log entries.
pub(crate) struct Writer {
    pub(crate) raft: Raft,
    pub(crate) leadership: watch::Receiver<Option<u64>>,
    pub(crate) publisher: Arc<Publisher>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) stamper: Stamper,
}

impl Sequencer {
    pub(crate) fn new() -> Self {
        Self { queue: Mutex::default(), ready: Notify::new(), disk_nearly_full: AtomicBool::new(false) }
    }

    pub(crate) fn set_disk_nearly_full(&self, nearly_full: bool) {
        self.disk_nearly_full.store(nearly_full, Ordering::Relaxed);
    }

    pub(crate) fn disk_nearly_full(&self) -> bool {
        self.disk_nearly_full.load(Ordering::Relaxed)
    }

    /// Whether a node may be waiting to hear that its commands are committed.
    pub(crate) fn has_proposed(&self, node: NodeId) -> bool {
        self.queue.lock().expect("no holder of this lock panics").proposers.contains(&node)
    }

    /// Appends a batch to the log, and waits until this node has applied it.
    pub(crate) async fn submit(&self, batch: Batch) -> Result<u64, ForwardError> {
        let (response, outcome) = oneshot::channel();
        {
            let mut queue = self.queue.lock().expect("no holder of this lock panics");
            if !batch.client.is_empty() {
                if self.disk_nearly_full() {
                    return Err(ForwardError::DiskNearlyFull);
                }
                if queue.client_commands + batch.client.len() > CLIENT_QUEUE_MAX {
                    return Err(ForwardError::QueueFull);
                }
            }
            queue.client_commands += batch.client.len();
            queue.batches.push_back((batch, response));
        }
        self.ready.notify_one();
        outcome.await.unwrap_or_else(|_| Err(ForwardError::Unknown { reason: "the node is stopping".into() }))
    }

    /// Appends a new cluster version to the log if this node still leads in `term`, and waits until this node
    /// has applied it.
    pub(crate) async fn raise(&self, term: u64, raise: Raise) -> Result<u64, ForwardError> {
        let (response, outcome) = oneshot::channel();
        let raising = PendingRaise { term, raise: Box::new(raise) };
        self.queue.lock().expect("no holder of this lock panics").raises.push_back((raising, response));
        self.ready.notify_one();
        outcome.await.unwrap_or_else(|_| Err(ForwardError::Unknown { reason: "the node is stopping".into() }))
    }

    /// Turns waiting batches into entries until the node stops.
    pub(crate) async fn run(self: Arc<Self>, mut writer: Writer) {
        let mut in_flight = FuturesUnordered::new();
        let mut commands_in_flight = 0;
        let mut gathering = BatchDelay::default();
        let mut average_commit_time = Duration::ZERO;
        loop {
            // With few commands and quick commits, only one entry is in flight, so that later commands share the next.
            let is_slow = average_commit_time > SLOW_COMMIT;
            let uses_pipelining =
                is_slow || gathering.is_load_high() || buggify!("buggify: entries go ahead of the others");
            let in_flight_max = if uses_pipelining { ENTRIES_IN_FLIGHT } else { 1 };

            // Waits until an entry is applied, or until new work arrives and there is room for it.
            tokio::select! {
                biased;
                Some((outcome, entry)) = in_flight.next() => {
                    let EntryInFlight { responses, commands, written_at } = entry;
                    // An exponential moving average.
                    average_commit_time -= average_commit_time / COMMITS_AVERAGED;
                    average_commit_time += written_at.elapsed() / COMMITS_AVERAGED;
                    // The senders of all these commands are likely to send more.
                    gathering.expect(commands_in_flight + self.queued());
                    commands_in_flight -= commands;
                    let answer = to_forward_result(outcome);
                    for sender in responses {
                        // An error means that the forwarding node does not wait any more.
                        let _: Result<_, _> = ReplySender::send(sender, answer.clone());
                    }
                }
                () = self.ready.notified(), if in_flight.len() < in_flight_max => {}
            }

            if self.queued() > 0 {
                gathering.wait(|| self.queued(), &self.ready).await;
            }
            while in_flight.len() < in_flight_max {
                let Some((content, responses)) = self.next_content() else { break };
                let commands = content.commands();
                let are_all_committed = in_flight.is_empty();
                self.note_proposers(&content, are_all_committed);
                match writer.write(content).await {
                    Ok(outcome) => {
                        commands_in_flight += commands;
                        let entry = EntryInFlight { responses, commands, written_at: Instant::now() };
                        in_flight.push(outcome.map(move |outcome| (outcome, entry)).boxed());
                    }
                    Err(error) => {
                        for sender in responses {
                            let _: Result<_, _> = ReplySender::send(sender, Err(error.clone()));
                        }
                    }
                }
            }
        }
    }

    /// Records which nodes have commands in the next entry. Forgets the earlier proposers if all earlier entries
    /// are committed, because this entry carries the commit index to them.
    fn note_proposers(&self, content: &Content, are_all_committed: bool) {
        let Content::Commands(commands) = content else { return };
        let proposers = &mut self.queue.lock().expect("no holder of this lock panics").proposers;
        if are_all_committed {
            proposers.clear();
        }
        proposers.extend(commands.settled.iter().map(|settled| settled.incarnation.node));
    }

    /// The number of commands that wait.
    fn queued(&self) -> usize {
        let queue = self.queue.lock().expect("no holder of this lock panics");
        queue.batches.iter().map(|(batch, _)| batch.progress.len() + batch.client.len()).sum()
    }

    /// Takes the content of the next entry, with the senders of its replies. A new cluster version goes first.
    fn next_content(&self) -> Option<(Content, Vec<ReplySender>)> {
        let raising = {
            let raises = &mut self.queue.lock().expect("no holder of this lock panics").raises;
            raises.retain(|(_, response)| !response.is_closed());
            raises.pop_front()
        };
        match raising {
            Some((raising, response)) => Some((Content::Raise(raising), vec![response])),
            None => {
                self.merge_batches().map(|(gathered, responses)| (Content::Commands(gathered), responses))
            }
        }
    }

    /// Merges waiting batches into the commands of one entry, with the progress of all batches first.
    ///
    /// Drops batches whose sender does not wait any more. The sender repeats them, and the copies would fill
    /// the queue of a node that is slow or partitioned.
    fn merge_batches(&self) -> Option<(EntryCommands, Vec<ReplySender>)> {
        let mut queue = self.queue.lock().expect("no holder of this lock panics");
        let mut gathered = EntryCommands::default();
        let mut responses = Vec::new();
        while let Some((batch, response)) = queue.batches.front() {
            let is_sender_waiting = !response.is_closed();
            if is_sender_waiting && !responses.is_empty() && !gathered.fits(batch) {
                break;
            }
            let (batch, response) = queue.batches.pop_front().expect("the queue has a front");
            queue.client_commands -= batch.client.len();
            sometimes!("batch given up before it was appended", !is_sender_waiting);
            if is_sender_waiting {
                gathered.add(batch);
                responses.push(response);
                if buggify!("buggify: one batch makes an entry") {
                    break;
                }
            }
        }
        (!responses.is_empty()).then_some((gathered, responses))
    }
}

/// The commands of the next entry.
#[derive(Default)]
struct EntryCommands {
    settled: Vec<SettledMark>,
    progress: Vec<EncodedCommand>,
    client: Vec<EncodedCommand>,
    bytes: usize,
    /// Holds a command that travels alone.
    travels_alone: bool,
}

impl EntryCommands {
    /// Whether `batch` may join this entry: the total stays within the limits, and neither has a command so large that
    /// it needs an entry of its own.
    fn fits(&self, batch: &Batch) -> bool {
        let commands = self.progress.len() + self.client.len() + batch.progress.len() + batch.client.len();
        commands <= BATCH_COMMANDS_MAX
            && self.bytes + batch.bytes() <= BATCH_BYTES_MAX
            && !self.travels_alone
            && !travels_alone(batch)
    }

    fn add(&mut self, batch: Batch) {
        self.bytes += batch.bytes();
        self.travels_alone |= travels_alone(&batch);
        // An entry has one mark for each incarnation: the highest.
        match self.settled.iter_mut().find(|mark| mark.incarnation == batch.settled.incarnation) {
            Some(settled) => settled.below = settled.below.max(batch.settled.below),
            None => self.settled.push(batch.settled),
        }
        self.progress.extend(batch.progress);
        self.client.extend(batch.client);
    }
}

fn travels_alone(batch: &Batch) -> bool {
    batch.progress.iter().chain(&batch.client).any(|sealed| sealed.bytes.len() > LONE_COMMAND_BYTES)
}

impl Writer {
    /// Stamps an entry and gives it to Raft, in the term that this node leads. The returned future waits for the
    /// outcome of the entry.
    async fn write(
        &mut self,
        content: Content,
    ) -> Result<impl Future<Output = Outcome> + Send + 'static, ForwardError> {
        let not_leader = |leader: Option<u64>| ForwardError::NotLeader { leader: leader.map(NodeId) };
        let Some(term) = *self.leadership.borrow_and_update() else {
            sometimes!("a batch arrives at a former leader");
            return Err(not_leader(self.raft.current_leader().await.filter(|id| id != self.raft.node_id())));
        };
        let leader = self.raft.as_leader().map_err(|forward| not_leader(forward.leader_id))?;
        // A new cluster version is valid only in the term in which the leader has decided on it.
        let decided_in = match &content {
            Content::Commands(_) => term,
            Content::Raise(raising) => raising.term,
        };
        if leader.term() != term || decided_in != term {
            return Err(not_leader(None));
        }

        let median = self.heartbeats.median_wall();
        // Until the log clock of this term can start, the entry is refused as if no leader were known.
        let time = self.stamper.stamp(term, &self.publisher, median).ok_or_else(|| not_leader(None))?;
        let entry = match content {
            Content::Commands(gathered) => {
                let mut commands = gathered.progress;
                commands.extend(gathered.client);
                Entry::V1 { time, settled: gathered.settled, commands }
            }
            Content::Raise(raising) => Entry::V2 { time, act: Act::Raise(raising.raise) },
        };
        let entry = postcard::to_stdvec(&entry).expect("entries are serialisable");
        failpoint!("sequencer: entry stamped");

        let (responder, applied) = ProgressResponder::complete_only();
        let write = self
            .raft
            .write(EntryData(entry.into()))
            .with_leader(leader.to_committed_leader_id())
            .responder(responder);
        write.await.map_err(|fatal| ForwardError::Unknown { reason: fatal.to_string() })?;
        Ok(outcome(applied))
    }
}

async fn outcome(applied: OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>) -> Outcome {
    applied.await.map_err(|_| "raft dropped the entry's responder".to_owned())
}

/// Converts Raft's outcome of an entry to its index, or to the error for the forwarding node.
fn to_forward_result(outcome: Outcome) -> Result<u64, ForwardError> {
    if capstan_model::mutant!("dropped-entry-taken-for-refused") && outcome.is_err() {
        return Err(ForwardError::NotLeader { leader: None });
    }
    match outcome {
        Ok(Ok(response)) => Ok(response.data.0),
        Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
            sometimes!("leader deposed with a proposal in flight");
            Err(ForwardError::NotLeader { leader: forward.leader_id.map(NodeId) })
        }
        Ok(Err(error)) => Err(ForwardError::Unknown { reason: error.to_string() }),
        Err(reason) => Err(ForwardError::Unknown { reason }),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use capstan_model::{
        cluster::settings::PlainHttp,
        ids::{CommandId, Incarnation},
    };

    use super::*;

    fn batch(node: u64, below: u64, progress: &[usize], client: &[usize]) -> Batch {
        let incarnation = Incarnation { node: NodeId(node), boot: 1, nonce: 9 };
        let sealed = |bytes: &usize| EncodedCommand {
            id: CommandId { incarnation, seq: below },
            bytes: Bytes::from(vec![0; *bytes]),
        };
        Batch {
            settled: SettledMark { incarnation, below },
            progress: progress.iter().map(sealed).collect(),
            client: client.iter().map(sealed).collect(),
        }
    }

    /// Submits a batch and lets it queue. Dropping the result stops waiting for it.
    fn submit(
        sequencer: &Arc<Sequencer>,
        batch: Batch,
    ) -> futures::future::BoxFuture<'static, Result<u64, ForwardError>> {
        let sequencer = Arc::clone(sequencer);
        let mut submitting = async move { sequencer.submit(batch).await }.boxed();
        assert!((&mut submitting).now_or_never().is_none(), "it waits");
        submitting
    }

    fn gathered(sequencer: &Sequencer) -> EntryCommands {
        sequencer.merge_batches().expect("batches wait").0
    }

    #[test]
    fn batches_of_all_nodes_become_one_entry_progress_first() {
        let sequencer = Arc::new(Sequencer::new());
        let _one = submit(&sequencer, batch(1, 5, &[1], &[2]));
        let _two = submit(&sequencer, batch(2, 3, &[3], &[4]));
        let _again = submit(&sequencer, batch(1, 8, &[], &[5]));
        let entry = gathered(&sequencer);
        let sizes = |commands: &[EncodedCommand]| commands.iter().map(|c| c.bytes.len()).collect::<Vec<_>>();
        assert_eq!((sizes(&entry.progress), sizes(&entry.client)), (vec![1, 3], vec![2, 4, 5]));
        let settled: Vec<_> = entry.settled.iter().map(|s| (s.incarnation.node.0, s.below)).collect();
        assert_eq!(settled, [(1, 8), (2, 3)], "one item for each sender, with its newest value");
        assert!(sequencer.merge_batches().is_none());
    }

    #[test]
    fn a_new_version_has_an_entry_of_its_own() {
        let sequencer = Arc::new(Sequencer::new());
        let _batch = submit(&sequencer, batch(1, 5, &[1], &[]));
        let raise = |to| {
            let raise = Raise { to, keys: vec![], authority: None, plain_http: PlainHttp::Anywhere };
            let sequencer = Arc::clone(&sequencer);
            let mut raising = async move { sequencer.raise(4, raise).await }.boxed();
            assert!((&mut raising).now_or_never().is_none(), "it waits");
            raising
        };
        drop(raise(2));
        let _raising = raise(3);
        let next = || sequencer.next_content().map(|(content, _)| content);
        let Some(Content::Raise(raising)) = next() else { panic!("it goes first") };
        assert_eq!((raising.term, raising.raise.to), (4, 3), "nobody waits for the other one");
        assert!(matches!(next(), Some(Content::Commands(_))));
        assert!(next().is_none());
    }

    #[test]
    fn an_entry_keeps_its_bounds() {
        let sequencer = Arc::new(Sequencer::new());
        let kib = 1024;
        let batches: [&[usize]; 6] =
            [&[1; BATCH_COMMANDS_MAX], &[1], &[200 * kib; 5], &[200 * kib], &[LONE_COMMAND_BYTES + 1], &[1]];
        let _kept = batches.map(|sizes| submit(&sequencer, batch(1, 1, &[], sizes)));
        let entries: Vec<usize> =
            std::iter::from_fn(|| sequencer.merge_batches().map(|(e, _)| e.client.len())).collect();
        assert_eq!(entries, [BATCH_COMMANDS_MAX, 6, 1, 1, 1]);
    }

    #[test]
    fn a_batch_without_a_waiting_sender_is_not_appended() {
        let sequencer = Arc::new(Sequencer::new());
        let given_up = submit(&sequencer, batch(1, 1, &[], &[1]));
        let _kept = submit(&sequencer, batch(2, 1, &[], &[2]));
        drop(given_up);
        let entry = gathered(&sequencer);
        assert_eq!(entry.client.len(), 1);
        assert_eq!(entry.settled.len(), 1);
        assert_eq!(sequencer.queue.lock().unwrap().client_commands, 0);
    }

    #[test]
    fn clients_are_refused_where_progress_is_not() {
        let sequencer = Arc::new(Sequencer::new());
        let refused = |batch| sequencer.submit(batch).now_or_never().expect("it is refused at once");
        let _full: Vec<_> = (0..CLIENT_QUEUE_MAX / BATCH_COMMANDS_MAX)
            .map(|_| submit(&sequencer, batch(1, 1, &[], &[1; BATCH_COMMANDS_MAX])))
            .collect();
        assert_eq!(refused(batch(2, 1, &[], &[1])), Err(ForwardError::QueueFull));
        let _progress = submit(&sequencer, batch(2, 1, &[1], &[]));
        sequencer.set_disk_nearly_full(true);
        assert_eq!(refused(batch(2, 1, &[1], &[1])), Err(ForwardError::DiskNearlyFull));
        let _progress = submit(&sequencer, batch(2, 1, &[1], &[]));
    }

    #[test]
    fn an_entry_whose_responder_was_dropped_may_have_been_appended() {
        capstan_model::mutants::assert_caught("dropped-entry-taken-for-refused", || {
            matches!(to_forward_result(Err("dropped".to_owned())), Err(ForwardError::Unknown { .. }))
        });
    }
}
