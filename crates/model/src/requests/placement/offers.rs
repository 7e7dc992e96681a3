//! Offers: placed tries that start only after their host's acceptance is committed.
//!
//! A missed heartbeat does not tell whether a machine has started a try, so a lost try cannot run again. But apply
//! refuses the acceptance of an offer that it has withdrawn. So an open offer has not run, and can move at any time
//! (`docs/design/adr/0046-hosts-accept-tries.md`).

use serde::{Deserialize, Serialize};

use super::{
    hosts::{Binding, Host},
    ownership,
};
use crate::{
    ids::{Incarnation, NodeId, RequestId},
    machine::{rejection::Rejection, reply::CommandOutput, state::State, versions},
    requests::{
        build::chain::JobPlace,
        command::{TryEnd, TryId, TryReport},
        event::WorkflowEvent,
        request::LiveRequest,
        run::{
            draft::{EndOfTry, RequestDraft},
            handle::{self, RequestDecision},
            retry::Cause,
        },
        steps::FrameShape,
    },
    time::Timestamp,
};

/// Whether a host has accepted the try that was placed on it. That of a shared part is open until its host accepts one
/// of its tries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Offer {
    Open,
    Accepted,
}

impl Host {
    pub fn has_open_offer(&self) -> bool {
        self.offer == Some(Offer::Open)
    }
}

impl LiveRequest {
    /// Whether the host of a job has yet to accept its try.
    pub fn is_offered(&self, job: JobPlace) -> bool {
        self.host(job).is_some_and(|host| host.has_open_offer())
    }
}

/// Lets a host start a try. A repeat succeeds for as long as the try runs.
pub(crate) fn accept_try(state: &State, at: Timestamp, id: &TryId) -> RequestDecision {
    let (live, job) = handle::find_try(state, id)?;
    if !live.job_at(job).phase.runs() {
        return Err(Rejection::TryOver { job: id.job, try_no: id.try_no });
    }
    let mut draft = RequestDraft::new(state, at);
    draft.accept(id.request, job);
    Ok((CommandOutput::Done, draft.into_events()))
}

impl RequestDraft<'_> {
    /// Returns the offer with which a try begins; `None` if its host may start without accepting it. A host that has
    /// proposed this command was alive a moment ago, so it needs an offer only for `finally`. That saves a commit for
    /// each further step of a sequence.
    pub(super) fn new_offer(&self, request: RequestId, host: Incarnation) -> Option<Offer> {
        let knows_offers = self.machines.allows(versions::V5)
            && self.machines.workers.get(host.node).is_none_or(|worker| worker.newest >= versions::V5);
        let is_finally = || self.live.enclosing_shapes(request).any(|shape| *shape == FrameShape::Finally);
        let is_proposer = self.proposer == Some(host);
        let needs_offer = knows_offers && (!is_proposer || is_finally());
        needs_offer.then_some(Offer::Open)
    }

    /// Decides whether the host of a job has to accept its next try before starting it, which makes the try an offer.
    /// An offer that is still open stays as it is.
    pub(crate) fn decide_offer(&mut self, request: RequestId, job: JobPlace) {
        if let Some(host) = self.request(request).host(job).filter(|host| !host.has_open_offer()) {
            self.assign(
                request,
                job,
                Some(Host { offer: self.new_offer(request, host.incarnation), ..host }),
            );
        }
    }

    /// Counts all offers to a node as accepted.
    pub(crate) fn accept_all(&mut self, node: NodeId) {
        for (_, request, job) in self.live.placed_on(node).collect::<Vec<_>>() {
            self.accept(request, self.place_of(request, job));
        }
    }

    fn accept(&mut self, request: RequestId, job: JobPlace) {
        let Some(host) = self.request(request).host(job).filter(Host::has_open_offer) else { return };
        let accepted = Some(Host { offer: Some(Offer::Accepted), ..host });
        self.close_shared_offer(request, job, accepted);
        self.assign(request, job, accepted);
    }

    /// Takes back the open offers to an ended or unavailable incarnation of a node, and ends their tries as stopped,
    /// so that the jobs can move. Returns the affected requests.
    pub(super) fn withdraw_offers(&mut self, node: NodeId) -> Vec<RequestId> {
        mutant!("offer-not-withdrawn", return Vec::new());
        let mut changed = Vec::new();
        for (host, request, job) in self.live.placed_on(node).collect::<Vec<_>>() {
            let job = self.place_of(request, job);
            let is_usable = ownership::is_current(self.machines, host) && self.machines.takes_parts(node);
            if is_usable || !self.request(request).is_offered(job) {
                continue;
            }

            self.close_shared_offer(request, job, None);
            if matches!(self.binding(request, job), Binding::To(bound) if bound.incarnation == host) {
                continue; // Its part is already bound to this host, which has its files, so the offer cannot move.
            }

            sometimes!("an open offer moves");
            let error = format!("{} became unavailable before it started the job", self.machines.name(node));
            let report = TryReport::without_output(TryEnd::Stopped, error.into(), self.at, self.at);
            let (_, offered_job) = self.job(request, job);
            let try_no = offered_job.try_no;
            self.end_try(request, job, try_no, EndOfTry { report, cause: Cause::Drained });
            changed.push(request);
        }
        changed
    }

    /// Sets the shared host of a job's part to `host`, if the job's offer covers the whole part. That is the case if
    /// the job and the part have equal hosts, including the offer.
    fn close_shared_offer(&mut self, request: RequestId, job: JobPlace, host: Option<Host>) {
        let live = self.request(request);
        let Some((holder, of)) = live.shared_host(job) else { return };
        let covers_part = self.shared_host(request, job) == live.host(job);
        if covers_part {
            self.record(WorkflowEvent::HostChanged { request: holder, of, host });
        }
    }
}
