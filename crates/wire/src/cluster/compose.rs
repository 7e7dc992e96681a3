//! Compose stacks: the record that the cluster keeps of each, and its releases.
//!
//! Nodes store [`ComposeRecord`] with the names of its fields. A further field must be left out while it is unset.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ReleaseFailure;
use crate::spin_cycle::UtcTime;

/// The body of `GET /cluster/v1/compose`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeList {
    /// The projects by name, each with only its newest release, and without `rollbacks`.
    pub projects: Vec<ComposeProject>,
}

/// A compose stack: its record, and how that compares with its LRPs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeProject {
    /// The name of the project, which is the domain of its LRPs.
    pub name: String,
    /// Its record. The revision is 0 if it has none yet.
    pub record: ComposeRecord,
    /// What its LRPs run now, by service.
    pub running: BTreeMap<String, ReleasedService>,
    /// The services that lack a healthy instance of their target version.
    pub unready: BTreeSet<String>,
    /// The services without instances.
    pub stopped: BTreeSet<String>,
    /// The services that differ from the newest release.
    pub differences: BTreeSet<String>,
    /// The effect of a rollback to each release that has succeeded, the oldest first.
    pub rollbacks: Vec<RollbackPlan>,
    /// The release that the cluster executes or undoes now.
    pub running_release: Option<u32>,
    /// Whether the newest release has not succeeded, and some services differ from the last good one.
    pub mixed: bool,
}

/// The stored state of a compose stack, which its commands need between runs. It is the body of
/// `PUT /cluster/v1/compose/{project}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeRecord {
    /// A write names the revision that it has read, or 0 for a new record.
    pub revision: u64,
    /// The services that were deployed. One with volumes stays after `down`.
    pub services: BTreeMap<String, ComposeService>,
    /// Its volumes by name, without those that were always external. It owns those that no other record lists.
    pub volumes: BTreeMap<String, ComposeVolume>,
    /// The last run of each service that runs to completion.
    pub tasks: BTreeMap<String, ComposeTask>,
    /// The results of `compose build --build-arg`, by the name of the image.
    pub builds: BTreeMap<String, ComposeBuild>,
    /// The last releases, the oldest first.
    pub releases: Vec<ComposeRelease>,
}

/// A service as it was last deployed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeService {
    /// Its profiles. Without any, it is always active.
    pub profiles: Vec<String>,
    /// Its mounts.
    pub mounts: Vec<ComposeMount>,
}

/// The place at which a service sees a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeMount {
    /// The name of the volume; empty for anything but a volume that the service may write to.
    pub volume: String,
    /// The mounted file or directory in it; empty for the whole volume.
    pub subpath: String,
    /// The path in the container.
    pub path: String,
}

/// The origin of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeVolume {
    /// What the compose file says about it.
    pub kind: ComposeVolumeKind,
    /// Its key in the file, its local path relative to the project, or its service.
    pub source: String,
}

/// The ways in which a compose file asks for a volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ComposeVolumeKind {
    /// A key of `volumes`.
    Declared,
    /// The same with a `name`, so other projects may share it.
    Named,
    /// The same with `external`.
    External,
    /// A mount without a source.
    Anonymous,
    /// A local directory. The volume has the only copy of what containers write there.
    Directory,
    /// The volume of one instance, for the `VOLUME` of its image and for writable local files.
    Instance,
    /// A service mounts it, but no command has read its declaration yet.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A finished run of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeTask {
    /// Its image, with the digest.
    pub rootfs: String,
    /// The cell that has its output.
    pub cell_id: String,
    /// The time of its first line of output, by the clock of that cell.
    pub output_since: Option<UtcTime>,
    /// Why it has failed; null after a success.
    pub failure: Option<String>,
}

/// An image that `up` deploys while its sources are unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeBuild {
    /// The image, with the digest.
    pub rootfs: String,
    /// A hash of its context and its options in the compose file.
    pub sources: String,
}

/// One entry in the deployment history of a compose stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeRelease {
    /// Releases count from 1.
    pub number: u32,
    /// When it began. The cluster sets this.
    pub at: Option<UtcTime>,
    /// The caller. The cluster sets this.
    pub by: String,
    /// The git commit of the checkout; may be empty.
    pub commit: String,
    /// May be empty.
    pub message: String,
    /// The release that it returns to.
    pub rollback_to: Option<u32>,
    /// The last request that has deployed it, or has found it deployed.
    pub request: Option<String>,
    /// Its outcome.
    pub result: ReleaseResult,
    /// What each service ran at its end.
    pub services: BTreeMap<String, ReleasedService>,
    /// The services that ran to completion, such as migrations.
    pub tasks: BTreeSet<String>,
    /// Why it has failed; absent if the cluster has not executed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<ReleaseFailure>,
    /// The services that it has changed, added or removed; absent until the cluster has executed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<BTreeSet<String>>,
}

/// The outcome of a release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseResult {
    /// All its services became healthy.
    Succeeded,
    /// A service or a task has failed, or the release was cancelled or superseded.
    Failed,
    /// It still runs. Before cluster version 7, its command may also have been killed.
    #[default]
    #[serde(other)]
    Unfinished,
}

/// A service in a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ReleasedService {
    /// The guid of the LRP.
    pub process_guid: String,
    /// The version of the LRP.
    pub version: u32,
    /// A hash of that version's content. A restart changes the number, but not this.
    pub fingerprint: String,
    /// Its image, with the digest.
    pub rootfs: String,
    /// The number of instances, regardless of `compose stop`; null for a global service.
    pub instances: Option<u32>,
    /// The JSON of `routes.hosts`.
    pub hosts: Option<String>,
    /// The id of its stored manifest. Without one, only the versions of its LRP may still have the manifest.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub manifest: String,
}

/// What a rollback would do now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RollbackPlan {
    /// The number of the release.
    pub to: u32,
    /// The services that it would change.
    pub changes: BTreeSet<String>,
    /// Those of them that it would stop, because the release does not have them.
    pub stops: BTreeSet<String>,
    /// The tasks that have run since. A rollback does not undo them.
    pub migrations: BTreeSet<String>,
    /// The secrets of its services that have got another value since. A rollback does not restore them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<String>,
    /// The risks for data, which need `confirmed`.
    pub warnings: Vec<String>,
    /// Why it is impossible.
    pub obstacles: Vec<String>,
}

/// The body of `POST /cluster/v1/compose/{project}/rollback`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ComposeRollback {
    /// The number of the release.
    pub to: u32,
    /// The revision of the record that the caller has read.
    pub revision: u64,
    /// Whether the caller accepts the warnings of the plan.
    pub confirmed: bool,
    /// Without `confirmed`, the warnings that the caller has seen and accepts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<String>,
}

impl ComposeRecord {
    /// So many of the newest releases are kept. From cluster version 7 on, some older good ones are too.
    pub const RELEASES_MAX: usize = 10;

    /// Takes deleted volumes out, with their mounts.
    pub fn forget_volumes(&mut self, is_deleted: impl Fn(&str) -> bool) {
        self.volumes.retain(|name, _| !is_deleted(name));
        for service in self.services.values_mut() {
            service.mounts.retain(|mount| !is_deleted(&mount.volume));
        }
    }

    /// The last release that had begun at this time, if it is still kept.
    pub fn release_at(&self, time: UtcTime) -> Option<&ComposeRelease> {
        self.releases.iter().rfind(|release| release.at.is_some_and(|at| at <= time))
    }

    /// The release with this number, if it is still kept.
    pub fn release(&self, number: u32) -> Option<&ComposeRelease> {
        self.releases.iter().find(|release| release.number == number)
    }

    /// Returns the services that a release has changed. A release that a client has executed does not record them, so
    /// it is compared with the previous release. The result is empty if that release is no longer stored.
    pub fn changed_by(&self, release: &ComposeRelease) -> BTreeSet<String> {
        match (&release.changed, self.release(release.number.saturating_sub(1))) {
            (Some(changed), _) => changed.clone(),
            (None, Some(before)) => release.differences(&before.services),
            (None, None) if release.number == 1 => release.services.keys().cloned().collect(),
            (None, None) => BTreeSet::new(),
        }
    }

    /// The newest release before this number that has succeeded.
    pub fn good_before(&self, number: u32) -> Option<&ComposeRelease> {
        self.releases.iter().rfind(|it| it.number < number && it.result == ReleaseResult::Succeeded)
    }

    /// Returns the default target of a rollback: the last good release before the one in effect. After a successful
    /// rollback, the release in effect is its target, so a second rollback goes further back.
    pub fn previous(&self) -> Option<&ComposeRelease> {
        let mut in_effect = self.releases.last()?.number;
        for release in self.releases.iter().rev() {
            if release.number == in_effect
                && let Some(target) = release.rollback_to
            {
                if release.result != ReleaseResult::Succeeded {
                    // Try the same rollback again.
                    return self.release(target);
                }
                in_effect = target;
            }
        }
        self.good_before(in_effect)
    }

    /// Appends a release with the next number, and returns that number. A full history drops its oldest release,
    /// unless that is the target of this rollback or else the last good release.
    pub fn add_release(&mut self, release: ComposeRelease) -> u32 {
        let number = self.releases.last().map_or(1, |last| last.number.saturating_add(1));
        if self.releases.len() >= Self::RELEASES_MAX {
            let protected = release.rollback_to.or(self.good_before(number).map(|good| good.number));
            let is_oldest_protected = protected == Some(self.releases[0].number);
            let dropped_index = if is_oldest_protected { 1 } else { 0 };
            self.releases.remove(dropped_index);
        }
        self.releases.push(ComposeRelease { number, ..release });
        number
    }
}

impl ComposeRelease {
    /// The message of a release that records what another program has deployed.
    pub const FOUND_RUNNING: &str = "found running";

    /// Sets the message and the commit. Keeps only the first line of each, and truncates it.
    pub fn describe(&mut self, message: &str, commit: &str) {
        let first_line =
            |text: &str, chars_max| text.lines().next().unwrap_or_default().chars().take(chars_max).collect();
        self.message = first_line(message, 500);
        self.commit = first_line(commit, 128);
    }

    /// Whether it has exactly these services, with equal versions.
    pub fn has_versions(&self, others: &BTreeMap<String, ReleasedService>) -> bool {
        self.services.values().map(|it| &it.fingerprint).eq(others.values().map(|it| &it.fingerprint))
    }

    /// Its message, or what a rollback returns to.
    pub fn description(&self) -> String {
        self.rollback_to.map_or_else(|| self.message.clone(), |to| format!("rollback to {to}"))
    }

    /// Returns the services that differ between this release and `others`, or that only one side has. It ignores the
    /// version number and the id of the manifest.
    pub fn differences(&self, others: &BTreeMap<String, ReleasedService>) -> BTreeSet<String> {
        let content = |service: &ReleasedService| ReleasedService {
            version: 0,
            manifest: String::new(),
            ..service.clone()
        };
        let names = self.services.keys().chain(others.keys());
        names
            .filter(|name| self.services.get(*name).map(content) != others.get(*name).map(content))
            .cloned()
            .collect()
    }
}

impl ComposeProject {
    /// The result of a release in a word; `running` while the cluster executes it.
    pub fn result_name(&self, release: &ComposeRelease) -> &'static str {
        // The undo of `running_release` has a higher number, and counts as running too.
        let is_executed = self.running_release.is_some_and(|running| running <= release.number);
        match release.result {
            ReleaseResult::Unfinished if is_executed => "running",
            result => result.name(),
        }
    }

    /// Returns the default target of a rollback, which is normally the last good release before the one in effect. It
    /// is the newest release itself if that has succeeded, but the stack is down or another program has changed its
    /// services since.
    pub fn rollback_target(&self) -> Option<u32> {
        if let Some(last) = self.record.releases.last() {
            let differs = |(name, running): (&String, &ReleasedService)| {
                last.services.get(name).is_some_and(|released| released.fingerprint != running.fingerprint)
            };
            let has_changed = self.running.is_empty() || self.running.iter().any(differs);
            if last.result == ReleaseResult::Succeeded && has_changed {
                return Some(last.number);
            }
        }
        self.record.previous().map(|release| release.number)
    }

    /// Returns whether healthy services run versions other than those of the last good release, and so need a release
    /// of their own before the next one. What an unsuccessful release has left counts only if the next release
    /// `is_atomic`, because its undo returns to that state.
    pub fn has_unknown_release(&self, is_atomic: bool) -> bool {
        if self.running.is_empty() {
            return false;
        }
        let Some(last) = self.record.releases.last() else { return true };
        let last_good = self.record.good_before(u32::MAX);
        let is_recorded = last_good.is_some_and(|good| good.has_versions(&self.running));
        let is_left_by_failure = last.result != ReleaseResult::Succeeded;
        let is_healthy = self.unready.is_empty();
        (is_atomic || !is_left_by_failure) && is_healthy && !is_recorded
    }
}

impl ReleaseResult {
    /// The word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Unfinished => "unfinished",
        }
    }
}

impl ComposeMount {
    /// A mount from its fields.
    pub fn new(volume: &str, subpath: &str, path: &str) -> Self {
        Self { volume: volume.to_owned(), subpath: subpath.to_owned(), path: path.to_owned() }
    }
}

impl ComposeVolume {
    /// An origin from its fields.
    pub fn new(kind: ComposeVolumeKind, source: &str) -> Self {
        Self { kind, source: source.to_owned() }
    }
}

impl ComposeRollback {
    /// A body from its fields.
    pub fn new(to: u32, revision: u64, confirmed: bool) -> Self {
        Self { to, revision, confirmed, accepted: Vec::new() }
    }
}
