//! The record of a stack. The cluster bounds it, dates its releases, and lets no two stacks generate the same volume.

use std::{collections::BTreeSet, sync::Arc};

use capstan_types::{
    cluster::{ComposeRecord, ComposeVolumeKind, StackOperation},
    spin_cycle::UtcTime,
};
use serde::{Deserialize, Serialize};

use super::{ComposeRefusal, Stack};
use crate::{
    machine::{
        encoding::{self, added},
        event::Event,
        rejection::Rejection,
        state::State,
    },
    processes::volumes::{VolumeEvent, VolumeName},
    requests::steps::is_project_name,
    time::Timestamp,
};

/// The largest record with its name, in encoded bytes.
pub const COMPOSE_RECORD_BYTES_MAX: usize = 1024 * 1024;

/// Replaces the record of a project, if it has the revision of the new one. An empty record removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutCompose {
    pub project: Arc<str>,
    /// The author of new releases.
    pub by: Arc<str>,
    /// Without the releases that the cluster has executed.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub record: Arc<ComposeRecord>,
    /// Whether those are dropped.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub forgets_releases: bool,
    /// A request that has found the newest of those deployed.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub found_by: Option<String>,
}

impl PutCompose {
    /// The command for a record as clients see it, with all releases. Old releases give way if it is too large.
    pub fn of(state: &State, project: Arc<str>, by: Arc<str>, mut record: ComposeRecord) -> Self {
        let stack = state.compose.clone_or_default(&project);
        let forgets_releases = record.releases.is_empty() && !stack.releases.is_empty();
        // If the client has put another request id on the newest stored release, pass that id on separately.
        let found_by = stack.releases.get_max().and_then(|(number, stored)| {
            let request = record.release(*number)?.request.clone();
            request.filter(|id| Some(id) != stored.entry.request.as_ref() && id.len() <= 64)
        });
        // The releases that the cluster has executed are stored outside the record.
        record.releases.retain(|release| !stack.releases.contains_key(&release.number));

        let mut put = Self { project, by, record: Arc::new(record), forgets_releases, found_by };
        // A client of 0.5.0 drops one release for each new one, and may have chosen one that the cluster keeps.
        let count_max = if stack.releases.is_empty() { usize::MAX } else { ComposeRecord::RELEASES_MAX };
        while put.record.releases.len() > count_max || put.is_too_large() {
            let record = Arc::make_mut(&mut put.record);
            let newest = record.releases.last().map_or(0, |last| last.number);
            let last_good = record.good_before(newest).map(|good| good.number);
            let droppable = record
                .releases
                .iter()
                .position(|release| release.number != newest && Some(release.number) != last_good);
            let Some(droppable) = droppable else { break };
            record.releases.remove(droppable);
        }
        put
    }

    /// Whether the encoded command exceeds its limit. Each call encodes the record, so it returns `false` for one with
    /// too many releases, which apply refuses anyway.
    fn is_too_large(&self) -> bool {
        self.record.releases.len() <= ComposeRecord::RELEASES_MAX
            && encoding::encode(self).len() > COMPOSE_RECORD_BYTES_MAX
    }

    /// The volumes that the stored record does not list yet.
    pub(crate) fn new_volumes(&self, state: &State) -> impl Iterator<Item = &String> {
        let stored = state.compose.get(&self.project).and_then(Stack::record);
        self.record.volumes.keys().filter(move |name| stored.is_none_or(|it| !it.volumes.contains_key(*name)))
    }
}

/// Replaces the record of a stack, if the client has read its current revision (compare-and-swap).
pub(crate) fn put(state: &State, at: Timestamp, put: &PutCompose) -> Result<Vec<Event>, Rejection> {
    check_bounds(state, put)?;
    let mut stack = state.compose.clone_or_default(&put.project);
    let stored = stack.record.take().unwrap_or_default();
    let reuses_release_number =
        put.record.releases.iter().any(|release| stack.releases.contains_key(&release.number));
    if put.record.revision != stored.revision || reuses_release_number {
        return Err(ComposeRefusal::Changed(Arc::clone(&put.project)).into());
    }
    put.new_volumes(state).try_for_each(|name| check_claim(state, put, name))?;

    stack.edit_record(state.index(), |record| {
        record.clone_from(&put.record);
        // The cluster sets the time and the author of a release, and a client cannot change them.
        for release in &mut record.releases {
            if let Some(known) = stored.release(release.number) {
                release.at = known.at;
                release.by.clone_from(&known.by);
            } else {
                release.at = Some(UtcTime::from_unix_nanos(at.0));
                release.by = put.by.to_string();
            }
        }
    });

    // Note the request that has found the newest release already deployed.
    let newest = stack.releases.get_max().map(|(number, _)| *number);
    if put.found_by.is_some()
        && let Some(number) = newest
        && let Some(release) = stack.release_mut(number)
    {
        release.entry.request.clone_from(&put.found_by);
    }

    if put.forgets_releases && stack.run().is_none() {
        stack.releases.clear();
        stack.drop_unused_manifests();
    }
    Ok(vec![stack.into_event(&put.project)])
}

fn check_bounds(state: &State, put: &PutCompose) -> Result<(), Rejection> {
    let releases = &put.record.releases;
    let is_ordered = releases.is_sorted_by(|older, newer| older.number < newer.number);
    if !is_project_name(&put.project) || !is_ordered || releases.len() > ComposeRecord::RELEASES_MAX {
        return Err(ComposeRefusal::Invalid.into());
    }
    let bytes = encoding::encode(put).len();
    if bytes > COMPOSE_RECORD_BYTES_MAX {
        return Err(Rejection::too_large("the record of a compose stack", bytes, COMPOSE_RECORD_BYTES_MAX));
    }
    state.compose.check_room_for(&put.project)
}

/// Refuses a volume that another stack lists, unless this stack has chosen its name or mounts it already.
fn check_claim(state: &State, put: &PutCompose, name: &str) -> Result<(), ComposeRefusal> {
    let volume: VolumeName = name.parse().map_err(|_| ComposeRefusal::Invalid)?;
    let is_mounted = state
        .lrps
        .mounting(&volume)
        .filter_map(|guid| state.lrps.desired(guid.as_str()))
        .any(|lrp| lrp.definition.domain == put.project);
    match stacks_listing(state, name).next() {
        Some((owner, _)) if !is_mounted && put.record.volumes[name].kind != ComposeVolumeKind::Named => {
            Err(ComposeRefusal::VolumeTaken { volume, owner: Arc::clone(owner) })
        }
        _ => Ok(()),
    }
}

/// The stacks whose records list a volume.
fn stacks_listing<'a>(state: &'a State, volume: &'a str) -> impl Iterator<Item = (&'a Arc<str>, &'a Stack)> {
    state
        .compose
        .iter()
        .filter(move |(_, stack)| stack.record().is_some_and(|record| record.volumes.contains_key(volume)))
}

/// Takes a deleted volume out of all records, so that none owns a later one of that name.
///
/// `down` deletes many volumes, and each would rewrite the record. So while it has the lock, this waits for the end of
/// the lock, or for a new volume of that name.
pub(super) fn follow_volume(state: &State, VolumeEvent { name, new_value }: &VolumeEvent) -> Vec<Event> {
    let is_deleted = new_value.is_none_or(|volume| volume.is_removing);
    let is_created = new_value
        .is_some_and(|volume| volume.revision == state.index() && !volume.was_used && !volume.is_removing);
    if !is_deleted && !is_created {
        return Vec::new();
    }
    let forgets_now = |stack: &Stack| if stack.is_going_down() { is_created } else { is_deleted };
    let affected = stacks_listing(state, name.as_str()).filter(|(_, stack)| forgets_now(stack));
    let events = affected.map(|(project, stack)| {
        let mut stack = stack.clone();
        stack.edit_record(state.index(), |record| record.forget_volumes(|other| other == name.as_str()));
        stack.into_event(project)
    });
    events.collect()
}

impl Stack {
    fn is_going_down(&self) -> bool {
        self.holder().is_some_and(|holder| holder.operation == StackOperation::Down)
    }

    /// Takes the volumes that `down` has deleted out of the record. Call it before a lock ends.
    pub(super) fn forget_deleted_volumes(&mut self, state: &State) {
        if !self.is_going_down() {
            return;
        }
        let Some(record) = self.record() else { return };
        let is_deleted = |name: &&String| state.volumes.get(name).is_none_or(|volume| volume.is_removing);
        let deleted = BTreeSet::from_iter(record.volumes.keys().filter(is_deleted).cloned());
        if !deleted.is_empty() {
            self.edit_record(state.index(), |record| record.forget_volumes(|name| deleted.contains(name)));
        }
    }
}
