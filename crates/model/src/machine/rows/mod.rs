//! The rows of State on disk: tables, keys and changes.
//!
//! A row has a key and a value. The first byte of the key names the [`Table`], and the value is an
//! [encoded](encoding) enum of versions. *Live* rows (tables below 0x80) are [`crate::machine::state::State`] written
//! out: loading them gives an equal State, and the checksum covers them. *Archive* rows (0x80 and above) are
//! not in State. Each has the index of the log entry that wrote it, so that a view at an older index can
//! ignore it.

mod key;
mod sink;
mod types;

use std::ops::Range;

use bytes::Bytes;
pub use key::{Key, KeyReader};
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
pub use sink::RowSink;
pub use types::TypeVisitor;
use xxhash_rust::xxh3;

use crate::{ids::hex, machine::encoding};

/// A table of the state's rows on disk, encoded as the first byte of a key. A number never gets a second meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Table {
    /// Rows of the store itself (applied log id, membership); not the model's, and not part of the checksum.
    Store = 0x00,
    /// One row: applied index, log time, the variables' revision counter. Written with every entry.
    Tick = 0x01,
    /// One row: the cluster's identity.
    Cluster = 0x02,
    /// By name: a setting that was changed.
    Setting = 0x03,
    /// By node id.
    Node = 0x04,
    /// By node id: the window of its live incarnation.
    Session = 0x05,
    /// By node id, log index: the remembered replies to the node's commands in that entry.
    SessionReplies = 0x06,
    /// By name.
    Variable = 0x07,
    /// By scope: a remembered reply.
    Idempotency = 0x08,
    /// One row: the range of public events that are kept. Written with every entry that has any.
    History = 0x09,
    /// One row: the range of finished requests that are kept. Written with every entry that ends or removes
    /// any.
    Archive = 0x0a,
    /// By node id: a member, or a removed one.
    Member = 0x0b,
    /// By its id: an invitation.
    Invitation = 0x0c,
    /// One row, until a restored cluster is released.
    Unreleased = 0x0d,
    /// By node id.
    Worker = 0x0e,
    /// One row: the highest id that a worker ever had.
    HighestWorker = 0x0f,
    /// By request: its mutable part.
    Request = 0x10,
    /// By request: its immutable chain.
    Chain = 0x11,
    /// By request, job: its mutable part.
    Job = 0x12,
    /// By request, place in its chain: a sequence that has failed or is failing.
    Sequence = 0x13,
    /// By request, place in its chain: expansions that may start.
    Parallel = 0x14,
    /// By request: the parts that Spin Cycle does not have.
    Terms = 0x15,
    /// By request: pauses and timeouts.
    Control = 0x16,
    /// By request, kind, place: the host of a workspace, a part or a placed job.
    Host = 0x17,
    /// By guid: the immutable part of a desired LRP.
    LrpDefinition = 0x20,
    /// By guid: the part of a desired LRP that its owner may change, and its tag.
    LrpChangeable = 0x21,
    /// By guid, index, presence: a record of an index.
    ActualLrp = 0x22,
    /// By name: the end of a domain's time to live.
    Domain = 0x23,
    /// By node id: the cell of its newest incarnation.
    Cell = 0x24,
    /// By guid, number: a version of an LRP. Only LRPs that were applied or updated have any.
    LrpVersion = 0x25,
    /// By guid: the last update of an LRP, and the rules for the next one.
    Rollout = 0x26,
    /// By node id: its last restart that kept instances.
    Restart = 0x27,
    /// By guid: the immutable part of a task.
    TaskDefinition = 0x28,
    /// By guid: the rest of a task.
    Task = 0x29,
    /// One row: the policy for callers, once it differs from the default.
    AuthPolicy = 0x30,
    /// By token id.
    Token = 0x31,
    /// One row: the range of audit records that are kept.
    AuditTrail = 0x32,
    /// By its number: a version of the request specs, without its texts.
    SpecVersion = 0x33,
    /// By its hash: a text of request specs.
    SpecText = 0x34,
    /// One row: the certificate authority, with its key.
    Authority = 0x35,
    /// By token id: the parent of a session or a code.
    TokenOrigin = 0x36,
    /// By name: an encrypted value.
    Secret = 0x37,
    /// One row: the ids of the keys of secrets.
    SecretKeys = 0x38,
    /// One row: the specs that declared the triggers, and the number of the next pending one.
    Triggers = 0x39,
    /// By name.
    Trigger = 0x3a,
    /// By its number: an end that has yet to start the request of a trigger.
    PendingTrigger = 0x3b,
    /// By name.
    Volume = 0x3c,
    /// By node id: the name and the labels of a machine.
    Labels = 0x3d,
    /// By SHA-256, size: the users and the holders of a blob.
    Blob = 0x3e,
    /// By name, SHA-256: the blobs of an image.
    Image = 0x3f,
    /// One row: the configuration and the public keys of the ingress.
    Ingress = 0x40,
    /// By host: its certificate, and the attempts to get one.
    Certificate = 0x41,
    /// By name: the record of a compose stack.
    Compose = 0x42,
    /// By guid, index: the last record of an instance on an unreachable cell.
    StrandedLrp = 0x43,
    /// By name: a problem of which triggers have told.
    Incident = 0x44,
    /// By name: the pause of a trigger that a push has removed.
    RetainedPause = 0x45,
    /// By stack, number: a release whose manifests are stored.
    Release = 0x46,
    /// By stack, hash: the manifest of a service.
    Manifest = 0x47,
    /// By stack: its lock, and its running release.
    StackHolder = 0x48,
    /// The repository of backups.
    BackupRepository = 0x49,
    /// By the id of its index snapshot: a backup.
    Backup = 0x4a,
    /// By subject: its last backup, and its failures.
    BackupSubject = 0x4b,
    /// By volume: how backups take it.
    BackupPolicy = 0x4c,
    /// By number: a job of the backups.
    BackupJob = 0x4d,
    /// By node id: the last name of a removed machine.
    RemovedName = 0x4e,
    /// By request: a finished one.
    FinishedRequest = 0x80,
    /// By request: the chain of a finished one.
    FinishedChain = 0x81,
    /// By request: the jobs of a finished one.
    FinishedJobs = 0x82,
    /// By request, job, try: the log of one try.
    JobLog = 0x83,
    /// By request: the parts of a finished one that Spin Cycle does not have, and its pauses and timeouts.
    FinishedTerms = 0x84,
    /// By request, job, try: the decision on an approval.
    Decision = 0x85,
    /// By request: the job data of a finished one, for retries.
    FinishedData = 0x86,
    /// By request, job, try: the result and the times of an ended try, without its output.
    Try = 0x87,
    /// By root, first job: a child request, live or finished.
    Child = 0x88,
    /// Index: creation time, request.
    ByCreation = 0x90,
    /// Index: type, creation time, request.
    ByType = 0x91,
    /// Index: user, creation time, request.
    ByUser = 0x92,
    /// Index: state, creation time, request.
    ByState = 0x93,
    /// Index: arg, creation time, request.
    ByArg = 0x94,
    /// Index: class of duration, creation time, request; the value is the end.
    ByLength = 0x95,
    /// Index: number in the order of ends; the request.
    ByEnd = 0x96,
    /// Index: finished request, its retry.
    ByRetryOf = 0x97,
    /// By its number: a public event.
    Event = 0xa0,
    /// By its number: an audit record.
    Audit = 0xa8,
}

/// The first byte of the first archive table. The tables below it are live, except [`Table::Store`].
pub const ARCHIVE_FROM: u8 = 0x80;

impl Table {
    const ALL: [Self; 84] = [
        Self::Store,
        Self::Tick,
        Self::Cluster,
        Self::Setting,
        Self::Node,
        Self::Session,
        Self::SessionReplies,
        Self::Variable,
        Self::Idempotency,
        Self::History,
        Self::Archive,
        Self::Member,
        Self::Invitation,
        Self::Unreleased,
        Self::Worker,
        Self::HighestWorker,
        Self::Request,
        Self::Chain,
        Self::Job,
        Self::Sequence,
        Self::Parallel,
        Self::Terms,
        Self::Control,
        Self::Host,
        Self::LrpDefinition,
        Self::LrpChangeable,
        Self::ActualLrp,
        Self::Domain,
        Self::Cell,
        Self::LrpVersion,
        Self::Rollout,
        Self::Restart,
        Self::TaskDefinition,
        Self::Task,
        Self::AuthPolicy,
        Self::Token,
        Self::AuditTrail,
        Self::SpecVersion,
        Self::SpecText,
        Self::Authority,
        Self::TokenOrigin,
        Self::Secret,
        Self::SecretKeys,
        Self::Triggers,
        Self::Trigger,
        Self::PendingTrigger,
        Self::Volume,
        Self::Labels,
        Self::Blob,
        Self::Image,
        Self::Ingress,
        Self::Certificate,
        Self::Compose,
        Self::StrandedLrp,
        Self::Incident,
        Self::RetainedPause,
        Self::Release,
        Self::Manifest,
        Self::StackHolder,
        Self::BackupRepository,
        Self::Backup,
        Self::BackupSubject,
        Self::BackupPolicy,
        Self::BackupJob,
        Self::RemovedName,
        Self::FinishedRequest,
        Self::FinishedChain,
        Self::FinishedJobs,
        Self::JobLog,
        Self::FinishedTerms,
        Self::Decision,
        Self::FinishedData,
        Self::Try,
        Self::Child,
        Self::ByCreation,
        Self::ByType,
        Self::ByUser,
        Self::ByState,
        Self::ByArg,
        Self::ByLength,
        Self::ByEnd,
        Self::ByRetryOf,
        Self::Event,
        Self::Audit,
    ];

    /// Returns the table that the first byte of a key names, or `None` if there is no such table.
    pub fn of(key: &[u8]) -> Option<Self> {
        const BY_NUMBER: [Option<Table>; 256] = {
            let mut tables = [None; 256];
            let mut at = 0;
            while at < Table::ALL.len() {
                tables[Table::ALL[at] as usize] = Some(Table::ALL[at]);
                at += 1;
            }
            tables
        };
        BY_NUMBER[usize::from(*key.first()?)]
    }

    /// Whether its rows are State written out.
    pub fn is_live(self) -> bool {
        self != Self::Store && (self as u8) < ARCHIVE_FROM
    }
}

/// One change of the rows, in the order they were made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowChange {
    Put { key: Bytes, value: Bytes },
    Delete { key: Bytes },
}

/// Reads the archive as it was at one index; implemented by the store's view.
///
/// Rows written after the view's index are left out, and a row's value is as it was stored
/// ([`decode_archive`]).
pub trait RowReader {
    fn get(&self, key: &[u8]) -> Option<Bytes>;

    /// The first `limit` rows with `from <= key < to`, in order.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)>;

    /// The last `limit` rows with `from <= key < to`, in reverse order.
    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)>;
}

/// Finds the first row number in `range` for which `is_reached` holds, or returns the end of the range. This is a
/// binary search, so `is_reached` must hold for all later numbers too.
pub(crate) fn first_number(
    mut range: Range<u64>,
    is_reached: impl Fn(u64) -> Result<bool, LoadError>,
) -> Result<u64, LoadError> {
    while range.start < range.end {
        let middle = range.start + (range.end - range.start) / 2;
        if is_reached(middle)? {
            range.end = middle;
        } else {
            range.start = middle + 1;
        }
    }
    Ok(range.start)
}

/// Rows that are not a valid State for this binary: the disk is damaged, or a newer version wrote them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The key has no known form.
    #[error("row {key}: unknown table or form of key")]
    UnknownKey {
        /// In hex.
        key: String,
    },
    /// The value has no known version.
    #[error("row {key}: {reason}")]
    Undecodable {
        /// In hex.
        key: String,
        reason: String,
    },
    /// The rows contradict each other.
    #[error("{reason}")]
    Contradiction { reason: String },
}

impl LoadError {
    pub fn unknown_key(key: &[u8]) -> Self {
        Self::UnknownKey { key: hex(key) }
    }
}

/// The versions of a live row. A released version must never change: the next form of one table is its V2.
#[derive(Serialize, Deserialize)]
enum LiveRow<V> {
    V1(V),
}

/// The versions of an archive row.
#[derive(Serialize, Deserialize)]
enum ArchiveRow<V> {
    V1 { index: u64, row: V },
}

/// Decodes the value of a live row.
pub fn decode<V: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<V, LoadError> {
    encoding::decode(value).map(|LiveRow::V1(row)| row).map_err(|e| undecodable(key, e))
}

/// Decodes the value of an archive row: the index that wrote it, and the row.
pub fn decode_archive<V: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<(u64, V), LoadError> {
    encoding::decode(value).map(|ArchiveRow::V1 { index, row }| (index, row)).map_err(|e| undecodable(key, e))
}

/// As [`decode_archive`], but ignores the last fields of the value.
pub fn decode_archive_head<V: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<V, LoadError> {
    decode_archive(key, value).map(|(_, head)| head)
}

/// Like [`decode_archive`], but returns `None` for an old row that has only a header and no content. The rows of the
/// table must all have the positional encoding.
pub fn decode_archive_if_any<V: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<Option<V>, LoadError> {
    let (ArchiveRow::V1 { index: _, row: () }, row) =
        postcard::take_from_bytes(value).map_err(|e| undecodable(key, e))?;
    if row.is_empty() {
        return Ok(None);
    }
    postcard::from_bytes(row).map(Some).map_err(|e| undecodable(key, e))
}

/// The log index that wrote an archive row. Does not decode the row.
pub fn written_at(key: &[u8], value: &[u8]) -> Result<u64, LoadError> {
    // Each encoding needs its own placeholder type for the row that is skipped.
    if encoding::is_tagged(value) {
        return decode_archive(key, value).map(|(index, IgnoredAny)| index);
    }
    decode_archive(key, value).map(|(index, ())| index)
}

/// Decodes a live row of a table with several forms. `V` has a variant for each.
pub(crate) fn decode_form<V: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<V, LoadError> {
    encoding::decode(value).map_err(|e| undecodable(key, e))
}

/// The share of one live row in the checksum, which is the sum over all live rows, modulo 2^128.
pub fn row_hash(key: &[u8], value: &[u8]) -> u128 {
    xxh3::xxh3_128_with_seed(value, xxh3::xxh3_64(key))
}

fn undecodable(key: &[u8], error: impl ToString) -> LoadError {
    LoadError::Undecodable { key: hex(key), reason: error.to_string() }
}
