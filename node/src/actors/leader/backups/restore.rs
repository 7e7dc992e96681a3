//! Takes a restore through its [stages](RestoreStage), with the rights of its caller.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_backup::index::{Index, IndexedPart, IndexedStack};
use capstan_client::Client;
use capstan_compose::restore::{self as stacks, StackBackup};
use capstan_model::{
    auth::{
        Operation,
        projects::{ObjectKind, authorise_on},
    },
    backups::{
        catalog::PartKind,
        command::AttemptReport,
        job::{RepositoryJob, Restore, RestoreStage},
        restore, subjects,
    },
    blobs::ImageId,
    machine::{rejection::Rejection, state::State},
    mutant,
    processes::{
        lrp::cell::{cell_id, parse_cell_id},
        volumes::{
            self, VolumeName,
            transfer::{self, Transfer},
        },
    },
    secrets::SecretName,
};
use capstan_types::cluster::{BackupMethod, BackupPolicy, BackupSubject};
use tokio::time::{Instant, sleep};

use super::{
    attempt::{self, Attempt, Journal, spawn_on_runtime},
    failure::JobError,
    images, parts,
    stage::{self, RestoredVolume},
};
use crate::actors::leader::releaser;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The services are down while the commit waits for other users of a volume.
const COMMIT_WAIT: Duration = Duration::from_secs(30);
const AFTER_COMMIT: &str = "start the services, whose volumes have the data of the backup now";

struct Restorer<'a> {
    attempt: &'a Attempt,
    order: &'a Restore,
    client: Client,
    index: Index,
    /// With the names of the target.
    stack: Option<StackBackup>,
}

/// A volume of the backup, under the name of the target.
struct WantedVolume {
    name: VolumeName,
    part: Option<IndexedPart>,
    policy: BackupPolicy,
}

/// Runs one attempt of a restore: reads the index of the backup, and continues at the stage that the job has reached.
/// If the job has already failed, only starts the services again that it has stopped.
pub(super) async fn run(attempt: &Attempt) -> Result<(), JobError> {
    let job = &attempt.job;
    let (Some(order), Some(backup), Some(api)) = (job.restore.as_ref(), job.backup, attempt.tools.api.get())
    else {
        return Err(JobError::transient("the node does not serve its API yet"));
    };
    let client = releaser::client_of_attempt(api, attempt.id, &attempt.tools.entropy);
    if let Some(failure) = &job.failure {
        resume(attempt, &client).await?;
        return Err(JobError::Failed(failure.clone()));
    }
    let state = attempt.state();
    let target_stack = job.subject.stack().and_then(|name| state.compose.get(name));
    let has_made_release = target_stack.is_some_and(|stack| stack.release_of(&job.ticket()).is_some());
    if has_made_release {
        // The release is the last step, so an earlier attempt has finished the work.
        return Ok(());
    }
    let index = parts::read_index(attempt, backup).await.map_err(|error| match order.stage {
        // The services stay stopped without the manifests, so the restore waits for the repository.
        RestoreStage::Committed => error.into_transient().during(AFTER_COMMIT),
        _ => error,
    })?;
    let stack = match (order.source.stack().zip(job.subject.stack()), &index.stack) {
        (Some((source, target)), Some(stack)) if index.subject == order.source => {
            Some(read_stack(stack)?.for_stack(source, target))
        }
        (Some(_), _) => return Err(JobError::damaged("its index has another stack")),
        (None, _) => None,
    };
    let mut restorer = Restorer { attempt, order, client, index, stack };
    restorer.run().await.map_err(|error| {
        match attempt.state().backups.job(job.number).and_then(RepositoryJob::stage) {
            Some(RestoreStage::Committed) => error.during(AFTER_COMMIT),
            _ => error,
        }
    })
}

fn read_stack(stack: &IndexedStack) -> Result<StackBackup, JobError> {
    let damaged = |error: &dyn std::error::Error| JobError::damaged(format!("its index is damaged: {error}"));
    let manifests = stack.manifests.iter().map(|json| serde_json::from_str(json.get()));
    let secrets = stack
        .secrets
        .iter()
        .map(|(name, value)| BASE64_STANDARD.decode(value).map(|value| (name.clone(), value)));
    Ok(StackBackup {
        manifests: manifests.collect::<Result<_, _>>().map_err(|error| damaged(&error))?,
        record: serde_json::from_str(stack.record.get()).map_err(|error| damaged(&error))?,
        secrets: secrets.collect::<Result<_, _>>().map_err(|error| damaged(&error))?,
        commit: stack.commit.clone(),
    })
}

/// Gives the LRPs that the restore has stopped their instances back.
async fn resume(attempt: &Attempt, client: &Client) -> Result<(), JobError> {
    let state = attempt.state();
    let restore = state.backups.job(attempt.job.number).and_then(|job| job.restore.as_ref());
    for (guid, count) in restore.iter().flat_map(|restore| &restore.stopped) {
        attempt.journal.status(format!("starting {guid} again"));
        stacks::resume(guid.as_str(), *count, client).await?;
    }
    Ok(())
}

impl Restorer<'_> {
    /// Runs the remaining stages: copies the data to the cells, stops the services, commits the replacement of the
    /// volumes, and starts the services again.
    async fn run(&mut self) -> Result<(), JobError> {
        let wanted = self.wanted_volumes()?;
        let volumes = self.place(&wanted).await?;
        if self.order.stage == RestoreStage::Staging {
            self.check(&wanted, &volumes)?;
            self.restore_images().await?;
            if let Some((name, stack)) = self.target_stack() {
                self.check_secrets(name, stack).await?;
                stack.check(name, &self.client).await?;
            }
            let attempt = self.attempt.clone();
            let staged = volumes.clone();
            spawn_on_runtime(async move { stage::stage_all(&attempt, staged).await }).await?;
            self.attempt.report(AttemptReport::BeginStop).await?;
        }
        if self.order.stage != RestoreStage::Committed {
            self.stop().await?;
            self.commit(volumes.iter().map(|volume| volume.name.clone()).collect()).await?;
        }
        self.await_installation(&volumes).await;
        self.set_policies(&wanted).await;
        self.start().await
    }

    fn target_stack(&self) -> Option<(&str, &StackBackup)> {
        self.attempt.job.subject.stack().zip(self.stack.as_ref())
    }

    fn is_copy(&self) -> bool {
        self.order.source != self.attempt.job.subject
    }

    /// Lists the volumes to restore, under their names in the target. Fails if the caller lacks the rights to one of
    /// them, or if the backup has no data of the single volume that was asked for.
    fn wanted_volumes(&self) -> Result<Vec<WantedVolume>, JobError> {
        let caller = self.attempt.job.caller().ok_or_else(|| JobError::transient("the job is no restore"))?;
        let state = self.attempt.state();
        let mut wanted = Vec::new();
        for (name, policy) in &self.index.volumes {
            let target = match (&self.order.source, &self.attempt.job.subject) {
                (BackupSubject::Stack(source), BackupSubject::Stack(target)) => {
                    stacks::volume_name(name.as_str(), source, target)
                }
                (BackupSubject::Volume(source), BackupSubject::Volume(target)) if source == name.as_str() => {
                    target.clone()
                }
                _ => continue,
            };
            // Check each volume, because an admin may have given the stack one from outside the caller's project.
            let rights = restore::check_rights(&state, &caller, &BackupSubject::Volume(name.to_string()));
            rights.map_err(|rejection| attempt::refused(&self.attempt.tools, &rejection))?;
            let too_long = |_| {
                JobError::failed(
                    format!("the name of the volume {target} is too long"),
                    "choose a shorter name",
                )
            };
            let part = self.index.parts_of(PartKind::Volume).find(|part| part.name == name.as_str()).cloned();
            wanted.push(WantedVolume {
                name: target.parse().map_err(too_long)?,
                part,
                policy: policy.clone(),
            });
        }
        wanted.extend(self.lost_without_backup(&state, &wanted));
        match &self.order.source {
            BackupSubject::Volume(name) if wanted.iter().all(|volume| volume.part.is_none()) => {
                Err(JobError::failed(
                    format!("the backup has no data of the volume {name}"),
                    "capstan backup ls --volumes",
                ))
            }
            _ => Ok(wanted),
        }
    }

    /// Returns the stack's lost volumes that are not in the backup because they were created after it. The restore
    /// recreates them empty, since the stack would otherwise get no more backups.
    fn lost_without_backup(&self, state: &State, wanted: &[WantedVolume]) -> Vec<WantedVolume> {
        let subject = &self.attempt.job.subject;
        let present = match subjects::all(state).remove(subject) {
            Some(volumes) if subject.stack().is_some() => volumes,
            _ => Vec::new(),
        };
        let is_wanted = |name: &VolumeName| wanted.iter().any(|volume| volume.name == *name);
        subjects::lost(state, &present)
            .filter(|name| !is_wanted(name))
            .map(|name| WantedVolume { name: name.clone(), part: None, policy: BackupPolicy::default() })
            .collect()
    }

    /// Returns the volumes that the restore has to fill, each with the node that gets it. Also chooses new nodes for
    /// the services that were pinned to a removed one.
    async fn place(&mut self, wanted: &[WantedVolume]) -> Result<Vec<RestoredVolume>, JobError> {
        let state = self.attempt.state();
        let job = self.attempt.job.number;
        let volume_of = |name: &VolumeName| state.volumes.get(name.as_str());
        let own_transfer = |name: &VolumeName| {
            volume_of(name)?.transfer.filter(|transfer| transfer.restore_job() == Some(job))
        };
        let is_present = |name: &VolumeName| {
            volume_of(name).is_some_and(|volume| volume.was_used && !state.is_gone(volume.node))
        };
        let is_lost = |name: &VolumeName| volume_of(name).is_some_and(|volume| state.is_gone(volume.node));
        let needs_filling = |volume: &&WantedVolume| match &volume.part {
            Some(_) => !self.order.only_lost || !is_present(&volume.name),
            None => is_lost(&volume.name),
        };
        let to_fill = Vec::from_iter(wanted.iter().filter(needs_filling));

        let mut cells = BTreeMap::new();
        for name in to_fill.iter().map(|volume| &volume.name) {
            // If this job has already begun to transfer the volume, pass on the node that receives it.
            let receiver = own_transfer(name).as_ref().and_then(Transfer::receiver);
            cells.insert(name.to_string(), receiver.map(cell_id));
        }
        let chosen = self.order.node.map(cell_id);
        let cells = stacks::place(
            self.stack.as_mut(),
            cells,
            chosen,
            &self.client,
            &mut self.attempt.journal.clone(),
        )
        .await?;
        let restored = |volume: &WantedVolume| {
            let node = parse_cell_id(cells.get(volume.name.as_str())?)?;
            Some(RestoredVolume { name: volume.name.clone(), part: volume.part.clone(), node })
        };
        to_fill
            .into_iter()
            .map(restored)
            .collect::<Option<_>>()
            .ok_or_else(|| JobError::transient("a volume has no node"))
    }

    /// Refuses what would otherwise fail only after the services have stopped.
    fn check(&self, wanted: &[WantedVolume], volumes: &[RestoredVolume]) -> Result<(), JobError> {
        let state = self.attempt.state();
        for RestoredVolume { name, node, part } in volumes {
            self.check_users(&state, name)?;
            self.warn_about_old_data(name, part.as_ref());
            let is_present = state.volumes.get(name.as_str()).is_some_and(|volume| volume.was_used);
            if self.is_copy() && is_present {
                return Err(JobError::failed(
                    format!("the volume {name} exists"),
                    "choose another name for the copy",
                ));
            }
            if let Some(chosen) = self.order.node.filter(|chosen| chosen != node) {
                self.attempt.journal.warn(format!(
                    "{name} is on {}, and does not move to {}",
                    state.name(*node),
                    state.name(chosen)
                ));
            }
        }
        let Some(stack) = &self.stack else { return Ok(()) };
        if self.is_copy() {
            return Ok(());
        }
        // A volume that the stack mounts, but that this backup does not restore, must still exist.
        for name in stack.volumes() {
            if wanted.iter().any(|volume| volume.name.as_str() == name) {
                continue;
            }
            if state.volumes.get(name).is_none_or(|volume| state.is_gone(volume.node)) {
                let message = format!(
                    "the stack shares the volume {name}, which is lost or removed, and has backups of its own"
                );
                return Err(JobError::failed(
                    message,
                    BackupSubject::Volume(name.to_owned()).restore_command(),
                ));
            }
        }
        Ok(())
    }

    /// Warns if the backup has no data of a volume, or only older data. A volume with a longer interval may be older
    /// than the rest of its backup.
    fn warn_about_old_data(&self, name: &VolumeName, part: Option<&IndexedPart>) {
        match part {
            None => {
                self.attempt.journal.warn(format!("the backup has no data of {name}, so that begins empty"));
            }
            Some(part) if part.taken_at < self.index.at => {
                self.attempt
                    .journal
                    .warn(format!("the data of {name} is from an earlier backup, of {}", part.taken_at));
            }
            Some(_) => {}
        }
    }

    /// Checks the name of each secret that the restore will write, and the caller's right to write it.
    async fn check_secrets(&self, name: &str, stack: &StackBackup) -> Result<(), JobError> {
        let job = &self.attempt.job;
        let caller = job.caller().ok_or_else(|| JobError::transient("the job is no restore"))?;
        let present_secrets = self.present_secrets(stack).await;
        // This is a dry run, so its log lines are discarded.
        let writes = stack.secret_writes(name, &present_secrets, job.number, &mut Journal::default());
        let state = self.attempt.state();
        for (secret, _) in writes {
            let unusable =
                |error| JobError::failed(format!("{error}"), "restore the stack with --as and a short name");
            secret.parse::<SecretName>().map_err(unusable)?;
            let object = ObjectKind::Secret.named(&*secret);
            let rights = authorise_on(state.auth.policy(), &caller, Operation::WriteSecrets, None, &object);
            rights.map_err(|denial| attempt::refused(&self.attempt.tools, &denial.into()))?;
        }
        Ok(())
    }

    /// Returns the current values of the secrets that the backup contains. Leaves out those that cannot be read.
    async fn present_secrets(&self, stack: &StackBackup) -> BTreeMap<String, Vec<u8>> {
        let state = self.attempt.state();
        let mut present = BTreeMap::new();
        for secret in stack.secrets.keys().filter_map(|name| name.parse().ok()) {
            if let Ok(value) = self.attempt.tools.secret_keys.reveal(&state, &secret).await {
                present.insert(secret.to_string(), value);
            }
        }
        present
    }

    /// Fails if a task, a request or an LRP of another stack uses the volume.
    fn check_users(&self, state: &State, name: &VolumeName) -> Result<(), JobError> {
        let users = volumes::placed_users(state, name);
        let stack = self.attempt.job.subject.stack();
        let lrps = users.lrps.iter().filter_map(|guid| state.lrps.desired(guid.as_str()));
        let mut other_lrps = lrps
            .filter(|lrp| stack.is_some_and(|stack| *lrp.definition.domain != *stack))
            .map(|lrp| format!("the LRP {}", lrp.guid));
        let task = users.tasks.first().map(|guid| format!("the task {guid}"));
        let request = users.requests.first().map(|id| format!("the request {id}"));
        match other_lrps.next().or(task).or(request) {
            Some(user) => Err(JobError::failed(
                format!("{user} uses the volume {name}"),
                "stop that, and run the command again",
            )),
            None => Ok(()),
        }
    }

    /// Uploads the images of the backup that are needed and that the cluster does not have completely. Checks the
    /// caller's rights to each.
    async fn restore_images(&self) -> Result<(), JobError> {
        let state = self.attempt.state();
        for part in self.index.parts_of(PartKind::Image) {
            let id: ImageId = part.name.parse()?;
            let is_needed = match self.order.source {
                // Restore only the images that the cluster still lists, not those that somebody has removed.
                BackupSubject::Cluster => state.blobs.image(&id).is_ok(),
                BackupSubject::Stack(_) => true,
                _ => false,
            };
            if !is_needed || state.blobs.whole_image(&id).is_ok() {
                continue;
            }
            if let Some(caller) = self.attempt.job.caller() {
                let rights = authorise_on(
                    state.auth.policy(),
                    &caller,
                    Operation::WriteLrps,
                    None,
                    &ObjectKind::Image.named(&*id.name),
                );
                rights.map_err(|denial| attempt::refused(&self.attempt.tools, &denial.into()))?;
            }
            let work = format!("restore the image {id}");
            let attempt = self.attempt.clone();
            let part = part.clone();
            spawn_on_runtime(async move { images::restore(&attempt, &id, &part).await })
                .await
                .map_err(|error| error.during(&work))?;
        }
        Ok(())
    }

    /// The LRPs that ran when the restore began to stop them.
    fn stopped_guids(&self) -> Vec<String> {
        let state = self.attempt.state();
        let restore = state.backups.job(self.attempt.job.number).and_then(|job| job.restore.as_ref());
        restore.iter().flat_map(|restore| restore.stopped.keys()).map(ToString::to_string).collect()
    }

    async fn stop(&self) -> Result<(), JobError> {
        Ok(stacks::stop(&self.stopped_guids(), &self.client, &mut self.attempt.journal.clone()).await?)
    }

    /// Proposes to replace the data of these volumes with the staged data. Retries for up to [`COMMIT_WAIT`] while one
    /// of them is mounted or unreachable.
    async fn commit(&self, volumes: Vec<VolumeName>) -> Result<(), JobError> {
        let deadline = Instant::now() + COMMIT_WAIT;
        loop {
            match self.attempt.propose(AttemptReport::Commit(volumes.clone())).await? {
                Ok(()) => return Ok(()),
                Err(Rejection::VolumeMounted { .. } | Rejection::VolumeUnreachable { .. })
                    if Instant::now() < deadline =>
                {
                    sleep(POLL_INTERVAL * 10).await;
                }
                Err(rejection) => {
                    return Err(attempt::refused(&self.attempt.tools, &rejection).during("replace the data"));
                }
            }
        }
    }

    /// Waits until the cells have installed the restored data. A cell that is down does so when it returns. Its removal
    /// ends the wait too.
    async fn await_installation(&self, volumes: &[RestoredVolume]) {
        let began_at = Instant::now();
        loop {
            let state = self.attempt.state();
            mutant!("services-start-before-all-data-is-there", break);
            let Some((name, _)) = restore::transfers(&state, self.attempt.job.number).pop_first() else {
                break;
            };
            if began_at.elapsed() > COMMIT_WAIT {
                self.attempt
                    .journal
                    .status(format!("waiting until the node of the volume {name} has installed its data"));
            }
            sleep(POLL_INTERVAL).await;
        }
        let state = self.attempt.state();
        for RestoredVolume { name, .. } in volumes {
            let set_aside = state
                .volumes
                .get(name.as_str())
                .map(|volume| transfer::set_aside_name(name, volume.revision));
            if let Some(set_aside) = set_aside.filter(|aside| state.volumes.get(aside.as_str()).is_some()) {
                self.attempt
                    .journal
                    .status(format!("the earlier data of {name} is now the volume {set_aside}"));
            }
        }
    }

    /// Sets the backup policy of each volume that has none, so that a volume that had been removed gets its policy back
    /// from the backup. If the restore makes a copy of a stack, turns backups of the copy off instead.
    async fn set_policies(&self, wanted: &[WantedVolume]) {
        for WantedVolume { name, policy, .. } in wanted {
            let mut policy = policy.clone();
            if self.is_copy() {
                policy = BackupPolicy::default();
                policy.method = self.stack.as_ref().map(|_| BackupMethod::Off);
                policy.declared = self.stack.is_some();
            }
            if policy != BackupPolicy::default()
                && self.attempt.state().backups.policy(name.as_str()).is_none()
                && let Err(error) = self.client.set_backup_policy(name.as_str(), &policy).await
            {
                self.attempt
                    .journal
                    .warn(format!("cannot set the backup method of the volume {name}: {error}"));
            }
        }
    }

    /// Starts the services. For a stack, writes the secrets of the backup and releases its manifests. Otherwise resumes
    /// the LRPs that the restore has stopped.
    async fn start(&self) -> Result<(), JobError> {
        let Attempt { job, journal, .. } = self.attempt;
        let Some((name, stack)) = self.target_stack() else {
            return resume(self.attempt, &self.client).await;
        };
        let observer = &mut journal.clone();
        let present_secrets = self.present_secrets(stack).await;
        for (secret, value) in stack.secret_writes(name, &present_secrets, job.number, observer) {
            self.client.put_secret_if_changed(&secret, value).await.map_err(capstan_compose::Error::from)?;
        }
        let backup = job.backup.map(|id| id.short()).unwrap_or_default();
        let release = self.index.stack.as_ref().and_then(|stack| stack.release);
        let message = match release {
            Some(number) if !self.is_copy() => format!("restore of backup {backup}, with release {number}"),
            _ => format!("restore of backup {backup} of {}", self.order.source.described()),
        };
        Ok(stack.release(name, &job.ticket(), message, &self.stopped_guids(), &self.client, observer).await?)
    }
}
