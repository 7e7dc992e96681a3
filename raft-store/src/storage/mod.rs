//! Opens a data directory: checks its owner, repairs the effects of a crash, and refuses a directory that has
//! lost acknowledged data.
//!
//! [`open`] replaces a damaged state by the newest snapshot and the log after it. If they do not have
//! everything, [`OpenError::repair_snapshot`] says which snapshot of another node helps.
//!
//! ```text
//! identity                 the node, disk and cluster of the directory
//! peers                    the other nodes, see known_peers.rs
//! version                  the operators' choice for the next cluster version, see upgrades.rs
//! last_leader              see last_leader.rs
//! log/                     the log engine; its lock is the directory's
//! state/                   the live database, see generation.rs
//! snapshots/               see snapshot.rs
//! ```
//!
//! `closed.rs` reads a directory in the same way, and changes nothing.

pub(crate) mod closed;
pub mod data_files;
pub mod engine;
mod error;
pub(crate) mod generation;
pub mod identity;
pub(crate) mod last_leader;
pub(crate) mod log;
pub(crate) mod rows;
pub(crate) mod snapshot;
pub(crate) mod snapshot_trigger;

use std::{io, sync::Arc};

use bytes::Bytes;
use capstan_model::ids::{DiskId, NodeId};

pub(crate) use self::error::RepairSnapshot;
use self::error::shown;
pub use self::error::{OpenError, grouped};
use crate::{
    ports::FatalSink,
    runtime,
    storage::{
        engine::{Direction, Disk, EngineKind, Health, LatchedDisk, Space, is_damage},
        generation::{Generation, GenerationPointer},
        identity::{Identity, IdentityFile},
        log::{LogMeter, LogStore},
        snapshot::{SnapshotBuilder, SnapshotHandle, SnapshotReceiver, Snapshots},
    },
    type_config::LogId,
    write::machine::{
        Checksums, LiveGeneration, LoadedState, MachineParts, StateMachine, load, position, version,
    },
};

/// The log engine's directory.
pub(crate) const LOG: &str = "log";

/// The parameters for opening a data directory.
#[derive(Clone)]
pub(crate) struct OpenParameters {
    /// The node that it must belong to.
    pub(crate) node: NodeId,
    /// The id of the disk, if it is a new one.
    pub(crate) new_disk: DiskId,
    /// The newest cluster version that this binary knows.
    pub(crate) newest: u32,
    /// Called if a write fails later.
    pub(crate) fatal: Arc<dyn FatalSink>,
}

/// An open data directory: the parts for openraft, and those that stay with the node.
pub(crate) struct OpenStorage {
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
    pub(crate) store: Store,
    /// Whether a part of the data was damaged, and is replaced now.
    pub(crate) was_damaged: bool,
}

/// The part of the data directory that the node uses beside openraft. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store {
    disk: Arc<dyn Disk>,
    identity: Arc<IdentityFile>,
    snapshots: Arc<Snapshots>,
    checksums: Arc<Checksums>,
    live: Arc<LiveGeneration>,
    meter: Arc<LogMeter>,
    log: LogStore,
    health: Health,
}

impl Store {
    /// The data directory, for the small files beside Raft's data.
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    pub(crate) fn identity(&self) -> &IdentityFile {
        &self.identity
    }

    /// Checksums of the live rows at the newest indexes divisible by 1,024, oldest first.
    pub(crate) fn checksums(&self) -> Vec<(u64, u128)> {
        self.checksums.all()
    }

    /// Counts the bytes appended to the log.
    pub(crate) fn meter(&self) -> Arc<LogMeter> {
        Arc::clone(&self.meter)
    }

    /// Another handle to the log, for reading.
    pub(crate) fn log(&self) -> LogStore {
        self.log.clone()
    }

    pub(crate) fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }

    /// Flushes the state engine beside apply, so that the next snapshot interrupts apply only briefly.
    pub(crate) async fn prepare_snapshot(&self) -> io::Result<()> {
        let live = self.live.get();
        runtime::spawn_blocking(move || live.engine().flush()).await.flatten()
    }

    /// Reads a range of the live state after that range was unreadable in a snapshot. The two share most of their
    /// files, so the state may be damaged too. If it is, the node stops, and its next start replaces the state.
    pub(crate) fn read_again(&self, from: &[u8], to: &[u8], limit: usize) {
        let live = self.live.get();
        // Known damage is not reported again. Otherwise a node that runs on a damaged state, because no other node can
        // replace it, would stop at every backup.
        if matches!(live.damage(), Ok(None))
            && let Err(error) = live.engine().scan(from, to, limit, Direction::Forward)
            && is_damage(&error)
        {
            self.health.fail("read rows for a backup", &error);
        }
    }

    /// The snapshot with the highest index. Holding it keeps its files.
    pub(crate) fn newest_snapshot(&self) -> Option<SnapshotHandle> {
        self.snapshots.newest()
    }

    /// Starts to receive a snapshot from another node.
    pub(crate) fn receive_snapshot(&self, manifest: &Bytes) -> io::Result<SnapshotReceiver> {
        self.snapshots.receive(manifest)
    }
}

/// Opens a data directory, or creates a new one, and begins a new incarnation of its node.
pub(crate) async fn open(disk: Arc<dyn Disk>, opening: OpenParameters) -> Result<OpenStorage, OpenError> {
    open_as(disk, opening, false).await
}

/// As [`open`], but takes a state of which some rows are known to be unreadable.
pub(crate) async fn open_damaged(
    disk: Arc<dyn Disk>,
    opening: OpenParameters,
) -> Result<OpenStorage, OpenError> {
    open_as(disk, opening, true).await
}

/// Implements [`open`] and, with `accepts_damaged_rows`, [`open_damaged`].
async fn open_as(
    disk: Arc<dyn Disk>,
    opening: OpenParameters,
    accepts_damaged_rows: bool,
) -> Result<OpenStorage, OpenError> {
    let health = Health::new(opening.fatal);
    let disk: Arc<dyn Disk> = Arc::new(LatchedDisk::new(disk, health.clone()));
    let log_engine = disk.open_engine(LOG, EngineKind::Log).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => OpenError::InUse(error),
        _ => OpenError::Disk { attempted: "open the log", source: error },
    })?;

    let known = identity::identity_of(&*disk).map_err(failed("read the identity"))?;
    if let Some(known) = known
        && known.node != opening.node
    {
        return Err(OpenError::OtherNode { found: known.node, wanted: opening.node });
    }

    let snapshots = Arc::new(Snapshots::open(Arc::clone(&disk)).map_err(failed("open the snapshots"))?);
    let log = LogStore::open(log_engine, snapshots.durable()).await.map_err(failed("read the log"))?;
    let has_met_cluster = known.is_some_and(|known| known.cluster.is_some());
    if has_met_cluster && log.is_untouched() {
        // A node that has met a cluster has voted or received entries. With an empty log and vote it could
        // vote a second time.
        return Err(OpenError::Incomplete { missing: "the log" });
    }
    if known.is_none() && !log.is_untouched() {
        return Err(OpenError::Incomplete { missing: "the file `identity`" });
    }

    let (state, replaces_damaged_state) = match open_state(&disk, &log, opening.newest, accepts_damaged_rows)
    {
        Err(damage @ OpenError::StateDamaged { .. }) => {
            (start_from_empty_state(&disk, &log, &snapshots, damage).await?, true)
        }
        opened => (opened?, false),
    };
    let machine = start_machine(state, &log, &snapshots, health, opening.newest).await?;
    if replaces_damaged_state {
        generation::remove_replaced(&machine.parts().live.get()).map_err(failed("remove a damaged state"))?;
    }
    let had_damaged_snapshot = snapshots.remove_damaged().map_err(failed("remove a damaged snapshot"))?;
    let was_damaged = had_damaged_snapshot || replaces_damaged_state;

    let new_identity = Identity { cluster: None, node: opening.node, disk: opening.new_disk, boot: 0 };
    let identity = IdentityFile::new(Arc::clone(&disk), known.unwrap_or(new_identity));
    identity.raise_boot().map_err(failed("raise the boot count"))?;
    let parts = machine.parts();
    let store = Store {
        disk,
        identity: Arc::new(identity),
        snapshots,
        checksums: Arc::clone(&parts.checksums),
        live: Arc::clone(&parts.live),
        meter: log.meter(),
        log: log.clone(),
        health: parts.health.clone(),
    };
    Ok(OpenStorage { log, machine, store, was_damaged })
}

/// Opens and loads the state that the pointer names.
fn open_state(
    disk: &Arc<dyn Disk>,
    log: &LogStore,
    newest: u32,
    accepts_damaged_rows: bool,
) -> Result<(Generation, LoadedState), OpenError> {
    let found = find_state(&**disk, log)?;
    let generation = generation::open(disk, found).map_err(state_read_failed(log, "open the state"))?;
    let loaded = load_state(&generation, log, newest, accepts_damaged_rows)?;
    Ok((generation, loaded))
}

/// Reads the pointer to the live state. Only a node that has never written to its log may lack the pointer.
fn find_state(disk: &dyn Disk, log: &LogStore) -> Result<GenerationPointer, OpenError> {
    let found = generation::find(disk).map_err(state_read_failed(log, "find the state"))?;
    if found == GenerationPointer::Nothing && !log.is_untouched() {
        return Err(OpenError::Incomplete { missing: "the pointer to the state" });
    }
    Ok(found)
}

/// Loads a state. Fails if its cluster version is above `newest`, if the log has lost entries that the state recorded
/// as durable, or if the state is marked as damaged and `accepts_damaged_rows` is not set.
fn load_state(
    generation: &Generation,
    log: &LogStore,
    newest: u32,
    accepts_damaged_rows: bool,
) -> Result<LoadedState, OpenError> {
    let engine = generation.engine();
    let newer = version::find_unsupported(engine, newest)
        .map_err(state_read_failed(log, "read the cluster version"))?;
    if let Some(raised) = newer {
        return Err(OpenError::newer_version(raised, newest));
    }
    // This comes before the other rows, because a damaged state can be replaced, and a log cannot.
    let position = position(engine).map_err(state_read_failed(log, "load the state"))?;
    check_log_has_flushed_entries(log, position.and_then(|applied| applied.log_flushed_upto))?;
    let loaded = load(engine).map_err(state_read_failed(log, "load the state"))?;
    match generation.damage().map_err(failed("read the state"))? {
        Some(reason) if !accepts_damaged_rows => Err(OpenError::StateDamaged {
            purged: purged_index(log),
            is_usable: true,
            source: io::Error::new(io::ErrorKind::InvalidData, reason),
        }),
        _ => Ok(loaded),
    }
}

/// Returns the error mapper for a failed read of the state. It tells damage, which a snapshot can fix, from
/// other disk errors.
fn state_read_failed(log: &LogStore, attempted: &'static str) -> impl Fn(io::Error) -> OpenError {
    let purged = purged_index(log);
    move |source| match is_damage(&source) {
        true => OpenError::StateDamaged { purged, is_usable: false, source },
        false => OpenError::Disk { attempted, source },
    }
}

fn purged_index(log: &LogStore) -> u64 {
    log.purged().map_or(0, |purged| purged.index())
}

/// Begins with an empty state instead of a damaged one, if the newest snapshot and the log after it have
/// everything. [`finish_install`] then installs the snapshot. The damaged state stays until that is done.
async fn start_from_empty_state(
    disk: &Arc<dyn Disk>,
    log: &LogStore,
    snapshots: &Arc<Snapshots>,
    damage: OpenError,
) -> Result<(Generation, LoadedState), OpenError> {
    tracing::error!("{damage}");
    #[cfg(feature = "simulation")]
    crate::witness::report(&crate::witness::StorageChange::DamageFound(&damage.to_string()));

    let to_check = Arc::clone(snapshots);
    let intact = runtime::spawn_blocking(move || to_check.newest_intact()).await.flatten();
    let snapshot_end =
        intact.map_err(failed("check the snapshots"))?.map(|snapshot| snapshot.manifest().last_log_id);
    if !can_replace_state(snapshot_end, log) {
        return Err(damage);
    }

    capstan_model::sometimes!("a damaged state is replaced by a snapshot and the log");
    tracing::warn!(snapshot = snapshot_end.map(|end| end.index()), "replacing the damaged state");
    let generation = generation::create_replacement(disk).map_err(failed("create a state"))?;
    // Installing a snapshot switches the pointer. Without a snapshot, the empty state has to become live here.
    if snapshot_end.is_none() {
        generation::switch_to(&generation).map_err(failed("create a state"))?;
    }
    let loaded = load(generation.engine()).map_err(failed("load the new state"))?;
    Ok((generation, loaded))
}

/// Whether a snapshot that ends at this entry and the log after it can replace the state. Without a snapshot,
/// only a log that has entries and was never purged can.
fn can_replace_state(snapshot: Option<LogId>, log: &LogStore) -> bool {
    snapshot >= log.purged() && (snapshot.is_some() || log.last().is_some())
}

/// Makes the state and the log fit together after a crash.
async fn start_machine(
    (generation, loaded): (Generation, LoadedState),
    log: &LogStore,
    snapshots: &Arc<Snapshots>,
    health: Health,
    newest: u32,
) -> Result<StateMachine, OpenError> {
    let generation = Arc::new(generation);
    #[cfg(feature = "simulation")]
    let flushed = loaded.applied.and_then(|applied| applied.log_flushed_upto);
    let parts = MachineParts {
        snapshots: Arc::clone(snapshots),
        flushed: log.flushed(),
        checksums: Arc::default(),
        live: Arc::new(LiveGeneration::new(Arc::clone(&generation))),
        health,
        newest,
        publisher: None,
    };
    let mut machine = StateMachine::new(generation, loaded, parts);
    finish_install(&mut machine, snapshots).await.map_err(failed("install the newest snapshot"))?;
    reconcile(log, &mut machine, snapshots).await?;
    #[cfg(feature = "simulation")]
    crate::witness::report(&crate::witness::StorageChange::Opened {
        applied: machine.applied().map(crate::witness::position),
        flushed,
        voters: crate::witness::voters(machine.membership()),
    });
    Ok(machine)
}

/// Refuses a log that has lost entries it had reported as durable.
fn check_log_has_flushed_entries(log: &LogStore, flushed: Option<u64>) -> Result<(), OpenError> {
    let last = log.last().map(|last| last.index());
    match flushed {
        // A purged log ends with the last purged entry.
        Some(flushed) if last < Some(flushed) => Err(OpenError::LogLost { last, flushed }),
        _ => Ok(()),
    }
}

/// Completes an installation that a crash has interrupted. Also replaces a state that is older than the
/// newest snapshot, after a power cut or because it is the empty replacement of a damaged one.
async fn finish_install(machine: &mut StateMachine, snapshots: &Snapshots) -> io::Result<()> {
    capstan_model::mutant!("newer-snapshot-not-installed", return Ok(()));
    while let Some(newest) = snapshots.newest()
        && Some(newest.manifest().last_log_id) > machine.applied()
    {
        capstan_model::sometimes!("state taken from a snapshot at the start");
        let Err(error) = machine.install(Arc::clone(&newest)).await else { break };
        // Only a damaged snapshot is skipped. An intact one can also fail to install, for instance if this binary does
        // not know its cluster version.
        match newest.check() {
            Ok(()) => return Err(error),
            Err(damage) => snapshots.set_aside(&newest, damage)?,
        }
    }
    Ok(())
}

/// Starts a new log if the old one does not contain the last applied entry. That happens after a power cut,
/// because entries are applied once they are written, not once they are durable. The log may have lost its
/// tail, or the replacement of its tail. The missing entries are committed and in the state, and entries in
/// their place are not committed. So this takes a snapshot of the state, and the new log starts after it.
async fn reconcile(
    log: &LogStore,
    machine: &mut StateMachine,
    snapshots: &Arc<Snapshots>,
) -> Result<(), OpenError> {
    let applied = machine.applied();
    check_state_reaches_log(log, applied)?;
    let Some(applied) = applied else { return Ok(()) };
    capstan_model::mutant!("log-behind-state-kept", return Ok(()));
    let snapshot_end = snapshots.newest().map(|newest| newest.manifest().last_log_id);
    if log.contains(applied).map_err(failed("read the log"))? {
        // If the snapshot that covered the purged entries was damaged and set aside, a new one has to cover them.
        if snapshot_end < log.purged() {
            snapshot_now(machine, snapshots).await.map_err(failed("take a snapshot of the state"))?;
        }
        return Ok(());
    }
    tracing::warn!(
        applied = %applied,
        last = %shown(&log.last().map(|last| last.index())),
        "the log does not contain the last applied entry: starting a new log after it"
    );
    if snapshot_end < Some(applied) {
        snapshot_now(machine, snapshots).await.map_err(failed("take a snapshot of the state"))?;
    }
    log.restart_after(applied).await.map_err(failed("start a new log"))
}

/// Refuses a state that ends before the log begins.
fn check_state_reaches_log(log: &LogStore, applied: Option<LogId>) -> Result<(), OpenError> {
    match log.purged() {
        Some(purged) if applied < Some(purged) => {
            Err(OpenError::StateLost { purged: purged.index(), applied: applied.map(|id| id.index()) })
        }
        _ => Ok(()),
    }
}

async fn snapshot_now(machine: &StateMachine, snapshots: &Arc<Snapshots>) -> io::Result<()> {
    let generation = machine.parts().live.get();
    SnapshotBuilder::start(Arc::clone(snapshots), generation).await.build().await.map(drop)
}

pub(crate) fn failed(attempted: &'static str) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Disk { attempted, source }
}

#[cfg(test)]
pub(crate) mod tests;
