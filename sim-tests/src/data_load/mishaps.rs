//! What happens to the repository and to the writers of volumes, beside the faults of the plan.

use std::time::Duration;

use capstan_api::ports::Repositories;
use capstan_client::cluster::{BackupJobKind, BackupPolicy, BackupSubject};
use capstan_compose::Error;
use capstan_model::{
    backups::{RepositoryAccess, job::RepositoryJob},
    sometimes,
};
use rand::{RngExt, seq::IndexedRandom};
use tokio::time::{sleep, timeout};

use super::{
    ADDRESS, DataClient, PASSWORD,
    archive::VolumeCopy,
    files::{DATABASE, PAUSED_VOLUMES, STACK},
};

const THINK_MAX: Duration = Duration::from_secs(3);
const OUTAGE_MAX: Duration = Duration::from_secs(8);
const HOUR_NS: u64 = 3_600 * 1_000_000_000;

impl DataClient {
    pub(super) async fn cause_mishaps(mut self) {
        loop {
            sleep(self.rng.random_range(Duration::ZERO..THINK_MAX)).await;
            if self.state().backups.enabled().is_some() {
                let result = self.cause_mishap().await;
                tracing::debug!(?result, "a mishap has ended");
            }
        }
    }

    /// Causes one random mishap: restarts or scales a writer, makes the repository unreachable, damages a copy, adds
    /// or deletes a backup, or starts a prune.
    async fn cause_mishap(&mut self) -> Result<(), Error> {
        self.allow_pauses().await?;
        match self.rng.random_range(0..20) {
            0..4 => self.restart_writer().await,
            4..10 => {
                let count = i64::from(self.rng.random_bool(0.35));
                self.scale_indexer(count).await
            }
            10 => {
                let repositories = self.world.machines.storage.repositories.clone();
                repositories.set_unreachable(true);
                sleep(self.rng.random_range(Duration::ZERO..OUTAGE_MAX)).await;
                repositories.set_unreachable(false);
                Ok(())
            }
            11 => {
                self.damage_a_part();
                Ok(())
            }
            12..15 => self.add_old_backup().await,
            15..17 => self.delete_backup().await,
            _ => self.start_job(BackupJobKind::Prune, BackupSubject::Cluster).await.map(drop),
        }
    }

    /// Starts a backup and kills the database, so that its replacement wants to start during the pause.
    async fn restart_writer(&mut self) -> Result<(), Error> {
        let number = self.start_job(BackupJobKind::Backup, BackupSubject::Stack(STACK.to_owned())).await?;
        // The wait is limited, because other jobs may run before this one.
        drop(timeout(THINK_MAX, self.await_job(number, RepositoryJob::is_running)).await);
        Ok(self.client().kill_instance(DATABASE, 0).await?)
    }

    /// Allows pauses again after an overrun, which is a pause that reached its time limit. Does so only sometimes, so
    /// that the run also tests that no pause happens before the reset.
    async fn allow_pauses(&mut self) -> Result<(), Error> {
        if self.rng.random_bool(0.15) {
            self.reset_overruns().await?;
        }
        Ok(())
    }

    /// Clears the overrun of each volume whose pause has reached its time limit, by setting its backup policy again.
    pub(super) async fn reset_overruns(&mut self) -> Result<(), Error> {
        let state = self.state();
        for name in PAUSED_VOLUMES.into_iter().filter(|name| state.backups.has_overrun(name)) {
            let policy = state.backups.policy(name).cloned().unwrap_or_else(BackupPolicy::default);
            self.client().set_backup_policy(name, &policy).await?;
        }
        Ok(())
    }

    /// Marks one of the four newest volume copies in the repository as damaged.
    fn damage_a_part(&mut self) {
        let repositories = &self.world.machines.storage.repositories;
        let snapshots = repositories.snapshots();
        let copies = snapshots
            .iter()
            .filter_map(|(id, snapshot)| Some((*id, VolumeCopy::from_archive(&snapshot.content)?)));
        let mut copies = Vec::from_iter(copies);
        copies.sort_by_key(|(_, copy)| copy.began_us);
        let newest = &copies[copies.len().saturating_sub(4)..];
        if let Some((id, copy)) = newest.choose(&mut self.rng) {
            repositories.damage(*id, &VolumeCopy { is_damaged: true, ..*copy }.to_archive());
        }
    }

    /// Adds a backdated copy of the index of a backup to the repository, sometimes with another lineage or cluster,
    /// and starts a scan. No run lasts long enough for a backup to expire by itself.
    async fn add_old_backup(&mut self) -> Result<(), Error> {
        let state = self.state();
        let unexpired = Vec::from_iter(state.backups.records().filter(|record| !record.is_expired));
        let repositories = self.world.machines.storage.repositories.clone();
        let Some(record) = unexpired.choose(&mut self.rng) else { return Ok(()) };
        let Some(mut index) = repositories.snapshots().remove(&record.id) else { return Ok(()) };

        let hours_earlier =
            *[1, 2, 47, 49, 300, 400, 9_000, 20_000].choose(&mut self.rng).expect("it is not empty");
        let at = record.at.0.saturating_sub(hours_earlier * HOUR_NS);
        let extra_tag = match self.rng.random_range(0..4) {
            0 => format!("lineage={at}"),
            1 => "cluster=1".to_owned(),
            _ => format!("at={at}"),
        };
        // The first tag with a key counts.
        index.description.tags.splice(..0, [format!("at={at}"), extra_tag]);
        let access = RepositoryAccess {
            address: ADDRESS.to_owned(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        let is_saved =
            repositories.open(access).save_whole(index.description, index.content.into()).await.is_ok();
        sometimes!("the repository gets an old backup", is_saved);
        self.start_job(BackupJobKind::Scan, BackupSubject::Cluster).await.map(drop)
    }

    async fn delete_backup(&mut self) -> Result<(), Error> {
        let Some(backup) = self.any_backup() else { return Ok(()) };
        Ok(self.client().delete_backup(&backup).await?)
    }
}
