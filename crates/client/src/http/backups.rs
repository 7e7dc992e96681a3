//! Calls about the backups in a repository. Clusters before version 7 have none.

use std::time::Duration;

use capstan_types::cluster::{
    BackupCatalog, BackupEntry, BackupJob, BackupJobStart, BackupOverview, BackupPolicy, BackupRepository,
    BackupSetup, BackupSubject, RestorePlan, RestoreRequest, VolumeCoverage, VolumeCoverageList,
};
use http::Method;

use super::{
    Client, ReadOptions,
    call::{HttpRequest, Repeat},
    error::CallError,
    segment,
};

const BACKUPS: &str = "/cluster/v1/backups";
/// The time in which a server opens or creates the repository, or asks the nodes about their volumes.
const SLOW_CALL: Duration = Duration::from_secs(65);

impl Client {
    /// Lists what gets backups, with the newest one and the problem of each.
    pub async fn backups(&self) -> Result<BackupOverview, CallError> {
        self.read_json(BACKUPS.to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// Lists the backups of one subject, the oldest first.
    pub async fn backups_of(&self, subject: &BackupSubject) -> Result<Vec<BackupEntry>, CallError> {
        let query = vec![("subject", subject.to_string())];
        let catalog: BackupCatalog =
            self.read_json(format!("{BACKUPS}/catalog"), query, ReadOptions::default()).await?;
        Ok(catalog.backups)
    }

    /// Lets a backup expire. The next prune deletes its data.
    pub async fn delete_backup(&self, id: &str) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, format!("{BACKUPS}/catalog/{}", segment(id)?)))
            .await
            .map(drop)
    }

    /// Sets the repository or its options, and enables backups. The code `wrong_password` means that the repository exists.
    pub async fn enable_backups(&self, setup: &BackupSetup) -> Result<BackupRepository, CallError> {
        let call = HttpRequest::new(Method::PUT, format!("{BACKUPS}/repository"), Repeat::Harmless);
        self.call_with_long_timeout(call.with_json(setup)).await
    }

    /// Stops new backups. Restores keep working.
    pub async fn disable_backups(&self) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, format!("{BACKUPS}/repository"))).await.map(drop)
    }

    /// Lists the method by which the next backup will save each volume of `subject`, or of all subjects if that is
    /// `None`.
    pub async fn backup_coverage(
        &self,
        subject: Option<&BackupSubject>,
    ) -> Result<Vec<VolumeCoverage>, CallError> {
        let mut call = HttpRequest::new(Method::GET, format!("{BACKUPS}/volumes"), Repeat::Harmless);
        call.query.extend(subject.map(|subject| ("subject", subject.to_string())));
        Ok(self.call_with_long_timeout::<VolumeCoverageList>(call).await?.volumes)
    }

    /// Reads what a user has chosen for a volume, which need not exist.
    pub async fn backup_policy(&self, volume: &str) -> Result<BackupPolicy, CallError> {
        self.read_json(policy_path(volume)?, Vec::new(), ReadOptions::default()).await
    }

    /// Chooses how backups take a volume. It also allows pauses again after one was too short.
    pub async fn set_backup_policy(&self, volume: &str, policy: &BackupPolicy) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::PUT, policy_path(volume)?).with_json(policy)).await.map(drop)
    }

    /// Starts a backup, a check, a scan or a prune.
    pub async fn start_backup_job(&self, start: &BackupJobStart) -> Result<BackupJob, CallError> {
        self.call(&self.idempotent_write(Method::POST, format!("{BACKUPS}/jobs")).with_json(start))
            .await?
            .json()
    }

    /// Shows what a restore would do, and changes nothing.
    pub async fn plan_restore(&self, request: &RestoreRequest) -> Result<RestorePlan, CallError> {
        let call = HttpRequest::new(Method::POST, format!("{BACKUPS}/restore-plans"), Repeat::Harmless);
        self.call(&call.with_json(request)).await?.json()
    }

    /// Starts a restore job. The job for a stack ends once it has submitted the stack's release.
    pub async fn start_restore(&self, request: &RestoreRequest) -> Result<BackupJob, CallError> {
        self.call(&self.idempotent_write(Method::POST, format!("{BACKUPS}/restores")).with_json(request))
            .await?
            .json()
    }

    /// Reads a job, with the end of its log.
    pub async fn backup_job(&self, number: u64) -> Result<BackupJob, CallError> {
        self.read_json(format!("{BACKUPS}/jobs/{number}"), Vec::new(), ReadOptions::default()).await
    }

    /// Ends a job. A restore starts its services again, and cannot be cancelled once it has replaced data.
    pub async fn cancel_backup_job(&self, number: u64) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, format!("{BACKUPS}/jobs/{number}"))).await.map(drop)
    }

    async fn call_with_long_timeout<T: serde::de::DeserializeOwned>(
        &self,
        mut call: HttpRequest,
    ) -> Result<T, CallError> {
        call.extra_time = SLOW_CALL;
        self.call(&call).await?.json()
    }
}

fn policy_path(volume: &str) -> Result<String, CallError> {
    Ok(format!("/cluster/v1/volumes/{}/backup", segment(volume)?))
}
