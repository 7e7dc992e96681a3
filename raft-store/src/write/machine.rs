//! The state machine: applies committed entries through the model and writes the rows they change.
//!
//! Entries that are ready together become one batch. First it writes their rows, the applied log id and the
//! membership at once. Then it publishes the view, responds to the callers, and notifies openraft. So a caller
//! with the reply to a command also finds its effect in the view.

mod checksums;
mod load;
pub(crate) mod version;

use std::{io, sync::Arc, time::Duration};

use capstan_model::{
    buggify, failpoint,
    machine::{
        apply::{apply, apply_blank},
        budget::StatePart,
        command::{Act, Entry},
        rows::{Key, RowChange, Table},
        state::State,
    },
};
use futures::{FutureExt, Stream, StreamExt};
use metrics::Histogram;
use openraft::{
    EntryPayload, OptionalSend, Snapshot,
    entry::RaftEntry as _,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::SnapshotOf,
};
use tokio::time::Instant;

pub(crate) use self::{
    checksums::Checksums,
    load::{LoadedState, load, position},
};
#[cfg(feature = "simulation")]
use crate::witness::{self, StorageChange};
use crate::{
    handle::APPLY_SECONDS,
    read::view::View,
    runtime,
    storage::{
        engine::{Batch, Direction, Health},
        generation::{self, Generation},
        log::FlushMark,
        rows::{self, AppliedPosition, RequiredVersion},
        snapshot::{SnapshotBuilder, SnapshotHandle, Snapshots},
    },
    type_config::{AppliedIndex, LogId, RaftEntry, SnapshotMeta, StoredMembership, TypeConfig},
    write::publish::{Effects, Publisher},
};

/// Entries in a batch: enough to share the cost of a write, and few enough not to delay the first.
const BATCH_ENTRIES_MAX: usize = 64;
/// With entries of this size, or that much state of requests, a batch can take long enough to delay heartbeats. Smaller
/// batches would lose more time by a change of threads than they take.
const LONG_ENTRIES_BYTES: usize = 64 << 10;
const LONG_REQUESTS_BYTES: u64 = 4 << 20;
/// The delay of a slow apply, in simulations.
const APPLY_SLOW: Duration = Duration::from_millis(8);

/// The Raft state machine, which applies committed entries and writes the rows that they change.
pub(crate) struct StateMachine {
    state: State,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// Set if the membership changed in the current batch.
    membership_is_unwritten: bool,
    /// When the last entry with a stamp of log time was applied. Raft's own entries have none.
    stamped_at: Instant,
    generation: Arc<Generation>,
    parts: MachineParts,
    /// The times of batches, from the decoding to the write.
    apply_seconds: Histogram,
}

/// The dependencies of the state machine.
#[derive(Clone)]
pub(crate) struct MachineParts {
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) flushed: Arc<FlushMark>,
    pub(crate) checksums: Arc<Checksums>,
    pub(crate) live: Arc<LiveGeneration>,
    pub(crate) health: Health,
    /// The newest cluster version that this binary knows.
    pub(crate) newest: u32,
    /// `None` while the data directory is being opened.
    pub(crate) publisher: Option<Arc<Publisher>>,
}

/// The current database (generation) of the state machine, for readers outside it.
pub(crate) struct LiveGeneration(std::sync::Mutex<Arc<Generation>>);

impl LiveGeneration {
    pub(crate) fn new(generation: Arc<Generation>) -> Self {
        Self(std::sync::Mutex::new(generation))
    }

    pub(crate) fn get(&self) -> Arc<Generation> {
        Arc::clone(&self.0.lock().expect("nothing panics while holding it"))
    }

    fn set(&self, generation: Arc<Generation>) {
        *self.0.lock().expect("nothing panics while holding it") = generation;
    }
}

impl StateMachine {
    pub(crate) fn new(generation: Arc<Generation>, loaded: LoadedState, parts: MachineParts) -> Self {
        Self {
            state: loaded.state,
            applied: loaded.applied.map(|applied| applied.log_id),
            membership: loaded.membership,
            membership_is_unwritten: false,
            stamped_at: Instant::now(),
            generation,
            parts,
            apply_seconds: metrics::histogram!(APPLY_SECONDS),
        }
    }

    pub(crate) fn publish_to(&mut self, publisher: Arc<Publisher>) {
        self.parts.publisher = Some(publisher);
    }

    /// The last entry applied.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied
    }

    pub(crate) fn parts(&self) -> &MachineParts {
        &self.parts
    }

    /// The membership as of the last entry applied.
    #[cfg(feature = "simulation")]
    pub(crate) fn membership(&self) -> &StoredMembership {
        &self.membership
    }

    pub(crate) fn view(&self) -> View {
        let stamped_at =
            if capstan_model::mutant!("election-delays-timers") { Instant::now() } else { self.stamped_at };
        View::new(self.state.clone(), Arc::clone(&self.generation), self.parts.health.clone(), stamped_at)
    }

    /// Whether applying these entries may take long enough to delay heartbeats, because either the entries or the
    /// stored requests are large.
    fn may_take_long(&self, entries: &[EntryResponder<TypeConfig>]) -> bool {
        let bytes = entries.iter().map(|(entry, _)| match &entry.payload {
            EntryPayload::Normal(data) => data.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        });
        bytes.sum::<usize>() >= LONG_ENTRIES_BYTES
            || self.state.usage().of(StatePart::Requests) >= LONG_REQUESTS_BYTES
    }

    /// Applies entries, writes their rows in one batch, publishes the new view, and then responds to openraft. In this
    /// order, a caller that has its reply also finds the effect in the view.
    fn apply_batch(&mut self, entries: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let started = Instant::now();
        let mut batch = Batch::default();
        let mut effects = Effects::default();
        let mut responders = Vec::new();
        for (entry, responder) in entries {
            self.apply_entry(&entry, &mut batch, &mut effects)?;
            if let Some(responder) = responder {
                responders.push((responder, AppliedIndex(entry.index())));
            }
        }

        if capstan_model::mutant!("position-written-apart") {
            self.generation.engine().write(std::mem::take(&mut batch))?;
        }
        self.put_position(&mut batch);
        failpoint!("apply: not written");
        self.generation.engine().write(batch)?;
        self.apply_seconds.record(started.elapsed());
        #[cfg(feature = "simulation")]
        if let Some(applied) = self.applied {
            witness::report(&StorageChange::Stored(witness::position(applied)));
        }

        failpoint!("apply: not published");
        if !effects.requests.is_empty() {
            failpoint!("apply: changed requests not published");
        }
        if let Some(publisher) = &self.parts.publisher {
            publisher.applied(self.view(), effects);
        }
        failpoint!("apply: not answered");
        for (responder, index) in responders {
            responder.send(index);
        }
        Ok(())
    }

    /// Applies one entry to the state in memory. Adds the changed rows to `batch`, and the replies and events to
    /// `effects`.
    fn apply_entry(&mut self, entry: &RaftEntry, batch: &mut Batch, effects: &mut Effects) -> io::Result<()> {
        let index = entry.index();
        let term = entry.log_id.committed_leader_id().term;
        #[cfg(feature = "simulation")]
        witness::report(&StorageChange::Applying {
            at: witness::position(entry.log_id),
            content: match &entry.payload {
                EntryPayload::Normal(data) => witness::Content::Commands(&data.0),
                EntryPayload::Blank | EntryPayload::Membership(_) => witness::Content::Blank,
            },
        });
        let changes = match &entry.payload {
            EntryPayload::Normal(data) => {
                let commands = self.decode_entry(index, &data.0)?;
                let version_before = self.state.version();
                let outcome = apply(&mut self.state, index, &commands);
                self.stamped_at = Instant::now();
                let version = self.state.version();
                if version != version_before {
                    batch.put(
                        rows::RAISED_KEY,
                        rows::encode_raised(&RequiredVersion { version, entry: index }),
                    );
                }
                effects.replies.extend(outcome.replies);
                for event in &outcome.events {
                    effects.note(event);
                }
                outcome.rows
            }
            EntryPayload::Blank => apply_blank(&mut self.state, index, term),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                self.membership_is_unwritten = true;
                apply_blank(&mut self.state, index, term)
            }
        };
        #[cfg(feature = "simulation")]
        witness::report(&StorageChange::Applied { index, rows: &changes });
        for change in changes {
            match change {
                RowChange::Put { key, value } => batch.put(key, value),
                RowChange::Delete { key } => batch.delete(key),
            }
        }
        self.applied = Some(entry.log_id);
        self.parts.checksums.applied(index, &self.state);
        Ok(())
    }

    /// Decodes an entry. Fails if it raises the cluster version above those that this binary knows.
    fn decode_entry(&self, index: u64, bytes: &[u8]) -> io::Result<Entry> {
        let entry: Entry = postcard::from_bytes(bytes).map_err(|error| self.undecodable(index, error))?;
        if let Entry::V2 { act: Act::Raise(raise), .. } = &entry
            && raise.to > self.parts.newest
        {
            let raised = RequiredVersion { version: raise.to, entry: index };
            let error = version::mark_unsupported(self.generation.engine(), raised, self.parts.newest);
            return Err(self.parts.health.fail("apply", &error));
        }
        Ok(entry)
    }

    /// Stops the node at an entry that is damaged, or that only a newer binary can read. Skipping the entry
    /// would make this replica differ.
    fn undecodable(&self, index: u64, error: postcard::Error) -> io::Error {
        let error =
            io::Error::new(io::ErrorKind::InvalidData, format!("cannot decode entry {index}: {error}"));
        self.parts.health.fail("apply", &error)
    }

    /// Adds the applied position to the batch of changed rows, and also the membership if it is not written yet.
    fn put_position(&mut self, batch: &mut Batch) {
        if let Some(log_id) = self.applied {
            let log_flushed_upto = self.parts.flushed.index().map(|flushed| flushed.min(log_id.index()));
            let applied = AppliedPosition { log_id, log_flushed_upto, checksum: self.state.checksum() };
            batch.put(rows::APPLIED_KEY, rows::encode_applied(&applied));
        }
        if std::mem::take(&mut self.membership_is_unwritten) {
            self.put_membership(batch);
        }
    }

    fn put_membership(&self, batch: &mut Batch) {
        capstan_model::mutant!("membership-not-stored", return);
        batch.put(rows::MEMBERSHIP_KEY, rows::encode_membership(&self.membership));
    }

    /// Replaces the state of this node by that of a snapshot. If this fails, the next start finds the old or
    /// the new state.
    pub(crate) async fn install(&mut self, snapshot: SnapshotHandle) -> io::Result<()> {
        let current = Arc::clone(&self.generation);
        let parts = self.parts.clone();
        let (generation, loaded) =
            runtime::spawn_blocking(move || install(&parts, &current, &snapshot)).await.flatten()?;
        generation::retire(&self.generation);
        let parts = self.parts.clone();
        *self = Self::new(Arc::new(generation), loaded, parts);
        self.parts.live.set(Arc::clone(&self.generation));
        #[cfg(feature = "simulation")]
        if let Some(applied) = self.applied {
            let checksum = self.state.checksum();
            let voters = witness::voters(&self.membership);
            witness::report(&StorageChange::Installed { at: witness::position(applied), checksum, voters });
        }
        if let Some(publisher) = &self.parts.publisher {
            publisher.installed(self.view());
        }
        Ok(())
    }
}

/// Builds the new database beside the live one, reads it back, and switches to it only if it is correct.
fn install(
    parts: &MachineParts,
    current: &Generation,
    snapshot: &SnapshotHandle,
) -> io::Result<(Generation, LoadedState)> {
    snapshot.check()?;
    let manifest = snapshot.manifest();
    // The snapshot's own `log_flushed_upto` describes the log of the node that built it, so it is overwritten.
    let log_flushed_upto = parts.flushed.index().map(|flushed| flushed.min(manifest.last_log_id.index()));
    let applied =
        AppliedPosition { log_id: manifest.last_log_id, log_flushed_upto, checksum: manifest.checksum };
    let generation = generation::build(current, snapshot, |engine| {
        let mut batch = Batch::default();
        batch.put(rows::APPLIED_KEY, rows::encode_applied(&applied));
        if capstan_model::mutant!("events-lost-at-install") {
            let events = Key::new(Table::Event);
            for (key, _) in engine.scan(&events, &events.clone().end(), usize::MAX, Direction::Forward)? {
                batch.delete(key);
            }
        }
        engine.write(batch)
    })?;

    // The mark goes into the live database, so that the next start fails at once with the same reason.
    if let Some(raised) = version::find_unsupported(generation.engine(), parts.newest)? {
        return Err(version::mark_unsupported(current.engine(), raised, parts.newest));
    }
    let loaded = load(generation.engine())?;

    failpoint!("install: not adopted");
    parts.snapshots.adopt(snapshot)?;
    failpoint!("install: not switched to");
    generation::switch_to(&generation)?;
    failpoint!("install: not live");
    tracing::info!(index = manifest.last_log_id.index(), "snapshot installed");
    Ok((generation, loaded))
}

/// A panic here (the model contains those of commands) would leave a node that votes but never applies, so
/// the node must stop.
impl Drop for StateMachine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.parts.health.fail("applying entries", &io::Error::other("the state machine panicked"));
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        // Fused, because the stream may end while a batch gathers, and is then polled again.
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            let mut batch = vec![first?];
            while batch.len() < BATCH_ENTRIES_MAX && !buggify!("buggify: entries are applied one by one") {
                let Some(next) = entries.next().now_or_never().flatten() else { break };
                batch.push(next?);
            }
            if buggify!("buggify: apply is slow") {
                tokio::time::sleep(APPLY_SLOW).await;
            }
            let is_full = batch.len() == BATCH_ENTRIES_MAX;
            if self.may_take_long(&batch) {
                runtime::block_in_place(|| self.apply_batch(batch))?;
            } else {
                self.apply_batch(batch)?;
            }
            if is_full {
                // More entries may wait. Let other tasks run first.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if self.applied.is_none() && !force {
            return None;
        }
        let snapshots = Arc::clone(&self.parts.snapshots);
        Some(SnapshotBuilder::start(snapshots, Arc::clone(&self.generation)).await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder::start(Arc::clone(&self.parts.snapshots), Arc::clone(&self.generation)).await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotHandle) -> io::Result<()> {
        if *meta != snapshot.manifest().meta() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot differs from the announced one",
            ));
        }
        self.install(snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotHandle>>> {
        let newest = self.parts.snapshots.newest();
        Ok(newest.map(|snapshot| Snapshot { meta: snapshot.manifest().meta(), snapshot }))
    }
}
