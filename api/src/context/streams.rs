//! The streams of a node: their largest number, and the conditions that end them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use capstan_model::auth::{AuthPolicy, Author, Operation, token::TokenId};
use capstan_raft_store::handle::{ClusterHandle, View};
use metrics::Gauge;
use tokio::{sync::watch, time::Instant};

use crate::{
    context::{Context, auth::permission, metric::Metric, ports::NodeHealth},
    http::{error::InputError, request::RequestHead, response::StreamError},
};

const OPEN: Metric = Metric::gauge(
    "capstan_http_streams_open",
    &[],
    "Open streams: events, output, pages, long lists, exports",
);
pub(crate) const METRICS: &[Metric] = &[OPEN];

/// The time without events after which a stream sends a heartbeat. Less than half of the time after which a
/// idle connection is closed.
pub const HEARTBEAT_AFTER: Duration = Duration::from_secs(10);
/// The most streams and long polls of a node. They take less than half of its connections, which leaves room for
/// ordinary calls.
pub const STREAMS_MAX: usize = 4_096;
/// The most streams and long polls of a node that any caller may open; the rest is a reserve.
pub const SHARED_STREAMS_MAX: usize = 3_584;
/// A caller with this many streams, or long polls, gets none from the reserve.
pub const RESERVED_STREAMS_MAX: usize = 16;

/// Tracks and limits the open streaming responses of a node.
pub(crate) struct StreamRegistry {
    slots: StreamSlots,
    stopping: watch::Sender<bool>,
    open: Gauge,
}

/// An open stream.
pub(crate) struct OpenStream {
    cluster: ClusterHandle,
    health: Arc<dyn NodeHealth>,
    stopping: watch::Receiver<bool>,
    heartbeat_after: Duration,
    /// The caller. Its role is checked again while the stream runs.
    author: Author,
    /// The caller must be allowed this operation for as long as the stream is open.
    operation: Operation,
    /// The policy when the stream began, if the caller had a scoped role. Under another policy its objects may belong
    /// to another project, so an endless stream ends, and the client connects again.
    scoped_policy_at_start: Option<Box<AuthPolicy>>,
    _counted: GaugeGuard,
    _slot: StreamSlot,
}

/// The holder of streams. All callers without a token are one, so their long polls count apart from their
/// other streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    token: Option<TokenId>,
    is_long_poll: bool,
}

/// The numbers of open streams.
#[derive(Clone, Default)]
struct StreamSlots(Arc<Mutex<StreamCounts>>);

#[derive(Default)]
struct StreamCounts {
    all: usize,
    by_holder: BTreeMap<Holder, usize>,
}

/// Takes a slot until it is dropped.
struct StreamSlot(StreamSlots, Holder);

impl StreamSlots {
    /// Takes a slot for a stream. Only a holder with few open streams may use the reserve above `SHARED_STREAMS_MAX`.
    fn take(&self, holder: Holder) -> Result<StreamSlot, InputError> {
        let mut counts = self.lock();
        let held = counts.by_holder.get(&holder).copied().unwrap_or_default();
        let streams_max = if held < RESERVED_STREAMS_MAX { STREAMS_MAX } else { SHARED_STREAMS_MAX };
        if counts.all >= streams_max {
            return Err(InputError::TooManyStreams { streams_max });
        }
        counts.all += 1;
        counts.by_holder.insert(holder, held + 1);
        Ok(StreamSlot(self.clone(), holder))
    }

    fn lock(&self) -> MutexGuard<'_, StreamCounts> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        let Self(slots, holder) = &*self;
        let mut taken = slots.lock();
        taken.all -= 1;
        let held = taken.by_holder.remove(holder).unwrap_or(0);
        if held > 1 {
            taken.by_holder.insert(*holder, held - 1);
        }
    }
}

/// Counts a stream until it is dropped.
struct GaugeGuard(Gauge);

impl GaugeGuard {
    fn new(open: &Gauge) -> Self {
        open.increment(1);
        Self(open.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

impl StreamRegistry {
    pub(crate) fn new() -> Self {
        let open = OPEN.as_gauge(&[]);
        open.set(0);
        Self { slots: StreamSlots::default(), stopping: watch::Sender::new(false), open }
    }

    /// Ends all streams, also later ones.
    pub(crate) fn end(&self) {
        self.stopping.send_replace(true);
    }
}

impl Context {
    /// Registers a streaming response, which holds one of the node's stream slots until it is dropped.
    ///
    /// # Errors
    /// [`InputError::TooManyStreams`].
    pub(crate) fn open_stream(&self, head: &RequestHead<'_>) -> Result<OpenStream, InputError> {
        let streams = &self.streams;
        let is_long_poll = head.path.starts_with("/cluster/v1/endpoints");
        let slot = streams.slots.take(Holder { token: head.token(), is_long_poll })?;
        let counted = GaugeGuard::new(&streams.open);
        let view = self.parts.cluster.view();
        let policy = view.state().auth.policy();
        Ok(OpenStream {
            cluster: self.parts.cluster.clone(),
            health: Arc::clone(&self.parts.health),
            stopping: streams.stopping.subscribe(),
            heartbeat_after: self.parts.heartbeat_after,
            author: head.author(None),
            operation: Operation::Read,
            scoped_policy_at_start: policy.has_scoped_role(&head.caller()).then(|| Box::new(policy.clone())),
            _counted: counted,
            _slot: slot,
        })
    }
}

impl OpenStream {
    pub(crate) fn cluster(&self) -> &ClusterHandle {
        &self.cluster
    }

    pub(crate) fn next_heartbeat(&self) -> Instant {
        Instant::now() + self.heartbeat_after
    }

    /// A stream that shows only requests, which more callers may read.
    pub(crate) fn of_requests(self) -> Self {
        Self { operation: Operation::ReadRequests, ..self }
    }

    /// Checks that a stream without an end may begin.
    ///
    /// # Errors
    /// [`InputError::Draining`], [`InputError::NotAcknowledged`] and [`InputError::Denied`].
    pub(crate) fn may_begin(&self) -> Result<(), InputError> {
        self.may_continue(&self.cluster.view()).map_err(refusal)
    }

    /// Checks that a stream without an end may continue. A node that is drained or partitioned ends its streams:
    /// clients would take its heartbeats as a sign that nothing happens.
    ///
    /// # Errors
    /// [`StreamError::Draining`], [`StreamError::NotAcknowledged`] and [`StreamError::Denied`].
    pub(crate) fn may_continue(&self, view: &View) -> Result<(), StreamError> {
        self.may_continue_stale(view)?;
        if self.cluster.is_acknowledged() { Ok(()) } else { Err(StreamError::NotAcknowledged) }
    }

    /// As [`Self::may_begin`], for a stream that shows how old its data are.
    ///
    /// # Errors
    /// [`InputError::Draining`] and [`InputError::Denied`].
    pub(crate) fn may_begin_stale(&self) -> Result<(), InputError> {
        self.may_continue_stale(&self.cluster.view()).map_err(refusal)
    }

    /// As [`Self::may_continue`], for a stream that shows how old its data are. So it may continue while the
    /// node is partitioned.
    ///
    /// # Errors
    /// [`StreamError::Draining`] and [`StreamError::Denied`].
    pub(crate) fn may_continue_stale(&self, view: &View) -> Result<(), StreamError> {
        // A scoped role counts only while the policy is the same as at the start of the stream.
        let accepts_scoped = self.scoped_policy_at_start.as_deref() == Some(view.state().auth.policy());
        permission::may_continue(view.state(), &self.author, self.operation, accepts_scoped)?;
        let record = view.state().nodes.get(&self.cluster.node_id());
        let is_over = *self.stopping.borrow()
            || self.health.draining()
            || record.is_some_and(|record| record.draining || record.leaving);
        if is_over { Err(StreamError::Draining) } else { Ok(()) }
    }

    /// Checks that a response with an end may continue, and that its reader may still do `operation`.
    /// Draining does not stop it.
    ///
    /// # Errors
    /// [`StreamError::Draining`] and [`StreamError::Denied`].
    pub(crate) fn recheck_role_and_shutdown(&self, operation: Operation) -> Result<(), StreamError> {
        let accepts_scoped = self.scoped_policy_at_start.is_some();
        permission::may_continue(self.cluster.view().state(), &self.author, operation, accepts_scoped)?;
        if *self.stopping.borrow() { Err(StreamError::Draining) } else { Ok(()) }
    }

    /// Returns when the node ends its streams. [`Self::may_continue`] notices a drained node.
    pub(crate) async fn ended(&mut self) {
        // An error means that the node has dropped the sender, and stops too.
        let _ = self.stopping.wait_for(|stopping| *stopping).await;
    }
}

/// Converts the reason why a stream would end at once into the error that refuses to open it.
fn refusal(broken: StreamError) -> InputError {
    match broken {
        StreamError::NotAcknowledged => InputError::NotAcknowledged,
        StreamError::Denied(denied) => denied.into(),
        _ => InputError::Draining,
    }
}

/// An empty line, which clients skip.
pub(crate) const HEARTBEAT: Bytes = Bytes::from_static(b"\n");

/// The time between two checks for new lines.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_caller_takes_the_places_of_the_others() {
        let slots = StreamSlots::default();
        let fill = |token: u8, is_long_poll| {
            let holder = Holder { token: Some(TokenId([token; 8])), is_long_poll };
            std::iter::from_fn(|| slots.take(holder).ok()).collect::<Vec<_>>()
        };
        let greedy = fill(0, true);
        assert_eq!(greedy.len(), SHARED_STREAMS_MAX);
        let others: Vec<_> = (0..32).map(|token| fill(token, false)).collect();
        assert!(others.iter().all(|held| held.len() == RESERVED_STREAMS_MAX));
        assert!(fill(99, false).is_empty(), "the node is full");
        drop((greedy, others));
        let taken = slots.lock();
        assert_eq!((taken.all, taken.by_holder.len()), (0, 0));
    }
}
