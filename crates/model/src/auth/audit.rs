//! The audit: records of the changes that callers make, as rows, in one order for the whole cluster.
//!
//! The entry that makes a change also writes its record. Changes by callers without a name are not recorded,
//! and beyond a limit the oldest records are removed.

use std::sync::Arc;

use crate::ids::RequestId;
use serde::{Deserialize, Serialize};

use super::{Auth, Author, Credential, Operation, subject, token::TokenId};
use crate::{
    cluster::labels::MachineNames,
    machine::{
        command::Command,
        encoding::added,
        rows::{self, Key, KeyReader, LoadError, RowReader, RowSink, Table, first_number},
    },
    time::Timestamp,
};

/// Records that are kept. The next one replaces the oldest.
pub const RECORDS_MAX: u64 = 100_000;
/// Records read for one page, even if its filter matches few of them.
const SCANNED_MAX: usize = 10_000;
/// Rows read at a time for one log entry. Most entries have few changes by callers.
const ROWS_AT_ONCE: usize = 16;
/// Longer descriptions are cut.
const WHAT_BYTES_MAX: usize = 1_000;

/// The range of audit log records that are kept, by number: without gaps, from the cluster's first on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRange {
    first: u64,
    next: u64,
    /// See [`Self::first_unforwarded`]. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    forwarded: u64,
}

/// One change by one caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditRow {
    /// One more than that of the record before it.
    pub number: u64,
    /// The log index of the change.
    pub index: u64,
    /// Log time of the change.
    pub at: Timestamp,
    pub caller: Arc<str>,
    /// If a token was used.
    pub token: Option<TokenId>,
    /// The permission that the change took.
    pub operation: Operation,
    /// The change, in words. It has the ids of machines, so an event finds its record after a rename.
    pub what: Arc<str>,
    /// The same with the names that the machines had before the change, if that differs.
    pub with_names: Option<Arc<str>>,
    /// The request that the change is about; `None` before cluster version 6.
    pub request: Option<RequestId>,
}

/// The row of a record. Its number and log index are stored beside it.
#[derive(Serialize, Deserialize)]
pub(crate) struct RecordRow {
    at: Timestamp,
    caller: Arc<str>,
    token: Option<TokenId>,
    operation: Operation,
    what: Arc<str>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    with_names: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    request: Option<RequestId>,
}

/// The command that records a denied API call in the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDenial {
    pub caller: Arc<str>,
    pub token: Option<TokenId>,
    pub operation: Operation,
    /// The call and the reason.
    pub what: String,
}

impl RecordDenial {
    /// Bounds the strings, which may come from anybody.
    #[must_use]
    pub fn shortened(self) -> Self {
        Self { caller: truncate(self.caller.to_string()).into(), what: truncate(self.what), ..self }
    }
}

/// Selects records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    pub caller: Option<String>,
    pub operation: Option<Operation>,
    /// Only records before the one with this number.
    pub after: Option<u64>,
}

/// One page of audit log records, the newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub records: Vec<AuditRow>,
    /// The last record that was read, if there may be more: where to continue.
    pub next: Option<u64>,
}

impl AuditRange {
    /// The number of the oldest record that is kept.
    pub fn first(self) -> u64 {
        self.first
    }

    /// The number of the next record.
    pub fn next(self) -> u64 {
        self.next
    }

    /// The number of the oldest record that the log collector lacks. It may have been removed.
    pub fn first_unforwarded(self) -> u64 {
        self.forwarded
    }

    /// Writes the row `new_value` over this one. There is no row before the first record.
    pub(super) fn replace_with(self, new_value: Self, sink: &mut RowSink) {
        let row = |trail: Self| (trail != Self::default()).then_some(trail);
        sink.replace(&Key::new(Table::AuditTrail), row(self).as_ref(), row(new_value).as_ref());
    }
}

impl Auth {
    /// Appends an audit record for a command, if its caller has a name. The record describes the command with the
    /// ids of machines, and also with their names if that differs.
    pub(crate) fn record(
        &mut self,
        now: Timestamp,
        author: &Author,
        command: &Command,
        names: &MachineNames,
        request: Option<RequestId>,
        sink: &mut RowSink,
    ) {
        let Some(operation) = Operation::of(command) else { return };
        if author.name.is_empty() {
            return;
        }
        let token = match author.credential {
            Credential::Token(id) => Some(id),
            Credential::None | Credential::Receptor | Credential::Release(_) => None,
        };
        let is_stack_bookkeeping =
            matches!(command, Command::Stack(command) if command.describe().is_empty());
        if is_stack_bookkeeping {
            return;
        }

        let describe = |names: &MachineNames| Arc::<str>::from(truncate(subject(command, names)));
        let what = describe(&MachineNames::default());
        let what_with_names = describe(names);
        let with_names = (what_with_names != what).then_some(what_with_names);
        let row = RecordRow {
            at: now,
            caller: author.name.clone().into(),
            token,
            operation,
            what,
            with_names,
            request,
        };
        self.append(&row, sink);
    }

    /// Records that all audit records before the number `next` have been forwarded.
    pub(crate) fn note_forwarded(&mut self, next: u64, sink: &mut RowSink) {
        let new_value = AuditRange { forwarded: next, ..self.trail };
        self.trail.replace_with(new_value, sink);
        self.trail = new_value;
    }

    pub(crate) fn record_denial(&mut self, at: Timestamp, denial: &RecordDenial, sink: &mut RowSink) {
        let RecordDenial { caller, token, operation, what } = denial.clone();
        self.append(
            &RecordRow { at, caller, token, operation, what: what.into(), with_names: None, request: None },
            sink,
        );
    }

    /// Writes a record under the next number, removes the oldest one beyond [`RECORDS_MAX`], and stores the new range.
    fn append(&mut self, row: &RecordRow, sink: &mut RowSink) {
        let before = self.trail;
        sink.archive(&record_key(before.next), row);
        self.trail.next += 1;
        if self.trail.next - before.first > RECORDS_MAX {
            sink.remove_archived(&record_key(before.first));
            self.trail.first += 1;
        }
        before.replace_with(self.trail, sink);
    }
}

/// Returns up to `limit` records that match the filter, the newest first. Scans at most ten thousand, so a page may be
/// short or empty although others follow.
pub fn page(rows: &dyn RowReader, filter: &AuditFilter, limit: usize) -> Result<Page, LoadError> {
    let start_key = Key::new(Table::Audit);
    let end_key = filter.after.map_or_else(|| Key::new(Table::Audit).end(), record_key);
    let scanned = rows.scan_back(&start_key, &end_key, SCANNED_MAX);
    let may_have_more = scanned.len() == SCANNED_MAX;
    // The next page continues after the last scanned row, unless this page fills up before it.
    let mut next = match scanned.last() {
        Some((last_key, _)) if may_have_more => Some(KeyReader::only_u64(last_key)?),
        _ => None,
    };

    let mut records = Vec::new();
    for (key, value) in &scanned {
        let record = read(key, value)?;
        if !filter.matches(&record) {
            continue;
        }
        if records.len() == limit {
            next = records.last().map(|last: &AuditRow| last.number);
            break;
        }
        records.push(record);
    }
    Ok(Page { records, next })
}

/// At most `limit` records from this number on, the oldest first.
pub fn records_from(rows: &dyn RowReader, first: u64, limit: usize) -> Result<Vec<AuditRow>, LoadError> {
    let found = rows.scan(&record_key(first), &Key::new(Table::Audit).end(), limit);
    found.iter().map(|(key, value)| read(key, value)).collect()
}

/// Finds the callers who made changes. Remembers the records of the last log entry, because it may have a
/// thousand changes.
pub(crate) struct Callers<'a> {
    trail: AuditRange,
    rows: &'a dyn RowReader,
    /// The index of the last entry, and its records.
    entry: Option<(u64, Vec<AuditRow>)>,
}

impl<'a> Callers<'a> {
    pub(crate) fn new(trail: AuditRange, rows: &'a dyn RowReader) -> Self {
        Self { trail, rows, entry: None }
    }

    /// The caller who made the change that `command` describes, in the log entry at `index`. `None` if the
    /// audit does not have it, or if several callers made it.
    pub(crate) fn find(&mut self, index: u64, command: &Command) -> Result<Option<Arc<str>>, LoadError> {
        if self.entry.as_ref().is_none_or(|(cached_index, _)| *cached_index != index) {
            self.entry = Some((index, records_of_log_entry(self.trail, self.rows, index)?));
        }
        let what = truncate(subject(command, &MachineNames::default()));
        let records = self.entry.iter().flat_map(|(_, records)| records);
        let mut callers = records.filter(|record| *record.what == *what).map(|record| &record.caller);
        let Some(first) = callers.next() else { return Ok(None) };
        let is_only_caller = callers.all(|other| other == first);
        Ok(is_only_caller.then(|| Arc::clone(first)))
    }
}

/// The records of the changes in one log entry, in their order.
fn records_of_log_entry(
    trail: AuditRange,
    rows: &dyn RowReader,
    index: u64,
) -> Result<Vec<AuditRow>, LoadError> {
    // Find the first record that was written at `index` or later.
    let mut next_number = first_number(trail.first..trail.next, |number| {
        let key = record_key(number);
        // A record without a row was removed after the view was taken, and so were all records before it.
        let written_at = rows.get(&key).map(|row| rows::written_at(&key, &row)).transpose()?;
        Ok(written_at.is_some_and(|written_at| written_at >= index))
    })?;

    let mut records = Vec::new();
    while next_number < trail.next {
        let batch = rows.scan(&record_key(next_number), &record_key(trail.next), ROWS_AT_ONCE);
        if batch.is_empty() {
            break;
        }
        for (key, row) in batch {
            let record = read(&key, &row)?;
            if record.index != index {
                return Ok(records);
            }
            next_number = record.number + 1;
            records.push(record);
        }
    }
    Ok(records)
}

impl AuditFilter {
    fn matches(&self, record: &AuditRow) -> bool {
        self.caller.as_deref().is_none_or(|caller| *caller == *record.caller)
            && self.operation.is_none_or(|operation| operation == record.operation)
    }
}

fn read(key: &[u8], value: &[u8]) -> Result<AuditRow, LoadError> {
    let number = KeyReader::only_u64(key)?;
    let (index, RecordRow { at, caller, token, operation, what, with_names, request }) =
        rows::decode_archive(key, value)?;
    Ok(AuditRow { number, index, at, caller, token, operation, what, with_names, request })
}

fn record_key(number: u64) -> Key {
    Key::new(Table::Audit).u64(number)
}

fn truncate(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(WHAT_BYTES_MAX));
    text
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::AuditFilter as Wanted;
