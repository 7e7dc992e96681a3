//! The table from errors to statuses, and to codes for programs.
//!
//! The status says what the caller may do: correct the call (400, 405, 413, 415, 422), list the objects again
//! (404, 410), read the state, then decide (409, 412), wait and repeat the call, because nothing happened
//! (429, 503, 507, with `Retry-After`), or check the outcome, which is unknown (504).

use capstan_model::{
    backups::BackupRefusal,
    blobs::BlobError,
    machine::rejection::Rejection,
    processes::compose::ComposeRefusal,
    requests::build::{
        graph::{self, BuildError},
        request_retry::RetryRefusal,
    },
};
use capstan_raft_store::{
    backup::BackupFailure,
    handle::{ProposeError, ReadError},
};
use http::StatusCode;

use super::{
    ApiError, ArchiveError, CreateError, ExecError, InputError, SecretError, lrps, members, requests,
};
use crate::http::{
    browsers,
    error::{OutputError, closed::ClosedReason},
};

/// The HTTP status and the machine-readable code of an API error.
/// The code is a stable word for programs.
type Row = (StatusCode, &'static str);

// Several errors share these rows: the API and the state find the same fault, or reads and writes do.
const DENIED: Row = (StatusCode::FORBIDDEN, "denied");
const DRAINING: Row = (StatusCode::SERVICE_UNAVAILABLE, "draining");
const INVALID_BODY: Row = (StatusCode::BAD_REQUEST, "invalid_body");
const INVALID_QUERY: Row = (StatusCode::BAD_REQUEST, "invalid_query");
const INVALID_REQUEST: Row = (StatusCode::BAD_REQUEST, "invalid_request");
const NODE_ACTIVE: Row = (StatusCode::CONFLICT, "node_active");
const NO_LEADER: Row = (StatusCode::SERVICE_UNAVAILABLE, "no_leader");
const NO_SUCH_CELL: Row = (StatusCode::NOT_FOUND, "no_such_cell");
const NO_SUCH_INDEX: Row = (StatusCode::NOT_FOUND, "no_such_index");
const NO_SUCH_INVITATION: Row = (StatusCode::NOT_FOUND, "no_such_invitation");
const NO_SUCH_JOB: Row = (StatusCode::NOT_FOUND, "no_such_job");
const NO_SUCH_LRP: Row = (StatusCode::NOT_FOUND, "no_such_lrp");
const NO_SUCH_LRP_VERSION: Row = (StatusCode::NOT_FOUND, "no_such_version");
const NO_SUCH_NODE: Row = (StatusCode::NOT_FOUND, "no_such_node");
const NO_SUCH_REQUEST: Row = (StatusCode::NOT_FOUND, "no_such_request");
const NO_SUCH_SECRET: Row = (StatusCode::NOT_FOUND, "no_such_secret");
const NO_SUCH_SPECS: Row = (StatusCode::NOT_FOUND, "no_such_specs");
const NO_SUCH_TASK: Row = (StatusCode::NOT_FOUND, "no_such_task");
const NO_SUCH_VARIABLE: Row = (StatusCode::NOT_FOUND, "no_such_variable");
const NOT_AWAITING: Row = (StatusCode::CONFLICT, "not_awaiting");
const NOT_ENDED: Row = (StatusCode::CONFLICT, "not_ended");
const SECRET_SHOWN: Row = (StatusCode::CONFLICT, "secret_told");
const SHUTTING_DOWN: Row = (StatusCode::SERVICE_UNAVAILABLE, "shutting_down");
const STALE_TRY: Row = (StatusCode::CONFLICT, "stale_try");
const TOO_LARGE: Row = (StatusCode::PAYLOAD_TOO_LARGE, "too_large");
const UNAUTHENTICATED: Row = (StatusCode::UNAUTHORIZED, "unauthenticated");

impl ApiError {
    pub(super) fn status_and_code(&self) -> Row {
        use StatusCode as S;
        use lrps::LrpRefusal;
        use members::MemberRefusal;
        use requests::RequestRefusal;
        match self {
            Self::Input(e) => match e {
                InputError::UnknownRoute => (S::NOT_FOUND, "no_such_route"),
                InputError::MethodNotAllowed { .. } => (S::METHOD_NOT_ALLOWED, "method_not_allowed"),
                InputError::UriTooLong { .. } => (S::URI_TOO_LONG, "uri_too_long"),
                InputError::Path { .. } => (S::BAD_REQUEST, "invalid_path"),
                InputError::Name(_) | InputError::VolumeName(_) => (S::BAD_REQUEST, "invalid_name"),
                InputError::Query { .. } => INVALID_QUERY,
                InputError::Header { .. } | InputError::UnknownProject { .. } => {
                    (S::BAD_REQUEST, "invalid_header")
                }
                InputError::BodyTooLarge { .. } => (S::PAYLOAD_TOO_LARGE, "body_too_large"),
                InputError::BodyTimeout => (S::REQUEST_TIMEOUT, "body_timeout"),
                InputError::BodyBroken => (S::BAD_REQUEST, "body_broken"),
                InputError::UnsupportedMediaType => (S::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type"),
                InputError::UnsupportedEncoding { .. } => (S::UNSUPPORTED_MEDIA_TYPE, "unsupported_encoding"),
                InputError::Browser(browsers::BrowserRefusal::OtherOrigin { .. }) => {
                    (S::FORBIDDEN, "other_origin")
                }
                InputError::Browser(browsers::BrowserRefusal::UnknownHost { .. }) => {
                    (S::FORBIDDEN, "unknown_host")
                }
                InputError::Body { .. } => INVALID_BODY,
                InputError::Build(BuildError::NeedsVersion { .. }) => (S::CONFLICT, "version_held"),
                InputError::Build(BuildError::NotCreated {
                    error: graph::CreateError::Unavailable(_),
                    ..
                }) => (S::SERVICE_UNAVAILABLE, "job_type_unavailable"),
                InputError::Build(_) => INVALID_REQUEST,
                InputError::CreateTimeout { .. } => (S::BAD_REQUEST, "create_timeout"),
                InputError::NoSuchVariable { .. } => NO_SUCH_VARIABLE,
                InputError::NoSuchSpecs { .. } => NO_SUCH_SPECS,
                InputError::SpecsUnusable { .. } => (S::SERVICE_UNAVAILABLE, "specs_unusable"),
                InputError::NoSuchNode { .. } => NO_SUCH_NODE,
                InputError::NoSuchCell { .. } => NO_SUCH_CELL,
                InputError::NoLrpVersions { .. } => (S::NOT_FOUND, "no_versions"),
                InputError::NoSuchImage { .. } => (S::UNPROCESSABLE_ENTITY, "no_such_image"),
                InputError::RegistryUnreachable { .. } => (S::SERVICE_UNAVAILABLE, "registry_unreachable"),
                InputError::AmbiguousPort(_) => (S::UNPROCESSABLE_ENTITY, "invalid_route"),
                InputError::NoSuchName { .. } => (S::NOT_FOUND, "no_such_name"),
                InputError::TooStale { .. } => (S::SERVICE_UNAVAILABLE, "too_stale"),
                InputError::NoSuchRequest { .. } => NO_SUCH_REQUEST,
                InputError::NoSuchJobLog { .. } => NO_SUCH_JOB,
                InputError::NotStartable { .. } => (S::CONFLICT, "wrong_state"),
                InputError::JobRunnerOnly => (S::GONE, "gone"),
                InputError::Closed(ClosedReason::Starting) => (S::SERVICE_UNAVAILABLE, "starting"),
                InputError::Closed(_) => DRAINING,
                InputError::TooManyCalls { .. } | InputError::TooManySignIns | InputError::MemoryFull(_) => {
                    (S::TOO_MANY_REQUESTS, "too_many_calls")
                }
                InputError::EventsGone { .. } => (S::GONE, "events_gone"),
                InputError::NotOfThisLog { .. } => (S::GONE, "not_of_this_log"),
                InputError::Draining => DRAINING,
                InputError::NotAcknowledged => NO_LEADER,
                InputError::TooManyStreams { .. } => (S::TOO_MANY_REQUESTS, "too_many_streams"),
                InputError::TooManyPages { .. } => (S::TOO_MANY_REQUESTS, "too_many_pages"),
                InputError::NotAuthenticated(_) | InputError::Credentials { .. } => UNAUTHENTICATED,
                InputError::Denied(_) | InputError::DeniedByAcl { .. } => DENIED,
                InputError::SecretShown { .. } => SECRET_SHOWN,
                InputError::NoSessionNeeded => (S::CONFLICT, "no_session_needed"),
                // Not 401, which a browser may respond with a prompt for a password.
                InputError::NoSuchCode => (S::NOT_FOUND, "no_such_code"),
                InputError::NoSession => (S::CONFLICT, "no_session"),
                InputError::SignInRejected { .. } => (S::FORBIDDEN, "sign_in_rejected"),
                InputError::NoSuchIssuer { .. } => (S::NOT_FOUND, "no_such_issuer"),
                InputError::IssuerUnreachable { .. } => (S::SERVICE_UNAVAILABLE, "issuer_unreachable"),
                InputError::HookRefused => UNAUTHENTICATED,
                InputError::NoSuchHost { .. } => (S::NOT_FOUND, "no_such_host"),
                InputError::NoInternalCa => (S::NOT_FOUND, "no_internal_ca"),
                InputError::NoSuchChallenge => (S::NOT_FOUND, "no_such_challenge"),
                InputError::SecretInUse { .. } => (S::CONFLICT, "secret_in_use"),
                InputError::SecretMissing { .. } => (S::BAD_REQUEST, "secret_missing"),
                InputError::Workflow(e) => match e {
                    RequestRefusal::Child { .. } => (S::CONFLICT, "child_request"),
                    RequestRefusal::NeedsVersion { .. } => (S::CONFLICT, "version_held"),
                    RequestRefusal::Ended { .. } => (S::CONFLICT, "ended"),
                    RequestRefusal::NotEnded { .. } | RequestRefusal::Overlap { .. } => NOT_ENDED,
                    RequestRefusal::NotAwaiting { .. } => NOT_AWAITING,
                    RequestRefusal::StaleTry { .. } => STALE_TRY,
                    RequestRefusal::AmbiguousJob { .. } => (S::CONFLICT, "ambiguous_job"),
                    RequestRefusal::NoSuchTry { .. } | RequestRefusal::NotStarted { .. } => {
                        (S::NOT_FOUND, "no_such_try")
                    }
                    RequestRefusal::NoSuchArtifact { .. } => (S::NOT_FOUND, "no_such_artifact"),
                    RequestRefusal::ArtifactGone { .. } => (S::GONE, "artifact_gone"),
                    RequestRefusal::NotADryRun => INVALID_QUERY,
                    RequestRefusal::Retry(RetryRefusal::UnknownArg { .. }) => INVALID_REQUEST,
                    RequestRefusal::RetryTooLarge { .. } | RequestRefusal::Retry(_) => {
                        (S::CONFLICT, "not_retryable")
                    }
                },
                InputError::Members(e) => match e {
                    MemberRefusal::NoSuchInvitation { .. } => NO_SUCH_INVITATION,
                    MemberRefusal::TokenShown { .. } => SECRET_SHOWN,
                    MemberRefusal::NodeActive { .. } | MemberRefusal::NotLost { .. } => NODE_ACTIVE,
                    MemberRefusal::TooFewVoters { .. } => (S::CONFLICT, "too_few_voters"),
                    MemberRefusal::OnlyFor { .. } => INVALID_BODY,
                    MemberRefusal::NotAWorker { .. } => (S::CONFLICT, "not_a_worker"),
                    MemberRefusal::NotFit { .. } => (S::CONFLICT, "not_fit"),
                    MemberRefusal::NoAuthority => (S::NOT_FOUND, "no_authority"),
                    MemberRefusal::VersionUnsupported { .. } => (S::CONFLICT, "version_unsupported"),
                    MemberRefusal::VersionUnconfirmed { .. } => {
                        (S::SERVICE_UNAVAILABLE, "version_unconfirmed")
                    }
                    MemberRefusal::ChoiceNotStored(_) => (S::INTERNAL_SERVER_ERROR, "choice_not_stored"),
                },
                InputError::Receptor(e) => match e {
                    LrpRefusal::Json(_) => INVALID_BODY,
                    LrpRefusal::Lrp(_) => (S::BAD_REQUEST, "invalid_lrp"),
                    LrpRefusal::Task(_) => (S::BAD_REQUEST, "invalid_task"),
                    LrpRefusal::NoSuchTask { .. } => NO_SUCH_TASK,
                    LrpRefusal::Request(_) => INVALID_REQUEST,
                    LrpRefusal::NoSuchLrp { .. } => NO_SUCH_LRP,
                    LrpRefusal::NothingAtIndex { .. }
                    | LrpRefusal::NothingToKill { .. }
                    | LrpRefusal::NoSuchIndex { .. } => NO_SUCH_INDEX,
                    LrpRefusal::NothingOfVersion { .. } => NO_SUCH_LRP_VERSION,
                    LrpRefusal::Unauthorized => (S::UNAUTHORIZED, "unauthorized"),
                },
            },
            Self::Refused(e) => match e {
                Rejection::Bug { .. } => (S::INTERNAL_SERVER_ERROR, "bug"),
                Rejection::Undecodable { .. } => (S::INTERNAL_SERVER_ERROR, "undecodable"),
                // Never executed; the next incarnation has a new session.
                Rejection::SessionOver { .. } => (S::SERVICE_UNAVAILABLE, "session_over"),
                Rejection::SessionFull { .. } => (S::TOO_MANY_REQUESTS, "session_full"),
                Rejection::AlreadyFounded => (S::CONFLICT, "already_founded"),
                Rejection::OldIncarnation { .. } => (S::CONFLICT, "old_incarnation"),
                Rejection::OtherDisk { .. } => (S::CONFLICT, "other_disk"),
                Rejection::NoSuchVariable { .. } => NO_SUCH_VARIABLE,
                Rejection::RevisionMismatch { .. } => (S::PRECONDITION_FAILED, "revision_mismatch"),
                Rejection::TooLarge { .. } => TOO_LARGE,
                // Waiting does not help against these two limits.
                Rejection::TooMany { .. } => (S::CONFLICT, "too_many"),
                Rejection::StateFull(_) => (S::CONFLICT, "state_full"),
                Rejection::KeysTooFast => (S::TOO_MANY_REQUESTS, "too_many_keys"),
                Rejection::IdempotencyKeyReused => (S::UNPROCESSABLE_ENTITY, "idempotency_key_reused"),
                Rejection::InvalidSetting { .. } => (S::BAD_REQUEST, "invalid_setting"),
                Rejection::NotLive { .. } => NO_SUCH_REQUEST,
                Rejection::RequestExists { .. } => (S::CONFLICT, "request_exists"),
                Rejection::NoSuchJob { .. } => NO_SUCH_JOB,
                Rejection::StaleEpoch { .. } => (S::CONFLICT, "stale_epoch"),
                Rejection::StaleTry { .. } => STALE_TRY,
                Rejection::NothingDue { .. } => (S::CONFLICT, "nothing_due"),
                Rejection::TryOver { .. } => (S::CONFLICT, "try_over"),
                Rejection::NotOwner { .. } => (S::CONFLICT, "not_owner"),
                Rejection::NoSuchNode { .. } => NO_SUCH_NODE,
                Rejection::OtherTerm { .. } => (S::CONFLICT, "other_term"),
                Rejection::MayWait { .. } => (S::CONFLICT, "may_wait"),
                Rejection::LrpExists { .. } => (S::CONFLICT, "lrp_exists"),
                Rejection::NoSuchLrp { .. } => NO_SUCH_LRP,
                Rejection::LrpTagMismatch { .. } => (S::PRECONDITION_FAILED, "tag_mismatch"),
                Rejection::NoSuchIndex { .. } => NO_SUCH_INDEX,
                Rejection::StaleInstance { .. } => (S::CONFLICT, "stale_instance"),
                Rejection::TaskExists { .. } => (S::CONFLICT, "task_exists"),
                Rejection::NoSuchTask { .. } => NO_SUCH_TASK,
                Rejection::TaskNotDeletable { .. } => (S::CONFLICT, "task_not_complete"),
                Rejection::TaskOver { .. } => (S::CONFLICT, "task_complete"),
                Rejection::StaleTask { .. } => (S::CONFLICT, "stale_task"),
                Rejection::StillLive { .. } => (S::CONFLICT, "request_live"),
                Rejection::NotAuthenticated(_) => UNAUTHENTICATED,
                Rejection::Denied(_) => DENIED,
                Rejection::NoSuchToken { .. } => (S::NOT_FOUND, "no_such_token"),
                Rejection::Compose(refusal) => match refusal {
                    ComposeRefusal::NoSuchProject(_) => (S::NOT_FOUND, "no_such_compose_project"),
                    ComposeRefusal::Changed(_) => (S::PRECONDITION_FAILED, "compose_changed"),
                    ComposeRefusal::Invalid
                    | ComposeRefusal::InvalidPlan
                    | ComposeRefusal::InvalidStep(_) => INVALID_BODY,
                    ComposeRefusal::VolumeTaken { .. } => (S::CONFLICT, "volume_taken"),
                    ComposeRefusal::Rollback { .. } => (S::CONFLICT, "cannot_roll_back"),
                    ComposeRefusal::Running { .. }
                    | ComposeRefusal::Locked { .. }
                    | ComposeRefusal::BackupJob { .. } => (S::CONFLICT, "stack_busy"),
                    ComposeRefusal::LockLost(_) | ComposeRefusal::StaleAttempt => (S::CONFLICT, "lock_lost"),
                    ComposeRefusal::NoSuchRelease(_) => (S::NOT_FOUND, "no_such_release"),
                    ComposeRefusal::NoSuchManifest(_) => (S::NOT_FOUND, "no_such_manifest"),
                    ComposeRefusal::TaskStarted(_) => (S::CONFLICT, "task_started"),
                },
                Rejection::Backups(refusal) => match refusal {
                    BackupRefusal::NoRepository | BackupRefusal::Disabled => {
                        (S::CONFLICT, "backups_disabled")
                    }
                    BackupRefusal::NotScanned => (S::CONFLICT, "repository_not_scanned"),
                    BackupRefusal::NoSuchBackup { .. } => (S::NOT_FOUND, "no_such_backup"),
                    BackupRefusal::NoSuchJob(_) => (S::NOT_FOUND, "no_such_backup_job"),
                    BackupRefusal::NoSuchSubject(_) => (S::NOT_FOUND, "no_such_backup_subject"),
                    BackupRefusal::AmbiguousId(_) | BackupRefusal::Invalid(_) => INVALID_BODY,
                    BackupRefusal::Busy { .. } | BackupRefusal::StaleAttempt | BackupRefusal::Waiting(_) => {
                        (S::CONFLICT, "backup_job_busy")
                    }
                    BackupRefusal::WrongPassword => (S::CONFLICT, "wrong_password"),
                    BackupRefusal::Repository { .. } => (S::CONFLICT, "repository_failed"),
                },
                Rejection::NoSuchProject { .. } => (S::NOT_FOUND, "no_such_project"),
                Rejection::ProjectExists { .. } => (S::CONFLICT, "project_exists"),
                Rejection::TokenExists { .. } => (S::CONFLICT, "token_exists"),
                Rejection::InvalidAuth { .. } => (S::BAD_REQUEST, "invalid_auth"),
                Rejection::NoAdminLeft => (S::CONFLICT, "no_admin_left"),
                Rejection::InvalidTerms { .. } => INVALID_REQUEST,
                Rejection::NotFinished { .. } => NOT_ENDED,
                Rejection::NotOverdue { .. } => (S::CONFLICT, "not_overdue"),
                Rejection::NotAwaiting { .. } => NOT_AWAITING,
                Rejection::Stopping { .. } => (S::CONFLICT, "stopping"),
                Rejection::OtherSpecs { .. } => (S::PRECONDITION_FAILED, "specs_mismatch"),
                Rejection::NoSuchSpecs { .. } => NO_SUCH_SPECS,
                Rejection::InvalidSpecFile { .. } => (S::BAD_REQUEST, "invalid_spec_file"),
                // The specs changed during each of several attempts.
                Rejection::BuiltFromOtherSpecs { .. } => (S::CONFLICT, "specs_changed"),
                Rejection::LocksOut => (S::CONFLICT, "locks_out"),
                Rejection::NotInvited => NO_SUCH_INVITATION,
                Rejection::MembersChanged { .. } => (S::PRECONDITION_FAILED, "members_changed"),
                Rejection::RemovedMember { .. } => (S::GONE, "node_removed"),
                Rejection::NodeActive { .. } => NODE_ACTIVE,
                Rejection::NotReleased => (S::CONFLICT, "not_released"),
                Rejection::AuthorityChanged => (S::CONFLICT, "authority_changed"),
                Rejection::LrpVersionChanged { .. } => (S::PRECONDITION_FAILED, "version_changed"),
                Rejection::NoSuchLrpVersion { .. } => NO_SUCH_LRP_VERSION,
                Rejection::NoEarlierLrpVersion { .. } => (S::CONFLICT, "no_earlier_version"),
                Rejection::NoSuchSecret { .. } => NO_SUCH_SECRET,
                Rejection::SecretsChanged => (S::CONFLICT, "secrets_changed"),
                Rejection::NoSuchTrigger { .. } => (S::NOT_FOUND, "no_such_trigger"),
                Rejection::TriggerNotDue { .. } => (S::CONFLICT, "nothing_due"),
                Rejection::TriggerPaused { .. } => (S::CONFLICT, "trigger_paused"),
                Rejection::WebhookTooFast { .. } => (S::TOO_MANY_REQUESTS, "too_many_calls"),
                Rejection::NothingToPromote { .. } => (S::CONFLICT, "nothing_to_promote"),
                Rejection::NoSuchVolume { .. } => (S::NOT_FOUND, "no_such_volume"),
                Rejection::VolumeTransfer { .. } => (S::CONFLICT, "volume_transfer"),
                Rejection::VolumeExists { .. } => (S::CONFLICT, "volume_exists"),
                Rejection::VolumeRemoving { .. } => (S::CONFLICT, "volume_removing"),
                Rejection::VolumeInUse { .. } | Rejection::VolumeMounted { .. } => {
                    (S::CONFLICT, "volume_in_use")
                }
                Rejection::VolumeUnreachable { .. } => (S::CONFLICT, "volume_unreachable"),
                Rejection::VolumeElsewhere { .. } => (S::CONFLICT, "volume_elsewhere"),
                Rejection::NoSuchCell { .. } => NO_SUCH_CELL,
                Rejection::SystemLrpScaled { .. } => (S::CONFLICT, "system_lrp_scaled"),
                Rejection::LrpKindChanged { .. } => (S::CONFLICT, "lrp_kind_changed"),
                Rejection::InvalidRoute { .. } => (S::UNPROCESSABLE_ENTITY, "invalid_route"),
                Rejection::OneInstanceOnly { .. } => (S::CONFLICT, "one_instance_only"),
                Rejection::NodeHasVolumes { .. } => (S::CONFLICT, "node_has_volumes"),
                Rejection::Blobs(e) => match e {
                    BlobError::InvalidImage(_) | BlobError::ImageReference(_) | BlobError::Mismatch => {
                        (S::BAD_REQUEST, "invalid_image")
                    }
                    BlobError::NoSuchImage(_) => (S::NOT_FOUND, "image_not_stored"),
                    BlobError::NotInImage | BlobError::Expired | BlobError::Lost => {
                        (S::NOT_FOUND, "no_such_blob")
                    }
                    BlobError::ImageIncomplete(_) => (S::CONFLICT, "image_incomplete"),
                    BlobError::ImageInUse(_) => (S::CONFLICT, "image_in_use"),
                    BlobError::Quota { .. } => (S::CONFLICT, "blob_quota"),
                    BlobError::Refused(_) | BlobError::NotAssigned => (S::CONFLICT, "blob_refused"),
                    BlobError::TooLarge { .. } => TOO_LARGE,
                    BlobError::DiskFull { .. } => (S::INSUFFICIENT_STORAGE, "blob_disk_full"),
                    BlobError::Unavailable(_) | BlobError::Io(_) => {
                        (S::SERVICE_UNAVAILABLE, "blobs_unavailable")
                    }
                },
                Rejection::TooManyServers => (S::CONFLICT, "too_many_servers"),
                Rejection::OtherKind => (S::CONFLICT, "other_kind"),
                Rejection::BeingRemoved { .. } => (S::CONFLICT, "node_leaving"),
                Rejection::InvalidLabels { .. } => (S::BAD_REQUEST, "invalid_labels"),
                Rejection::NameTaken { .. } => (S::CONFLICT, "name_taken"),
            },
            Self::Propose(e) | Self::Create(CreateError { source: e, .. }) => match e {
                ProposeError::NoLeader { .. } => NO_LEADER,
                ProposeError::NotJoined => (S::SERVICE_UNAVAILABLE, "not_joined"),
                ProposeError::QueueFull => (S::TOO_MANY_REQUESTS, "queue_full"),
                ProposeError::DiskNearlyFull => (S::INSUFFICIENT_STORAGE, "disk_nearly_full"),
                ProposeError::ShuttingDown => SHUTTING_DOWN,
                ProposeError::TooLarge { .. } => TOO_LARGE,
                ProposeError::NotYet { .. } => (S::CONFLICT, "version_held"),
                ProposeError::OutcomeUnknown { .. } if capstan_model::mutant!("unknown-answered-503") => {
                    (S::SERVICE_UNAVAILABLE, "outcome_unknown")
                }
                ProposeError::OutcomeUnknown { .. } => (S::GATEWAY_TIMEOUT, "outcome_unknown"),
            },
            Self::Read(e) | Self::Backup(BackupFailure::Read(e)) => match e {
                ReadError::NoLeader { .. } => NO_LEADER,
                ReadError::NotReached { .. } => (S::SERVICE_UNAVAILABLE, "index_not_reached"),
                ReadError::ShuttingDown => SHUTTING_DOWN,
            },
            Self::Archive(ArchiveError::Row(_) | ArchiveError::Task(_)) => {
                (S::INTERNAL_SERVER_ERROR, "archive")
            }
            Self::Secret(e) => match e {
                SecretError::Missing(_) => NO_SUCH_SECRET,
                SecretError::NoKey(_) => (S::SERVICE_UNAVAILABLE, "no_secret_key"),
                SecretError::Damaged(_) => (S::CONFLICT, "secret_damaged"),
            },
            Self::Exec(e) => match e {
                ExecError::NoSession => (S::NOT_FOUND, "no_such_session"),
                ExecError::TooMany { .. } => (S::TOO_MANY_REQUESTS, "too_many_sessions"),
                ExecError::Offset { .. } => (S::CONFLICT, "wrong_offset"),
                ExecError::Unreachable { .. } => (S::SERVICE_UNAVAILABLE, "cell_unreachable"),
                ExecError::NotRunning(_) => (S::CONFLICT, "not_running"),
            },
            Self::Output(e) => match e {
                OutputError::Unreachable { .. } | OutputError::Unmeasured { .. } => {
                    (S::SERVICE_UNAVAILABLE, "cell_unreachable")
                }
                OutputError::Removed { .. } => (S::GONE, "node_removed"),
                OutputError::Unreadable { .. } => (S::INTERNAL_SERVER_ERROR, "output"),
                OutputError::Unsearchable { .. } => (S::CONFLICT, "search_failed"),
            },
            Self::Backup(BackupFailure::NotFounded) => (S::SERVICE_UNAVAILABLE, "not_founded"),
            Self::Backup(BackupFailure::Disk(_)) => (S::INTERNAL_SERVER_ERROR, "backup"),
        }
    }
}
