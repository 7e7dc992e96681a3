//! The proposer's side of a write: commands that wait for their replies, in two lanes. The lanes let
//! commands that the cluster needs for progress overtake those of clients.
//!
//! A command waits here from [`Outbox::propose`] until the local apply responds to it or its deadline passes.
//! Commands that are lost on the way to the leader are sent again under the same id. The session in the
//! replicated state makes repeats harmless.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{
    buggify,
    ids::{CommandId, Incarnation},
    machine::{
        command::{
            BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, Command, DecodedCommand, EncodedCommand, LONE_COMMAND_BYTES,
            SettledMark,
        },
        reply::Reply,
        session::{SessionReply, UNSETTLED_MAX},
        state::State,
    },
    sometimes,
};
use metrics::Histogram;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

use crate::{
    handle::{COMMIT_SECONDS, CommittedReply, Lane, ProposeError, ProposeOptions},
    peer::{Batch, ForwardError},
    timing,
};

/// Batches of one node that may be on their way. Meanwhile the next one gathers commands. On one machine, any
/// number from 1 to 8 is equally fast.
pub(crate) const BATCHES_IN_FLIGHT: usize = 4;
/// Unsettled sequence numbers that clients may have. The progress lane has the rest of the session's window.
const CLIENT_WINDOW: u64 = UNSETTLED_MAX - 512;
/// Commands with a natural key are numbered from here on. They need no session, so they must not use its
/// window. Otherwise one waiting report would block all clients of the node.
const KEYED_FROM: u64 = 1 << 63;

/// Commands that wait for a reply, and those not yet sent.
pub(crate) struct Outbox {
    incarnation: Incarnation,
    inner: Mutex<Inner>,
    /// Notified when a command waits to be sent.
    pub(crate) ready: Notify,
    /// The times from commands to their responses.
    commit_seconds: Histogram,
}

struct Inner {
    /// The next number of the session.
    next: u64,
    /// The next number of a command with a natural key.
    next_keyed: u64,
    waiting: BTreeMap<u64, PendingCommand>,
    progress: VecDeque<EncodedCommand>,
    client: VecDeque<EncodedCommand>,
    /// Set if the first client command must travel alone and let the last batch carry progress instead.
    large_client_command_waits: bool,
    /// The commands that the last entry acknowledged here, and those that waited then.
    expected: usize,
    closed: bool,
}

struct PendingCommand {
    answer: oneshot::Sender<Result<CommittedReply, ProposeError>>,
    since: Instant,
    delivery: Delivery,
    /// The command itself, if it has a natural key: then no session records its reply.
    keyed: Option<EncodedCommand>,
}

/// A command in the outbox, as its caller sees it.
struct QueuedCommand {
    id: CommandId,
    bytes: usize,
    response: oneshot::Receiver<Result<CommittedReply, ProposeError>>,
}

/// The known progress of a command on its way to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// It was never sent, or the response was that nothing was appended.
    NotSent,
    Sent,
    /// A send had no definite reply. The command may be in the log, even if a later send is refused.
    InDoubt,
}

impl Delivery {
    /// The progress after a refused send. An earlier send without a response stays in doubt.
    fn refused(self) -> Self {
        capstan_model::mutant!("earlier-unknown-forgotten", return Self::NotSent);
        if self == Self::InDoubt { Self::InDoubt } else { Self::NotSent }
    }
}

impl Outbox {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            inner: Mutex::new(Inner {
                next: 1,
                next_keyed: KEYED_FROM,
                waiting: BTreeMap::new(),
                progress: VecDeque::new(),
                client: VecDeque::new(),
                large_client_command_waits: false,
                expected: 0,
                closed: false,
            }),
            ready: Notify::new(),
            commit_seconds: metrics::histogram!(COMMIT_SECONDS),
        }
    }

    /// Queues a command and waits for the local apply to respond to it.
    pub(crate) async fn propose(
        &self,
        command: Command,
        options: ProposeOptions,
    ) -> Result<CommittedReply, ProposeError> {
        let ProposeOptions { lane, author, idempotency, deadline, frees_space: _ } = options;
        let started = Instant::now();
        let QueuedCommand { id, bytes, mut response } =
            self.enqueue(DecodedCommand { author, idempotency, command }, lane)?;
        self.ready.notify_one();
        tracing::debug!(parent: &tracing::debug_span!("command", %id), "proposed");
        let guard = WithdrawOnDrop { outbox: self, seq: id.seq };

        let mut waited = deadline;
        let mut outcome = tokio::time::timeout(deadline, &mut response).await;
        // A large command gets extra time: it travels to the leader, and from there to a quorum and back to this node.
        let travel_time = timing::transfer_max(bytes) * 2;
        if outcome.is_err() && !travel_time.is_zero() && self.is_in_flight(id) {
            waited += travel_time;
            outcome = tokio::time::timeout(travel_time, response).await;
        }
        match outcome {
            Ok(outcome) => {
                let outcome = outcome.expect("every waiting command that is removed gets an answer");
                if outcome.is_ok() {
                    self.commit_seconds.record(started.elapsed());
                }
                outcome
            }
            Err(_elapsed) => Err(guard.give_up(id, waited)),
        }
    }

    /// Whether a command was sent, and no send of it has failed.
    fn is_in_flight(&self, id: CommandId) -> bool {
        self.lock().waiting.get(&id.seq).is_some_and(|waiting| waiting.delivery == Delivery::Sent)
    }

    /// Encodes a command, gives it a sequence number, registers its waiting caller, and adds it to the queue of `lane`.
    fn enqueue(&self, decoded: DecodedCommand, lane: Lane) -> Result<QueuedCommand, ProposeError> {
        let is_keyed = decoded.command.has_natural_key();
        // Encoding happens outside the lock. The sequence number 0 is a placeholder, which is replaced under the lock.
        let mut sealed = EncodedCommand::seal(CommandId { incarnation: self.incarnation, seq: 0 }, decoded)
            .map_err(|error| ProposeError::TooLarge { reason: error.to_string() })?;
        let mut inner = self.lock();
        if inner.closed {
            return Err(ProposeError::ShuttingDown);
        }
        sealed.id.seq = if is_keyed { inner.allocate_keyed_seq() } else { inner.allocate_seq(lane)? };
        let id = sealed.id;
        let bytes = sealed.bytes.len();

        let (answer, response) = oneshot::channel();
        let waiting = PendingCommand {
            answer,
            since: Instant::now(),
            delivery: Delivery::NotSent,
            keyed: is_keyed.then(|| sealed.clone()),
        };
        inner.waiting.insert(id.seq, waiting);
        match lane {
            Lane::Client => inner.client.push_back(sealed),
            Lane::Progress => inner.progress.push_back(sealed),
        }
        Ok(QueuedCommand { id, bytes, response })
    }

    /// The number of commands that wait to be sent.
    pub(crate) fn queued(&self) -> usize {
        let inner = self.lock();
        inner.progress.len() + inner.client.len()
    }

    /// The number of commands that are likely to come: callers often send the next command after a response.
    pub(crate) fn expected(&self) -> usize {
        self.lock().expected
    }

    /// Takes the next batch to send, with progress commands first. It fits into one entry. `None` if no
    /// command waits.
    ///
    /// A client command that must travel alone waits for one batch of progress commands, and goes next.
    /// Otherwise it would wait for as long as there are progress commands, and block all clients behind it.
    pub(crate) fn take_batch(&self) -> Option<Batch> {
        let mut inner = self.lock();
        // A late batch reports `below: 1`, which settles nothing. The session then keeps its replies for longer.
        let is_late = buggify!("buggify: a session is settled late");
        let below = if is_late { 1 } else { inner.settled_below() };
        let inner = &mut *inner;

        let mut capacity = BatchCapacity::new();
        let large_command_has_waited = std::mem::take(&mut inner.large_client_command_waits);
        let is_clients_turn = large_command_has_waited && travels_alone(&mut inner.client, &inner.waiting);
        let progress =
            if is_clients_turn { vec![] } else { capacity.take(&mut inner.progress, &mut inner.waiting) };
        let client = capacity.take(&mut inner.client, &mut inner.waiting);
        inner.large_client_command_waits =
            client.is_empty() && travels_alone(&mut inner.client, &inner.waiting);

        let settled = SettledMark { incarnation: self.incarnation, below };
        if progress.is_empty() && client.is_empty() {
            return None;
        }
        Some(Batch { settled, progress, client })
    }

    /// Records for each command of a failed send whether it may have been appended.
    pub(crate) fn send_failed(&self, batch: &Batch, error: &ForwardError) {
        let unknown = matches!(error, ForwardError::Unknown { .. });
        let mut inner = self.lock();
        for sealed in batch.progress.iter().chain(&batch.client) {
            if let Some(waiting) = inner.waiting.get_mut(&sealed.id.seq) {
                waiting.delivery = if unknown { Delivery::InDoubt } else { waiting.delivery.refused() };
            }
        }
    }

    /// Puts the commands of a failed send back to the front of their queues. Only those whose caller still
    /// waits are sent again.
    pub(crate) fn put_back(&self, batch: Batch) {
        let mut inner = self.lock();
        for sealed in batch.progress.into_iter().rev() {
            inner.progress.push_front(sealed);
        }
        for sealed in batch.client.into_iter().rev() {
            inner.client.push_front(sealed);
        }
        drop(inner);
        self.ready.notify_one();
    }

    /// Refuses the client commands of a batch that the leader has refused. Returns the progress commands as
    /// another batch. Client commands in doubt stay in `batch`: an earlier send may have appended them, and
    /// then a refusal would be false.
    pub(crate) fn refuse_client(&self, batch: &mut Batch, refusal: &ProposeError) -> Batch {
        let mut inner = self.lock();
        batch.client.retain(|sealed| {
            let seq = sealed.id.seq;
            match inner.waiting.get(&seq).map(|waiting| waiting.delivery) {
                Some(Delivery::InDoubt) => {
                    sometimes!("a client's command of unknown outcome is kept when others are refused");
                    true
                }
                Some(Delivery::NotSent | Delivery::Sent) => {
                    inner.answer(seq, Err(refusal.clone()));
                    false
                }
                // The caller has stopped waiting, or has its reply.
                None => false,
            }
        });
        let progress = std::mem::take(&mut batch.progress);
        Batch { settled: batch.settled, progress, client: vec![] }
    }

    /// Responds to the commands of this incarnation among those just applied.
    pub(crate) fn applied(&self, index: u64, replies: Vec<(CommandId, Reply)>) {
        if replies.iter().all(|(id, _)| id.incarnation != self.incarnation) {
            return;
        }
        let mut inner = self.lock();
        let mut answered = 0;
        for (id, reply) in replies {
            if id.incarnation == self.incarnation {
                inner.answer(id.seq, Ok(CommittedReply { reply, index }));
                answered += 1;
            }
        }
        // Callers often send their next command right after a response.
        inner.expected = answered + inner.progress.len() + inner.client.len();
    }

    /// Resolves waiting commands from the state of an installed snapshot. No session has the replies of
    /// commands with a natural key. So the sent ones among them are sent again, and answered as repeats.
    pub(crate) fn installed(&self, state: &State) {
        let mut inner = self.lock();
        let session_seqs: Vec<u64> = inner.waiting.range(..KEYED_FROM).map(|(seq, _)| *seq).collect();
        for seq in session_seqs {
            let id = CommandId { incarnation: self.incarnation, seq };
            if let SessionReply::Reply(reply) = state.session_reply(&id) {
                sometimes!("a command is answered by an installed snapshot");
                inner.answer(seq, Ok(CommittedReply { reply, index: state.index() }));
            }
        }

        let inner = &mut *inner;
        for (_, waiting) in inner.waiting.range_mut(KEYED_FROM..) {
            if waiting.delivery == Delivery::NotSent {
                continue;
            }
            sometimes!("a report is sent again after a snapshot was installed");
            // Its earlier copy may still be on its way.
            waiting.delivery = Delivery::InDoubt;
            inner.progress.extend(waiting.keyed.clone());
        }
        self.ready.notify_one();
    }

    /// Ends every wait and refuses new commands. The outcome of commands that were sent is unknown.
    pub(crate) fn close(&self) {
        let mut inner = self.lock();
        inner.closed = true;
        inner.progress.clear();
        inner.client.clear();
        for (seq, waiting) in std::mem::take(&mut inner.waiting) {
            let error = match waiting.delivery {
                Delivery::NotSent => ProposeError::ShuttingDown,
                Delivery::Sent | Delivery::InDoubt => ProposeError::OutcomeUnknown {
                    id: CommandId { incarnation: self.incarnation, seq },
                    waited: waiting.since.elapsed(),
                },
            };
            // An error means that the caller does not wait any more.
            drop(waiting.answer.send(Err(error)));
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }
}

impl Inner {
    /// Allocates the next sequence number of this node's session. Fails if it would be too far ahead of the oldest
    /// command that still waits for a reply.
    fn allocate_seq(&mut self, lane: Lane) -> Result<u64, ProposeError> {
        let unsettled_max = match lane {
            Lane::Client => CLIENT_WINDOW,
            Lane::Progress => UNSETTLED_MAX,
        };
        if self.next - self.settled_below() >= unsettled_max {
            return Err(ProposeError::QueueFull);
        }
        self.next += 1;
        Ok(self.next - 1)
    }

    /// The next number of a command with a natural key. Their number is bounded by the nodes, tries and
    /// retries that report.
    fn allocate_keyed_seq(&mut self) -> u64 {
        self.next_keyed += 1;
        self.next_keyed - 1
    }

    fn answer(&mut self, seq: u64, outcome: Result<CommittedReply, ProposeError>) {
        if let Some(waiting) = self.waiting.remove(&seq) {
            let was_in_doubt = outcome.is_ok() && waiting.delivery == Delivery::InDoubt;
            sometimes!("a command that was sent in doubt turns out to be committed", was_in_doubt);
            // An error means that the caller does not wait any more.
            drop(waiting.answer.send(outcome));
        }
    }

    /// The lowest number of the session that still waits for a reply, or else the next number.
    fn settled_below(&self) -> u64 {
        capstan_model::mutant!("settled-too-early", return self.next);
        self.waiting.range(..KEYED_FROM).next().map_or(self.next, |(seq, _)| *seq)
    }
}

/// Whether the next command of a queue must travel alone. Drops commands without a waiting caller from the
/// front.
fn travels_alone(queue: &mut VecDeque<EncodedCommand>, waiting: &BTreeMap<u64, PendingCommand>) -> bool {
    while queue.pop_front_if(|next| !waiting.contains_key(&next.id.seq)).is_some() {}
    queue.front().is_some_and(|next| next.bytes.len() > LONE_COMMAND_BYTES)
}

/// The space left in a batch.
struct BatchCapacity {
    commands: usize,
    bytes: usize,
    is_full: bool,
}

impl BatchCapacity {
    fn new() -> Self {
        Self { commands: BATCH_COMMANDS_MAX, bytes: BATCH_BYTES_MAX, is_full: false }
    }

    /// Takes as many commands from the front of a queue as fit, and marks them as sent. An empty batch takes a
    /// command of any size. Drops commands whose caller no longer waits.
    fn take(
        &mut self,
        queue: &mut VecDeque<EncodedCommand>,
        waiting: &mut BTreeMap<u64, PendingCommand>,
    ) -> Vec<EncodedCommand> {
        let mut taken = Vec::new();
        while let Some(next) = queue.front() {
            if !taken.is_empty() && buggify!("buggify: a batch leaves before it is full") {
                break;
            }
            let Some(waiter) = waiting.get_mut(&next.id.seq) else {
                queue.pop_front();
                continue;
            };
            let bytes = next.bytes.len();
            let is_batch_empty = self.commands == BATCH_COMMANDS_MAX;
            let fits = self.commands > 0 && bytes <= self.bytes && bytes <= LONE_COMMAND_BYTES;
            let has_room = !self.is_full && (fits || is_batch_empty);
            if !has_room {
                break;
            }

            // A command that is in doubt stays in doubt.
            if waiter.delivery == Delivery::NotSent {
                waiter.delivery = Delivery::Sent;
            }
            // A large command travels alone.
            self.is_full = bytes > LONE_COMMAND_BYTES;
            self.commands -= 1;
            self.bytes = self.bytes.saturating_sub(bytes);
            taken.extend(queue.pop_front());
        }
        taken
    }
}

/// Forgets a command when its caller stops waiting, so that it counts as settled.
struct WithdrawOnDrop<'a> {
    outbox: &'a Outbox,
    seq: u64,
}

impl WithdrawOnDrop<'_> {
    /// Forgets the command after a timeout. The error says whether it was never sent, or may still commit.
    fn give_up(&self, id: CommandId, waited: Duration) -> ProposeError {
        let delivery = self.outbox.lock().waiting.remove(&self.seq).map(|waiting| waiting.delivery);
        if capstan_model::mutant!("sent-taken-for-waiting") && delivery == Some(Delivery::Sent) {
            return ProposeError::NoLeader { waited };
        }
        match delivery {
            Some(Delivery::NotSent) => {
                sometimes!("a caller stops waiting for a command that was never sent");
                ProposeError::NoLeader { waited }
            }
            _ => {
                sometimes!("a caller stops waiting for a command that may commit");
                ProposeError::OutcomeUnknown { id, waited }
            }
        }
    }
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        self.outbox.lock().waiting.remove(&self.seq);
    }
}

#[cfg(test)]
mod tests;
