//! The records of compose stacks (ADR 69).
//!
//! Clients write a record as a whole, with compare-and-swap. The cluster bounds it, dates its releases, and lets no
//! two projects generate the same volume. It knows no other rule of compose.

pub mod releases;

use std::sync::Arc;

use capstan_types::{
    cluster::{ComposeRecord, ComposeVolumeKind},
    spin_cycle::UtcTime,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    machine::{
        encoding::{self, added},
        event::Event,
        rejection::Rejection,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
        state::State,
    },
    processes::volumes::{VolumeEvent, VolumeName},
    requests::steps::is_project_name,
    time::Timestamp,
};

pub const COMPOSE_PROJECTS_MAX: usize = 4_096;
/// The largest record with its name, in encoded bytes.
pub const COMPOSE_RECORD_BYTES_MAX: usize = 1024 * 1024;

/// The records of all compose stacks in the replicated state, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ComposeRecords(OrdMap<Arc<str>, RecordRow>);

/// The added field selects the tagged encoding, so that the record can gain fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordRow {
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    record: Arc<ComposeRecord>,
}

/// Replaces the record of a project, if it has the revision of the new one. An empty record removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutCompose {
    pub project: Arc<str>,
    /// The author of new releases.
    pub by: Arc<str>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub record: Arc<ComposeRecord>,
}

/// A record was written, or removed (`None`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComposeEvent {
    pub project: Arc<str>,
    pub now: Option<Arc<ComposeRecord>>,
}

/// Why a command about a compose stack was refused. Stored in replies: new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ComposeRefusal {
    #[error("there is no compose stack {0}")]
    NoSuchProject(Arc<str>),
    #[error("another command has changed the compose stack {0}: read it again")]
    Changed(Arc<str>),
    #[error(
        "a compose record needs a name of a-z, 0-9, - and _, valid names of volumes, and at most {} releases in ascending order",
        ComposeRecord::RELEASES_MAX
    )]
    Invalid,
    #[error(
        "the volume {volume} belongs to the compose stack {owner}: declare a volume with a name of its own"
    )]
    VolumeTaken { volume: VolumeName, owner: Arc<str> },
    #[error("cannot roll back to release {to}: {reason}")]
    Rollback { to: u32, reason: String },
}

impl ComposeRecords {
    pub fn get(&self, project: &str) -> Option<&Arc<ComposeRecord>> {
        self.0.get(project).map(|row| &row.record)
    }

    /// Ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<ComposeRecord>)> {
        self.0.iter().map(|(project, row)| (project, &row.record))
    }

    /// Compares only pointers.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.0.ptr_eq(&before.0)
    }

    pub(crate) fn evolve(&mut self, ComposeEvent { project, now }: &ComposeEvent, sink: &mut RowSink) {
        let now = now.clone().map(|record| RecordRow { record });
        sink.replace(&key(project), self.0.remove(project).as_ref(), now.as_ref());
        self.0.extend(now.map(|row| (Arc::clone(project), row)));
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let project = str::from_utf8(KeyReader::new(key).rest()).map_err(|_| LoadError::unknown_key(key))?;
        self.0.insert(project.into(), rows::decode(key, value)?);
        Ok(())
    }

    pub(crate) fn dump(&self, sink: &mut RowSink) {
        self.0.iter().for_each(|(project, row)| sink.replace(&key(project), None, Some(row)));
    }
}

/// The guid of the LRP or the task of a service.
pub fn guid_of(project: &str, service: &str) -> String {
    format!("{project}-{}", service.replace('.', "-"))
}

fn key(project: &str) -> Key {
    Key::new(Table::Compose).fixed(project.as_bytes())
}

impl PutCompose {
    /// The volumes that the stored record does not list yet.
    pub(crate) fn new_volumes(&self, state: &State) -> impl Iterator<Item = &String> {
        let stored = state.compose.get(&self.project);
        self.record.volumes.keys().filter(move |name| stored.is_none_or(|it| !it.volumes.contains_key(*name)))
    }
}

pub(crate) fn put(state: &State, at: Timestamp, put: &PutCompose) -> Result<Vec<Event>, Rejection> {
    let (project, stored) = (&put.project, state.compose.get(&put.project));
    check_bounds(state, put)?;
    if put.record.revision != stored.map_or(0, |stored| stored.revision) {
        return Err(ComposeRefusal::Changed(Arc::clone(project)).into());
    }
    put.new_volumes(state).try_for_each(|name| check_claim(state, put, name))?;
    let mut record = ComposeRecord::clone(&put.record);
    for release in &mut record.releases {
        (release.at, release.by) = match stored.and_then(|stored| stored.release(release.number)) {
            Some(known) => (known.at, known.by.clone()),
            None => (Some(UtcTime::from_unix_nanos(at.0)), put.by.to_string()),
        };
    }
    Ok(vec![written(state, project, record)])
}

fn check_bounds(state: &State, put: &PutCompose) -> Result<(), Rejection> {
    let (releases, bytes) = (&put.record.releases, encoding::encode(put).len());
    let is_ordered = releases.is_sorted_by(|older, newer| older.number < newer.number);
    if !is_project_name(&put.project) || !is_ordered || releases.len() > ComposeRecord::RELEASES_MAX {
        return Err(ComposeRefusal::Invalid.into());
    }
    if bytes > COMPOSE_RECORD_BYTES_MAX {
        return Err(Rejection::too_large("the record of a compose stack", bytes, COMPOSE_RECORD_BYTES_MAX));
    }
    if state.compose.get(&put.project).is_none() && state.compose.0.len() >= COMPOSE_PROJECTS_MAX {
        return Err(Rejection::too_many("compose stacks", COMPOSE_PROJECTS_MAX));
    }
    Ok(())
}

/// Two projects list a volume only if the second has chosen its name, or mounts it already.
fn check_claim(state: &State, put: &PutCompose, name: &str) -> Result<(), ComposeRefusal> {
    let volume: VolumeName = name.parse().map_err(|_| ComposeRefusal::Invalid)?;
    let is_mounted = state
        .lrps
        .mounting(&volume)
        .filter_map(|guid| state.lrps.desired(guid.as_str()))
        .any(|lrp| lrp.definition.domain == put.project);
    match state.compose.iter().find(|(_, other)| other.volumes.contains_key(name)) {
        Some((owner, _)) if !is_mounted && put.record.volumes[name].kind != ComposeVolumeKind::Named => {
            Err(ComposeRefusal::VolumeTaken { volume, owner: Arc::clone(owner) })
        }
        _ => Ok(()),
    }
}

/// Takes a deleted volume out of all records, so that none owns a later one of that name.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<Event> {
    let Event::Volume(VolumeEvent { name, now }) = event else { return Vec::new() };
    if now.is_some_and(|volume| !volume.is_removing) {
        return Vec::new();
    }
    let listing = state.compose.iter().filter(|(_, record)| record.volumes.contains_key(name.as_str()));
    let without = listing.map(|(project, record)| {
        let mut record = ComposeRecord::clone(record);
        record.volumes.remove(name.as_str());
        for service in record.services.values_mut() {
            service.mounts.retain(|mount| mount.volume != name.as_str());
        }
        written(state, project, record)
    });
    without.collect()
}

fn written(state: &State, project: &Arc<str>, mut record: ComposeRecord) -> Event {
    record.revision = state.index();
    let is_empty = record.volumes.is_empty()
        && record.releases.is_empty()
        && record.builds.is_empty()
        && record.tasks.is_empty();
    Event::Compose(ComposeEvent { project: Arc::clone(project), now: (!is_empty).then(|| Arc::new(record)) })
}
