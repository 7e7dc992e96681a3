//! The budget for the memory that State takes, whatever fills it.
//!
//! Each node reports how much State it can hold, and the smallest figure counts. The *usage* is an estimate
//! from the live rows, so it is equal on all nodes. Once it has reached the budget, apply refuses commands
//! that add to State. All others still work, so that users can make room.
//! `docs/design/adr/0036-one-budget-for-the-state.md` has the reasons.

use std::ops::Add;

use serde::{Deserialize, Serialize};

use crate::{
    backups::command::BackupsCommand,
    blobs::BlobCommand,
    certificates::CertificateCommand,
    cluster::{labels::MachineNames, workers::WorkersCommand},
    ids::{NodeId, RequestId},
    machine::{
        command::Command, encoding, event::Event, rejection::Rejection, rows::Table, state::State, versions,
    },
    processes::{
        compose::Stack,
        lrp::{command::LrpCommand, definition::MutableFields, event::LrpEvent},
        task::command::TaskCommand,
        volumes::VolumeCommand,
    },
    requests::triggers::TriggerCommand,
    secrets::SecretsCommand,
};

const MIB: u64 = 1024 * 1024;
/// The memory that a node needs beside State: write buffers and caches of RocksDB, the log's cache, stacks.
const RESERVED_BYTES: u64 = 384 * MIB;
/// State gets this fraction of the rest. A node has two States while it installs a snapshot, and readers keep
/// older ones.
const SHARE: u64 = 4;
/// The budget of the smallest node.
const BUDGET_BYTES_MIN: u64 = 16 * MIB;
/// So much job data fits even into a full State, since a job takes about as much by itself.
const SMALL_DATA_BYTES: u64 = 1024;
/// The record of a compose stack may grow to this size even in a full State.
const SMALL_RECORD_BYTES: usize = 16 * 1024;
/// The live children of one root, however large the budget is.
const CHILDREN_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The memory of a row in the maps and indexes of State, beside its content.
const ROW_BYTES: u64 = 200;
/// The memory of one field of a decoded row: a pointer, a length, and the header of an allocation.
const FIELD_BYTES: u64 = 32;

/// The most bytes of State for a node with this much memory.
pub fn of_memory(memory_bytes: u64) -> u64 {
    (memory_bytes.saturating_sub(RESERVED_BYTES) / SHARE).max(BUDGET_BYTES_MIN)
}

/// A part of State, as users know it. Stored in replies: new variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatePart {
    Variables,
    Requests,
    Lrps,
    Tasks,
    Specs,
    IdempotencyKeys,
    Other,
}

impl StatePart {
    pub const ALL: [Self; 7] = [
        Self::Variables,
        Self::Requests,
        Self::Lrps,
        Self::Tasks,
        Self::Specs,
        Self::IdempotencyKeys,
        Self::Other,
    ];

    /// The name in messages, and the label of the metric.
    pub fn name(self) -> &'static str {
        match self {
            Self::Variables => "variables",
            Self::Requests => "requests",
            Self::Lrps => "lrps",
            Self::Tasks => "tasks",
            Self::Specs => "specs",
            Self::IdempotencyKeys => "idempotency_keys",
            Self::Other => "other",
        }
    }

    /// Returns advice on how to shrink this part of the state, or `None` if users cannot shrink it.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Self::Variables => Some("delete variables"),
            Self::Requests => Some("stop unfinished requests"),
            Self::Lrps => Some("delete or scale down LRPs"),
            Self::Tasks => Some("delete tasks"),
            Self::Specs => Some("push smaller specs"),
            Self::IdempotencyKeys | Self::Other => None,
        }
    }

    fn of(table: Table) -> Self {
        use Table as T;
        match table {
            T::Variable => Self::Variables,
            T::Request | T::Chain | T::Job | T::Sequence | T::Parallel | T::Terms | T::Control | T::Host => {
                Self::Requests
            }
            T::LrpDefinition
            | T::LrpChangeable
            | T::ActualLrp
            | T::StrandedLrp
            | T::LrpVersion
            | T::Manifest
            | T::Rollout => Self::Lrps,
            T::TaskDefinition | T::Task => Self::Tasks,
            T::SpecVersion | T::SpecText => Self::Specs,
            T::Idempotency => Self::IdempotencyKeys,
            _ => Self::Other,
        }
    }
}

/// The estimated bytes of each [`StatePart`], or a change of them, modulo 2^64.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage([u64; StatePart::ALL.len()]);

impl Usage {
    pub fn of(&self, part: StatePart) -> u64 {
        self.0[part as usize]
    }

    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The parts that use anything, the largest first.
    pub fn largest(&self) -> Vec<(StatePart, u64)> {
        let mut parts: Vec<_> =
            StatePart::ALL.into_iter().zip(self.0).filter(|(_, bytes)| *bytes > 0).collect();
        parts.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        parts
    }

    pub(crate) fn add_row(&mut self, key: &[u8], value: &[u8]) {
        let (part, bytes) = estimate_row_size(key, value);
        self.0[part as usize] = self.of(part).wrapping_add(bytes);
    }

    pub(crate) fn remove_row(&mut self, key: &[u8], value: &[u8]) {
        let (part, bytes) = estimate_row_size(key, value);
        self.0[part as usize] = self.of(part).wrapping_sub(bytes);
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, change: Self) -> Self {
        Self(std::array::from_fn(|part| self.0[part].wrapping_add(change.0[part])))
    }
}

/// Estimates the memory that a row takes once it is decoded, and returns it with its part of State. Replicas must agree
/// on the result, so a change needs a new cluster version.
fn estimate_row_size(key: &[u8], value: &[u8]) -> (StatePart, u64) {
    let table = Table::of(key);
    let part = table.map_or(StatePart::Other, StatePart::of);
    // Each job of a chain also has a mutable part, which has no row until the job starts.
    let field_bytes = if table == Some(Table::Chain) { 2 * FIELD_BYTES } else { FIELD_BYTES };
    // Bytes below a space are not text, but the lengths, tags and small numbers of fields, so they count the fields.
    let field_count =
        if part == StatePart::Variables { 0 } else { value.iter().filter(|byte| **byte < b' ').count() };
    (part, ROW_BYTES + (key.len() + value.len()) as u64 + field_bytes * field_count as u64)
}

/// The most bytes of State.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Budget {
    pub bytes: u64,
    /// The node with the least memory.
    pub node: NodeId,
}

/// The details of [`Rejection::StateFull`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetOverrun {
    pub budget: Budget,
    /// The largest parts of State, in bytes.
    pub largest: Vec<(StatePart, u64)>,
}

impl BudgetOverrun {
    pub(super) fn message(&self, names: &MachineNames) -> String {
        let Self { budget: Budget { bytes, node }, largest } = self;
        let sizes: Vec<_> = largest
            .iter()
            .map(|(part, bytes)| format!("{} {} MiB", part.name(), bytes.div_ceil(MIB)))
            .collect();
        let remedy = largest.iter().find_map(|(part, _)| part.remedy());
        format!(
            "the cluster state has reached its budget of {} MiB ({}): {}give node {} more memory",
            bytes / MIB,
            sizes.join(", "),
            remedy.map(|remedy| format!("{remedy}, or ")).unwrap_or_default(),
            names.node(*node)
        )
    }
}

/// Refuses a command that adds to a full State. `events` are its effects, and `usage` includes the earlier
/// commands of its entry.
pub(crate) fn admit(
    state: &State,
    usage: Usage,
    command: &Command,
    events: &[Event],
) -> Result<(), Rejection> {
    let Some(budget) = state.budget() else { return Ok(()) };
    mutant!("budget-ignored", return Ok(()));
    if usage.total() < budget.bytes || !grows(state, command, events) {
        return Ok(());
    }
    sometimes!("a full state refuses a command");
    // The error names up to three parts of State, each of which takes at least 5 % of the budget.
    let largest = usage.largest().into_iter().filter(|(_, bytes)| *bytes >= budget.bytes / 20).take(3);
    Err(Rejection::StateFull(BudgetOverrun { budget, largest: largest.collect() }))
}

/// One entry may end a whole family of requests, and then holds several copies of its rows for the archive. So a family
/// gets only a part of the budget.
impl State {
    /// Whether the state budget allows more concurrent child requests below `root`. Its family may use a tenth of the
    /// budget, up to `CHILDREN_BYTES_MAX`. The last quarter of the budget is reserved for other work.
    pub fn has_room_for_children(&self, root: RequestId) -> bool {
        self.budget().is_none_or(|Budget { bytes, .. }| {
            self.usage.total() < bytes / 4 * 3
                && self.requests.family_bytes(root) < CHILDREN_BYTES_MAX.min(bytes / 10)
        })
    }

    /// Checks that the family of requests below `root` may get `added` more bytes of job data. Accepted work may exceed
    /// the budget by a quarter, and one family may take a quarter of the budget. Small additions always fit.
    pub(crate) fn admit_job_data(&self, root: RequestId, added: u64) -> Result<(), Budget> {
        if added <= SMALL_DATA_BYTES || !self.allows(versions::V5) {
            return Ok(());
        }
        let Some(budget) = self.budget() else { return Ok(()) };
        let is_exceeded = (self.usage.total() + added) / 5 * 4 > budget.bytes
            || self.requests.family_bytes(root) + added > budget.bytes / 4;
        if is_exceeded { Err(budget) } else { Ok(()) }
    }
}

/// Whether a user's command adds to State. Work that was accepted continues, so reports of nodes never count.
fn grows(state: &State, command: &Command, events: &[Event]) -> bool {
    match command {
        Command::PutVariable { name, value, .. } => {
            state.variables.get(name).is_none_or(|old| old.value.len() < value.len())
        }
        Command::Certificates(command) => {
            matches!(&**command, CertificateCommand::Begin { host, .. } if state.certificates.issued(host).is_none())
        }
        Command::Secrets(SecretsCommand::Put { name, .. }) => state.secrets.get(name.as_str()).is_none(),
        // A small record may still grow, because a rollback and a `down` must work in a full State.
        Command::PutCompose(put) => {
            let stored = state.compose.get(&put.project).and_then(Stack::record);
            let stored_bytes = stored.map_or(0, |record| encoding::encode(record).len());
            encoding::encode(&put.record).len() > stored_bytes.max(SMALL_RECORD_BYTES)
        }
        Command::Stack(command) => command.grows(state),
        // Backups and restores must work in a full State, so only a policy with a command counts.
        Command::Backups(command) => {
            matches!(&**command, BackupsCommand::SetPolicy { policy, .. } if policy.command.is_some())
        }
        // A new blob counts although its request was accepted, because it outlives that request.
        Command::Blobs(BlobCommand::Reserve { blob }) => state.blobs.get(*blob).is_none(),
        Command::Blobs(BlobCommand::DeclareImage(new)) => state.blobs.image(&new.id).is_err(),
        Command::Trigger(TriggerCommand::Fire(fire)) => fire.request.is_ok(),
        Command::Volume(VolumeCommand::Create { .. })
        | Command::Workers(WorkersCommand::Invite(_) | WorkersCommand::Admit(_)) => !events.is_empty(),
        Command::PushSpecs(push) => {
            let bytes: usize = push.files.iter().map(|file| file.text.len()).sum();
            !events.is_empty() && bytes as u64 > state.specs.current_bytes()
        }
        Command::CreateRequest(_) | Command::CreateWithTerms(_) | Command::Task(TaskCommand::Desire(_)) => {
            true
        }
        Command::Lrp(LrpCommand::Desire(_) | LrpCommand::Update(_) | LrpCommand::Apply(_)) => {
            events.iter().any(|event| matches!(event, Event::Lrp(event) if adds_to_lrp(event)))
        }
        _ => false,
    }
}

/// Whether an event makes State grow: it creates an LRP, changes its definition, or adds instances or bytes of routes
/// and annotation.
fn adds_to_lrp(event: &LrpEvent) -> bool {
    let bytes = |fields: &MutableFields| {
        let route_bytes: usize = fields.routes.iter().map(|(name, route)| name.len() + route.len()).sum();
        fields.annotation.len() + route_bytes
    };
    match event {
        LrpEvent::DesiredCreated(_) => true,
        LrpEvent::DesiredChanged { before, after } => {
            let old = &before.changeable;
            let new = &after.changeable;
            before.definition != after.definition || old.instances < new.instances || bytes(old) < bytes(new)
        }
        _ => false,
    }
}
