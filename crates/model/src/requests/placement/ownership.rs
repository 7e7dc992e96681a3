//! Chooses the node that runs a request, and gives the request to another node when necessary.

use std::{sync::Arc, time::Duration};

use super::hosts::HostOf;
use crate::{
    cluster::nodes::NodeRecord,
    ids::{Incarnation, NodeId, RequestId},
    machine::{state::State, versions},
    requests::{
        LiveRequests,
        build::chain::JobPlace,
        command::{TryEnd, TryReport},
        event::WorkflowEvent,
        job::{JobPhase, is_child, takes_slot},
        request::{LiveRequest, RequestState},
        run::{
            draft::{EndOfTry, RequestDraft},
            retry::Cause,
        },
        steps::{CONTAINER, Workspace},
    },
    time::Timestamp,
};

/// The most requests that one command takes over.
pub const TAKEN_OVER_MAX: usize = 256;

/// Whether an incarnation is its node's newest and not lost, so that it can still own requests and host parts.
pub(crate) fn is_current(machines: &State, owner: Incarnation) -> bool {
    machines.record(owner.node).is_some_and(|record| record.incarnation == owner && !record.lost)
}

/// Whether an owner may start jobs: it is current, and not about to hand over its requests.
pub(crate) fn may_start(machines: &State, owner: Incarnation) -> bool {
    mutant!("drained-node-starts", return is_current(machines, owner));
    is_current(machines, owner) && machines.record(owner.node).is_some_and(NodeRecord::is_available)
}

/// Whether an owner is drained and keeps running. It lets work end that cannot move.
pub(crate) fn is_draining_but_up(machines: &State, owner: Incarnation) -> bool {
    is_current(machines, owner)
        && machines.record(owner.node).is_some_and(|record| record.draining && !record.leaving)
}

/// Whether an owner or a host may start the jobs of a request. A drain waits for the workspaces on its node.
pub(crate) fn may_run(machines: &State, live: &LiveRequest, owner: Incarnation) -> bool {
    may_start(machines, owner)
        || (is_draining_but_up(machines, owner) && has_workspace_on(machines, live, owner.node))
}

/// Whether the workspace of a request is on this node. Before version 5, any workspace counts: also one that is
/// elsewhere, or has no host yet.
fn has_workspace_on(machines: &State, live: &LiveRequest, node: NodeId) -> bool {
    mutant!("drain-waits-for-any-workspace", return live.workspace_holder().is_some());
    let Some(holder) = live.workspace_holder() else { return false };
    let host = machines.requests.get(&holder).and_then(|holder| holder.hosts.get(&HostOf::Workspace));
    host.is_some_and(|host| host.incarnation.node == node) || !machines.allows(versions::V5)
}

impl LiveRequest {
    /// Whether its steps share a directory.
    pub fn has_workspace(&self) -> bool {
        self.policy.frame.as_ref().is_some_and(|frame| frame.workspace != Workspace::None)
    }
}

/// The free slots of an incarnation; zero if it may not start jobs.
pub(crate) fn free_slots(machines: &State, live: &LiveRequests, owner: Incarnation) -> u32 {
    if may_start(machines, owner) { slots_left(machines, live, owner) } else { 0 }
}

/// The slots of an incarnation that no try takes.
pub(crate) fn slots_left(machines: &State, live: &LiveRequests, owner: Incarnation) -> u32 {
    let mut slots = machines.record(owner.node).map_or(0, NodeRecord::usable_slots);
    mutant!("slots-off-by-one", slots += 1);
    slots.saturating_sub(live.slots_taken(owner))
}

/// Chooses the owner of a request among the live servers that offer the job types which its owner has to run. Prefers
/// reachable servers, then unimpaired ones, then the most free slots, the fewest requests, and the lowest id.
fn choose(machines: &State, live: &LiveRequests, request: &LiveRequest) -> Option<Incarnation> {
    let avoids_unreachable = machines.allows(versions::V4);
    capable_owners(machines, request.owner_types())
        .min_by_key(|record| {
            let incarnation = record.incarnation;
            let is_unreachable = avoids_unreachable && machines.is_unreachable(incarnation.node);
            let most_slots_first = u32::MAX - free_slots(machines, live, incarnation);
            (
                is_unreachable,
                record.is_impaired,
                most_slots_first,
                live.owned_count(incarnation),
                incarnation.node,
            )
        })
        .map(|record| record.incarnation)
}

/// The live nodes that could run jobs of these types.
fn capable_owners<'a>(
    machines: &'a State,
    job_types: &'a [Arc<str>],
) -> impl Iterator<Item = &'a NodeRecord> {
    let needs_slots = job_types.iter().any(|kind| takes_slot(kind));
    let can_run = move |record: &&NodeRecord| {
        let has_needed_slots = record.slots > 0 || !needs_slots;
        has_needed_slots && job_types.iter().all(|kind| offers(record, kind))
    };
    machines.nodes.values().map(|record| &**record).filter(|record| record.is_available()).filter(can_run)
}

pub(crate) fn offers(record: &NodeRecord, job_type: &str) -> bool {
    mutant!("job-on-node-without-images", return record.offers(job_type) || job_type == CONTAINER);
    record.offers(job_type)
}

/// Whether some node could run a request that has no owner.
fn can_run(machines: &State, job_types: &[Arc<str>]) -> bool {
    mutant!("suspended-forgotten", return false);
    capable_owners(machines, job_types).next().is_some()
}

/// Whether none of a request's jobs runs on its owner.
fn is_idle(live: &LiveRequest) -> bool {
    mutant!("handed-over-while-running", return true);
    live.tally().running_on_owner() == 0
}

impl LiveRequests {
    /// The requests that need another owner: those of ended incarnations, those of drained owners if none of
    /// their jobs runs, and those without an owner that some node can run.
    pub fn to_take_over<'a>(&'a self, machines: &'a State) -> impl Iterator<Item = RequestId> + 'a {
        let requests_leaving_node = move |record: &'a Arc<NodeRecord>| {
            let incarnation = record.incarnation;
            let of_ended_incarnations = self.owned_by_earlier(incarnation);
            let must_move = move |live: &&LiveRequest| {
                record.lost || (!may_run(machines, live, incarnation) && is_idle(live))
            };
            // A node that can get work keeps its requests, and need not be searched.
            let search_limit = if record.is_available() { 0 } else { usize::MAX };
            of_ended_incarnations.chain(self.owned_by(incarnation).filter(must_move).take(search_limit))
        };
        let unowned = self.indexes.unowned_with(|job_types| can_run(machines, job_types));
        machines.nodes.values().flat_map(requests_leaving_node).map(LiveRequest::id).chain(unowned)
    }

    /// The requests of an incarnation that would wait if its node were drained, because no other node can run
    /// them.
    pub fn bound_to<'a>(
        &'a self,
        machines: &'a State,
        owner: Incarnation,
    ) -> impl Iterator<Item = &'a LiveRequest> {
        let is_bound = move |live: &&LiveRequest| {
            capable_owners(machines, live.owner_types()).all(|record| record.incarnation == owner)
        };
        self.owned_by(owner).filter(is_bound)
    }

    /// Returns the suspended requests that have waited longer than `wait_max` for a new owner. If `wait_max` is
    /// `None`, they may wait for ever. Leaves out those for which no command can do more.
    pub fn overdue(&self, wait_max: Option<Duration>, now: Timestamp) -> impl Iterator<Item = RequestId> {
        let suspended = self.in_state(RequestState::Suspended);
        let overdue = move |max| suspended.filter(move |live| live.progress.is_overdue(max, now));
        let all = wait_max.map(overdue).into_iter().flatten();
        all.filter(|live| !self.awaits_stopped_work(live)).map(LiveRequest::id)
    }

    /// Whether a request and all its descendants are stopped, and it waits for a try or a child to end.
    pub fn awaits_stopped_work(&self, live: &LiveRequest) -> bool {
        let has_work = live.tally().running > 0 || self.children(live.id()).next().is_some();
        has_work && self.is_stopped_with_descendants(live)
    }

    fn is_stopped_with_descendants(&self, live: &LiveRequest) -> bool {
        live.progress.stopped_at.is_some()
            && self.children(live.id()).all(|child| self.is_stopped_with_descendants(child))
    }
}

impl RequestDraft<'_> {
    /// Gives a new request its first owner, unless it waits for its start time or for a concurrency limit. A child
    /// that shares its parent's workspace gets the parent's owner if possible. Even a drained owner may run it,
    /// provided that it has the workspace.
    pub(crate) fn begin(&mut self, request: RequestId) {
        let live = self.request(request);
        if !live.may_begin() {
            return;
        }
        let shares_workspace = live
            .policy
            .frame
            .as_ref()
            .is_some_and(|frame| matches!(frame.workspace, Workspace::Of(_) | Workspace::IfAlive(_)));
        let parent_owner = match live.policy.parent {
            Some(parent) if shares_workspace => self.request(parent.request).progress.owner,
            _ => None,
        };
        let inherited = parent_owner.filter(|owner| may_run(self.machines, live, *owner));
        let owner = inherited.or_else(|| choose(self.machines, &self.live, live));
        sometimes!("no node can run a request", owner.is_none());
        if let Some(owner) = owner {
            self.own(request, owner);
        }
    }

    /// Finds an owner for a request that has none, if a node can run it.
    pub(super) fn find_owner(&mut self, request: RequestId) {
        let chosen = choose(self.machines, &self.live, self.request(request));
        if let Some(owner) = chosen {
            self.own(request, owner);
        } else {
            sometimes!("no node can take over a request");
        }
    }

    /// Finds new owners for up to [`TAKEN_OVER_MAX`] requests whose owner is missing, drained or has ended.
    pub(crate) fn take_over_some(&mut self) {
        let requests: Vec<RequestId> = self.live.to_take_over(self.machines).take(TAKEN_OVER_MAX).collect();
        for request in requests {
            // The end of a child may have ended its parent, or moved it.
            let Some(live) = self.live.get(&request) else { continue };
            match live.progress.owner {
                None => self.find_owner(request),
                Some(owner) if may_run(self.machines, live, owner) => {}
                Some(owner) if is_current(self.machines, owner) => {
                    sometimes!("a living node hands a request over");
                    self.hand_over(request);
                }
                Some(owner) => self.take_over(request, owner.node),
            }
        }
    }

    /// Starts the jobs of a node's requests that could not start while it was drained.
    pub(crate) fn continue_after_drain(&mut self, node: NodeId) {
        mutant!("undrain-resumes-nothing", return);
        let Some(owner) = self.machines.nodes.get(&node).map(|record| record.incarnation) else { return };
        let owned: Vec<RequestId> = self.live.owned_by(owner).map(LiveRequest::id).collect();
        for request in owned {
            let frontier: Vec<JobPlace> =
                self.live.get(&request).into_iter().flat_map(LiveRequest::frontier).collect();
            sometimes!("an undrained node starts the jobs that waited", !frontier.is_empty());
            for job in frontier {
                self.make_runnable(request, job);
            }
            self.advance_request(request);
        }
    }

    /// Ends the tries that ran on a lost node, and gives the request to another.
    fn take_over(&mut self, request: RequestId, lost: NodeId) {
        let lost_tries = tries_on_owner(self.request(request));
        sometimes!("a takeover ends tries that ran", !lost_tries.is_empty());
        sometimes!("a takeover finds no try that ran", lost_tries.is_empty());
        for job in lost_tries {
            self.lose_try(request, job, lost);
        }
        self.hand_over(request);
    }

    /// Ends a try that ran on a lost node as failed. Since version 5, a try that had yet to start its child request
    /// has run nothing, and counts as stopped.
    pub(super) fn lose_try(&mut self, request: RequestId, job: JobPlace, lost: NodeId) {
        let current = self.request(request).job_at(job);
        let Some((since, cause)) = lost_try(current.phase) else { return };
        let try_no = current.try_no;
        let (spec, _) = self.job(request, job);

        let has_run_nothing = cause == Cause::Lost && is_child(&spec.job_type);
        let (end, cause, when) = if has_run_nothing && self.machines.allows(versions::V5) {
            (TryEnd::Stopped, Cause::Drained, "before it started the job")
        } else {
            (TryEnd::Failed, cause, "while the job ran")
        };

        let node_name = self.machines.names_for_stored_messages().node(lost);
        let report = TryReport::without_output(
            end,
            format!("node {node_name} was lost {when}").into(),
            since,
            self.at,
        );
        self.end_try(request, job, try_no, EndOfTry { report, cause });
    }

    /// Takes a request from its owner, and gives it to another node, or leaves it suspended until one can run it.
    /// Call this only when no job of the request runs on the owner.
    pub(crate) fn hand_over(&mut self, request: RequestId) {
        self.record(WorkflowEvent::RequestSuspended { request, at: self.at });
        let live = self.request(request);
        sometimes!("a paused request changes its owner", live.control.paused.is_some());
        sometimes!("an approval waits while its request changes its owner", live.awaiting().next().is_some());
        sometimes!("placed tries continue while their request changes its owner", live.tally().placed > 0);
        if live.is_over() {
            // No job is left to run, so the request needs no other owner.
            self.end(request);
        } else {
            self.find_owner(request);
        }
    }
}

/// The jobs whose tries are lost with the owner of their request.
fn tries_on_owner(live: &LiveRequest) -> Vec<JobPlace> {
    mutant!("lost-tries-not-ended", return vec![]);
    let running = live.chain().places().filter(|job| lost_try(live.job_at(*job).phase).is_some());
    mutant!("take-over-ends-placed-tries", return running.collect());
    running.filter(|job| !live.is_placed(*job)).collect()
}

/// For a job whose node is lost, returns when its running try began, and the cause with which that try ends. Returns
/// `None` if no try is running.
fn lost_try(phase: JobPhase) -> Option<(Timestamp, Cause)> {
    if mutant!("approval-lost-with-owner")
        && let JobPhase::Awaiting { since } = phase
    {
        return Some((since, Cause::Lost));
    }
    match phase {
        JobPhase::Running { since } => Some((since, Cause::Lost)),
        JobPhase::Overdue { since } => Some((since, Cause::Overdue)),
        _ => None,
    }
}
