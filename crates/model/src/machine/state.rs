//! The live replicated state, in persistent ordered maps.
//!
//! A clone shares everything with its original and costs a few reference counts, so a view of it never blocks
//! apply.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    auth::{Auth, Author, Caller, Credential, NotAuthenticated},
    backups::Backups,
    blobs::Blobs,
    certificates::Certificates,
    cluster::{
        self, Cluster,
        labels::LabelTable,
        members::{Member, Members},
        new_cluster::{self, ClusterHold},
        nodes::{self, NodeRecord, Nodes},
        settings::Settings,
        workers::Workers,
    },
    history::History,
    ids::{CommandId, Incarnation, NodeId},
    machine::{
        budget::{Budget, Usage},
        event::Event,
        idempotency::IdempotencyKeys,
        rows::{self, Key, LoadError, RowChange, RowSink, Table},
        session::{SessionReply, Sessions},
        versions,
    },
    processes::{
        compose::Stacks,
        lrp::{Lrps, cell::UsedResources},
        task::{Task, Tasks},
        volumes::Volumes,
    },
    requests::{
        LiveRequests, archive::Archive, event::WorkflowEvent, placement::adoption::Adoption,
        spec_store::SpecStore, triggers::Triggers,
    },
    secrets::Secrets,
    time::Timestamp,
    variables::Variables,
};

/// The replicated state. Only [`crate::machine::apply`] changes it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    pub(crate) index: u64,
    pub(crate) log_time: Timestamp,
    pub(crate) term: u64,
    pub(crate) checksum: u128,
    pub(crate) usage: Usage,
    /// `None` until the cluster is bootstrapped.
    pub cluster: Option<Cluster>,
    /// Set while the cluster is held.
    pub unreleased: Option<ClusterHold>,
    pub settings: Settings,
    /// Every server that ever joined.
    pub nodes: Nodes,
    pub workers: Workers,
    /// The names and labels of servers and workers.
    pub labels: LabelTable,
    /// The commands of live incarnations, with their replies.
    pub sessions: Sessions,
    /// The replies to calls with an idempotency key.
    pub idempotency: IdempotencyKeys,
    pub variables: Variables,
    /// Unfinished requests.
    pub requests: LiveRequests,
    /// Desired and actual LRPs, cells and domains.
    pub lrps: Lrps,
    pub tasks: Tasks,
    /// Tokens, the policy and the range of the audit log.
    pub auth: Auth,
    /// The request specs and their older versions.
    pub specs: SpecStore,
    /// The members, invitations and the certificate authority.
    pub members: Members,
    pub secrets: Secrets,
    pub certificates: Certificates,
    pub triggers: Triggers,
    pub volumes: Volumes,
    pub compose: Stacks,
    pub backups: Backups,
    pub blobs: Blobs,
    /// The range of public events that are kept as rows.
    pub history: History,
    /// The range of finished requests that are kept as rows.
    pub archive: Archive,
}

/// The row of the state's values that change with every log entry, such as the applied index.
#[derive(Serialize, Deserialize)]
pub(crate) struct Tick {
    index: u64,
    log_time: Timestamp,
    term: u64,
    variable_revision: u64,
}

impl State {
    /// The log index of the last entry applied; zero before the first.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The newest time in the log. It is "now" for replicated code.
    pub fn log_time(&self) -> Timestamp {
        self.log_time
    }

    /// The term of the last entry applied: every leader's first entry is a blank one.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The cluster version.
    pub fn version(&self) -> u32 {
        self.cluster.map_or(versions::FIRST, |cluster| cluster.version)
    }

    /// Whether the cluster has reached a version, so that its nodes may use the formats and rules of it.
    pub fn allows(&self, version: u32) -> bool {
        self.version() >= version
    }

    /// As [`Self::allows`], for what is sent to `node`. A worker may be older than its cluster.
    pub fn allows_on(&self, node: NodeId, version: u32) -> bool {
        self.allows(version) && self.workers.get(node).is_none_or(|worker| worker.newest >= version)
    }

    /// Whether the cluster was restored and is not released yet. Nothing may run until then: neither
    /// requests, instances and tasks, nor callbacks, triggers and schedules.
    pub fn is_held(&self) -> bool {
        self.unreleased.is_some()
    }

    /// Whether a wait for a node that began at `since` is over. In a restored cluster, the time before its
    /// release does not count.
    pub(crate) fn has_waited(&self, since: Timestamp, wait: Duration, now: Timestamp) -> bool {
        self.earliest_wait_start().is_some_and(|from| since.max(from).after(wait) <= now)
    }

    /// Returns the earliest time that counts towards a timeout for a node, which is the bootstrap or the release of
    /// the cluster. Returns `None` while a restored cluster is not released yet, because no such timeout runs then.
    pub(crate) fn earliest_wait_start(&self) -> Option<Timestamp> {
        if self.is_held() {
            return None;
        }
        match self.cluster {
            Some(cluster) if self.allows(versions::MEMBERS) => Some(cluster.founded_at),
            // In cluster version 1, the time before the bootstrap or the release counts too.
            _ => Some(Timestamp::ZERO),
        }
    }

    /// The time for which a request may stay suspended. `None` if there is no limit, or if no request can
    /// have reached it yet.
    pub fn suspended_max(&self, now: Timestamp) -> Option<Duration> {
        self.settings.suspended_max().filter(|wait| self.has_waited(Timestamp::ZERO, *wait, now))
    }

    /// The complete tasks whose callback has yet to be called, oldest first.
    pub fn callbacks(&self) -> impl Iterator<Item = &Arc<Task>> {
        let is_held = self.is_held();
        self.tasks.callbacks().filter(move |_| !is_held)
    }

    /// Authenticates the author of a command or an API call. A compose release or a restore acts with the rights that
    /// its caller had when it began.
    pub fn caller(&self, author: &Author) -> Result<Caller, NotAuthenticated> {
        let Credential::Release(attempt) = author.credential else {
            return self.auth.caller(author, self.log_time);
        };
        let of_release = self.compose.run_of(attempt).map(|(_, run)| run.caller());
        of_release.or_else(|| self.backups.job_of(attempt)?.caller()).ok_or(NotAuthenticated::NoSuchToken)
    }

    /// The record of a server or a worker that has started.
    pub fn record(&self, node: NodeId) -> Option<&NodeRecord> {
        let of_worker = || self.workers.get(node)?.record.as_ref();
        self.nodes.get(&node).map(|record| &**record).or_else(of_worker)
    }

    /// The records of all servers that ever joined, then those of the workers.
    pub fn records(&self) -> impl Iterator<Item = &NodeRecord> {
        let workers = self.workers.iter().filter_map(|(_, worker)| worker.record.as_ref());
        self.nodes.values().map(|record| &**record).chain(workers)
    }

    pub fn is_worker(&self, node: NodeId) -> bool {
        self.workers.get(node).is_some()
    }

    /// Whether a server or a worker belongs to the cluster. It may not have started yet.
    pub fn is_known(&self, node: NodeId) -> bool {
        if self.is_worker(node) {
            return true;
        }
        let is_server = self.members.get(node).is_some() || self.nodes.contains_key(&node);
        is_server && !self.is_gone(node)
    }

    /// Whether a server or a worker hands over its work in order to be removed.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.members.is_leaving(node) || self.workers.get(node).is_some_and(|worker| worker.is_leaving)
    }

    /// Whether a node can never return: it was removed, or the cluster got its members without it.
    pub fn is_gone(&self, node: NodeId) -> bool {
        match self.members.get(node) {
            Some(Member::Present(_)) => false,
            Some(Member::Removed(_)) => true,
            None => {
                // A server that joins later is a member before it has a record. So one with only a record was left out
                // when the cluster got its members.
                let was_left_out = self.members.are_known() && self.nodes.contains_key(&node);
                was_left_out || self.is_forgotten(node)
            }
        }
    }

    /// Whether `node` was a worker that the cluster has forgotten: the id was assigned once, but no worker or server
    /// has it. Removed servers keep their rows.
    pub fn is_forgotten(&self, node: NodeId) -> bool {
        (1..=self.workers.highest().0).contains(&node.0)
            && !self.is_worker(node)
            && self.members.get(node).is_none()
            && !self.nodes.contains_key(&node)
    }

    /// The sum of the hashes of all live rows, modulo 2^128: equal on every node at the same index.
    pub fn checksum(&self) -> u128 {
        self.checksum
    }

    /// The estimated memory of all live rows: equal on every node at the same index.
    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// The smallest budget that a server has reported; `None` before the first report. A lost node counts,
    /// because it may return.
    pub fn budget(&self) -> Option<Budget> {
        let reported = self
            .nodes
            .iter()
            .filter_map(|(node, record)| Some(Budget { bytes: record.state_bytes_max?, node: *node }));
        reported.filter(|budget| !self.is_gone(budget.node)).min()
    }

    /// Adds the effects of an entry's rows to the checksum and the usage, and returns the rows.
    pub(crate) fn account(&mut self, sink: RowSink) -> Vec<RowChange> {
        self.usage = self.usage + sink.usage();
        let (rows, checksum) = sink.finish();
        self.checksum = self.checksum.wrapping_add(checksum);
        rows
    }

    /// The resources that instances and tasks take of a cell in one incarnation.
    pub fn used(&self, cell: Incarnation) -> UsedResources {
        self.lrps.used(cell) + self.tasks.used(cell)
    }

    /// Whether an incarnation owns requests, or hosts jobs, instances or tasks. After a restart, those of the
    /// earlier incarnation count too until the cell is announced.
    pub(crate) fn has_work(&self, incarnation: Incarnation) -> bool {
        let hosts_processes = |cell: Incarnation| self.used(cell) != UsedResources::default();
        let announced_cell = self.lrps.cell_on(incarnation.node).map(|cell| cell.incarnation);
        self.requests.owned_count(incarnation) > 0
            || self.requests.is_host(incarnation)
            || self.adoption(incarnation) == Some(Adoption::Required)
            || self.keeps_workspaces(incarnation)
            || hosts_processes(incarnation)
            || announced_cell.is_some_and(hosts_processes)
    }

    /// The state of a command that may have been applied.
    pub fn session_reply(&self, id: &CommandId) -> SessionReply {
        self.sessions.reply(id)
    }

    /// Builds the State with these live rows, given in key order. Ignores the rows of the archive and of the
    /// store. Fails if a row is unknown or rows contradict each other.
    pub fn load(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<Self, LoadError> {
        let mut state = Self { settings: Settings::before_load(), ..Self::default() };
        for (key, value) in rows {
            let table = Table::of(&key).ok_or_else(|| LoadError::unknown_key(&key))?;
            if table.is_live() {
                state.load_row(table, &key, &value)?;
                state.checksum = state.checksum.wrapping_add(rows::row_hash(&key, &value));
                state.usage.add_row(&key, &value);
            }
        }
        state.requests.finish_load()?;
        state.lrps.finish_load()?;
        state.tasks.finish_load(&state.lrps)?;
        state.specs.finish_load()?;
        Ok(state)
    }

    /// Loads one live row into the part of the state that owns its table. Fails for a row that is not live.
    fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        match table {
            Table::Tick => {
                let tick: Tick = rows::decode(key, value)?;
                self.index = tick.index;
                self.log_time = tick.log_time;
                self.term = tick.term;
                self.variables.load_revision(tick.variable_revision);
            }
            Table::History => self.history = rows::decode(key, value)?,
            Table::Archive => self.archive = Archive::load_row(key, value)?,
            Table::Cluster => self.cluster = Some(rows::decode(key, value)?),
            Table::Unreleased => self.unreleased = Some(rows::decode(key, value)?),
            Table::Setting => self.settings.load_row(key, value)?,
            Table::Node => nodes::load_row(&mut self.nodes, key, value)?,
            Table::Session => self.sessions.load_row(key, value)?,
            Table::SessionReplies => self.sessions.load_replies_row(key, value)?,
            Table::Variable => self.variables.load_row(key, value)?,
            Table::Idempotency => self.idempotency.load_row(key, value)?,
            Table::Request
            | Table::Chain
            | Table::Job
            | Table::Sequence
            | Table::Parallel
            | Table::Terms
            | Table::Control
            | Table::Host => {
                self.requests.load_row(key, value)?;
            }
            Table::LrpDefinition
            | Table::LrpChangeable
            | Table::ActualLrp
            | Table::Domain
            | Table::Cell
            | Table::LrpVersion
            | Table::Rollout
            | Table::StrandedLrp
            | Table::Restart => {
                self.lrps.load_row(key, value)?;
            }
            Table::TaskDefinition | Table::Task => self.tasks.load_row(key, value)?,
            Table::AuthPolicy | Table::Token | Table::TokenOrigin | Table::AuditTrail => {
                self.auth.load_row(table, key, value)?;
            }
            Table::SpecVersion => self.specs.load_version(key, value)?,
            Table::SpecText => self.specs.load_text(key, value)?,
            Table::Member | Table::Invitation | Table::Authority => {
                self.members.load_row(table, key, value)?;
            }
            Table::Secret | Table::SecretKeys => self.secrets.load_row(table, key, value)?,
            Table::Ingress | Table::Certificate => self.certificates.load_row(table, key, value)?,
            Table::Triggers
            | Table::Trigger
            | Table::PendingTrigger
            | Table::Incident
            | Table::RetainedPause => {
                self.triggers.load_row(table, key, value)?;
            }
            Table::Image => self.blobs.load_image(key, value)?,
            Table::Blob => self.blobs.load_row(key, value)?,
            Table::Compose | Table::Release | Table::Manifest | Table::StackHolder => {
                self.compose.load_row(table, key, value)?;
            }
            Table::BackupRepository
            | Table::Backup
            | Table::BackupSubject
            | Table::BackupPolicy
            | Table::BackupJob => {
                self.backups.load_row(table, key, value)?;
            }
            Table::Volume => self.volumes.load_row(key, value)?,
            Table::Worker | Table::HighestWorker => self.workers.load_row(table, key, value)?,
            Table::Labels => self.labels.load_row(key, value)?,
            Table::RemovedName => self.labels.load_removed_name(key, value)?,
            Table::Store
            | Table::FinishedRequest
            | Table::FinishedChain
            | Table::FinishedJobs
            | Table::JobLog
            | Table::FinishedTerms
            | Table::Decision
            | Table::FinishedData
            | Table::Try
            | Table::Child
            | Table::ByCreation
            | Table::ByType
            | Table::ByUser
            | Table::ByState
            | Table::ByArg
            | Table::ByLength
            | Table::ByEnd
            | Table::ByRetryOf
            | Table::Event
            | Table::Audit => return Err(LoadError::unknown_key(key)),
        }
        Ok(())
    }

    /// Applies one event, and writes the changed rows to the sink. The rows of live requests follow at the
    /// end of the entry.
    pub(crate) fn evolve(&mut self, event: &Event, sink: &mut RowSink) {
        match event {
            Event::ClusterFounded(founded) => cluster::evolve(&mut self.cluster, *founded, sink),
            Event::NodeJoined(joined) => {
                nodes::evolve_joined(self, joined, sink);
                if !self.is_worker(joined.node()) {
                    self.sessions.evolve_opened(joined.incarnation, sink);
                }
            }
            Event::NodeLost { incarnation } => nodes::evolve_lost(self, *incarnation, sink),
            Event::NodeLeaving { incarnation } => {
                nodes::evolve(self, incarnation.node, sink, |record| record.leaving = true);
            }
            Event::GuardianChanged { node, new_value } => {
                nodes::evolve(self, *node, sink, |record| record.guardian = *new_value);
            }
            Event::NodeImpaired { node, is_impaired } => {
                nodes::evolve(self, *node, sink, |record| record.is_impaired = *is_impaired);
            }
            Event::BudgetReported { node, bytes_max } => {
                nodes::evolve(self, *node, sink, |record| record.state_bytes_max = Some(*bytes_max));
            }
            Event::NodeDrained { node, draining } => {
                nodes::evolve(self, *node, sink, |record| record.draining = *draining);
            }
            Event::WorkerChanged { node, new_value } => self.workers.evolve(*node, new_value.as_ref(), sink),
            Event::LabelsChanged { node, new_value } => {
                let is_removed = new_value.is_none();
                if is_removed && self.allows(versions::V7) {
                    self.labels.keep_name(*node, sink);
                }
                self.labels.evolve(*node, new_value.as_ref(), sink);
            }
            Event::SessionEnded { incarnation } => self.sessions.evolve_ended(*incarnation, sink),
            Event::VariablePut { name, value, revision } => {
                self.variables.evolve_put(name, value, *revision, sink);
            }
            Event::VariableDeleted { name } => self.variables.evolve_deleted(name, sink),
            Event::SettingChanged(setting) => self.settings.evolve(setting, sink),
            Event::AuditForwarded { next } => self.auth.note_forwarded(*next, sink),
            Event::Workflow(event) => {
                self.requests.evolve(event, sink);
                self.blobs.follow_request(event, sink);
                if let WorkflowEvent::RequestEnded { request, is_child: false, .. } = event {
                    self.archive.record(*request, sink);
                }
            }
            Event::Secrets(event) => self.secrets.evolve(event, sink),
            Event::Certificate(event) => self.certificates.evolve(event, &mut self.secrets, sink),
            Event::Trigger(event) => self.triggers.evolve(event, sink),
            Event::Blob(event) => self.blobs.evolve(event, sink),
            Event::Compose(event) => self.compose.evolve(event, sink),
            Event::Backups(event) => self.backups.evolve(event, sink),
            Event::Volume(event) => self.volumes.evolve(event, sink),
            Event::Lrp(event) => {
                self.lrps.evolve(event, sink);
                self.tasks.follow(&self.lrps, event);
            }
            Event::Task(event) => self.tasks.evolve(event, sink),
            Event::Auth(event) => self.auth.evolve(event, sink),
            Event::HistoryTrimmed { below } => self.history.evolve_trimmed(*below, sink),
            Event::RequestsTrimmed(trimmed) => self.archive.evolve_trimmed(trimmed, sink),
            Event::SpecsPushed { version, texts } => self.specs.evolve_pushed(version, texts, sink),
            Event::SpecsDropped { number } => self.specs.evolve_dropped(*number, sink),
            Event::VersionRaised { to } => cluster::evolve_raised(&mut self.cluster, *to, sink),
            Event::Members(event) => {
                self.members.evolve(event, sink);
                self.blobs.follow_members(event, sink);
            }
            Event::NewCluster { cluster, unreleased } => {
                new_cluster::evolve(self, *cluster, *unreleased, sink);
            }
            Event::Released { at } => new_cluster::evolve_released(self, *at, sink),
        }
    }

    /// Writes every live row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        if self.index > 0 {
            sink.replace(&Key::new(Table::Tick), None, Some(&self.tick()));
        }
        sink.replace(&Key::new(Table::Cluster), None, self.cluster.as_ref());
        sink.replace(&Key::new(Table::Unreleased), None, self.unreleased.as_ref());
        self.settings.dump(sink);
        nodes::dump(&self.nodes, sink);
        self.workers.dump(sink);
        self.labels.dump(sink);
        self.sessions.dump(sink);
        self.variables.dump(sink);
        self.idempotency.dump(sink);
        self.requests.dump(sink);
        self.lrps.dump(sink);
        self.tasks.dump(sink);
        self.auth.dump(sink);
        self.specs.dump(sink);
        self.members.dump(sink);
        self.secrets.dump(sink);
        self.certificates.dump(sink);
        self.triggers.dump(sink);
        self.volumes.dump(sink);
        self.blobs.dump(sink);
        self.compose.dump(sink);
        self.backups.dump(sink);
        History::default().replace_with(&self.history, sink);
        Archive::default().replace_with(&self.archive, sink);
    }

    /// The row that is written with every entry.
    pub(crate) fn tick(&self) -> Tick {
        Tick {
            index: self.index,
            log_time: self.log_time,
            term: self.term,
            variable_revision: self.variables.revision(),
        }
    }
}

impl Tick {
    /// Writes the row `after` over this one. There is no row before the first entry.
    pub(crate) fn replace_with(&self, after: &Self, sink: &mut RowSink) {
        let before = (self.index > 0).then_some(self);
        sink.replace(&Key::new(Table::Tick), before, Some(after));
    }
}
