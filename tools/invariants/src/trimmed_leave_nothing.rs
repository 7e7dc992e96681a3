//! A request that has been trimmed has no rows left, in no table and no index. Neither have its children.
//!
//! This follows the rows that entries write. The simulator also compares them between nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use capstan_model::{
    ids::RequestId,
    machine::{
        event::Event,
        rows::{RowChange, Table},
    },
    requests::event::WorkflowEvent,
};

use crate::{Committed, Invariant, verdicts::judged};

/// Tables whose keys begin with a request: all data of a finished one.
const TABLES_WITH_ID_PREFIX: [Table; 9] = [
    Table::Child,
    Table::FinishedRequest,
    Table::FinishedChain,
    Table::FinishedJobs,
    Table::JobLog,
    Table::FinishedTerms,
    Table::Decision,
    Table::FinishedData,
    Table::Try,
];
/// Tables whose keys end with a request: the indexes, and the lists of retries.
const TABLES_WITH_ID_SUFFIX: [Table; 7] = [
    Table::ByCreation,
    Table::ByType,
    Table::ByUser,
    Table::ByState,
    Table::ByArg,
    Table::ByLength,
    Table::ByRetryOf,
];
/// The length of a request id.
const ID_BYTES: usize = 12;

/// The rows of finished requests, by their ids.
#[derive(Default)]
pub(crate) struct TrimmedLeaveNothing {
    rows: BTreeMap<[u8; ID_BYTES], BTreeSet<Bytes>>,
    /// The rows that number finished requests in the order of their ends.
    numbers: BTreeSet<Bytes>,
    /// The descendants of each root.
    children: BTreeMap<RequestId, Vec<RequestId>>,
}

impl Invariant for TrimmedLeaveNothing {
    fn name(&self) -> &'static str {
        "a request that has been trimmed has no rows left"
    }

    /// Tracks the rows and children of requests. After a trim, checks that no row of a trimmed request or its children
    /// is left, and that there are as many `ByEnd` rows as kept requests.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for row in &committed.rows {
            self.apply_row_change(row);
        }
        for event in committed.workflow_events() {
            if let WorkflowEvent::RequestCreated { request, policy, .. } = event
                && let Some(parent) = policy.parent
            {
                self.children.entry(parent.root).or_default().push(request.id);
            }
        }

        for event in &committed.events {
            let Event::RequestsTrimmed(trimmed) = event else { continue };
            let family = |root| self.children.remove(&root).into_iter().flatten().chain([root]);
            for id in trimmed.whole.iter().map(|whole| whole.indexed.id).flat_map(family) {
                judged();
                if let Some(rows_left) = self.rows.get(&id.0) {
                    return Err(format!(
                        "index {}: request {id} still has the rows {rows_left:?}",
                        committed.index
                    ));
                }
            }
            let kept = committed.after.archive.count();
            if self.numbers.len() as u64 != kept {
                let index = committed.index;
                let numbers = self.numbers.len();
                return Err(format!("index {index}: {kept} requests are kept, and {numbers} have a number"));
            }
        }
        Ok(())
    }
}

impl TrimmedLeaveNothing {
    /// Tracks which keys exist. Keys of the table `ByEnd` go into `numbers`. Keys that contain a request id go into
    /// `rows`, under that id. The first byte of a key is its table.
    fn apply_row_change(&mut self, row: &RowChange) {
        let (key, is_put) = match row {
            RowChange::Put { key, .. } => (key, true),
            RowChange::Delete { key } => (key, false),
        };
        let is_in_table = |table: &Table| key.first() == Some(&(*table as u8));
        if is_in_table(&Table::ByEnd) {
            if is_put {
                self.numbers.insert(key.clone())
            } else {
                self.numbers.remove(key)
            };
            return;
        }
        let id = if TABLES_WITH_ID_PREFIX.iter().any(is_in_table) {
            key[1..].first_chunk()
        } else if TABLES_WITH_ID_SUFFIX.iter().any(is_in_table) {
            key.last_chunk()
        } else {
            return;
        };
        let id = *id.expect("these keys have an id");
        let rows = self.rows.entry(id).or_default();
        if is_put {
            rows.insert(key.clone())
        } else {
            rows.remove(key)
        };
        if rows.is_empty() {
            self.rows.remove(&id);
        }
    }
}
