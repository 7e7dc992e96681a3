//! The effect of messages that have arrived.

use bytes::Bytes;
use capstan_client::INDEX_HEADER;
use capstan_model::{ids::NodeId, machine::versions};
use capstan_raft_store::peer::{Channel, PeerError, PeerReply, PeerRequest, SnapshotStep};
use http::Request;
use tokio::sync::mpsc;

use super::{
    Arrived, CLIENTS, HTTP_BYTES, Job, Net, NoResponse, Parcel, Services, Waiting, decode, encode,
    hello::Refusal,
    is_repeatable,
    old_readers::{self, READABLE},
    post::NOTICED_WITHIN,
    rules::{Leg, Place, Way},
};
use crate::disk::flipped;

impl Net {
    /// Acts on a parcel that has arrived: hands a call to its receiver, or a response or an error to the waiting
    /// caller.
    pub(super) fn deliver(&self, parcel: Parcel) {
        match parcel {
            Parcel::Call(arrived) => {
                if self.lock().is_stuck(&arrived) {
                    return;
                }
                let Arrived { call, from, to, channel, .. } = arrived;
                self.trace.event(to, "call", &[from, call, channel as u64], &arrived.bytes);
                self.deliver_call(arrived);
            }
            Parcel::Reply { call, from, to, bytes } => {
                {
                    let inner = &mut *self.lock();
                    if inner.post.rules.is_cut(from, to) {
                        return inner.post.send_late(NOTICED_WITHIN, Parcel::Lost { call });
                    }
                }
                self.trace.event(to, "reply", &[from, call], &bytes);
                if let Some(Waiting::Peer(waiting)) = self.take_waiting(call) {
                    // The caller may have stopped waiting.
                    let _ = waiting.answer.send(Ok(decode(&bytes)));
                }
            }
            Parcel::ClientCall { call, to, to_incarnation, request } => {
                self.deliver_client_call(call, to, to_incarnation, request);
            }
            Parcel::ClientReply { call, from, response } => {
                self.trace.event(
                    from,
                    "response",
                    &[call, u64::from(response.status().as_u16())],
                    response.body(),
                );
                if let Some(Waiting::Client(waiting)) = self.take_waiting(call) {
                    let _ = waiting.send(Ok(response));
                }
            }
            Parcel::Refused { call, by } => match self.take_waiting(call) {
                Some(Waiting::Peer(waiting)) => {
                    let refused =
                        PeerError::Unreachable { node: NodeId(by), reason: "connection refused".into() };
                    let _ = waiting.answer.send(Err(refused));
                }
                Some(Waiting::Client(waiting)) => {
                    let _ = waiting.send(Err(NoResponse::Refused));
                }
                None => {}
            },
            Parcel::Lost { call } => {
                if let Some(Waiting::Peer(waiting)) = self.take_waiting(call) {
                    let node = NodeId(waiting.to);
                    let reason = "the connection was given up".into();
                    let _ = waiting.answer.send(Err(PeerError::NoAnswer { node, reason }));
                }
            }
            Parcel::Break { link, number } => {
                capstan_model::sometimes!("a connection breaks while calls wait for answers");
                self.lock().break_connection(link, Some(number));
            }
            Parcel::ClientBreak { call } => {
                if let Some(Waiting::Client(waiting)) = self.take_waiting(call) {
                    let _ = waiting.send(Err(NoResponse::Silence));
                }
            }
            Parcel::Streamed { call, part } => self.deliver_part(call, part),
            Parcel::Again { call, part } => self.lock().send_part(call, part),
            Parcel::Segment(segment) => self.deliver_segment(segment),
            Parcel::SegmentAgain(segment) => self.lock().send_segment(segment),
        }
    }

    /// Delivers a call between nodes: exchanges the hello, checks that the receiver can read the request, lets faults
    /// damage it, and queues a job on the receiver that handles it and sends the reply.
    fn deliver_call(&self, arrived: Arrived) {
        let Arrived { call, from, to, channel, from_incarnation, to_incarnation: incarnation_no, .. } =
            arrived;
        let Some((services, jobs)) = self.addressee(from, to, incarnation_no) else {
            return self.lock().post.lose(&Parcel::Call(arrived));
        };
        self.lock().heard.insert(from, self.trace.started_at().elapsed());

        if let Err(refusal) = self.introduce(&arrived) {
            let inner = &mut *self.lock();
            match refusal {
                Refusal::Wrong(reason)
                    if !inner.distrusted.contains(&from) && !inner.distrusted.contains(&to) =>
                {
                    self.oracle.violated("peers of one cluster admit each other", reason);
                }
                Refusal::Wrong(_) | Refusal::Right => inner.refuse(from, to, call),
            }
            return;
        }
        if channel == Channel::Snapshot {
            self.oracle.snapshot_step(to);
        }

        let mut request: PeerRequest = decode(&arrived.bytes);
        let receiver_version = self.known_version(to);
        {
            let inner = &mut *self.lock();
            if let Err(found) = old_readers::check_request(&request, &arrived.bytes, receiver_version) {
                // Messages may have been queued before the hello showed that the node went back to its old
                // program, which then closes the connection.
                let pair = (from_incarnation, incarnation_no);
                let last_queued = *inner.got_unreadable.entry(pair).or_insert(inner.next_call);
                if call > last_queued {
                    self.oracle.violated(
                        READABLE,
                        format!("node {from} sent {request:?} to node {to} again: {found}"),
                    );
                }
                return inner.refuse(from, to, call);
            }
            if inner.post.rules.truncates(&mut inner.post.rng) {
                cut_short(&mut request);
            }
            if let PeerRequest::Snapshot(SnapshotStep::Chunk { bytes, .. }) = &mut request
                && inner.post.rules.damages(&mut inner.post.rng)
            {
                *bytes = flipped(bytes, &mut inner.post.rng);
            }
        }

        let net = self.arc();
        let job: Job = Box::new(move || {
            let handled = services.peers.handle(NodeId(from), request);
            Box::pin(async move {
                let reply = handled.await;
                let bytes = encode(&reply);
                if let Err(found) =
                    old_readers::check_reply(&arrived.bytes, &reply, &bytes, net.known_version(from))
                {
                    net.oracle
                        .violated(READABLE, format!("node {to} replied {reply:?} to node {from}: {found}"));
                }
                net.answer(to, incarnation_no, |inner| {
                    // A sender repeats only calls that were not refused.
                    if matches!(reply, PeerReply::Forwarded(Ok(_)) | PeerReply::Heartbeat(_)) {
                        inner.maybe_replay(Parcel::Call(arrived));
                    }
                    let way = Way {
                        from: to,
                        to: from,
                        leg: Leg::Answer,
                        channel: Some(channel),
                        bytes: bytes.len(),
                        copies_max: u32::MAX,
                    };
                    inner.send_for_call(call, way, Parcel::Reply { call, from: to, to: from, bytes });
                });
            })
        });
        // A node that is stopping takes no more work.
        let _ = jobs.send(job);
    }

    /// The newest version whose messages a server may get. Once the cluster has a later one, its old binary is about to stop.
    fn known_version(&self, node: Place) -> u32 {
        let newest = self.lock().endpoint(node).map_or(versions::NEWEST, |endpoint| endpoint.newest);
        if newest < versions::NEWEST { newest.max(self.oracle.committed_state().version()) } else { newest }
    }

    /// Queues a job on node `to` that serves the HTTP request of a client and sends the response. The job tells the
    /// oracle of an acknowledged write, and a fault may replay such a write.
    fn deliver_client_call(&self, call: u64, to: Place, incarnation_no: u64, request: Request<Bytes>) {
        let Some((services, jobs)) = self.addressee(CLIENTS, to, incarnation_no) else {
            return self.lock().refuse_if_starting(to, incarnation_no, call);
        };
        if self.is_opened(call) {
            // A node that is stopping takes no more work.
            let _ = jobs.send(self.stream_job(call, (to, incarnation_no), services.api, request));
            return;
        }

        let net = self.arc();
        let is_write = is_write(&request);
        let job: Job = Box::new(move || {
            Box::pin(async move {
                let copy_for_replay = is_repeatable(&request).then(|| request.clone());
                let response = services.api.call(request).await;
                let is_acknowledged = is_write && response.status().is_success();
                let index =
                    response.headers().get(INDEX_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());

                net.answer(to, incarnation_no, |inner| {
                    if is_acknowledged && let Some(request) = copy_for_replay {
                        inner.maybe_replay(Parcel::ClientCall {
                            call,
                            to,
                            to_incarnation: incarnation_no,
                            request,
                        });
                    }
                    let way = Way {
                        from: to,
                        to: CLIENTS,
                        leg: Leg::Answer,
                        channel: None,
                        bytes: HTTP_BYTES + response.body().len(),
                        copies_max: u32::MAX,
                    };
                    inner.post.send(way, Parcel::ClientReply { call, from: to, response });
                });
                if is_acknowledged {
                    net.oracle.write_acknowledged(index);
                }
            })
        });
        let _ = jobs.send(job);
    }

    /// The services of the receiver, if that incarnation still runs and can be reached.
    fn addressee(
        &self,
        from: Place,
        to: Place,
        incarnation_no: u64,
    ) -> Option<(Services, mpsc::UnboundedSender<Job>)> {
        let inner = self.lock();
        if inner.post.rules.is_cut(from, to) {
            return None;
        }
        let station = inner.stations.get(&to).filter(|station| station.incarnation_no == incarnation_no)?;
        Some((station.services.clone()?, station.jobs.clone()))
    }
}

/// Cuts short the part of a message that belongs to openraft.
fn cut_short(request: &mut PeerRequest) {
    match request {
        PeerRequest::Append(bytes)
        | PeerRequest::Vote(bytes)
        | PeerRequest::PreVote(bytes)
        | PeerRequest::TransferLeader(bytes)
        | PeerRequest::Snapshot(
            SnapshotStep::Begin { manifest: bytes, .. } | SnapshotStep::End { vote_and_meta: bytes, .. },
        ) => bytes.truncate(bytes.len() / 2),
        _ => {}
    }
}

/// Whether a successful call changes something. Dry runs and previews do not.
fn is_write(request: &Request<Bytes>) -> bool {
    let has = |words: &[u8]| request.body().windows(words.len()).any(|part| part == words);
    let is_dry_run = request.uri().query() == Some("dry_run") || has(b"\"preview\":true");
    request.method() != http::Method::GET && !is_dry_run
}
