//! A restore starts its release only once all volumes have their data, and that release has the versions of the backup.
//! If it fails before it has replaced the data, the services get their instances back. The data that it replaces becomes a
//! volume. No prune runs beside it.
//!
//! `volumes_keep_their_data.rs` demands that a cell installs no damaged data.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_client::cluster::{BackupJobKind, ReleaseResult};
use capstan_invariants::{Committed, verdicts::judged};
use capstan_model::{
    backups::{
        catalog::SnapshotId,
        job::{RepositoryJob, RestoreStage},
        restore,
    },
    machine::state::State,
    processes::{compose::present_manifests, lrp::definition::Definition, volumes::transfer::is_set_aside},
    sometimes,
};

use super::ended;
use crate::{data_load::files::STACK, invariants::Invariant, oracle::Observation};

#[derive(Default)]
pub(super) struct RestoresAreSafe {
    /// What the stack ran at each of its backups.
    definitions: BTreeMap<SnapshotId, Vec<Arc<Definition>>>,
    set_aside: BTreeSet<String>,
}

impl Invariant for RestoresAreSafe {
    fn name(&self) -> &'static str {
        "a restore returns data and release together, and loses nothing"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => self.check(committed),
            Observation::Directory { volume, .. } if is_set_aside(volume) => {
                self.set_aside.insert((*volume).to_owned());
                Ok(())
            }
            Observation::Settled { state, .. } => {
                let hidden = self.set_aside.iter().find(|name| state.volumes.get(name).is_none());
                hidden.map_or(Ok(()), |name| Err(format!("the directory {name} is not a volume")))
            }
            _ => Ok(()),
        }
    }
}

impl RestoresAreSafe {
    /// Checks the restores in one entry: none runs beside a prune, a failed one restarts the services, and each starts
    /// the right release. Also notes the definitions of the stack at each new backup.
    fn check(&mut self, Committed { before, after, .. }: &Committed) -> Result<(), String> {
        let is_running = |kind| after.backups.open_jobs().any(|job| job.kind == kind && job.is_running());
        if is_running(BackupJobKind::Prune) && is_running(BackupJobKind::Restore) {
            return Err("a prune runs beside a restore".to_owned());
        }
        for job in ended(before, after).filter(|job| job.subject.stack() == Some(STACK)) {
            if let (BackupJobKind::Backup, Some(id)) = (job.kind, job.backup) {
                self.definitions.insert(id, definitions(after));
            }
            check_undo(after, job)?;
        }
        if !after.compose.is_unchanged(&before.compose) {
            for job in after.backups.jobs().filter(|job| job.restore.is_some()) {
                self.check_release(before, after, job)?;
            }
        }
        Ok(())
    }

    /// Fails if a restore starts its release while data is still in transfer, or if that release succeeds with other
    /// definitions than the stack had at the backup.
    fn check_release(&self, before: &State, after: &State, job: &RepositoryJob) -> Result<(), String> {
        let result =
            |state: &State| Some(state.compose.get(STACK)?.release_of(&job.ticket())?.entry().result);
        let number = job.number;
        if result(after).is_some() && !restore::transfers(after, number).is_empty() {
            return Err(format!("job {number} starts the services before all data is there"));
        }
        let succeeded = Some(ReleaseResult::Succeeded);
        let wanted = job.backup.and_then(|id| self.definitions.get(&id));
        let Some(wanted) = wanted else { return Ok(()) };
        let has_just_succeeded = result(after) == succeeded && result(before) != succeeded;
        if !has_just_succeeded {
            return Ok(());
        }
        judged();
        sometimes!("a stack is restored");
        if *wanted != definitions(after) {
            return Err(format!("after job {number}, {STACK} runs other versions than its backup has"));
        }
        Ok(())
    }
}

/// Checks a job that has ended. If it is a restore that never committed, it must have restarted all services that it
/// stopped.
fn check_undo(state: &State, job: &RepositoryJob) -> Result<(), String> {
    let Some(restore) = job.restore.as_ref().filter(|it| it.stage != RestoreStage::Committed) else {
        return Ok(());
    };
    judged();
    let mut lrps = restore.stopped.keys().filter_map(|guid| state.lrps.desired(guid.as_str()));
    match lrps.find(|lrp| lrp.instances() == 0) {
        Some(lrp) => Err(format!("job {} has failed, and leaves {} stopped", job.number, lrp.guid)),
        None => Ok(()),
    }
}

fn definitions(state: &State) -> Vec<Arc<Definition>> {
    present_manifests(state, STACK).into_iter().map(|manifest| manifest.definition).collect()
}
