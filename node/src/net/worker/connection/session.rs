//! One connection of a worker to a gateway.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use capstan_model::{machine::log_time, mutant, placement::assignment::Assignment};
use capstan_raft_store::peer::{Opaque, PeerReply};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until, timeout};

use super::{CallHandler, Connection, Responder};
use crate::net::gateway::{
    protocol::{
        Acknowledgement, CALLS_MAX, Closure, FROM_WORKER_BYTES_MAX, FromWorker, Heartbeat, Hello,
        NumberedPayload, RELEASE, REQUESTS_MAX, ToWorker,
    },
    wire::Wire,
};

/// The largest reply to a call. The rest of its message is small.
const REPLY_BYTES_MAX: usize = FROM_WORKER_BYTES_MAX - 1024;

/// The state of one open connection from a worker to a server's gateway.
pub(super) struct Session<'a> {
    connection: &'a mut Connection,
    wire: Wire,
    handler: &'a CallHandler,
    /// The time of the last heartbeat.
    sent: Instant,
    /// Since then the worker has waited for an acknowledgement, or for its first assignment.
    waits_since: Option<Instant>,
    is_assigned: bool,
    /// The requests that await their responses, by id.
    requests: BTreeMap<u64, Responder>,
    last_request: u64,
    calls: FuturesUnordered<BoxFuture<'static, FromWorker>>,
}

fn retry(reason: impl ToString) -> Closure {
    Closure::Retry(reason.to_string())
}

impl<'a> Session<'a> {
    pub(super) fn new(connection: &'a mut Connection, wire: Wire, handler: &'a CallHandler) -> Self {
        let (requests, last_request, calls) = Default::default();
        let sent = Instant::now();
        Self {
            connection,
            wire,
            handler,
            sent,
            waits_since: None,
            is_assigned: false,
            requests,
            last_request,
            calls,
        }
    }

    /// Returns why the connection has ended.
    pub(super) async fn run(mut self) -> Closure {
        let Err(closure) = self.serve().await;
        closure
    }

    /// Sends the hello, and then heartbeats, requests and replies, and handles the messages of the gateway. Returns why
    /// the connection has ended.
    async fn serve(&mut self) -> Result<Infallible, Closure> {
        let hello = FromWorker::Hello(self.hello(), self.heartbeat());
        self.wire.send(&hello);
        let mut timer = pin!(sleep_until(self.sent));
        loop {
            let timing = self.connection.timing;
            let next_heartbeat = self.sent + timing.heartbeat;
            let response_deadline = self.waits_since.map(|at| at + timing.response_max());
            let due = response_deadline.map_or(next_heartbeat, |deadline| deadline.min(next_heartbeat));
            let is_heartbeat_first = due == next_heartbeat;
            if timer.deadline() != due {
                timer.as_mut().reset(due);
            }

            let may_request = self.is_assigned && self.requests.len() < REQUESTS_MAX;
            tokio::select! {
                biased;
                // A gateway that sends without a pause must not delay heartbeats.
                () = &mut timer, if is_heartbeat_first => {
                    let heartbeat = FromWorker::Heartbeat(self.heartbeat());
                    self.wire.send_urgent(&heartbeat);
                }
                Some(reply) = self.calls.next() => self.wire.send(&reply),
                Some((request, responder)) = self.connection.requests.recv(), if may_request => {
                    // Skip a request whose caller has given up.
                    if !responder.is_closed() {
                        self.last_request += 1;
                        self.requests.insert(self.last_request, responder);
                        self.wire.send(&FromWorker::Request(self.last_request, request));
                    }
                }
                received = self.wire.advance() => match received.map_err(retry)? {
                    Some((message, _)) => self.receive(message)?,
                    None if self.wire.is_within_message() => self.note_partial_message(),
                    None if self.wire.is_busy() => self.note_progress(),
                    None => {}
                },
                () = sleep_until(due), if !is_heartbeat_first => return Err(retry("the server does not respond")),
            }
        }
    }

    fn hello(&self) -> Box<Hello> {
        let parts = &self.connection.parts;
        Box::new(Hello {
            incarnation: parts.incarnation,
            disk: parts.disk,
            facts: parts.facts.clone(),
            newest: parts.newest,
            release: RELEASE.into(),
            index: self.index_min(),
            hash: self.assignment().hash(),
        })
    }

    fn heartbeat(&mut self) -> Heartbeat {
        self.sent = Instant::now();
        self.waits_since.get_or_insert(self.sent);
        let Connection { shared, parts, has_skew, .. } = &*self.connection;
        Heartbeat {
            sent: parts.clock.monotonic(),
            has_alarm: *has_skew || shared.has_alarm.load(Ordering::Relaxed),
        }
    }

    fn assignment(&self) -> Arc<Assignment> {
        Arc::clone(&self.connection.shared.assignment.borrow())
    }

    /// The lowest log index of an assignment that the worker accepts. An older assignment could have work that has
    /// ended, and the worker would start it again.
    fn index_min(&self) -> u64 {
        mutant!("older-assignment-accepted", return 0);
        self.assignment().index
    }

    fn note_progress(&self) {
        self.connection.shared.last_piece.send_replace(Some(Instant::now()));
    }

    /// Counts a piece of a large message as a sign of life. On a slow link, acknowledgements wait behind the bytes in
    /// the network, and reconnecting would not help.
    fn note_partial_message(&mut self) {
        if self.waits_since.is_some() {
            self.waits_since = Some(Instant::now());
        }
        self.note_progress();
        if mutant!("half-assignment-used") {
            let half = Assignment { instances: Default::default(), ..Assignment::clone(&self.assignment()) };
            self.publish(half);
        }
    }

    /// Handles a message of the gateway. The error ends the connection.
    fn receive(&mut self, message: ToWorker) -> Result<(), Closure> {
        match message {
            ToWorker::Acknowledged(acknowledgement) => self.renew_lease(acknowledgement),
            ToWorker::Closed(closure) => return Err(closure),
            ToWorker::Servers(servers) if servers.is_empty() => return Err(retry("it lists no server")),
            ToWorker::Servers(servers) => {
                let known = &self.connection.shared.servers;
                if *known.borrow() != servers {
                    known.send_replace(servers);
                }
            }
            ToWorker::Assignment(assignment) => self.accept_assignment(*assignment)?,
            ToWorker::Difference(difference) => {
                let mut assignment = Assignment::clone(&self.assignment());
                assignment.apply(*difference);
                self.accept_assignment(assignment)?;
            }
            ToWorker::Response(id, response) => {
                let responder =
                    self.requests.remove(&id).ok_or_else(|| retry("a response without a request"))?;
                // The caller may have given up.
                _ = responder.send(response);
            }
            ToWorker::Call(..) if self.calls.len() >= CALLS_MAX => {
                return Err(retry("too many calls at once"));
            }
            ToWorker::Call(id, request, time_max) => {
                let reply = serve_call(self.handler, request, time_max);
                self.calls.push(reply.map(move |reply| FromWorker::Reply(id, reply)).boxed());
            }
        }
        Ok(())
    }

    /// Handles the acknowledgement of a heartbeat: adopts the cluster's timing, extends the lease, and checks the wall
    /// clock against that of the server.
    fn renew_lease(&mut self, Acknowledgement { sent, timing, wall, workers }: Acknowledgement) {
        let connection = &mut *self.connection;
        connection.timing = timing.bounded();
        connection.workers = workers;

        let now = connection.parts.clock.monotonic();
        // The lease starts when the heartbeat was sent, not now. The leader's timeout starts when it arrived there, so
        // the lease ends before the leader can declare this worker lost.
        let mut lease_start = sent.min(now);
        mutant!("lease-from-answer", lease_start = now);
        connection.shared.lease.send_replace(Some(lease_start + connection.timing.lease));
        // Before the first assignment, the deadline for that keeps running.
        if self.is_assigned {
            self.waits_since = None;
        }

        // A late acknowledgement says little about the clocks.
        if now - lease_start < Duration::from_secs(1) {
            let skew_ms = log_time::clock_skew_ms(connection.parts.clock.wall(), wall);
            if !log_time::is_sane(skew_ms) && !connection.has_skew {
                tracing::warn!(skew_ms, "this worker's wall clock is far from that of its server");
            }
            connection.has_skew = !log_time::is_sane(skew_ms);
        }
    }

    /// Publishes an assignment, unless it is older than the present one. The first one marks the worker as connected.
    fn accept_assignment(&mut self, assignment: Assignment) -> Result<(), Closure> {
        if assignment.index < self.index_min() {
            return Err(retry("the server has sent an older assignment"));
        }
        self.publish(assignment);
        if !self.is_assigned {
            tracing::info!("connected to a server");
            self.is_assigned = true;
            self.waits_since = None;
            self.connection.shared.is_connected.send_replace(true);
        }
        Ok(())
    }

    fn publish(&self, assignment: Assignment) {
        let shared = &self.connection.shared;
        let index = assignment.index;
        shared.assignment.send_replace(Arc::new(assignment));
        shared.changes.send_replace(index);
    }
}

/// Runs the handler of an RPC. Every call gets a reply, because the gateway counts those that lack one.
fn serve_call(
    handler: &CallHandler,
    (number, content): NumberedPayload,
    time_max: Duration,
) -> impl Future<Output = Result<NumberedPayload, String>> + use<> {
    timeout(time_max, handler(Opaque { number, content })).map(|reply| match reply {
        Ok(PeerReply::Application(Opaque { number, content })) if content.len() <= REPLY_BYTES_MAX => {
            Ok((number, content))
        }
        Ok(PeerReply::Failed(reason)) => Err(reason),
        Ok(_) => Err(format!("its reply is not one of up to {REPLY_BYTES_MAX} bytes")),
        Err(_) => Err("it has not served the call in time".to_owned()),
    })
}
