//! The wire types of the cluster API, under `/cluster/v1`.

mod artifacts;
mod auth;
mod backups;
mod causes;
mod cells;
mod certificates;
mod compose;
mod course;
mod deployment;
mod diagnosis;
mod disks;
mod endpoints;
mod events;
mod exec;
mod explanation;
mod export;
mod images;
mod ingress;
mod lrp_output;
mod machines;
mod members;
mod network;
mod outline;
mod overview;
mod projects;
mod releases;
mod requests;
mod secrets;
mod settings;
mod specs;
mod sso;
mod status;
mod stopping;
mod support;
mod triggers;
mod updates;
mod usage;
mod variables;
mod volumes;

pub use artifacts::ArtifactEntry;
pub use auth::{
    AuditPage, AuditRecord, AuthChange, AuthStatus, CallerStatus, TokenCreate, TokenCreated, TokenEntry,
    TokenList,
};
pub use backups::{
    BackupCatalog, BackupCommand, BackupEntry, BackupFailure, BackupHealth, BackupJob, BackupJobKind,
    BackupJobStart, BackupMethod, BackupOverview, BackupPolicy, BackupProgress, BackupRepository,
    BackupSetup, BackupSubject, BackupSummary, InvalidBackupSubject, RestorePlan, RestoreRequest,
    VolumeCoverage, VolumeCoverageList,
};
pub use causes::{CrashCause, PlacementError, PlacementErrorKind, UpdateFailure};
pub use cells::{CellDetail, CellIsolation, CellRestart, CellState, CellStatus, HostedInstance, Unlimited};
pub use certificates::{CertificateIssuer, HostCertificate, IngressConfig};
pub use compose::{
    ComposeBuild, ComposeList, ComposeMount, ComposeProject, ComposeRecord, ComposeRelease, ComposeRollback,
    ComposeService, ComposeTask, ComposeVolume, ComposeVolumeKind, ReleaseResult, ReleasedService,
    RollbackPlan,
};
pub use course::Course;
pub use deployment::{Deployment, DeploymentFailure};
pub use diagnosis::{
    AlarmStatus, BackupStatus, BlobStoreStatus, CertificateStatus, ClusterWait, Diagnosis, DiskSpace,
    DrainedNode, ForwardingHealth, ImagePull, MachineFacts, Outage, StateBudget, UnresolvedName, Waiting,
};
pub use disks::DiskUsage;
pub use endpoints::{Endpoint, EndpointList, EndpointLists};
pub use events::{
    ALL_EVENT_KINDS, EVENT_KINDS, JobDecision, JobEvent, LrpUpdateEvent, LrpUpdateStep, NodeEvent,
    RequestEvent, TaskEvent, VariableEvent,
};
pub use exec::{
    EXEC_BYTES_MAX, EXEC_IDLE_MAX, EXEC_WAIT_MAX, ExecAccepted, ExecBytes, ExecEnd, ExecInput, ExecOutput,
    ExecRead, ExecStart, ExecStarted, TerminalSize,
};
pub use explanation::{CellVerdict, ExplainedDesire, ExplainedRecord, LrpExplanation, OneMore, Verdict};
pub use export::ExportedRequest;
pub use images::{BlobUpload, ImageEntry, ImageList, ImagePush};
pub use ingress::IngressRoute;
pub use lrp_output::{InstanceLine, LrpOutputRecord};
pub use machines::{Machine, MachineKind, MachineList, MachineState, WorkerCount, WorkerHealth};
pub use members::{
    InvitationCreate, InvitationCreated, LabelsChange, MemberRole, MemberStatus, NextVersion, NodeLead,
    NodeRemoval, VersionChange, VersionChanged,
};
pub use network::{Exposure, NetworkHealth, NetworkReport, UnenforcedField};
pub use outline::{
    JobOutputLine, JobTry, JobWait, OutlineItem, OutlineKind, RequestOutline, SearchContext, WaitReason,
};
pub use overview::{
    ApprovalList, EventPage, InstanceUse, LrpSummary, NodeView, OpenUpdate, OpenUpdateList, PastEvent,
    PendingApproval, SessionCode, SessionCreate, SessionCreated,
};
pub use projects::{ProjectCreate, ProjectEffect, ProjectEntry, ProjectHandover, ProjectList, ProjectUpdate};
pub use releases::{
    ManifestReceipt, ReleaseAction, ReleaseCancellation, ReleaseFailure, ReleaseFailureKind, ReleaseLine,
    ReleaseLineKind, ReleasePlan, ReleaseProgress, ReleaseStage, ReleaseStatus, ReleaseStep,
    ReleaseSubmission, ReleaseUndo, StackLock, StackOperation, StartCondition,
};
pub use requests::{
    ApprovalDecision, AwaitedApproval, Decide, JobState, PlannedJob, RequestDetail, RequestPause,
    RequestPlan, RetryRequest, RunFile, ScheduleRequest,
};
pub use secrets::{OutdatedInstances, SecretEntry, SecretEvent, SecretList, SecretPut, SecretsRotated};
use serde::{Deserialize, Serialize};
pub use settings::{SettingEntry, SettingList};
pub use specs::{
    SpecFinding, SpecText, SpecsContent, SpecsList, SpecsPush, SpecsPushed, SpecsRefused, SpecsVersion,
};
pub use sso::{IssuerConfig, IssuerGrant, Issuers, SsoFlow, SsoStart, TokenExchange};
pub use status::{ClusterStatus, NodeDrain, NodeStatus, Role, StateChecksum, is_loopback};
pub use stopping::{NodeContact, StoppingWork};
pub use support::{ClusterRelease, NodeBundle};
pub use triggers::{
    DueTime, HookAccepted, HookDelivery, TriggerEntry, TriggerEvent, TriggerList, TriggerMiss, TriggerRun,
};
pub use updates::{
    FailedVersion, ImageDefaults, InstanceMove, LrpApplied, LrpPlan, LrpRevert, LrpUpdate, LrpVersion,
    LrpVersions, RESOLVE_TIME_MAX, Rebalance, Rebalanced, UpdateStage,
};
pub use usage::{UsageHistory, UsageSample};
pub use variables::{VariableEntry, VariableList, VariablePut};
pub use volumes::{
    VolumeEntry, VolumeLeftEvent, VolumeList, VolumeLocation, VolumeState, VolumeTransferKind,
    VolumeTransferStart, VolumeTransferStarted,
};

pub use crate::{Health, LrpManifest, OwnMembers, StopRules, UpdateRules, member_names};

/// The body of every error under `/cluster/v1`, and of errors at paths that belong to no API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "Error"))]
pub struct ErrorBody {
    /// A stable word for programs, such as `revision_mismatch`.
    pub code: String,
    /// What is wrong, where, and what to do.
    pub message: String,
}
