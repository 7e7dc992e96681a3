//! Restores a backup as a new cluster, in an empty data directory.
//!
//! After a check of the whole backup, [`restore`] writes in this order:
//!
//! 1. a vote, into the log. It has the term of the last entry, because the first leader needs a higher one.
//! 2. the rows, into a new database, and the effects of the entries after the backup
//! 3. the new cluster: see [`capstan_model::machine::command::Act::NewCluster`]
//! 4. the identity
//! 5. the pointer to the database
//!
//! A node refuses a directory with a vote and without this pointer as incomplete. So after a crash, only
//! another restore can continue, and it writes everything again. The first start finds a log that does not
//! reach the state, as after a power cut, and starts a new one.

use std::{
    io::{self, Read, Seek},
    sync::Arc,
};

use capstan_backup::{BackupError, BackupReader, verify};
use capstan_model::{
    backups::RepositoryAccess,
    cluster::members::{KeyHash, free_id},
    ids::{ClusterId, DiskId, NodeId},
    machine::{
        command::{Entry, NewCluster},
        rejection::Rejection,
    },
    mutant,
    secrets::Secrets,
    time::Timestamp,
};
use openraft::vote::RaftLeaderId;

use crate::{
    ports::Entropy,
    recovery::{entry_log::LoggedEntry, offline_state::OfflineState},
    storage::{
        LOG,
        engine::{Batch, Direction, Disk, Engine, EngineKind},
        generation::{self, GenerationPointer},
        identity::{self, Identity, identity_of},
        rows::{self, AppliedPosition},
    },
    type_config::{LogId, Vote},
    utc::rfc3339,
};

/// The bytes of rows in one write.
const BATCH_BYTES: usize = 1 << 20;

/// The options for restoring a backup as the first node of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restore {
    /// The key of this machine.
    pub key: KeyHash,
    /// `host:port` for its peers.
    pub address: Arc<str>,
    /// Whether the cluster runs nothing before [`capstan_model::machine::command::Command::Release`].
    pub is_held: bool,
    /// The wall clock.
    pub now: Timestamp,
    /// The repository from which the backup was fetched. The new cluster continues with it.
    pub repository: Option<RepositoryAccess>,
}

/// Entries that the old cluster has applied after the backup.
pub struct LaterEntries<'a> {
    /// Entries after this log time are left out.
    pub until: Timestamp,
    /// In their order, without gaps. Entries that are in the backup may come first.
    pub entries: &'a mut dyn Iterator<Item = io::Result<LoggedEntry>>,
}

/// A new cluster on this disk.
#[derive(Debug, Clone, PartialEq)]
pub struct RestoredCluster {
    pub cluster: ClusterId,
    /// The id of its first node, which no node of the old cluster had.
    pub node: NodeId,
    /// The log time of the last entry of the old cluster in it.
    pub time: Timestamp,
    /// Its secrets. The caller restores their keys.
    pub secrets: Secrets,
}

/// Why a backup was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Nothing was written.
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the data directory has the data of a node: restore into an empty one")]
    NotEmpty,
    #[error("the data directory is in use by another process")]
    InUse(#[source] io::Error),
    #[error(
        "this machine has the key of node {node} in the backup: remove `node.key` from the data directory"
    )]
    KnownKey { node: NodeId },
    /// Every node id was used.
    #[error(transparent)]
    NoId(#[from] Rejection),
    #[error("the backup is newer than the wanted time: take an earlier one")]
    TooNew {
        /// The log time of its last entry.
        time: Timestamp,
    },
    #[error(
        "the entries from {} to {} are missing: restore the moment {}, or a later backup",
        .after + 1,
        .next - 1,
        rfc3339(*.time)
    )]
    Gap {
        /// The last entry before the gap.
        after: u64,
        /// The first entry after the gap.
        next: u64,
        /// The log time of the last entry before the gap.
        time: Timestamp,
    },
    #[error("cannot read the entries after the backup")]
    Entries(#[source] io::Error),
    #[error("the data directory cannot be used: failed to {attempted}")]
    Disk {
        /// The failed step: a verb and its object.
        attempted: &'static str,
        #[source]
        source: io::Error,
    },
}

fn failed(attempted: &'static str) -> impl Fn(io::Error) -> RestoreError {
    move |source| RestoreError::Disk { attempted, source }
}

/// Makes a new cluster of a backup, with this machine as its only node. Blocks.
///
/// # Errors
/// A damaged backup is refused before anything is written, and a directory with data stays as it is. After
/// other errors, the next call begins anew.
pub fn restore(
    disk: &Arc<dyn Disk>,
    mut backup: impl Read + Seek,
    wanted: Restore,
    later: Option<LaterEntries<'_>>,
    entropy: &dyn Entropy,
) -> Result<RestoredCluster, RestoreError> {
    // `open_and_lock_log` checks more, but writes to the directory. So it runs only after the backup is verified.
    if generation::find(&**disk).map_err(failed("find the state"))? != GenerationPointer::Nothing {
        return Err(RestoreError::NotEmpty);
    }
    verify(&mut backup)?;
    backup.rewind().map_err(BackupError::Io)?;
    let backup = BackupReader::new(backup)?;
    let keys = backup.keys().to_vec();

    let log = open_and_lock_log(&**disk)?;
    let term = backup.header().term;
    let source_node = NodeId(backup.header().node);
    save_vote(&*log, term, source_node).map_err(failed("write the vote"))?;
    let generation = generation::create(disk).map_err(failed("create the state"))?;
    write_rows(generation.engine(), backup)?;
    let mut state = OfflineState::load(generation.engine()).map_err(failed("load the restored state"))?;
    if let Some((node, _)) = state.state().members.with_key(wanted.key) {
        return Err(RestoreError::KnownKey { node });
    }
    if let Some(later) = later {
        apply_later_entries(&mut state, later)?;
    }

    let node = free_id(state.state())?;
    let time = state.state().log_time();
    let secrets = state.state().secrets.clone();
    // Entries after the backup may have a higher term.
    save_vote(&*log, state.term(), node).map_err(failed("write the vote"))?;
    let Restore { key, address, is_held, now, repository } = wanted;
    let repository = repository.and_then(|access| access.seal(&secrets, &keys, now, entropy.u128()));
    let new = NewCluster { cluster: ClusterId(entropy.u128()), node, key, address, is_held, repository };
    let cluster = state.begin_cluster(new, now).map_err(failed("begin the new cluster"))?;
    generation.engine().flush().map_err(failed("sync the state"))?;
    let identity = Identity { cluster: Some(cluster), node, disk: DiskId(entropy.u128()), boot: 0 };
    identity::write(&**disk, &identity).map_err(failed("write the identity"))?;
    generation::switch_to(&generation).map_err(failed("write the pointer to the state"))?;
    Ok(RestoredCluster { cluster, node, time, secrets })
}

/// Opens the log, which also locks the directory. Refuses a directory with data.
fn open_and_lock_log(disk: &dyn Disk) -> Result<Arc<dyn Engine>, RestoreError> {
    let log = disk.open_engine(LOG, EngineKind::Log).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => RestoreError::InUse(error),
        _ => failed("open the log")(error),
    })?;
    match has_data(disk, &*log).map_err(failed("read the log"))? {
        true => Err(RestoreError::NotEmpty),
        false => Ok(log),
    }
}

/// Whether a directory without a live database holds the data of a node. The remains of an interrupted restore, which
/// are a vote without entries, do not count.
fn has_data(disk: &dyn Disk, log: &dyn Engine) -> io::Result<bool> {
    let entries = log.scan(&rows::entry_key(0), &rows::entries_end(), 1, Direction::Forward)?;
    if !entries.is_empty() || log.get(rows::PURGED_KEY)?.is_some() {
        return Ok(true);
    }
    // A machine that has joined a cluster has an identity before its first start, and no vote.
    Ok(log.get(rows::VOTE_KEY)?.is_none() && identity_of(disk)?.is_some())
}

/// Durably stores a vote for `node` in `term`, so that the first leader of the restored cluster gets a higher term.
fn save_vote(log: &dyn Engine, mut term: u64, node: NodeId) -> io::Result<()> {
    mutant!("vote-not-restored", term = 0);
    let vote = Vote { leader_id: RaftLeaderId::new(term, node.0), committed: false };
    let mut batch = Batch::default();
    batch.put(rows::VOTE_KEY, rows::encode_vote(&vote));
    log.write(batch)?;
    log.flush()
}

/// Writes all rows of a backup, and its position in the log.
fn write_rows<R: Read>(engine: &dyn Engine, backup: BackupReader<R>) -> Result<(), RestoreError> {
    let header = backup.header();
    let checksum = u128::from_str_radix(&header.checksum, 16)
        .map_err(|_| BackupError::Damaged { reason: "its header has no checksum".to_owned() })?;
    let log_id = LogId::new(header.term.into(), header.index);
    let mut batch = Batch::default();
    batch.put(
        rows::APPLIED_KEY,
        rows::encode_applied(&AppliedPosition { log_id, log_flushed_upto: None, checksum }),
    );
    let mut bytes = 0;
    for row in backup {
        let (key, value) = row?;
        bytes += key.len() + value.len();
        batch.put(key, value);
        if bytes >= BATCH_BYTES {
            engine.write(std::mem::take(&mut batch)).map_err(failed("write the rows"))?;
            bytes = 0;
        }
    }
    engine.write(batch).map_err(failed("write the rows"))
}

/// Applies the entries after the backup, up to the wanted time.
fn apply_later_entries(state: &mut OfflineState<'_>, later: LaterEntries<'_>) -> Result<(), RestoreError> {
    let LaterEntries { until, entries } = later;
    let time = state.state().log_time();
    if time > until {
        return Err(RestoreError::TooNew { time });
    }
    for entry in entries {
        let entry = entry.map_err(RestoreError::Entries)?;
        let applied = state.state().index();
        if entry.index <= applied {
            continue;
        }
        let has_gap = entry.index > applied + 1;
        if has_gap {
            let time = state.state().log_time();
            // All missing entries are later than the wanted time.
            if time >= until {
                break;
            }
            return Err(RestoreError::Gap { after: applied, next: entry.index, time });
        }
        if let Some(Entry::V1 { time, .. } | Entry::V2 { time, .. }) = &entry.entry
            && *time > until
        {
            break;
        }
        state.apply(&entry).map_err(failed("apply the entries after the backup"))?;
    }
    Ok(())
}
