//! The part of a restore that concerns the services of a stack. The leader calls it with the rights of the caller.
//!
//! A restore ends with an ordinary release of the manifests in its backup. `copy` gives those another name for `--as`,
//! and `place` moves them away from a removed node.

mod copy;
mod place;

use std::{collections::BTreeMap, time::Duration};

use capstan_client::{
    Client, Extended, Mount,
    cluster::{ComposeRecord, ComposeVolumeKind, LrpManifest, StackOperation},
    receptor::DesiredLrpUpdate,
};

pub use self::{copy::volume_name, place::place};
use crate::{
    ANY_VERSION, Error, NO_REQUEST, Observer, control,
    convert::secret_prefix,
    deployed::{self, DeployedLrp, Marker},
    down,
    plan::{ProjectPlan, UpOptions},
    record::{self, ExistingData, ignore_not_found},
    release::{lock::StackLock, prepared::PreparedRelease},
    survey::Survey,
};

/// The time limit of each stop, and of each comparison of local files.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// What a backup has of a stack, beside its volumes and images.
pub struct StackBackup {
    pub manifests: Vec<Extended<LrpManifest>>,
    pub record: ComposeRecord,
    /// The values, by name.
    pub secrets: BTreeMap<String, Vec<u8>>,
    pub commit: String,
}

/// The guids of services, each after those that it depends on.
pub fn start_order(manifests: Vec<Extended<LrpManifest>>) -> Vec<String> {
    deployed::in_start_order(manifests)
        .into_iter()
        .map(|(_, manifest)| manifest.lrp.process_guid.clone())
        .collect()
}

/// Stops LRPs, and waits for the end of their processes. Services stop as with `compose stop`.
pub async fn stop(guids: &[String], client: &Client, observer: &mut dyn Observer) -> Result<(), Error> {
    let mut services = Vec::new();
    for guid in guids {
        let Some(lrp) = ignore_not_found(client.desired_lrp(guid).await.map(Some))? else { continue };
        match Marker::of(&lrp.manifest.annotation) {
            Some(marker) => services.push(DeployedLrp {
                marker,
                is_classic: lrp.extras.is_empty(),
                lrp: lrp.manifest,
                extras: lrp.extras,
            }),
            None => {
                scale(guid, 0, client).await?;
                down::until_gone(client, guid, WAIT_MAX, observer).await?;
            }
        }
    }
    control::stop_all(services, WAIT_MAX, client, observer).await
}

/// Undoes [`stop`] for one LRP, unless somebody has given it instances meanwhile.
pub async fn resume(guid: &str, count: u32, client: &Client) -> Result<(), Error> {
    let Some(lrp) = ignore_not_found(client.desired_lrp(guid).await.map(Some))? else { return Ok(()) };
    if lrp.manifest.instances > 0 {
        return Ok(());
    }
    if Marker::of(&lrp.manifest.annotation).is_none() {
        return scale(guid, count, client).await;
    }
    let started = deployed::edit_lrp(client, guid, |marker, instances| {
        marker.stopped = None;
        *instances = count.into();
    });
    Ok(ignore_not_found(started.await)?)
}

async fn scale(guid: &str, count: u32, client: &Client) -> Result<(), Error> {
    let update = DesiredLrpUpdate { instances: Some(count.into()), ..DesiredLrpUpdate::default() };
    Ok(ignore_not_found(client.update_lrp(guid, &update).await)?)
}

/// Returns a copy without named volumes and secrets, which the cluster can plan although those may be missing.
fn without_data(manifest: &Extended<LrpManifest>) -> Extended<LrpManifest> {
    let mut probe = manifest.clone();
    probe.lrp.volumes.retain(is_host_path);
    probe.lrp.secrets.clear();
    probe.lrp.secret_files.clear();
    // Their options go too: `paths` refers to mounts and secrets, and `overlap` lets two instances share volumes.
    probe.extras.paths.clear();
    probe.extras.overlap = false;
    probe
}

impl StackBackup {
    /// The named volumes that its services mount.
    pub fn volumes(&self) -> impl Iterator<Item = &str> {
        self.manifests.iter().flat_map(volumes_of)
    }

    /// Fails if the cluster would refuse the release. Call it while the services still run. It also adds the volumes of
    /// the backup to the stack's record.
    pub async fn check(&self, stack: &str, client: &Client) -> Result<(), Error> {
        for manifest in &self.manifests {
            let guid = &manifest.lrp.process_guid;
            let planned = client.plan_extended_lrp(&without_data(manifest), ANY_VERSION).await;
            let existing = planned.map_err(|error| Error::from(error).attributed_to(guid))?.before;
            if let Some(other) = existing.filter(|existing| existing.lrp.domain != stack) {
                let text = format!("the LRP {guid} exists in the domain {}", other.lrp.domain);
                return Err(Error::refused(
                    text,
                    "remove it, or restore the stack under another name with --as",
                ));
            }
        }
        let claimed = record::update(client, stack, NO_REQUEST, |stack_state| {
            for (name, volume) in
                self.record.volumes.iter().filter(|(_, volume)| volume.kind != ComposeVolumeKind::Instance)
            {
                stack_state.record.volumes.entry(name.clone()).or_insert_with(|| volume.clone());
            }
        });
        claimed.await.map(drop).map_err(Error::from)
    }

    /// Returns the names and values of the secrets to write. The stack's own secrets get the values of the backup, and
    /// each `present` value is kept under another name. A secret from outside the stack is set only if it is missing.
    pub fn secret_writes(
        &self,
        stack: &str,
        present: &BTreeMap<String, Vec<u8>>,
        job: u64,
        observer: &mut dyn Observer,
    ) -> Vec<(String, Vec<u8>)> {
        let mut writes = Vec::new();
        for (name, value) in self.secrets.iter().filter(|(name, value)| present.get(*name) != Some(*value)) {
            match present.get(name) {
                Some(_) if !name.starts_with(&secret_prefix(stack)) => {
                    observer.warn(format!(
                        "the secret {name} has changed since the backup, and keeps its present value"
                    ));
                    continue;
                }
                Some(present_value) => {
                    let kept_name = format!("{name}.before-{job}");
                    observer.status(format!("keeping the present value of the secret {name} as {kept_name}"));
                    writes.push((kept_name, present_value.clone()));
                }
                None => {}
            }
            writes.push((name.clone(), value.clone()));
        }
        writes
    }

    /// Submits a release that deploys the manifests of this backup. It resets the recorded tasks to those of the
    /// backup, so tasks that have run since are due again. `stopped` has the guids of the services that the restore has
    /// stopped.
    pub async fn release(
        &self,
        stack: &str,
        ticket: &str,
        message: String,
        stopped: &[String],
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let options = &UpOptions { wait_max: WAIT_MAX, message, ..UpOptions::default() };
        let lock = StackLock::acquire_as(
            ticket.to_owned(),
            client,
            stack,
            StackOperation::Restore,
            NO_REQUEST,
            WAIT_MAX,
            observer,
        )
        .await?;
        let submit = async {
            let restored = record::update(client, stack, NO_REQUEST, |stack_state| {
                stack_state.record.tasks.clone_from(&self.record.tasks);
                stack_state.record.services.extend(self.record.services.clone());
            });
            restored.await?;
            let survey = Survey::read(client, stack, &ExistingData::read(client).await?).await?;
            let mut plan = Box::pin(ProjectPlan::of_backup(
                stack,
                self.manifests.clone(),
                stopped,
                survey,
                client,
                observer,
            ))
            .await?;
            plan.project.commit.clone_from(&self.commit);
            let approved = plan.approve(options, Some(&lock), client, observer).await?;
            let (release, _) = approved.prepare(options, client, observer).await?;
            PreparedRelease { is_release: true, ..release }.upload(ticket, options, client).await.map(drop)
        };
        lock.hold(Box::pin(submit)).await
    }
}

/// Whether it mounts a path of the node, and not a named volume.
fn is_host_path(mount: &Mount) -> bool {
    mount.name.is_empty()
}

fn volumes_of(manifest: &Extended<LrpManifest>) -> impl Iterator<Item = &str> {
    manifest.lrp.volumes.iter().filter(|mount| !is_host_path(mount)).map(|mount| &*mount.name)
}
