//! Makes one backup: its parts first, and its index last.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_api::ports::NewSnapshot;
use capstan_backup::index::{self, INDEX_FILE, Index, IndexedPart, IndexedStack};
use capstan_compose::restore::start_order;
use capstan_model::{
    backups::{
        catalog::{self, BackupRecord, Part, PartKind, SnapshotId},
        command::JobOutcome,
        health,
        method::{self, Method},
        schedule,
        subjects::{self, Subjects},
    },
    blobs::{ImageId, image_users},
    machine::state::State,
    mutant,
    processes::{
        compose::{manifest::Manifest, present_manifests},
        volumes::VolumeName,
    },
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::BackupSubject;
use serde_json::value::to_raw_value;

use super::{
    attempt::Attempt,
    capture,
    failure::JobError,
    images,
    parts::{self, PartWriter},
};

/// A subject as it was at the start of its backup.
struct Backup<'a> {
    attempt: &'a Attempt,
    state: State,
    subjects: Subjects,
    subject: &'a BackupSubject,
    manifests: Vec<Manifest>,
    release: Option<u32>,
}

/// Makes a backup of the job's subject: saves its volumes, the state if the subject is the cluster, its images, and
/// last the index. Fails if the subject has changed in the meantime.
pub(super) async fn run(attempt: &Attempt) -> Result<JobOutcome, JobError> {
    let state = attempt.confirmed_state().await?;
    let subject = &attempt.job.subject;
    let backup = Backup {
        attempt,
        subjects: subjects::all(&state),
        subject,
        manifests: subject.stack().map(|name| present_manifests(&state, name)).unwrap_or_default(),
        release: subjects::release_of(&state, subject),
        state,
    };
    if !backup.subjects.contains_key(subject) {
        return Err(JobError::failed(
            format!("{} no longer exists", subject.described()),
            "capstan backup ls",
        ));
    }
    // This comes first, so that no service is paused in vain.
    check_repository(attempt, &backup.state).await?;
    let stack = backup.describe_stack().await?;
    let mut parts = backup.save_volumes().await?;
    if *subject == BackupSubject::Cluster {
        parts.push(save_state(attempt).await?);
    }
    parts.extend(backup.save_images().await?);
    backup.check_unchanged(&attempt.confirmed_state().await?, &parts)?;
    backup.save_index(parts, stack).await
}

/// Checks that the repository is the one that the cluster knows. Unlocks it if the last backup of the subject failed.
async fn check_repository(attempt: &Attempt, state: &State) -> Result<(), JobError> {
    let actual_id = attempt.repository.id().await?;
    if state.backups.repository().is_some_and(|known| *known.id != *actual_id) {
        let message = "there is another repository at its address than the one that the cluster knows";
        return Err(JobError::failed(
            message,
            "check the storage; capstan backup enable REPOSITORY begins to use the new one",
        ));
    }
    let has_failed =
        state.backups.status(&attempt.job.subject).is_some_and(|status| status.failure.is_some());
    if has_failed {
        // The cause may be the lock of a prune whose server has died.
        attempt.repository.unlock().await?;
    }
    Ok(())
}

async fn save_state(attempt: &Attempt) -> Result<Part, JobError> {
    let cluster = &attempt.tools.cluster;
    let with_keys = true;
    let keys = attempt.tools.secret_keys.for_backup(cluster, with_keys);
    let begun = cluster.backup_with(Consistency::Linearizable, keys).await;
    let mut pieces = begun.map_err(|error| JobError::transient(error.to_string()))?.pieces;
    let mut writer = PartWriter::begin(attempt, PartKind::State, "state").await?;
    while let Some(piece) = pieces.recv().await {
        let piece = piece.map_err(|error| JobError::transient(format!("cannot read the state: {error}")))?;
        writer.write(piece).await?;
    }
    writer.finish().await
}

impl Backup<'_> {
    fn volumes(&self) -> &[VolumeName] {
        self.subjects.get(self.subject).map_or(&[], Vec::as_slice)
    }

    /// Builds the stack's entry for the index: its manifests, its record without the releases, and the decrypted values
    /// of its secrets. `None` if the subject is not a stack.
    async fn describe_stack(&self) -> Result<Option<IndexedStack>, JobError> {
        let Some(name) = self.subject.stack() else { return Ok(None) };
        let mut secrets = BTreeMap::new();
        for manifest in &self.manifests {
            for secret in manifest.definition.secret_refs().names() {
                let value = self.attempt.tools.secret_keys.reveal(&self.state, secret).await;
                let value = value.map_err(|error| {
                    JobError::failed(error.to_string(), format!("capstan secret put {secret}"))
                })?;
                secrets.insert(secret.to_string(), BASE64_STANDARD.encode(value));
            }
        }
        let stack = self.state.compose.get(name);
        let mut record = stack.and_then(|stack| stack.record().cloned()).unwrap_or_default();
        record.releases.clear();
        let serializable = "wire types are plain data with string keys";
        let last_commit = stack.and_then(|stack| stack.entries().last().map(|last| last.commit.clone()));
        let manifests =
            self.manifests.iter().map(|manifest| to_raw_value(&manifest.to_wire()).expect(serializable));
        Ok(Some(IndexedStack {
            release: self.release,
            commit: last_commit.unwrap_or_default(),
            manifests: manifests.collect(),
            record: to_raw_value(&record).expect(serializable),
            secrets,
        }))
    }

    /// Saves the volumes that have content, group by group. A scheduled backup reuses the earlier parts of a group if
    /// the schedule allows that.
    async fn save_volumes(&self) -> Result<Vec<Part>, JobError> {
        let Self { attempt, state, subject, .. } = self;
        if let Some(reason) = health::reason_to_skip_backup(state, subject, self.volumes()) {
            return Err(JobError::Failed(reason));
        }
        let has_content = |name: &&VolumeName| {
            state.volumes.get(name.as_str()).is_some_and(|volume| subjects::has_content(state, name, volume))
        };
        let names = Vec::from_iter(self.volumes().iter().filter(has_content).cloned());
        let methods = capture::methods(attempt, state, &names).await?;

        let volumes =
            methods.iter().map(|(name, method)| (name.clone(), method.clone().unwrap_or(Method::Live)));
        let order = start_order(self.manifests.iter().map(Manifest::to_wire).collect());
        let mut groups = method::groups(state, volumes.collect(), &order);
        mutant!("uploads-saved-before-the-database", groups.reverse());

        let mut parts = Vec::new();
        for group in groups {
            let (first_volume, _) = &group[0];
            // `methods` accepts a volume without a safe method only if nothing writes to it.
            let is_idle = methods.get(first_volume).is_some_and(Result::is_err);
            let is_scheduled = attempt.job.by.is_none();
            let may_reuse = is_scheduled && !is_idle;
            match schedule::reusable_group(state, subject, self.volumes(), &group) {
                Some(earlier) if may_reuse => parts.extend(earlier),
                _ => parts.extend(capture::take(attempt, &group, is_idle).await?),
            }
        }
        Ok(parts)
    }

    /// Saves all images of the cluster, or those that the stack's manifests name, and reuses earlier parts where it
    /// can. An incomplete image fails the backup of a stack. That of the cluster takes it from the newest backup
    /// instead.
    async fn save_images(&self) -> Result<Vec<Part>, JobError> {
        // The backup of the state may name images that were pushed since the start.
        let state = self.attempt.state();
        let ids: BTreeSet<ImageId> = match self.subject {
            BackupSubject::Cluster => state.blobs.images().map(|(id, _)| id.clone()).collect(),
            _ => self
                .manifests
                .iter()
                .flat_map(|manifest| {
                    image_users::named_by(&manifest.definition.rootfs, &manifest.definition.sandbox)
                })
                .flatten()
                .collect(),
        };
        let mut parts = Vec::new();
        let mut incomplete = Vec::new();
        for id in ids {
            let earlier = schedule::reusable_image(&state, &id.to_string()).cloned();
            match (earlier, state.blobs.whole_image(&id)) {
                (Some(part), _) => parts.push(part),
                (None, Ok(image)) => {
                    let saved = images::save(self.attempt, &id, &image.blobs).await;
                    parts.push(saved.map_err(|error| error.during(&format!("save the image {id}")))?);
                }
                (None, Err(_)) if *self.subject == BackupSubject::Cluster => incomplete.push(id.to_string()),
                (None, Err(error)) => {
                    return Err(JobError::failed(
                        error.to_string(),
                        "capstan backup restore --lost, or capstan compose up",
                    ));
                }
            }
        }
        parts.extend(self.earlier_images(&incomplete).await?);
        Ok(parts)
    }

    /// Returns the parts of the newest backup that contain the images `names`, so that the next backup can keep them: a
    /// restore looks for a lost image only in the newest backup. Images that it lacks, such as one whose push has not
    /// finished, are left out.
    async fn earlier_images(&self, names: &[String]) -> Result<Vec<Part>, JobError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let Some(newest) = self.state.backups.newest(self.subject) else {
            return Ok(Vec::new());
        };
        let index = match parts::read_index(self.attempt, newest.id).await {
            Err(JobError::Damaged(_)) => return Ok(Vec::new()),
            read => read?,
        };
        let wanted = index.parts_of(PartKind::Image).filter(|part| names.contains(&part.name));
        Ok(wanted.filter_map(IndexedPart::to_image).collect())
    }

    /// Fails if a saved volume or the version of a service has changed during the backup. Imports, removals and single
    /// LRPs take no lock of a stack, and a client of 0.5.0 takes none at all.
    fn check_unchanged(&self, current: &State, parts: &[Part]) -> Result<(), JobError> {
        for part in parts {
            let Some(source) = &part.source else { continue };
            let is_same = current
                .volumes
                .get(&part.name)
                .is_some_and(|volume| volume.revision == source.revision && !volume.is_removing);
            if !is_same {
                return Err(JobError::transient(format!(
                    "the volume {} was replaced or removed meanwhile",
                    part.name
                )));
            }
        }
        let manifests = self.subject.stack().map(|name| present_manifests(current, name)).unwrap_or_default();
        let definitions_now = manifests.iter().map(|manifest| &manifest.definition);
        let definitions_at_start = self.manifests.iter().map(|manifest| &manifest.definition);
        if !definitions_now.eq(definitions_at_start) {
            return Err(JobError::transient("a service has got another version meanwhile"));
        }
        Ok(())
    }

    /// Writes the index, which completes the backup, and returns the record for the catalog. The backup continues the
    /// lineage of the previous one, unless its parts break it.
    async fn save_index(
        &self,
        parts: Vec<Part>,
        stack: Option<IndexedStack>,
    ) -> Result<JobOutcome, JobError> {
        let Self { attempt, state, subject, .. } = self;
        let at = state.log_time();
        let previous_parts = state.backups.status(subject).map_or(&[][..], |status| &status.parts);
        let lineage = match state.backups.last_own(subject) {
            Some(last) if !catalog::breaks_lineage(previous_parts, &parts) => last.lineage,
            _ => at,
        };
        // The repository chooses the id when it saves the index.
        let placeholder_id = SnapshotId([0; 32]);
        let mut record = BackupRecord {
            lineage,
            bytes: parts.iter().map(|part| part.bytes).sum(),
            release: self.release,
            is_manual: attempt.job.by.is_some(),
            ..BackupRecord::new(placeholder_id, (*subject).clone(), at, attempt.cluster)
        };
        let mut index = Index::new(record.subject.clone(), at, state.version(), &parts);
        let policy = |name: &VolumeName| {
            (name.clone(), state.backups.policy(name.as_str()).cloned().unwrap_or_default())
        };
        index.volumes = self.volumes().iter().map(policy).collect();
        index.stack = stack;
        let snapshot = NewSnapshot {
            host: subject.to_string(),
            file: INDEX_FILE.to_owned(),
            tags: index::index_tags(&record, &parts),
        };
        record.id = attempt.repository.save_whole(snapshot, index.encode()).await?;
        Ok(JobOutcome::Saved { record, parts })
    }
}
