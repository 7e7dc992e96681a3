//! The calls of one outgoing connection: those that wait to be sent, and those that wait for a response.
//!
//! A failed call gets `Unreachable` only if none of its bytes were sent. The link has no socket:
//! [`super::dialer`] moves the bytes.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use capstan_model::ids::NodeId;
use capstan_raft_store::peer::{Channel, PeerError, PeerReply, PeerRequest, progress};
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

use super::{
    log_limit::LogLimit,
    message::{Message, PeerMessage},
    progress::NOTICE_ID,
};
use crate::net::frame;

/// The most bytes that wait to be written: two of the largest frames.
const QUEUE_BYTES_MAX: usize = 2 * frame::PAYLOAD_BYTES_MAX + 1024;
/// The size of one write, with up to one frame more. Other frames leave with the next write.
const WRITE_BYTES: usize = 256 * 1024;
/// The pause after a failed attempt to connect. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest time until this node calls a peer that has returned.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The queued and in-flight RPCs to one other node over one connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) peer: NodeId,
    pub(super) channel: Channel,
    pub(super) log_limit: LogLimit,
    next_id: AtomicU64,
    calls: Mutex<Calls>,
    queued: Notify,
}

#[derive(Debug, Default)]
struct Calls {
    phase: Phase,
    /// Attempts to connect since the last response.
    failures: u32,
    queue: VecDeque<QueuedCall>,
    queue_bytes: usize,
    /// The calls without a response whose callers still wait.
    waiting: HashMap<u64, PendingReply>,
    /// The id of the last reply or notice, and its time. It is progress for all calls with a higher id.
    last_reply: Option<(u64, Instant)>,
}

#[derive(Debug, Default)]
enum Phase {
    /// There is no connection. The next call needs a dialler.
    #[default]
    Idle,
    /// The last attempt failed. Until this time calls fail at once.
    Pausing { until: Instant, reason: String },
    /// A dialler connects or moves bytes.
    Dialled,
}

#[derive(Debug)]
struct QueuedCall {
    id: u64,
    frame: Bytes,
}

#[derive(Debug)]
struct PendingReply {
    sent: bool,
    reply: oneshot::Sender<Result<PeerReply, PeerError>>,
}

/// A queued call. Dropping this gives it up: bytes that were not sent by then are never sent.
#[derive(Debug)]
pub(super) struct CallHandle {
    link: Arc<Link>,
    id: u64,
    reply: oneshot::Receiver<Result<PeerReply, PeerError>>,
}

/// Whether the caller must start a dialler for a queued call.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DialNeed {
    Dialler,
    Nothing,
}

impl Link {
    pub(super) fn new(peer: NodeId, channel: Channel) -> Self {
        Self {
            peer,
            channel,
            log_limit: LogLimit::default(),
            next_id: AtomicU64::new(NOTICE_ID + 1),
            calls: Mutex::default(),
            queued: Notify::new(),
        }
    }

    /// Queues a call after all earlier ones.
    ///
    /// # Errors
    /// `Unreachable`: the call is too large, the queue is full, or the last attempt to connect has just
    /// failed.
    pub(super) fn start(
        self: &Arc<Self>,
        request: PeerRequest,
        deadline: Duration,
    ) -> Result<(CallHandle, DialNeed), PeerError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let deadline_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
        let mut frame = BytesMut::new();
        PeerMessage::V1(Message::Call { id, deadline_ms, request })
            .encode(&mut frame)
            .map_err(|error| self.unreachable(error.to_string()))?;

        let mut calls = self.lock();
        let dial_need = self.dial_need(&calls.phase)?;
        if calls.queue_bytes + frame.len() > QUEUE_BYTES_MAX {
            return Err(self.unreachable(format!("the queue is full with {} bytes", calls.queue_bytes)));
        }
        let (sender, reply) = oneshot::channel();
        calls.phase = Phase::Dialled;
        calls.queue_bytes += frame.len();
        calls.queue.push_back(QueuedCall { id, frame: frame.freeze() });
        calls.waiting.insert(id, PendingReply { sent: false, reply: sender });
        drop(calls);
        self.queued.notify_one();
        Ok((CallHandle { link: Arc::clone(self), id, reply }, dial_need))
    }

    /// Marks the link as being dialled without queueing a call. Returns whether the caller must start a dialler.
    ///
    /// # Errors
    /// `Unreachable`: the last attempt to connect has just failed.
    pub(super) fn dial(&self) -> Result<DialNeed, PeerError> {
        let mut calls = self.lock();
        let needs = self.dial_need(&calls.phase)?;
        calls.phase = Phase::Dialled;
        Ok(needs)
    }

    fn dial_need(&self, phase: &Phase) -> Result<DialNeed, PeerError> {
        match phase {
            Phase::Dialled => Ok(DialNeed::Nothing),
            Phase::Pausing { until, reason } if Instant::now() < *until => {
                Err(self.unreachable(reason.clone()))
            }
            Phase::Idle | Phase::Pausing { .. } => Ok(DialNeed::Dialler),
        }
    }

    /// Moves queued frames to the end of `out`, in order, until it has enough for one write. Their calls
    /// count as sent from now on.
    pub(super) fn take(&self, out: &mut BytesMut) {
        let mut calls = self.lock();
        while out.len() < WRITE_BYTES {
            let Some(QueuedCall { id, frame }) = calls.queue.pop_front() else { break };
            calls.queue_bytes -= frame.len();
            // The frame of a call whose caller has given up is dropped.
            if let Some(waiting) = calls.waiting.get_mut(&id) {
                waiting.sent = true;
                out.extend_from_slice(&frame);
            }
        }
    }

    /// Waits until the queue may have a frame.
    pub(super) async fn queued(&self) {
        self.queued.notified().await;
    }

    /// Passes a response to its caller.
    pub(super) fn answer(&self, id: u64, reply: PeerReply) {
        let mut calls = self.lock();
        calls.failures = 0;
        calls.last_reply = Some((id, Instant::now()));
        if let Some(waiting) = calls.waiting.remove(&id) {
            drop(calls);
            // The caller may have given up just now.
            let _ = waiting.reply.send(Ok(reply));
        }
    }

    /// Whether a response has arrived within this time, even one that was too late for its caller.
    pub(super) fn has_responded_within(&self, time: Duration) -> bool {
        self.lock().last_reply.is_some_and(|(_, at)| at.elapsed() < time)
    }

    /// Resets the deadlines of all calls, because a part of a large reply has arrived.
    pub(super) fn note_progress(&self) {
        self.lock().last_reply = Some((NOTICE_ID, Instant::now()));
    }

    /// Returns when `call` last made progress. The latest progress notice or reply counts as progress for every call
    /// with a higher id. Returns `None` if there is none, or if it was the reply to a later call.
    fn progress_of(&self, call: u64) -> Option<Instant> {
        let (replied_id, replied_at) = self.lock().last_reply?;
        let precedes_call = replied_id < call;
        precedes_call.then_some(replied_at)
    }

    /// Fails all calls when the connection has ended. The next calls fail at once until a pause is over.
    pub(super) fn ended(&self, reason: &str) {
        let mut calls = self.lock();
        calls.failures = calls.failures.saturating_add(1);
        let until = Instant::now() + pause(calls.failures, rand::random());
        calls.phase = Phase::Pausing { until, reason: reason.to_owned() };
        calls.queue.clear();
        calls.queue_bytes = 0;
        let waiting = std::mem::take(&mut calls.waiting);
        drop(calls);
        for PendingReply { sent, reply } in waiting.into_values() {
            let error =
                if sent { self.no_response(reason.to_owned()) } else { self.unreachable(reason.to_owned()) };
            let _ = reply.send(Err(error));
        }
    }

    pub(super) fn unreachable(&self, reason: String) -> PeerError {
        PeerError::Unreachable { node: self.peer, reason }
    }

    fn no_response(&self, reason: String) -> PeerError {
        PeerError::NoAnswer { node: self.peer, reason }
    }

    /// Forgets a call whose caller has given up. Returns whether its bytes may have left.
    fn forget(&self, id: u64) -> bool {
        let mut calls = self.lock();
        // A call that is no longer listed has just been answered or failed, so it may have been sent.
        let sent = calls.waiting.remove(&id).is_none_or(|waiting| waiting.sent);
        // Frames without a caller must not fill the queue of a connection that hangs.
        while let Some(front) = calls.queue.front()
            && !calls.waiting.contains_key(&front.id)
        {
            let bytes = front.frame.len();
            calls.queue.pop_front();
            calls.queue_bytes -= bytes;
        }
        sent
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().expect("no holder panics")
    }
}

impl CallHandle {
    /// Waits for the response, until the call has made no progress for `deadline`.
    ///
    /// # Errors
    /// `Unreachable` when the call's bytes never left, `NoAnswer` when they may have.
    pub(super) async fn answer(mut self, deadline: Duration) -> Result<PeerReply, PeerError> {
        let last_progress = || self.link.progress_of(self.id);
        if let Some(reply) = progress::timeout(deadline, last_progress, &mut self.reply).await {
            let dropped = |_| Err(self.link.no_response("the connection was dropped".to_owned()));
            return reply.unwrap_or_else(dropped);
        }
        let reason = format!("no response within {:.1} s", deadline.as_secs_f64());
        let was_sent = self.link.forget(self.id);
        Err(if was_sent { self.link.no_response(reason) } else { self.link.unreachable(reason) })
    }
}

impl Drop for CallHandle {
    fn drop(&mut self) {
        if !self.reply.is_terminated() {
            self.link.forget(self.id);
        }
    }
}

/// Returns the backoff before the next dial, which doubles with each failure in a row up to [`PAUSE_MAX`]. `random`
/// scales it to between 50% and 100%, so that nodes that have lost the same peer do not dial at the same time.
fn pause(failures: u32, random: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(10);
    let doubled = PAUSE_MIN.saturating_mul(1 << doublings).min(PAUSE_MAX);
    doubled.mul_f64(0.5 + 0.5 * f64::from(random) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link() -> Arc<Link> {
        Arc::new(Link::new(NodeId(2), Channel::Raft))
    }

    fn append(bytes: usize) -> PeerRequest {
        PeerRequest::Append(vec![0; bytes].into())
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_longest_and_are_random() {
        let longest = [1, 2, 3, 5, 6, 100].map(|failures| pause(failures, u32::MAX).as_millis());
        assert_eq!(longest, [20, 40, 80, 320, 500, 500]);
        assert_eq!(pause(6, 0).as_millis(), 250);
    }

    #[tokio::test]
    async fn only_the_first_call_needs_a_dialler() {
        let link = link();
        let (_first, needs) = link.start(append(1), SECOND).unwrap();
        assert_eq!(needs, DialNeed::Dialler);
        let (_second, needs) = link.start(append(1), SECOND).unwrap();
        assert_eq!(needs, DialNeed::Nothing);
    }

    #[tokio::test]
    async fn a_lost_connection_distinguishes_sent_calls_from_unsent_ones() {
        let link = link();
        let (sent, _) = link.start(append(1), SECOND).unwrap();
        link.take(&mut BytesMut::new());
        let (unsent, _) = link.start(append(1), SECOND).unwrap();
        link.ended("cut");
        assert!(matches!(sent.answer(SECOND).await, Err(PeerError::NoAnswer { .. })));
        assert!(matches!(unsent.answer(SECOND).await, Err(PeerError::Unreachable { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_past_its_deadline_never_leaves_later() {
        let link = link();
        let (sent, _) = link.start(append(1), SECOND).unwrap();
        link.take(&mut BytesMut::new());
        assert!(matches!(sent.answer(SECOND).await, Err(PeerError::NoAnswer { .. })));
        let (late, _) = link.start(append(1), SECOND).unwrap();
        assert!(matches!(late.answer(SECOND).await, Err(PeerError::Unreachable { .. })));
        let mut out = BytesMut::new();
        link.take(&mut out);
        assert!(out.is_empty());
    }

    /// The seconds after which the second of three calls times out, if half a second apart these ids get replies.
    async fn timeout_after(replies: &[u64]) -> f64 {
        let link = link();
        let [_first, second, _third] = [(); 3].map(|()| link.start(append(1), SECOND).unwrap().0);
        let began = Instant::now();
        let waiting = async {
            second.answer(SECOND).await.unwrap_err();
            began.elapsed().as_secs_f64()
        };
        let replying = async {
            for id in replies {
                tokio::time::sleep(SECOND / 2).await;
                link.answer(*id, PeerReply::IsEmpty(true));
            }
        };
        tokio::join!(waiting, replying).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_as_long_as_something_ahead_of_it_moves() {
        let waited = [
            timeout_after(&[]).await,
            timeout_after(&[1]).await,
            timeout_after(&[NOTICE_ID; 6]).await,
            timeout_after(&[3]).await,
        ];
        assert_eq!(waited.map(|seconds| format!("{seconds:.1}")), ["1.0", "1.5", "4.0", "1.0"]);
    }

    #[tokio::test]
    async fn a_dropped_call_is_never_sent_and_frees_its_place() {
        let link = link();
        let (dropped, _) = link.start(append(frame::PAYLOAD_BYTES_MAX - 64), SECOND).unwrap();
        drop(dropped);
        let _kept = [(); 2].map(|()| link.start(append(frame::PAYLOAD_BYTES_MAX - 64), SECOND).unwrap());
    }

    #[tokio::test]
    async fn a_full_queue_refuses_before_anything_happens() {
        let link = link();
        let _kept = [(); 2].map(|()| link.start(append(frame::PAYLOAD_BYTES_MAX - 64), SECOND).unwrap());
        let refused = link.start(append(2048), SECOND).unwrap_err();
        assert!(matches!(refused, PeerError::Unreachable { node: NodeId(2), .. }), "{refused}");
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_failure_calls_fail_at_once_until_the_pause_is_over() {
        let link = link();
        let (_first, _) = link.start(append(1), SECOND).unwrap();
        link.ended("connection refused");
        let refused = link.start(append(1), SECOND).unwrap_err();
        assert!(refused.to_string().contains("connection refused"), "{refused}");
        tokio::time::advance(PAUSE_MAX).await;
        assert_eq!(link.start(append(1), SECOND).unwrap().1, DialNeed::Dialler);
    }

    #[tokio::test]
    async fn frames_leave_in_the_order_of_their_calls() {
        let link = link();
        let tickets: Vec<_> = (0..100).map(|i| link.start(append(i), SECOND).unwrap()).collect();
        let mut out = BytesMut::new();
        link.take(&mut out);
        let mut frames = frame::Frames::default();
        frames.trust();
        let mut socket = &out[..];
        for (i, (handle, _)) in tickets.iter().enumerate() {
            let PeerMessage::V1(Message::Call { id, request, .. }) =
                frames.receive(&mut socket).await.unwrap()
            else {
                panic!("not a call");
            };
            assert_eq!((id, request), (handle.id, append(i)));
        }
    }
}
