//! A node that is drained, shuts down or is lost gets no request and no job. Only the steps of a workspace
//! continue on a drained node, because they cannot move.

use std::collections::BTreeMap;

use capstan_model::{
    ids::{Incarnation, NodeId, RequestId},
    machine::{event::Event, versions},
    requests::{event::WorkflowEvent, placement::hosts::HostOf, steps::Workspace},
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

#[derive(Default)]
pub(crate) struct UnavailableGetNothing {
    claims: Claims,
    nodes: BTreeMap<NodeId, Availability>,
    owners: BTreeMap<RequestId, Incarnation>,
    /// For each request in a workspace, the request that holds it.
    holders: BTreeMap<RequestId, RequestId>,
    workspaces: BTreeMap<RequestId, Option<NodeId>>,
    /// New children in the workspace of their parent, each with that parent.
    sharing: BTreeMap<RequestId, RequestId>,
}

/// The reasons why a node gets no work, if any.
#[derive(Debug, Clone, Copy)]
struct Availability {
    newest: Incarnation,
    is_drained: bool,
    /// It shuts down, or was lost.
    is_leaving: bool,
}

impl Invariant for UnavailableGetNothing {
    fn name(&self) -> &'static str {
        "a node that is drained, shuts down or is lost gets no work"
    }

    /// Tracks the availability of nodes, and the owners and workspaces of requests. Fails if an unavailable node gets a
    /// request, a job or a new workspace.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for event in &committed.events {
            if let Event::Workflow(event) = event {
                // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
                drop(self.claims.record(committed.index, event));
            }
            match event {
                Event::NodeJoined(joined) => {
                    let newest = joined.incarnation;
                    let fresh = Availability { newest, is_drained: false, is_leaving: false };
                    let known = self.nodes.entry(newest.node).or_insert(fresh);
                    known.newest = newest;
                    known.is_leaving = false;
                }
                Event::NodeLost { incarnation } | Event::NodeLeaving { incarnation } => {
                    self.change(incarnation.node, |known| known.is_leaving = true);
                }
                Event::NodeDrained { node, draining } => {
                    self.change(*node, |known| known.is_drained = *draining);
                }
                Event::Workflow(WorkflowEvent::RequestCreated { request, policy, .. }) => {
                    let workspace = policy.frame.as_ref().map_or(Workspace::None, |frame| frame.workspace);
                    let holder = match workspace {
                        Workspace::None => None,
                        Workspace::Own => Some(request.id),
                        Workspace::Of(holder) | Workspace::IfAlive(holder) => Some(holder),
                    };
                    if let Some(holder) = holder {
                        self.holders.insert(request.id, holder);
                    }
                    if let (Workspace::Of(_) | Workspace::IfAlive(_), Some(parent)) =
                        (workspace, policy.parent)
                    {
                        self.sharing.insert(request.id, parent.request);
                    }
                }
                Event::Workflow(WorkflowEvent::RequestOwned { request, owner, .. }) => {
                    let parent_owner =
                        self.sharing.remove(request).and_then(|parent| self.owners.get(&parent));
                    let is_inherited = parent_owner == Some(owner);
                    self.owners.insert(*request, *owner);
                    let is_bound_to_workspace =
                        is_inherited && self.is_owner_on_workspace_host(committed, *request);
                    self.check_available(committed.index, *request, Some(owner), is_bound_to_workspace)?;
                }
                Event::Workflow(
                    WorkflowEvent::TryStarted { request, job, .. } | WorkflowEvent::JobReady { request, job },
                ) => {
                    let is_bound_to_workspace = self.is_owner_on_workspace_host(committed, *request);
                    let runs_on_owner = self.claims.policy(*request).part(*job).is_none();
                    if runs_on_owner {
                        self.check_available(
                            committed.index,
                            *request,
                            self.owners.get(request),
                            is_bound_to_workspace,
                        )?;
                    } else if let Some(host) = self.claims.host(*request, *job) {
                        // A step may wait for the adoption of its workspace.
                        let is_queued = matches!(event, Event::Workflow(WorkflowEvent::JobReady { .. }));
                        let may_await_adoption = is_queued && host.survives && host.has_workspace;
                        if !may_await_adoption {
                            self.check_available(
                                committed.index,
                                *request,
                                Some(&host.incarnation),
                                host.has_workspace,
                            )?;
                        }
                    }
                }
                Event::Workflow(WorkflowEvent::HostChanged { request, of: HostOf::Workspace, host }) => {
                    let node = host.map(|host| host.incarnation.node);
                    let earlier_node = self.workspaces.insert(*request, node).flatten();
                    if let Some(host) = host
                        && node != earlier_node
                    {
                        let is_bound_to_workspace = false;
                        self.check_available(
                            committed.index,
                            *request,
                            Some(&host.incarnation),
                            is_bound_to_workspace,
                        )?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl UnavailableGetNothing {
    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut Availability)) {
        if let Some(known) = self.nodes.get_mut(&node) {
            change(known);
        }
    }

    /// Whether a request has a workspace, and its owner runs on the node of that workspace. Before cluster version 5,
    /// any node counts.
    fn is_owner_on_workspace_host(&self, committed: &Committed, request: RequestId) -> bool {
        let Some(holder) = self.holders.get(&request) else { return false };
        let host = self.workspaces.get(holder).copied().flatten();
        host == self.owners.get(&request).map(|owner| owner.node) || !committed.after.allows(versions::V5)
    }

    /// Fails if `owner` must not get work. A drained node may still get the work that is bound to its workspace.
    fn check_available(
        &self,
        index: u64,
        request: RequestId,
        owner: Option<&Incarnation>,
        is_bound_to_workspace: bool,
    ) -> Result<(), String> {
        let node = owner.and_then(|owner| self.nodes.get(&owner.node));
        let is_available = node.is_some_and(|node| {
            let is_newest = Some(&node.newest) == owner;
            let takes_this_work = !node.is_drained || is_bound_to_workspace;
            is_newest && takes_this_work && !node.is_leaving
        });
        judged();
        if is_available {
            return Ok(());
        }
        Err(format!("index {index} gives {owner:?} work of request {request}: {node:?}"))
    }
}
