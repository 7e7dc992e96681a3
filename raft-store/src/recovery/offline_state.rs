//! A state that no node runs. Restores and recoveries change it outside of Raft.

use std::{collections::BTreeSet, io};

use bytes::Bytes;
use capstan_model::{
    cluster::new_cluster::RAISED_BY,
    ids::ClusterId,
    machine::{
        apply::{apply, apply_blank},
        command::{Act, Entry, NewCluster},
        event::Event,
        rows::{Key, RowChange, Table},
        state::State,
        versions,
    },
    mutant,
    time::Timestamp,
};
use openraft::{EntryPayload, Membership};

use crate::{
    recovery::entry_log::LoggedEntry,
    storage::{
        OpenError,
        engine::{Batch, Engine},
        rows::{self, AppliedPosition, RequiredVersion},
    },
    type_config::{LogId, RaftEntry, StoredMembership},
    write::machine::load,
};

/// A state and its rows. Nothing is durable before the engine is flushed.
pub(crate) struct OfflineState<'a> {
    engine: &'a dyn Engine,
    state: State,
    /// The last entry in it.
    last: Option<LogId>,
}

/// Applies an entry to a state. Refuses one that raises the cluster to a version that this binary does not
/// know.
pub(crate) fn apply_to_state(state: &mut State, entry: &LoggedEntry) -> io::Result<Vec<RowChange>> {
    let &LoggedEntry { index, term, entry: ref commands } = entry;
    let Some(commands) = commands else { return Ok(apply_blank(state, index, term)) };
    if let Entry::V2 { act: Act::Raise(raise), .. } = commands
        && raise.to > versions::NEWEST
    {
        let raised = RequiredVersion { version: raise.to, entry: index };
        let error = OpenError::newer_version(raised, versions::NEWEST);
        return Err(io::Error::new(io::ErrorKind::InvalidData, error));
    }
    Ok(apply(state, index, commands).rows)
}

/// An entry of a node's log, as [`apply_to_state`] needs it.
pub(crate) fn to_logged_entry(entry: &RaftEntry) -> io::Result<LoggedEntry> {
    let index = entry.log_id.index();
    let term = entry.log_id.committed_leader_id().term;
    let entry = match &entry.payload {
        EntryPayload::Normal(data) => Some(postcard::from_bytes(&data.0).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("cannot decode entry {index}: {error}"))
        })?),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    };
    Ok(LoggedEntry { index, term, entry })
}

impl<'a> OfflineState<'a> {
    /// Reads the state from its rows, and checks them.
    pub(crate) fn load(engine: &'a dyn Engine) -> io::Result<Self> {
        let loaded = load(engine)?;
        Ok(Self { engine, state: loaded.state, last: loaded.applied.map(|applied| applied.log_id) })
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// The term of the last entry.
    pub(crate) fn term(&self) -> u64 {
        self.last.map_or(0, |last| last.committed_leader_id().term)
    }

    /// Applies the next entry.
    pub(crate) fn apply(&mut self, entry: &LoggedEntry) -> io::Result<()> {
        let rows = apply_to_state(&mut self.state, entry)?;
        self.last = Some(LogId::new(entry.term.into(), entry.index));
        self.write(batch_of(rows))
    }

    /// Makes a new cluster of the content, with one node that votes, and returns its id. `now` is the wall
    /// clock.
    pub(crate) fn begin_cluster(&mut self, new: NewCluster, now: Timestamp) -> io::Result<ClusterId> {
        let voters = BTreeSet::from([new.node.0]);
        let mut log_id = LogId::new(self.term().into(), self.state.index() + RAISED_BY);
        mutant!("index-not-raised", log_id.index = self.state.index() + 1);
        let entry = Entry::V2 { time: now, act: Act::NewCluster(Box::new(new)) };
        let applied = apply(&mut self.state, log_id.index(), &entry);
        let created_id = applied.events.iter().find_map(|event| match event {
            Event::NewCluster { cluster, .. } => Some(cluster.id),
            _ => None,
        });
        let invalid_node =
            || io::Error::new(io::ErrorKind::InvalidInput, "its node cannot have this id or key");
        let cluster = created_id.ok_or_else(invalid_node)?;

        let mut batch = batch_of(applied.rows);
        let membership = StoredMembership::new(Some(log_id), Membership::new_with_defaults(vec![voters], []));
        batch.put(rows::MEMBERSHIP_KEY, rows::encode_membership(&membership));
        let version = self.state.version();
        if version > versions::FIRST {
            batch.put(
                rows::RAISED_KEY,
                rows::encode_raised(&RequiredVersion { version, entry: log_id.index() }),
            );
        }

        // The history starts anew. Apply may leave older events, and nothing would remove them later.
        let table_start = Key::new(Table::Event);
        let first_kept = Key::new(Table::Event).u64(self.state.history.first());
        batch.delete_range(Bytes::copy_from_slice(&table_start), Bytes::copy_from_slice(&first_kept));
        self.last = Some(log_id);
        self.write(batch)?;
        Ok(cluster)
    }

    /// Writes changed rows with the position of the state in the log.
    fn write(&self, mut batch: Batch) -> io::Result<()> {
        if let Some(log_id) = self.last {
            // No log belongs to this state: the next start makes one.
            let applied = AppliedPosition { log_id, log_flushed_upto: None, checksum: self.state.checksum() };
            batch.put(rows::APPLIED_KEY, rows::encode_applied(&applied));
        }
        self.engine.write(batch)
    }
}

fn batch_of(rows: Vec<RowChange>) -> Batch {
    let mut batch = Batch::default();
    for change in rows {
        match change {
            RowChange::Put { key, value } => batch.put(key, value),
            RowChange::Delete { key } => batch.delete(key),
        }
    }
    batch
}
