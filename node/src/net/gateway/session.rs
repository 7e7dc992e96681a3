//! Serves one connection of a worker, in one task.
//!
//! The session computes the next assignment only when the last one is on its way. So a slow worker gets one
//! merged difference, and costs no memory for a queue.

use std::{collections::BTreeMap, convert::Infallible, mem, pin::pin, sync::Arc};

use capstan_model::{cluster::new_cluster, ids::NodeId, placement::assignment::Assignment, sometimes};
use capstan_raft_store::peer::KnownPeer;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};

use super::{
    GatewayState,
    follow::FollowedState,
    protocol::{CALLS_MAX, Closure, FromWorker, Heartbeat, Hello, NumberedPayload, Response, ToWorker},
    requests::{Rate, Requests},
    sessions::{Call, Mail, Mailbox},
    wire::{Wire, WireError},
};

/// The largest hello. Its facts enter the log.
const HELLO_BYTES_MAX: usize = 16 * 1024;
/// The most characters of a worker's error that a caller or the log gets.
const REASON_CHARS_MAX: usize = 500;
/// The heartbeats that may arrive at once, after a delay in the network.
const HEARTBEAT_BURST: u32 = 100;

/// Why a session ends.
enum End {
    Closed(Closure),
    Wire(WireError),
    /// No heartbeat has arrived in time.
    Idle,
}

impl From<WireError> for End {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

fn invalid(reason: impl ToString) -> End {
    End::Wire(WireError::invalid(reason))
}

struct Session<'a> {
    shared: &'a Arc<GatewayState>,
    mailbox: &'a Arc<Mailbox>,
    wire: &'a mut Wire,
    hello: Arc<Hello>,
    last_heartbeat_at: Instant,
    heartbeat_rate: Rate,
    /// The time of the last acknowledgement. Before the first one, the worker gets nothing.
    acknowledged: Option<Instant>,
    /// What the worker has once it has read all messages.
    assignment: Option<Arc<Assignment>>,
    servers: Arc<[KnownPeer]>,
    is_stale: bool,
    requests: Requests,
    /// The calls that await their replies, by id.
    calls: BTreeMap<u64, oneshot::Sender<Result<NumberedPayload, String>>>,
    last_call: u64,
}

/// Removes a session from the gateway, also if its task is dropped.
struct Registration<'a>(&'a GatewayState, Arc<Mailbox>);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.sessions.end(&self.1);
        self.0.queue.remove(&self.1);
    }
}

/// Serves a worker until the connection ends. Returns what the worker should be told.
pub(super) async fn run(shared: &Arc<GatewayState>, node: NodeId, wire: &mut Wire) -> Option<Closure> {
    let registration = Registration(shared, shared.sessions.open(node));
    let mailbox = &registration.1;
    let greeted = timeout(shared.roster.timing().connection_idle_max(), receive_hello(mailbox, wire)).await;
    let (end, failed_incarnation) = match greeted.unwrap_or(Err(End::Idle)) {
        Ok((hello, heartbeat)) => {
            let mut session = Session::new(shared, mailbox, wire, hello);
            let Err(end) = session.serve(heartbeat).await;
            let failed_incarnation = session.is_gone(&end).then_some(session.hello.incarnation);
            (end, failed_incarnation)
        }
        Err(end) => (end, None),
    };

    // Unregister the session first. If one of its queued heartbeats reached the leader after the report below, the
    // worker would count as connected again.
    drop(registration);
    if let Some(incarnation) = failed_incarnation {
        shared.queue.report_gone(incarnation);
    }

    match end {
        End::Closed(closure) => {
            tracing::debug!(%node, %closure, "closing the connection of a worker");
            Some(closure)
        }
        End::Wire(error @ WireError::Invalid(_)) => {
            let reason = printable(&error.to_string());
            tracing::warn!(%node, reason, "closing the connection of a worker");
            Some(Closure::Retry(reason))
        }
        End::Wire(WireError::Disconnected(_)) | End::Idle => None,
    }
}

/// Waits for the worker's first message, and checks that it is a valid hello from the node that owns the key.
async fn receive_hello(mailbox: &Mailbox, wire: &mut Wire) -> Result<(Box<Hello>, Heartbeat), End> {
    let (hello, heartbeat) = loop {
        tokio::select! {
            biased;
            mail = mailbox.take() => mail.closure.map_or(Ok(()), |closure| Err(End::Closed(closure)))?,
            received = wire.advance() => match received? {
                Some((FromWorker::Hello(hello, heartbeat), bytes)) if bytes <= HELLO_BYTES_MAX => {
                    break (hello, heartbeat);
                }
                Some(_) => return Err(invalid(format!("expected a hello of up to {HELLO_BYTES_MAX} bytes"))),
                None => {}
            },
        }
    };

    if hello.incarnation.node != mailbox.node {
        return Err(invalid(format!("its key is not that of node {}", hello.incarnation.node)));
    }
    let facts = &hello.facts;
    let addresses = [&facts.peer_address, &facts.http_address];
    if facts.job_types.iter().chain(addresses).any(|string| string.contains(char::is_control)) {
        return Err(invalid("its job types or addresses have control characters"));
    }
    Ok((hello, heartbeat))
}

impl<'a> Session<'a> {
    fn new(
        shared: &'a Arc<GatewayState>,
        mailbox: &'a Arc<Mailbox>,
        wire: &'a mut Wire,
        hello: Box<Hello>,
    ) -> Self {
        Self {
            shared,
            mailbox,
            wire,
            hello: hello.into(),
            last_heartbeat_at: Instant::now(),
            heartbeat_rate: Rate::new(shared.roster.timing().heartbeat / 10, HEARTBEAT_BURST),
            acknowledged: None,
            assignment: None,
            servers: Arc::default(),
            is_stale: true,
            requests: Requests::default(),
            calls: BTreeMap::new(),
            last_call: 0,
        }
    }

    /// Runs the event loop of the session, and returns why it has ended. `first` is the heartbeat from the hello.
    async fn serve(&mut self, first: Heartbeat) -> Result<Infallible, End> {
        self.shared.queue.push(self.mailbox, &self.hello, first);
        let mut idle = pin!(sleep_until(self.idle_deadline()));
        loop {
            if self.acknowledged.is_some() && !self.wire.is_busy() {
                self.send_pending()?;
            }
            tokio::select! {
                biased;
                mail = self.mailbox.take() => self.handle_mail(mail)?,
                () = self.requests.finish_one() => {}
                received = self.wire.advance() => {
                    if let Some((message, bytes)) = received? {
                        self.receive(message, bytes)?;
                    }
                }
                () = &mut idle => {
                    // Heartbeats do not reset the timer, so the deadline may have moved since it was set.
                    if self.idle_deadline() <= Instant::now() {
                        return Err(End::Idle);
                    }
                    idle.as_mut().reset(self.idle_deadline());
                }
            }
        }
    }

    fn idle_deadline(&self) -> Instant {
        self.last_heartbeat_at + self.shared.roster.timing().connection_idle_max()
    }

    /// Whether the way in which the session ended shows that the worker has failed. The worker is not blamed if this
    /// gateway was slow or paused, because then all its workers need time to reconnect.
    fn is_gone(&self, end: &End) -> bool {
        let timing = self.shared.roster.timing();
        self.acknowledged.is_some_and(|acknowledged| match end {
            // Without a recent acknowledgement, the worker may have hung up on this gateway.
            End::Wire(_) => acknowledged.elapsed() < timing.response_max(),
            // If the deadline passed long ago, this gateway was paused.
            End::Idle => self.idle_deadline().elapsed() < timing.heartbeat,
            End::Closed(closure) => *closure == Closure::Lost,
        })
    }

    /// Handles what other tasks have posted: sends acknowledgements and calls to the worker, and notes a stale
    /// assignment. Fails if the mail closes the session.
    fn handle_mail(&mut self, mail: Mail) -> Result<(), End> {
        self.is_stale |= mail.is_stale;
        if let Some(acknowledgement) = mail.acknowledged {
            let is_first = self.acknowledged.is_none();
            self.acknowledged = Some(Instant::now());
            if is_first {
                self.shared.sessions.admit(self.mailbox);
            }
            self.wire.send_urgent(&ToWorker::Acknowledged(acknowledgement));
            // The first assignment has to wait while this server lags behind the worker's log index. No mail announces
            // that it has caught up, so each acknowledgement causes another attempt.
            self.is_stale |= self.assignment.is_none();
        }

        for Call { request, time_max, reply } in mail.calls {
            if self.calls.len() >= CALLS_MAX {
                _ = reply.send(Err(format!("it has not replied to {CALLS_MAX} earlier calls")));
                continue;
            }
            self.last_call += 1;
            self.calls.insert(self.last_call, reply);
            self.wire.send(&ToWorker::Call(self.last_call, request, time_max));
        }
        mail.closure.map_or(Ok(()), |closure| Err(End::Closed(closure)))
    }

    /// Handles a message of the worker, whose size is `bytes`. Fails if it breaks the protocol.
    fn receive(&mut self, message: FromWorker, bytes: usize) -> Result<(), End> {
        match message {
            FromWorker::Hello(..) => return Err(invalid("a second hello")),
            FromWorker::Heartbeat(heartbeat) => {
                let allowed_at = self.heartbeat_rate.take(bytes);
                if allowed_at > Instant::now() {
                    return Err(invalid("too many heartbeats"));
                }
                self.last_heartbeat_at = Instant::now();
                self.shared.queue.push(self.mailbox, &self.hello, heartbeat);
            }
            FromWorker::Request(id, request) => {
                let assignment =
                    self.assignment.clone().ok_or_else(|| invalid("a request came too early"))?;
                let weight = request.weight();
                let response = Arc::clone(self.shared).respond(self.hello.incarnation, assignment, request);
                self.requests.begin(id, bytes, weight, response)?;
            }
            FromWorker::Reply(id, reply) => {
                let caller = self.calls.remove(&id).ok_or_else(|| invalid("a reply without a call"))?;
                // The caller may have given up.
                _ = caller.send(reply.map_err(|reason| printable(&reason)));
            }
        }
        Ok(())
    }

    /// Sends the changes of the assignment, and then the responses that are ready.
    fn send_pending(&mut self) -> Result<(), End> {
        let responses = self.requests.take_finished();
        let report_indexes = responses.iter().filter_map(|(_, response)| match **response {
            Response::Reported(_, index) => Some(index),
            _ => None,
        });
        let newest_report_index = report_indexes.max().unwrap_or(0);
        let was_stale = mem::take(&mut self.is_stale);
        // The worker must see the effect of a report in its assignment before it gets the response.
        let is_behind_report = self.assignment.as_ref().is_some_and(|sent| sent.index < newest_report_index);
        if was_stale || is_behind_report {
            self.send_assignment(newest_report_index)?;
        }
        for (id, response) in responses {
            self.wire.send(&ToWorker::Response(id, response));
        }
        Ok(())
    }

    /// Sends the changes of the server list and of the assignment. If only the log index of the assignment has changed,
    /// the worker gets it only if its own is below `reported`, the index of its newest finished report.
    fn send_assignment(&mut self, reported: u64) -> Result<(), End> {
        let followed = self.shared.followed.borrow().clone();
        // A state that is older than the one the worker has seen would take its assignment back.
        let followed = followed.filter(|followed| followed.state.index() >= self.hello.index);
        let Some(FollowedState { state, servers, cells_changed_at }) = followed else {
            sometimes!("a gateway lacks the state that its worker has seen");
            return Ok(());
        };
        let worker = self.hello.incarnation;
        if state.is_gone(worker.node) || state.workers.get(worker.node).is_some_and(|row| row.is_revoked) {
            return Err(End::Closed(Closure::Revoked));
        }
        if new_cluster::is_stale_after_recovery(&state, worker, self.hello.index) {
            return Err(End::Closed(Closure::Lost));
        }

        if servers != self.servers {
            self.wire.send(&ToWorker::Servers(servers.to_vec()));
            self.servers = servers;
        }

        let (current, message) = match &self.assignment {
            Some(sent) => {
                let has_cell_changed = sent.index < cells_changed_at;
                let current = if has_cell_changed {
                    sent.refreshed(&state, worker)
                } else {
                    sent.refreshed_without_cell(&state, worker)
                };
                let difference = sent.difference(&current);
                if difference.is_empty() && sent.index >= reported {
                    return Ok(());
                }
                (current, ToWorker::Difference(difference.into()))
            }
            None => {
                let current = Assignment::of(&state, worker);
                let worker_has_it = current.hash() == self.hello.hash;
                sometimes!("a worker reconnects and keeps its assignment", worker_has_it);
                let message = match worker_has_it {
                    // An empty difference carries only the log index.
                    true => ToWorker::Difference(current.difference(&current).into()),
                    false => ToWorker::Assignment(current.clone().into()),
                };
                (current, message)
            }
        };
        self.wire.send(&message);

        let has_other_networks = self.mailbox.set_networks(current.networks.keys().cloned().collect());
        if has_other_networks {
            // The mailbox is told only about changes of its own networks, so it may have missed one of a new network.
            self.mailbox.mark_stale();
        }
        self.assignment = Some(Arc::new(current));
        Ok(())
    }
}

/// A string of a worker, fit for a log or a terminal.
fn printable(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
