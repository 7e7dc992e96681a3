//! The hosts of [parts](super::parts): their rows, and what happens when a host is lost, drained or relabelled.
//!
//! A shared part has a row for as long as its request lives. Each job has one more while it waits for a slot of
//! its host or runs there, so the indexes of a job follow from its own request. A host has an epoch of its own:
//! a new owner of the request neither stops nor repeats its tries.

use std::collections::BTreeSet;

use imbl::{ordmap, ordset};
use serde::{Deserialize, Serialize};

use super::{offers::Offer, ownership, parts::PartPlace};
use crate::{
    ids::{Epoch, Incarnation, NodeId, RequestId},
    machine::{encoding::added, state::State},
    requests::{
        LiveRequests,
        build::chain::JobPlace,
        event::WorkflowEvent,
        indexes::{FIRST_JOB, FIRST_REQUEST, JobKey, OwnedJob},
        request::LiveRequest,
        run::draft::RequestDraft,
        steps::Workspace,
    },
};

/// The record of the machine that runs a part: a job, or a group of jobs that are placed together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub incarnation: Incarnation,
    /// Counts the hosts of the part. Each try of a job that shares no host has the next one.
    pub epoch: Epoch,
    /// Whether the tries run in the directory of a workspace.
    pub has_workspace: bool,
    /// `None` if the host starts without an acceptance.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub offer: Option<Offer>,
    /// Whether its guardian keeps steps and workspaces for [adoption](super::adoption).
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub survives: bool,
}

/// The key of a [`Host`] in its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostOf {
    Workspace,
    Part(PartPlace),
    /// The running or next try of a job.
    Job(JobPlace),
}

/// Whether earlier jobs that share its host tie a job to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Binding {
    /// Any machine that fits.
    Free,
    To(Host),
    /// It needs a workspace that waits for its adoption.
    Awaited(Host),
    /// It needs a workspace that is gone.
    Lost,
}

impl HostOf {
    /// Encodes this value as the last two numbers in the key of its row: its kind, and the index of the part or job.
    pub(crate) fn numbers(self) -> (u32, u32) {
        match self {
            Self::Workspace => (0, 0),
            Self::Part(part) => (1, part.0),
            Self::Job(job) => (2, job.0),
        }
    }

    /// Decodes the result of `numbers`. Returns `None` if the request has no such part or placed job.
    pub(crate) fn from_numbers(numbers: (u32, u32), live: &LiveRequest) -> Option<Self> {
        match numbers {
            (0, 0) => Some(Self::Workspace),
            (1, part) if (part as usize) < live.policy.parts.len() => Some(Self::Part(PartPlace(part))),
            (2, job) if live.is_placed(JobPlace(job)) => Some(Self::Job(JobPlace(job))),
            _ => None,
        }
    }
}

impl LiveRequest {
    /// The host on which a placed job runs, or waits for a slot or its lock.
    pub fn host(&self, job: JobPlace) -> Option<Host> {
        self.hosts.get(&HostOf::Job(job)).copied()
    }

    /// The incarnation that runs the tries of a job: its host, or the owner.
    pub fn runs_on(&self, job: JobPlace) -> Option<Incarnation> {
        if self.is_placed(job) { self.host(job).map(|host| host.incarnation) } else { self.progress.owner }
    }

    /// Returns the nodes on which tries of this request are running, possibly with duplicates.
    pub fn runners(&self) -> impl Iterator<Item = NodeId> {
        let hosts = self.hosts.iter().filter_map(|(of, host)| match of {
            HostOf::Job(job) if self.job_at(*job).phase.runs() => Some(host.incarnation),
            _ => None,
        });
        let owner = if self.tally.running_on_owner() > 0 { self.progress.owner } else { None };
        hosts.chain(owner).map(|incarnation| incarnation.node)
    }
}

impl LiveRequests {
    /// Whether placed jobs run on an incarnation, or wait there.
    pub fn is_host(&self, host: Incarnation) -> bool {
        self.placed_on(host.node).chain(self.assigned_to(host.node)).any(|(runner, ..)| runner == host)
    }

    /// Returns the hosts whose work may have changed since `before`: a try was placed, asked to stop or ended there,
    /// or a workspace was added or removed.
    pub fn hosts_changed_since(&self, before: &Self) -> BTreeSet<Incarnation> {
        let old = &before.indexes;
        let new = &self.indexes;
        let tries = old.placed.diff(&new.placed).map(|item| match item {
            ordmap::DiffItem::Add((host, ..), _) | ordmap::DiffItem::Remove((host, ..), _) => *host,
            ordmap::DiffItem::Update { new: ((host, ..), _), .. } => *host,
        });
        let workspaces = old.workspaces.diff(&new.workspaces).map(|item| match item {
            ordset::DiffItem::Add((host, _)) | ordset::DiffItem::Remove((host, _)) => *host,
        });
        tries.chain(workspaces).collect()
    }

    /// The nodes with placed jobs.
    pub(crate) fn hosts(&self) -> BTreeSet<NodeId> {
        self.indexes.placed.keys().chain(&self.indexes.assigned).map(|(host, ..)| host.node).collect()
    }

    /// The placed tries of all incarnations of a node.
    pub(crate) fn placed_on(&self, node: NodeId) -> impl Iterator<Item = OwnedJob> {
        let from = self.indexes.placed.range(first_job_of(node)..).map(|(job, _)| *job);
        from.take_while(move |(host, ..)| host.node == node)
    }

    fn assigned_to(&self, node: NodeId) -> impl Iterator<Item = OwnedJob> {
        self.indexes
            .assigned
            .range(first_job_of(node)..)
            .copied()
            .take_while(move |(host, ..)| host.node == node)
    }

    /// Sets or removes a host row of a request, and reindexes the job or the workspace that it belongs to.
    pub(crate) fn change_host(&mut self, request: RequestId, of: HostOf, host: Option<Host>) {
        let live = self.by_id.get_mut(&request).expect("events are about live requests");
        let live = std::sync::Arc::make_mut(live);
        match of {
            HostOf::Job(job) => {
                self.indexes.remove_job(&JobKey::new(live, job, live.chain().job(job)), live.job_at(job));
            }
            HostOf::Workspace => self.indexes.remove_request(live),
            HostOf::Part(_) => {}
        }

        match host {
            Some(host) => live.hosts.insert(of, host),
            None => live.hosts.remove(&of),
        };

        match of {
            HostOf::Job(job) => {
                self.indexes.add_job(&JobKey::new(live, job, live.chain().job(job)), live.job_at(job));
            }
            HostOf::Workspace => self.indexes.add_request(live),
            HostOf::Part(_) => {}
        }
    }
}

fn first_job_of(node: NodeId) -> OwnedJob {
    (Incarnation { node, boot: 0, nonce: 0 }, FIRST_REQUEST, FIRST_JOB)
}

impl State {
    /// The requests whose workspaces an incarnation has to keep, by id.
    pub fn workspaces_of(&self, host: Incarnation) -> impl Iterator<Item = RequestId> {
        let from = self.requests.indexes.workspaces.range((host, FIRST_REQUEST)..);
        from.take_while(move |(keeper, _)| *keeper == host).map(|(_, request)| *request)
    }
}

impl RequestDraft<'_> {
    /// Returns whether a job is tied to the host on which the earlier jobs of its part ran.
    pub(super) fn binding(&self, request: RequestId, job: JobPlace) -> Binding {
        let live = self.request(request);
        let Some((part, host)) = live.policy.part(job).zip(self.shared_host(request, job)) else {
            return Binding::Free;
        };

        let fits = |record| part.needs.fit(self.machines, record);
        if ownership::may_run(self.machines, live, host.incarnation)
            && self.machines.record(host.incarnation.node).is_some_and(fits)
        {
            return Binding::To(host);
        }
        if host.survives && self.machines.awaits_successor(host.incarnation) {
            return Binding::Awaited(host);
        }

        mutant!("workspace-continued-elsewhere", return Binding::Free);
        let can_do_without_workspace =
            live.policy.frame.as_ref().is_none_or(|frame| matches!(frame.workspace, Workspace::IfAlive(_)));
        if can_do_without_workspace { Binding::Free } else { Binding::Lost }
    }

    /// The last host of the part of a job, if its jobs share one.
    pub(crate) fn shared_host(&self, request: RequestId, job: JobPlace) -> Option<Host> {
        let (holder, of) = self.request(request).shared_host(job)?;
        self.live.get(&holder)?.hosts.get(&of).copied()
    }

    /// Sets the host of a job, or clears it if `host` is `None`. Records an event only if the host changes.
    pub(super) fn assign(&mut self, request: RequestId, job: JobPlace, host: Option<Host>) {
        if self.request(request).host(job) != host {
            self.record(WorkflowEvent::HostChanged { request, of: HostOf::Job(job), host });
        }
    }

    /// After a change of a node: ends the placed tries of its ended incarnations unless they have a grace period,
    /// and finds other hosts for the jobs that may no longer wait there.
    pub(crate) fn evict_placed_jobs(&mut self, node: NodeId) {
        let mut changed_requests = BTreeSet::from_iter(self.withdraw_offers(node));

        for (assigned_host, request, job) in self.live.assigned_to(node).collect::<Vec<_>>() {
            let job = self.place_of(request, job);
            let keeps_host = match self.binding(request, job) {
                Binding::To(host) | Binding::Awaited(host) => host.incarnation == assigned_host,
                Binding::Free | Binding::Lost => false,
            };
            if !keeps_host {
                sometimes!("a waiting job loses its host");
                self.assign(request, job, None);
                self.make_runnable(request, job);
                changed_requests.insert(request);
            }
        }

        let tries_of_ended_hosts =
            self.live.placed_on(node).filter(|(host, ..)| !ownership::is_current(self.machines, *host));
        for (_, request, job) in tries_of_ended_hosts.collect::<Vec<_>>() {
            let job = self.place_of(request, job);
            let mut has_grace = !self.request(request).grace(job).is_zero();
            mutant!("detached-try-lost-at-once", has_grace = false);
            if has_grace {
                continue;
            }
            sometimes!("a placed try is lost with its host");
            self.lose_try(request, job, node);
            changed_requests.insert(request);
        }

        for request in changed_requests {
            self.advance_request(request);
        }
    }
}
