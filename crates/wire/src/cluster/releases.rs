//! The locks of stacks, and the releases that the cluster executes. They need cluster version 7.
//!
//! A client takes the lock, uploads the manifests, submits a [`ReleasePlan`], and watches the [`ReleaseProgress`].
//! Nodes store the plan with the names of its fields.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ComposeMount, ReleaseResult};

/// The body of `PUT /cluster/v1/compose/{project}/locks/{ticket}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct StackLock {
    /// The command that needs the lock.
    pub operation: StackOperation,
    /// A running release to end, if its caller has abandoned it.
    pub supersedes: Option<u32>,
    /// Whether the call only extends a lock. It fails if another command has had the stack since.
    pub renews: bool,
}

/// The commands that change a stack. Only one of them runs at a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StackOperation {
    /// `compose up`, or the start of the dependencies of `compose run`.
    #[default]
    Up,
    /// `compose start`.
    Start,
    /// `compose restart`.
    Restart,
    /// `compose rollback`.
    Rollback,
    /// `compose stop`.
    Stop,
    /// `compose down`.
    Down,
    /// `compose restore`.
    Restore,
}

/// The response to the upload of a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ManifestReceipt {
    /// The hash by which plans and releases name it.
    pub id: String,
}

/// The body of `POST /cluster/v1/compose/{project}/locks/{ticket}/release`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseSubmission {
    /// What the cluster has to do.
    pub plan: ReleasePlan,
    /// Whether a failure undoes the changes.
    pub atomic: bool,
    /// The release that it returns to.
    pub rollback_to: Option<u32>,
    /// For the history. Only the first 500 characters of the first line are kept.
    pub message: String,
    /// The git commit of the checkout.
    pub commit: String,
}

/// The changes of one release, in the order of these fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleasePlan {
    /// The tasks whose earlier runs no longer count, even if this release fails.
    pub stale_tasks: BTreeSet<String>,
    /// The services that stop and give up their hosts.
    pub stops: BTreeSet<String>,
    /// The cell of each volume to create.
    pub new_volumes: BTreeMap<String, String>,
    /// The mounts in which local files overwrite data, by service. Each such volume is copied first.
    pub replaced_data: BTreeMap<String, Vec<ComposeMount>>,
    /// Each comes after its dependencies.
    pub steps: Vec<ReleaseStep>,
    /// The services to remove after the success of all steps.
    pub removals: BTreeSet<String>,
    /// The time limit of each stop, beyond its grace period, and of each copy.
    pub wait_secs: u64,
}

/// The start of one service in a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseStep {
    /// The name of the service.
    pub service: String,
    /// The guid of its LRP or task.
    pub guid: String,
    /// What happens to it.
    pub action: ReleaseAction,
    /// The id of its manifest; empty if it keeps the deployed one.
    pub manifest: String,
    /// The version that its LRP had when the release was planned; null if it had no LRP.
    pub version: Option<u32>,
    /// Another number of instances, for a step without a manifest.
    pub instances: Option<u32>,
    /// The condition that each dependency must reach first.
    pub after: BTreeMap<String, StartCondition>,
    /// The longest time of a task, or of a start without progress.
    pub deadline_secs: u64,
    /// The mounts in which new local files meet data. The release fails unless their cell has copied them.
    pub copies: Vec<ComposeMount>,
    /// Whether it leaves a volume to another service. Then it stops first, and never reverts by itself.
    pub gives_up_volume: bool,
    /// Whether 0.3.0 has deployed it, so that its names lead only to healthy instances.
    pub is_classic: bool,
}

/// What a release does with a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseAction {
    /// It gets a manifest that restarts nothing.
    #[default]
    Keep,
    /// It gets its manifest, or starts with the deployed one.
    Start,
    /// The same, and instances that would stay are replaced too.
    Restart,
    /// It runs as a task.
    Run,
    /// It is a task that has run already.
    Skip,
    /// The release ends as soon as this service could start.
    Await,
}

/// The state of a service for which a dependant waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StartCondition {
    /// Its container runs.
    Started,
    /// It is healthy, or has failed to become so for a while.
    HealthyIfPossible,
    /// It is healthy.
    Healthy,
    /// It has run to completion.
    Completed,
}

/// The body of `GET /cluster/v1/compose/{project}/releases/{release}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ReleaseProgress {
    /// Its number. The undo of a release shows the progress of that release.
    pub number: u32,
    /// What the cluster does now; null after the end.
    pub stage: Option<ReleaseStage>,
    /// Its outcome. It is `failed` already during the undo.
    pub result: ReleaseResult,
    /// The release that it returns to.
    pub rollback_to: Option<u32>,
    /// Whether a failure undoes its changes.
    pub atomic: bool,
    /// Whether its caller has given up waiting.
    pub abandoned: bool,
    /// Its log from the wanted line on. A long log loses its first lines.
    pub lines: Vec<ReleaseLine>,
    /// The number of the next line.
    pub next_line: u64,
    /// How far its steps are.
    pub status: ReleaseStatus,
    /// Why it has failed.
    pub failure: Option<ReleaseFailure>,
    /// The services that had a new version when it failed.
    pub changed: BTreeSet<String>,
    /// The services that had no instances then.
    pub stopped: BTreeSet<String>,
    /// The other services.
    pub unchanged: BTreeSet<String>,
    /// The newest release before it that has succeeded.
    pub previous: Option<u32>,
    /// Its undo, once that has begun.
    pub undo: Option<ReleaseUndo>,
}

/// The stages of a running release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseStage {
    /// The cluster plans a rollback for a caller that has sent no plan.
    Planning,
    /// It executes the plan.
    Deploying,
    /// It takes back the changes of a failed atomic release.
    Undoing,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

/// The state of the steps of a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ReleaseStatus {
    /// The steps that are done.
    pub ready: u32,
    /// All steps.
    pub steps: u32,
    /// What holds it up most.
    pub obstacle: Option<ReleaseFailure>,
}

/// The undo of a failed atomic release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ReleaseUndo {
    /// Its number in the history; null if no release has what ran before.
    pub number: Option<u32>,
    /// That release.
    pub to: Option<u32>,
    /// Why it has failed too.
    pub failure: Option<ReleaseFailure>,
}

/// The cause of a failed release, or of a wait.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ReleaseFailure {
    /// The kind of cause.
    pub kind: ReleaseFailureKind,
    /// The service that it concerns; may be empty.
    pub service: String,
    /// The cause for people. Further lines have the last output of the service.
    pub message: String,
    /// What to do about it.
    pub next: String,
}

/// The kinds of [`ReleaseFailure`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseFailureKind {
    /// A service or a task has not finished its start in time.
    Slow,
    /// Local files would replace data.
    Conflict,
    /// A caller has cancelled the release.
    Cancelled,
    /// Another command has changed a service, or has taken the stack. Nothing is undone.
    Overtaken,
    /// A service or a task has failed, or the cluster has refused a change.
    #[default]
    #[serde(other)]
    Failed,
}

/// One line in the log of a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ReleaseLine {
    /// Its meaning.
    pub kind: ReleaseLineKind,
    /// It may contain untrusted text.
    pub text: String,
}

/// The kinds of [`ReleaseLine`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseLineKind {
    /// A note.
    Note,
    /// A warning.
    Warning,
    /// The reason of a wait.
    Waiting,
    /// A line of an instance, after a warning about it.
    Excerpt,
    /// A task has ended. The text is its service.
    TaskEnded,
    /// What the release does.
    #[default]
    #[serde(other)]
    Status,
}

/// The body of `POST /cluster/v1/compose/{project}/releases/{release}/cancel`, which is optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseCancellation {
    /// The cause for the history. The default names the caller.
    pub reason: String,
}

impl StackOperation {
    /// Whether it ends a running release instead of waiting for it, so that nothing blocks an emergency.
    pub fn is_urgent(self) -> bool {
        matches!(self, Self::Rollback | Self::Stop | Self::Down)
    }

    /// The word in JSON, and after `capstan compose`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Start => "start",
            Self::Restart => "restart",
            Self::Rollback => "rollback",
            Self::Restore => "restore",
            Self::Stop => "stop",
            Self::Down => "down",
        }
    }
}

impl ReleaseFailure {
    /// A failure that concerns no single service.
    pub fn new(kind: ReleaseFailureKind, message: impl Into<String>, next: impl Into<String>) -> Self {
        Self { kind, service: String::new(), message: message.into(), next: next.into() }
    }

    /// The same failure of a service.
    #[must_use]
    pub fn of(self, service: &str) -> Self {
        Self { service: service.to_owned(), ..self }
    }

    /// The first line of the message.
    pub fn headline(&self) -> &str {
        self.message.lines().next().unwrap_or_default()
    }
}

impl ReleaseLine {
    /// A line from its fields.
    pub fn new(kind: ReleaseLineKind, text: String) -> Self {
        Self { kind, text }
    }
}
