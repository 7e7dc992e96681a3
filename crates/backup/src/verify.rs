use std::io::Read;

use capstan_model::machine::{
    invariant,
    rows::{ARCHIVE_FROM, Table, written_at},
    state::State,
    versions,
};

use crate::{BackupError, BackupReader, Header, Row, Summary};

/// An intact backup of a valid state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedBackup {
    pub header: Header,
    pub summary: Summary,
    /// The number of secrets whose key is not in the backup.
    pub secrets_without_key: usize,
}

/// Reads a whole backup, and checks that a cluster can start from it.
///
/// Checks the archive, variables and replies to idempotent calls row by row. All other rows refer to each
/// other, so they are in memory together. They determine how much memory this needs: unfinished requests,
/// LRPs, tasks, 128 MiB of specs, and some small tables. Each variable adds eight bytes.
pub fn verify(input: impl Read) -> Result<VerifiedBackup, BackupError> {
    let mut reader = BackupReader::new(input)?;
    let header = reader.header().clone();
    let keys = reader.keys().to_vec();
    if header.version > versions::NEWEST {
        return Err(BackupError::NewerVersion { found: header.version, known: versions::NEWEST });
    }

    let mut row_checks = RowChecks::default();
    let mut failure = None;
    // The rows end at the first error, which `failure` keeps.
    let rows = reader.by_ref().map_while(|row| {
        let outcome = row.and_then(|row| row_checks.check(row, header.index));
        match outcome {
            Ok(unchecked_row) => Some(unchecked_row),
            Err(error) => {
                failure = Some(error);
                None
            }
        }
    });
    let state = State::load(rows.flatten());
    if let Some(failure) = failure {
        return Err(failure);
    }
    let state = state.map_err(invalid)?;

    let checksum = state.checksum().wrapping_add(row_checks.checksum);
    compare(&header, &state, checksum)?;
    invariant::check_loaded(&state).map_err(invalid)?;
    invariant::check_revisions(row_checks.revisions, state.variables.revision()).map_err(invalid)?;
    Ok(VerifiedBackup {
        header,
        summary: reader.finish()?,
        secrets_without_key: state.secrets.count_without(&keys),
    })
}

/// The facts about rows that were checked one by one.
#[derive(Default)]
struct RowChecks {
    /// Their share in the checksum.
    checksum: u128,
    /// Those of all variables.
    revisions: Vec<u64>,
}

impl RowChecks {
    /// Checks a row that refers to no others, adds it to the totals if it is not an archive row, and returns `None`.
    /// Returns any other row unchecked. `index` is the last log index of the backup.
    fn check(&mut self, (key, value): Row, index: u64) -> Result<Option<Row>, BackupError> {
        match Table::of(&key) {
            Some(table) if table as u8 >= ARCHIVE_FROM => {
                // A view at the index of the backup ignores archive rows that are newer.
                let written = written_at(&key, &value).map_err(invalid)?;
                if written > index {
                    return Err(invalid(format!(
                        "it ends at entry {index}, but entry {written} has written a row"
                    )));
                }
                Ok(None)
            }
            Some(Table::Variable | Table::Idempotency) => {
                let single_row_state = State::load([(key, value)]).map_err(invalid)?;
                invariant::check_loaded_rows(&single_row_state).map_err(invalid)?;
                self.checksum = self.checksum.wrapping_add(single_row_state.checksum());
                self.revisions
                    .extend(single_row_state.variables.iter().map(|(_, variable)| variable.revision));
                Ok(None)
            }
            _ => Ok(Some((key, value))),
        }
    }
}

/// Checks that the header describes the rows.
fn compare(header: &Header, state: &State, checksum: u128) -> Result<(), BackupError> {
    let cluster = state.cluster.map(|cluster| cluster.id.to_string()).unwrap_or_default();
    let checksum = format!("{checksum:032x}");
    let facts = [
        ("the index", header.index.to_string(), state.index().to_string()),
        ("the checksum", header.checksum.clone(), checksum),
        ("the cluster", header.cluster.clone(), cluster),
        ("the cluster version", header.version.to_string(), state.version().to_string()),
    ];
    match facts.into_iter().find(|(_, expected, found)| expected != found) {
        None => Ok(()),
        Some((fact, expected, found)) => Err(invalid(format!("{fact} is {found}, and not {expected}"))),
    }
}

fn invalid(reason: impl ToString) -> BackupError {
    BackupError::Invalid { reason: reason.to_string() }
}
