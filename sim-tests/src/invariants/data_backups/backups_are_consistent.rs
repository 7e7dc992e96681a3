//! Each volume of a new backup is a whole archive. Unless it is `live`, nothing has written to it during its copy, and no
//! release was running. The volumes of the database come from one pause, and before the uploads. After an overrun, there
//! is no pause.

use std::collections::BTreeMap;

use capstan_client::cluster::BackupJobKind;
use capstan_invariants::verdicts::judged;
use capstan_model::{
    backups::catalog::{PartKind, SnapshotId},
    machine::state::State,
    sometimes,
};
use capstan_testing::backups::MemoryRepositories;

use super::{ended, index_of};
use crate::{
    data_load::{
        archive::VolumeCopy,
        files::{LIVE_VOLUME, PAUSED_VOLUMES, STACK},
    },
    invariants::Invariant,
    oracle::Observation,
};

pub(super) struct BackupsAreConsistent(pub(super) MemoryRepositories);

impl Invariant for BackupsAreConsistent {
    fn name(&self) -> &'static str {
        "a backup has data that a power cut could have left"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let backups =
            ended(&committed.before, &committed.after).filter(|job| job.kind == BackupJobKind::Backup);
        for id in backups.filter_map(|job| job.backup) {
            judged();
            self.check(id, &committed.before).map_err(|fault| format!("backup {}: {fault}", id.short()))?;
        }
        Ok(())
    }
}

impl BackupsAreConsistent {
    /// Fails if a volume of the backup is incomplete or was copied at an unsafe moment, if the database volumes come
    /// from two pauses, or if the uploads are older than the database.
    fn check(&self, id: SnapshotId, before: &State) -> Result<(), String> {
        let snapshots = self.0.snapshots();
        let content = |id: SnapshotId| snapshots.get(&id).map(|snapshot| &snapshot.content[..]);
        let index = index_of(id, content(id))?;
        let mut copies = BTreeMap::new();
        for part in index.parts_of(PartKind::Volume) {
            let name = part.name.as_str();
            let copy = content(part.snapshot_id()).and_then(VolumeCopy::from_archive);
            let copy = copy.ok_or_else(|| format!("the archive of {name} is not whole"))?;
            let is_shared = part.taken_at < index.at;
            sometimes!("a backup shares a volume with an earlier one", is_shared);
            if copy.is_torn && name != LIVE_VOLUME {
                return Err(format!("something has written to {name} during its copy"));
            }
            if copy.is_during_release && index.subject.stack() == Some(STACK) {
                return Err(format!("{name} was copied during a release"));
            }
            if copy.pause.is_some() && !is_shared && before.backups.has_overrun(name) {
                return Err(format!("{name} was paused after an overrun"));
            }
            copies.insert(name, (copy, is_shared));
        }

        let [Some((data, _)), Some((wal, _))] = PAUSED_VOLUMES.map(|name| copies.get(name)) else {
            return Ok(());
        };
        if data.pause.zip(wal.pause).is_some_and(|(one, other)| one != other) {
            return Err("the volumes of the database come from two pauses".to_owned());
        }
        match copies.get(LIVE_VOLUME) {
            Some((uploads, is_shared)) if !*is_shared && uploads.began_us < data.began_us => {
                Err("the uploads are older than the database".to_owned())
            }
            _ => Ok(()),
        }
    }
}
