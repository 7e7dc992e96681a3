//! Stores how backups take the volumes of a stack, and shows that after an `up`.

use capstan_client::{
    Client,
    cluster::{BackupSubject, VolumeCoverage},
};
use capstan_model::machine::versions;

use crate::{Error, Observer, convert::Project};

/// Refuses `x-capstan.backup` in a cluster that would ignore it.
pub(crate) fn check_version(project: &Project, version: u32) -> Result<(), Error> {
    let is_declared =
        project.volumes.values().any(|volume| volume.backup.as_ref().is_some_and(|backup| backup.declared));
    if is_declared && version < versions::V7 {
        let next = "upgrade all servers, and run capstan cluster finalize";
        return Err(Error::refused("x-capstan.backup needs cluster version 7", next));
    }
    Ok(())
}

/// Stores the backup policy of each volume. A policy from `capstan backup set` stays, unless the file declares one.
pub(crate) async fn store_policies(project: &Project, client: &Client) -> Result<(), Error> {
    for (name, volume) in &project.volumes {
        let Some(wanted) = &volume.backup else { continue };
        let stored = client.backup_policy(name).await?;
        let keeps_manual_policy = !stored.declared && !wanted.declared;
        if stored != *wanted && !keeps_manual_policy {
            client.set_backup_policy(name, wanted).await?;
        }
    }
    Ok(())
}

/// Reports the backup method of each volume, if the cluster makes backups. The stack already runs, so a failure here
/// does not fail the `up`.
pub(crate) async fn show_methods(stack: &str, client: &Client, observer: &mut dyn Observer) {
    let repository = client.backups().await.ok().and_then(|overview| overview.repository);
    if !repository.is_some_and(|repository| repository.enabled) {
        return;
    }
    match client.backup_coverage(Some(&BackupSubject::Stack(stack.to_owned()))).await {
        Ok(volumes) => {
            for VolumeCoverage { volume, method, detail, .. } in volumes {
                match method {
                    Some(method) => {
                        observer.status(format!("{volume}: backup by {}: {detail}", method.name()));
                    }
                    None => observer.warn(format!(
                        "the stack gets no backups, because the volume {volume} has no safe method: {detail}; \
                         choose one with x-capstan.backup of the volume"
                    )),
                }
            }
        }
        Err(error) => observer.warn(format!("cannot tell how backups take the volumes: {error}")),
    }
}
