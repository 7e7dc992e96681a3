//! Tries and workspaces that outlive the incarnation of their host (`docs/design/adr/0051-steps-survive.md`).
//!
//! When a host with a guardian service ends, they are *detached*: they stay as they are, with their locks. The next
//! incarnation *adopts* them if it has the same guardian, because that one starts no try twice. Otherwise the
//! leader lets them *expire*, once the guardian must have killed them. The log orders both.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_types::words;
use serde::{Deserialize, Serialize};

use super::{
    hosts::{Host, HostOf},
    ownership,
};
use crate::{
    cluster::nodes::NodeRecord,
    ids::{GuardianId, Incarnation, NodeId, RequestId},
    machine::{event::Event, state::State, versions},
    requests::{
        build::chain::JobPlace, event::WorkflowEvent, request::LiveRequest, run::draft::RequestDraft,
        spec::Wait,
    },
    time::Timestamp,
};

/// The grace period of a workspace, and of a step that is not idempotent. Apply reads it, so it never changes.
pub const GRACE_DEFAULT: Duration = Duration::from_secs(60);
/// The longest `grace`. No command shortens the wait for a dead machine.
pub const GRACE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The record of a node's guardian service, the process supervisor that outlives restarts of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeGuardian {
    pub id: GuardianId,
    /// The last incarnation that has reported it. Only its work can be adopted.
    pub served: Incarnation,
    /// Whether the newest incarnation leaves its steps to the next one when it shuts down.
    pub restarts: bool,
}

/// Whether an incarnation has to report its guardian.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Adoption {
    /// Only if that is a service. There is nothing to adopt.
    Optional,
    /// It gets no job until then.
    Required,
    Done,
}

/// A command about work that outlives an incarnation. Repeats change nothing. New variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptionCommand {
    /// An incarnation reports its guardian; `None` if that ends with it.
    Adopt { incarnation: Incarnation, guardian: Option<GuardianId> },
    /// An incarnation is about to shut down, and the next one follows at once.
    Restart { incarnation: Incarnation },
    /// Proposed by the leader.
    Expire(DetachedWork),
}

/// The work of an ended incarnation whose grace period is at most this long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DetachedWork {
    pub host: Incarnation,
    pub grace: Duration,
}

impl NodeRecord {
    pub fn awaits_adoption(&self) -> bool {
        self.guardian.is_some_and(|guardian| guardian.served != self.incarnation)
    }

    /// Returns its job slots, or zero until the adoption, because the adopted tries may fill them.
    pub fn usable_slots(&self) -> u32 {
        if self.awaits_adoption() { 0 } else { self.slots }
    }
}

impl LiveRequest {
    /// Returns how long the try of a job may keep running after its host has ended, or has lost its lease. It is zero
    /// unless the guardian of the host keeps steps alive. For an idempotent step it is zero by default.
    pub fn grace(&self, job: JobPlace) -> Duration {
        let survives = self.host(job).is_some_and(|host| host.survives);
        let mut step = if survives { self.step(job) } else { None };
        mutant!("idempotent-ignores-grace", step.take_if(|step| step.idempotent));
        let Some(step) = step else { return Duration::ZERO };
        let default = if step.idempotent { Duration::ZERO } else { GRACE_DEFAULT };
        step.grace.as_deref().map_or(default, Wait::duration)
    }
}

impl State {
    /// Returns whether an incarnation must report its guardian, may do so, or has done so. Returns `None` if the
    /// cluster accepts no such report from it.
    pub fn adoption(&self, me: Incarnation) -> Option<Adoption> {
        let record = self.record(me.node).filter(|record| record.incarnation == me && !record.lost)?;
        match record.guardian {
            Some(_) if record.awaits_adoption() => Some(Adoption::Required),
            Some(_) => Some(Adoption::Done),
            // The cluster takes no first report from a leaving node. After a recovery, its guardian may have forgotten
            // tries whose ends this cluster lacks.
            None if record.leaving => None,
            None => self.allows_on(me.node, versions::V5).then_some(Adoption::Optional),
        }
    }

    /// Whether a host restarts or has ended, and the next incarnation may adopt its work.
    pub(crate) fn awaits_successor(&self, host: Incarnation) -> bool {
        let Some(record) = self.record(host.node) else { return false };
        let Some(guardian) = record.guardian.filter(|guardian| guardian.served == host) else { return false };
        let is_replaced = record.incarnation != host;
        let may_return = if record.leaving { guardian.restarts } else { record.lost };
        is_replaced || may_return
    }

    /// The work that expires unless it is adopted.
    pub fn detached(&self) -> BTreeSet<DetachedWork> {
        let indexes = &self.requests.indexes;
        let try_hosts = indexes.placed.keys().map(|(host, ..)| *host);
        let workspace_hosts = indexes.workspaces.iter().map(|(host, _)| *host);
        let hosts = try_hosts.chain(workspace_hosts);
        let ended_hosts: BTreeSet<_> = hosts.filter(|host| !ownership::is_current(self, *host)).collect();
        let detached_work_of =
            |host| self.detached_graces(host).into_values().map(move |grace| DetachedWork { host, grace });
        ended_hosts.into_iter().flat_map(detached_work_of).collect()
    }

    /// Why a job waits for the return of its machine; `None` if it does not.
    pub fn why_detached(&self, live: &LiveRequest, job: JobPlace) -> Option<String> {
        let host = live.host(job).filter(|host| host.survives)?.incarnation;
        if ownership::is_current(self, host) && !self.awaits_successor(host) {
            return None;
        }
        let name = self.name(host.node);
        if !live.job_at(job).phase.runs() {
            return Some(format!("{name} has the workspace, and is restarting or unreachable"));
        }
        let grace = live.grace(job);
        if grace.is_zero() {
            return None;
        }
        let grace = words::duration(grace);
        Some(format!(
            "{name} is restarting or unreachable, and may still run the step for its grace of {grace}"
        ))
    }

    /// Whether a host has a workspace that a step may still use. A request names a lost workspace until it ends, which
    /// may take days if it awaits an approval. Before version 7, such a workspace counts too.
    pub(crate) fn keeps_workspaces(&self, host: Incarnation) -> bool {
        if ownership::is_current(self, host) || !self.allows(versions::V7) {
            return self.workspaces_of(host).next().is_some();
        }
        self.surviving_workspaces(host).next().is_some()
    }

    /// The requests whose workspaces outlive a host, until they are adopted or expire.
    fn surviving_workspaces(&self, host: Incarnation) -> impl Iterator<Item = RequestId> {
        self.workspaces_of(host).filter(|request| {
            let row = self.requests.get(request).and_then(|live| live.hosts.get(&HostOf::Workspace));
            row.is_some_and(|row| row.survives)
        })
    }

    /// The tries and workspaces of an ended host, with their grace periods. A workspace outlasts its tries.
    fn detached_graces(&self, host: Incarnation) -> BTreeMap<(RequestId, HostOf), Duration> {
        let workspaces = self.surviving_workspaces(host);
        let mut graces: BTreeMap<_, _> =
            workspaces.map(|id| ((id, HostOf::Workspace), GRACE_DEFAULT)).collect();

        for running in self.placed_under(host) {
            let grace = running.live.grace(running.place);
            if let Some(workspace) = running.live.shared_host(running.place)
                && let Some(longest) = graces.get_mut(&workspace)
            {
                *longest = grace.max(*longest);
            }
            graces.insert((running.id.request, HostOf::Job(running.place)), grace);
        }
        graces
    }
}

pub(crate) fn handle(state: &State, at: Timestamp, command: AdoptionCommand) -> Vec<Event> {
    match command {
        AdoptionCommand::Adopt { incarnation, guardian } => adopt(state, at, incarnation, guardian),
        AdoptionCommand::Restart { incarnation } => {
            let record = state
                .record(incarnation.node)
                .filter(|record| record.incarnation == incarnation && !record.leaving);
            match record.and_then(|record| record.guardian) {
                Some(guardian) if !guardian.restarts => {
                    let new_value = Some(NodeGuardian { restarts: true, ..guardian });
                    vec![Event::GuardianChanged { node: incarnation.node, new_value }]
                }
                _ => vec![],
            }
        }
        AdoptionCommand::Expire(detached) => expire(state, at, detached),
    }
}

/// Records the guardian of an incarnation, and gives it the detached work if the guardian is the same as before.
/// Another guardian has killed everything that the earlier one left, so those tries are lost at once.
fn adopt(state: &State, at: Timestamp, incarnation: Incarnation, guardian: Option<GuardianId>) -> Vec<Event> {
    if matches!(state.adoption(incarnation), None | Some(Adoption::Done)) {
        return vec![];
    }

    let mut draft = RequestDraft::new(state, at);
    let node = incarnation.node;
    let previous = state.record(node).and_then(|record| record.guardian);
    if let Some(previous) = previous {
        let mut is_same_guardian = guardian == Some(previous.id);
        mutant!("any-guardian-adopts", is_same_guardian = guardian.is_some());
        for (request, of) in state.detached_graces(previous.served).into_keys() {
            sometimes!("a workspace is adopted", is_same_guardian && of == HostOf::Workspace);
            sometimes!("detached work is lost with its guardian", !is_same_guardian);
            let is_missed =
                mutant!("idle-workspace-not-adopted") && state.placed_under(previous.served).next().is_none();
            let successor = if is_same_guardian && !is_missed { Some(incarnation) } else { None };
            draft.reattach((request, of), successor);
        }
    }

    let restarts = previous.is_some_and(|previous| previous.restarts);
    let new_value = guardian.map(|id| NodeGuardian { id, served: incarnation, restarts });
    let changed = (new_value != previous).then_some(Event::GuardianChanged { node, new_value });
    draft.into_events().into_iter().map(Event::Workflow).chain(changed).collect()
}

/// Ends the detached tries and workspaces of an ended host whose grace period is at most `grace`.
fn expire(state: &State, at: Timestamp, DetachedWork { host, mut grace }: DetachedWork) -> Vec<Event> {
    mutant!("shortest-grace-expires-all", grace = Duration::MAX);
    if ownership::is_current(state, host) {
        return vec![];
    }
    let mut draft = RequestDraft::new(state, at);
    for (part, part_grace) in state.detached_graces(host) {
        if part_grace <= grace {
            sometimes!("detached work expires");
            let no_successor = None;
            draft.reattach(part, no_successor);
        }
    }
    draft.evict_placed_jobs(host.node);
    draft.into_events().into_iter().map(Event::Workflow).collect()
}

/// Returns the events that follow an adoption on `node`: they end the work that was not adopted, and start the jobs
/// that have waited.
pub(crate) fn follow(state: &State, at: Timestamp, node: NodeId) -> Vec<Event> {
    let mut draft = RequestDraft::new(state, at);
    draft.evict_placed_jobs(node);
    if let Some(record) = state.record(node) {
        let takes_unplaced_job = false;
        draft.hand_out_slots(record.incarnation, takes_unplaced_job);
    }
    draft.into_events().into_iter().map(Event::Workflow).collect()
}

impl RequestDraft<'_> {
    /// Moves detached work to `successor`, the next incarnation of its host, under the same epoch. If there is no
    /// successor, marks the work as not surviving, so that [`Self::evict_placed_jobs`] ends it.
    fn reattach(&mut self, (request, of): (RequestId, HostOf), successor: Option<Incarnation>) {
        let host = self.request(request).hosts.get(&of).map(|host| match successor {
            Some(incarnation) => Host { incarnation, ..*host },
            None => Host { survives: false, ..*host },
        });
        self.record(WorkflowEvent::HostChanged { request, of, host });
    }
}
