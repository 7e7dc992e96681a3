//! The connections of workers: streams of bytes in both directions, as TCP has them.
//!
//! The rules decide on each segment. A lost one is sent again, and one that overtakes others waits for them. A
//! writer blocks while the reader has not taken a window of bytes. What was written before a close or a kill may
//! arrive long after it. After a power loss, or across a cut, the other end learns nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::{Buf, Bytes};
use capstan_model::{cluster::members::KeyHash, machine::schema::Root, sometimes};
use capstan_node::net::{gateway::Stream, worker::connection::Dialer};
use capstan_raft_store::{peer::Channel, ports::Clock};
use futures::future::{BoxFuture, FutureExt};
use rand::RngExt;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, sleep},
};

use super::{
    Inner, Job, Net, Parcel,
    old_readers::{READABLE, Tap},
    post::NOTICED_WITHIN,
    rules::{Leg, Place, Way},
};
use crate::{disk::Loss, oracle::Observation, world::MachineClock};

const SEGMENT_BYTES_MAX: usize = 1_400;
/// The kernel gives up a connection whose segment has not arrived for this long.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(20);
/// The two ends of a pipe.
const WORKER: usize = 0;
const SERVER: usize = 1;

#[derive(Default)]
pub(super) struct Pipes {
    /// Those with an open end.
    open: BTreeMap<u64, [End; 2]>,
    /// The number of pipes so far.
    count: u64,
    /// For each worker: its monotonic clock when it wrote the newest segment that has reached a server.
    heard: BTreeMap<Place, Duration>,
}

#[derive(Default)]
struct End {
    place: Place,
    state: EndState,
    /// The number of segments that it has sent.
    sent: u64,
    /// The bytes that it may write before the other end reads some.
    room: usize,
    /// The number of the next segment that it expects.
    next: u64,
    /// Later segments that have already arrived.
    early: BTreeMap<u64, Bytes>,
    /// An empty one ends the stream.
    unread: VecDeque<Bytes>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// Checks what it writes, if the other end has an old binary.
    tap: Option<Tap>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum EndState {
    #[default]
    Open,
    /// It only reads.
    Shut,
    /// Its process gets errors.
    Broken,
    /// Its process has closed it, or has ended. Its kernel resets the connection when bytes arrive.
    Closed,
    /// Its machine has lost its power, and does not respond until it runs again.
    Powerless,
}

#[derive(Debug, Clone)]
pub(super) struct Segment {
    pipe: u64,
    /// The end that has sent it.
    from: usize,
    number: u64,
    /// `None` resets the connection.
    bytes: Option<Bytes>,
    sent_at: Instant,
    /// The same moment on the monotonic clock of a worker.
    worker_clock: Duration,
}

/// Opens the connections of one worker.
#[derive(Clone)]
pub(crate) struct SimDialer {
    pub(crate) net: Arc<Net>,
    pub(crate) worker: Place,
    pub(crate) key: KeyHash,
    /// The newest cluster version that its binary knows.
    pub(crate) newest: u32,
    pub(crate) clock: Arc<MachineClock>,
}

/// One end of a pipe, as its process has it.
struct PipeEnd {
    dialer: SimDialer,
    pipe: u64,
    side: usize,
}

impl Dialer for SimDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<(Box<dyn Stream>, KeyHash)>> {
        let dialer = self.clone();
        let server = self.net.lock().listener(address);
        async move {
            let Self { net, worker, .. } = &dialer;
            let handshake = server.and_then(|server| {
                let outbound = net.transit_time(*worker, server, Leg::Call)?;
                Some((server, outbound + net.transit_time(server, *worker, Leg::Answer)?))
            });
            let Some((server, round_trip)) = handshake else {
                sleep(NOTICED_WITHIN).await;
                return Err(io::Error::other("the connection has timed out"));
            };
            sleep(round_trip).await;
            dialer.connect(server).ok_or_else(|| io::Error::other("connection refused"))
        }
        .boxed()
    }
}

impl SimDialer {
    /// Opens a pipe, and gives its other end to the gateway of a server. Returns the worker's end and the server's
    /// key, or `None` if the server does not serve.
    fn connect(&self, server: Place) -> Option<(Box<dyn Stream>, KeyHash)> {
        let (pipe, gateway, jobs, key) = {
            let inner = &mut *self.net.lock();
            let station = inner.stations.get(&server)?;
            let gateway = station.services.as_ref()?.gateway.clone();
            let window_bytes = 1 << inner.post.rng.random_range(8..17);
            inner.pipes.count += 1;
            let mut ends =
                [self.worker, server].map(|place| End { place, room: window_bytes, ..End::default() });
            ends[WORKER].tap = Tap::new(Root::FromWorker, station.endpoint.newest);
            ends[SERVER].tap = Tap::new(Root::ToWorker, self.newest);
            inner.pipes.open.insert(inner.pipes.count, ends);
            (inner.pipes.count, gateway, station.jobs.clone(), station.endpoint.key)
        };
        self.net.trace.event(self.worker, "connected", &[server, pipe], &[]);
        self.net.oracle.observe(&Observation::WorkerDialled { worker: self.worker });

        let [worker_end, server_end] =
            [WORKER, SERVER].map(|side| Box::new(PipeEnd { dialer: self.clone(), pipe, side }));
        let peer = self.key;
        let job: Job = Box::new(move || Box::pin(async move { gateway.serve(server_end, peer).await }));
        // A node that is stopping takes no more work.
        drop(jobs.send(job));
        Some((worker_end, key))
    }
}

impl Net {
    /// The server to which a worker is connected; `None` unless it has exactly one working connection.
    pub fn gateway_of(&self, worker: Place) -> Option<Place> {
        let inner = self.lock();
        let works = |ends: &&[End; 2]| ends.iter().all(|end| end.state == EndState::Open);
        let mut connections =
            inner.pipes.open.values().filter(|ends| ends[WORKER].place == worker).filter(works);
        let first = connections.next()?;
        if connections.next().is_some() {
            return None;
        }
        Some(first[SERVER].place)
    }

    /// The monotonic clock of a worker when it wrote the newest bytes that have reached a server.
    pub(crate) fn last_heard(&self, worker: Place) -> Duration {
        self.lock().pipes.heard.get(&worker).copied().unwrap_or_default()
    }

    /// Breaks the connections of a worker. Both ends get an error, and the bytes on their way are lost.
    pub(crate) fn break_pipes(&self, worker: Place) {
        let inner = &mut *self.lock();
        let pipes = inner.pipes.open.values_mut().filter(|ends| ends[WORKER].place == worker);
        pipes.flatten().for_each(End::reset);
    }

    /// Hands a segment to the other end of its pipe. The segment is lost if that machine is off or the link is cut.
    pub(super) fn deliver_segment(&self, segment: Segment) {
        let inner = &mut *self.lock();
        let Some(ends) = inner.pipes.open.get_mut(&segment.pipe) else { return };
        let from = ends[segment.from].place;
        let receiver = &mut ends[1 - segment.from];
        let is_off = receiver.state == EndState::Powerless && !inner.stations.contains_key(&receiver.place);
        if is_off || inner.post.rules.is_cut(from, receiver.place) {
            return inner.post.lose(&Parcel::Segment(segment));
        }

        match (receiver.state, segment.bytes.clone()) {
            (EndState::Open | EndState::Shut, Some(bytes)) => {
                self.trace.event(receiver.place, "bytes", &[from, segment.pipe, segment.number], &bytes);
                receiver.receive(segment.number, bytes);
                if segment.from == WORKER {
                    inner.heard.insert(from, self.trace.started_at().elapsed());
                    let heard = inner.pipes.heard.entry(from).or_default();
                    *heard = segment.worker_clock.max(*heard);
                }
            }
            // An end that cannot read responds with a reset, which is a segment without bytes.
            (_, Some(_)) => inner.send_segment(Segment { from: 1 - segment.from, bytes: None, ..segment }),
            (_, None) => receiver.reset(),
        }
    }
}

impl Inner {
    /// Sends a segment, for the first time or again.
    pub(super) fn send_segment(&mut self, segment: Segment) {
        let Some(ends) = self.pipes.open.get_mut(&segment.pipe) else { return };
        let from = ends[segment.from].place;
        let to = ends[1 - segment.from].place;
        // A machine without power resends no data. It sends only resets, once it runs again.
        if ends[segment.from].state == EndState::Powerless && segment.bytes.is_some() {
            return;
        }
        if segment.sent_at.elapsed() > GIVEN_UP_AFTER {
            return ends[segment.from].reset();
        }

        let leg = if segment.from == WORKER { Leg::Call } else { Leg::Answer };
        let bytes = segment.bytes.as_ref().map_or(0, Bytes::len);
        // Use the heartbeat channel, because on it segments may overtake each other.
        let way = Way { from, to, leg, channel: Some(Channel::Heartbeat), bytes, copies_max: u32::MAX };
        self.post.send(way, Parcel::Segment(segment));
    }

    /// Closes the ends of a process that has ended.
    pub(super) fn close_pipes_of(&mut self, node: Place, loss: Loss) {
        let mut ends_of_node = Vec::new();
        for (pipe, ends) in &self.pipes.open {
            for side in [WORKER, SERVER] {
                if ends[side].place == node {
                    ends_of_node.push((*pipe, side));
                }
            }
        }
        for (pipe, side) in ends_of_node {
            let state = if loss == Loss::Power { EndState::Powerless } else { EndState::Closed };
            self.close_end(pipe, side, state);
        }
    }

    /// Moves one end to `state`, and ends its stream after the bytes that it has written. Removes the pipe once both
    /// ends are gone.
    fn close_end(&mut self, pipe: u64, side: usize, state: EndState) {
        let Some(ends) = self.pipes.open.get_mut(&pipe) else { return };
        let before = ends[side].state;
        let is_needless_shutdown = state == EndState::Shut && before != EndState::Open;
        if before.is_gone() || is_needless_shutdown {
            return;
        }
        ends[side].state = state;
        if ends.iter().all(|end| end.state.is_gone()) {
            self.pipes.open.remove(&pipe);
        } else if before == EndState::Open {
            // An empty segment ends the stream.
            self.write_segment(pipe, side, Bytes::new(), Duration::ZERO);
        }
    }

    /// Sends `bytes` as the next segment of the end `from`, and subtracts them from its window.
    fn write_segment(&mut self, pipe: u64, from: usize, bytes: Bytes, worker_clock: Duration) {
        let Some(ends) = self.pipes.open.get_mut(&pipe) else { return };
        let end = &mut ends[from];
        let number = end.sent;
        end.sent = number + 1;
        end.room -= bytes.len();
        self.send_segment(Segment {
            pipe,
            from,
            number,
            bytes: Some(bytes),
            sent_at: Instant::now(),
            worker_clock,
        });
    }
}

impl EndState {
    /// Whether no process has the end.
    fn is_gone(self) -> bool {
        matches!(self, Self::Closed | Self::Powerless)
    }
}

impl End {
    /// Stores a segment unless it is a duplicate, and passes all segments that are now in order to the reader.
    fn receive(&mut self, number: u64, bytes: Bytes) {
        if number >= self.next {
            self.early.insert(number, bytes);
        }
        while let Some(bytes) = self.early.remove(&self.next) {
            self.next += 1;
            self.unread.push_back(bytes);
            wake(&mut self.reader);
        }
    }

    fn reset(&mut self) {
        if !self.state.is_gone() {
            self.state = EndState::Broken;
            wake(&mut self.reader);
            wake(&mut self.writer);
        }
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

fn broken<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
}

impl PipeEnd {
    fn close(&self, state: EndState) {
        self.dialer.net.lock().close_end(self.pipe, self.side, state);
        self.dialer.net.posted.notify_one();
    }
}

impl AsyncRead for PipeEnd {
    /// Reads from the oldest unread segment, and gives the other end as much room to write.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let inner = &mut *self.dialer.net.lock();
        let Some(ends) = inner.pipes.open.get_mut(&self.pipe) else { return broken() };
        let end = &mut ends[self.side];
        if !matches!(end.state, EndState::Open | EndState::Shut) {
            return broken();
        }
        let Some(bytes) = end.unread.front_mut() else {
            end.reader = Some(context.waker().clone());
            return Poll::Pending;
        };

        let count = bytes.len().min(buffer.remaining());
        buffer.put_slice(&bytes[..count]);
        bytes.advance(count);
        // The empty segment that ends the stream stays, so that every later read sees the end too.
        if count > 0 && bytes.is_empty() {
            end.unread.pop_front();
        }

        let other = &mut ends[1 - self.side];
        other.room += count;
        wake(&mut other.writer);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PipeEnd {
    /// Sends at most one segment, or waits while the window is full. A fault may break the connection first.
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let SimDialer { net, worker, clock, .. } = &self.dialer;
        let (count, readability) = {
            let inner = &mut *net.lock();
            let ends = inner.pipes.open.get_mut(&self.pipe);
            let Some(ends) = ends.filter(|ends| ends[self.side].state == EndState::Open) else {
                return broken();
            };
            if inner.post.rules.breaks(&mut inner.post.rng) {
                ends.iter_mut().for_each(End::reset);
                return broken();
            }
            let end = &mut ends[self.side];
            if end.room == 0 {
                sometimes!("the window of a worker's connection is full");
                end.writer = Some(context.waker().clone());
                return Poll::Pending;
            }

            let count = bytes.len().min(end.room).min(SEGMENT_BYTES_MAX);
            let readability = end.tap.as_mut().map_or(Ok(()), |tap| tap.check(&bytes[..count]));
            if count > 0 {
                inner.write_segment(
                    self.pipe,
                    self.side,
                    Bytes::copy_from_slice(&bytes[..count]),
                    clock.monotonic(),
                );
            }
            (count, readability)
        };

        if let Err(found) = readability {
            net.oracle.violated(READABLE, format!("on the connection of worker {worker}, {found}"));
        }
        net.posted.notify_one();
        if self.side == SERVER {
            // Report the whole buffer, and not only this segment, so that a search finds what spans two segments.
            net.oracle.observe(&Observation::SentToWorker { worker: *worker, bytes });
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close(EndState::Shut);
        Poll::Ready(Ok(()))
    }
}

impl Drop for PipeEnd {
    fn drop(&mut self) {
        self.close(EndState::Closed);
    }
}

impl Segment {
    /// Whether its sender repeats it after a loss.
    pub(super) fn is_repeated(&self) -> bool {
        self.bytes.is_some()
    }
}
