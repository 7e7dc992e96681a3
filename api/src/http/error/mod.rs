//! Errors of HTTP requests, and the headers of their responses.

pub(crate) mod closed;
mod input;
pub(crate) mod lrps;
pub(crate) mod members;
pub(crate) mod requests;
mod table;

use std::time::Duration;

use capstan_model::{
    auth::NotAuthenticated,
    cluster::labels::MachineNames,
    ids::NodeId,
    machine::{rejection::Rejection, rows::LoadError},
    requests::spec_store::SpecsId,
    secrets::SecretName,
};
use capstan_raft_store::{
    backup::BackupFailure,
    handle::{ProposeError, ReadError},
};
use http::{
    HeaderValue, StatusCode,
    header::{ALLOW, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE},
};

pub(crate) use self::input::InputError;
use crate::http::{
    memory::MemoryFull,
    request::ApiFamily,
    request_id::{self, HttpRequestId},
    response::Response,
};

/// Any error that an HTTP handler can return.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    #[error(transparent)]
    Input(#[from] InputError),
    /// The state refused the command, the same on every node.
    #[error(transparent)]
    Refused(#[from] Rejection),
    /// The command got no reply.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The same for a command that creates an object.
    #[error(transparent)]
    Create(#[from] CreateError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Output(#[from] OutputError),
    #[error(transparent)]
    Backup(#[from] BackupFailure),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Exec(#[from] ExecError),
}

impl From<MemoryFull> for ApiError {
    fn from(full: MemoryFull) -> Self {
        Self::Input(full.into())
    }
}

/// Why the archive of finished requests cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("the archive holds a row that cannot be read")]
    Row(#[from] LoadError),
    /// The task that reads ended early.
    #[error("the archive was not read to its end")]
    Task(#[from] std::io::Error),
}

/// A proposal to create an object that got no reply. The caller can check at `location` whether the object exists.
#[derive(Debug, thiserror::Error)]
#[error("{source}")]
pub(crate) struct CreateError {
    pub(crate) source: ProposeError,
    pub(crate) location: String,
}

impl CreateError {
    /// Adds `location` to the error of a proposal, so that the caller can check there whether the object was created.
    /// Other errors stay unchanged.
    pub(crate) fn locate(error: ApiError, location: String) -> ApiError {
        match error {
            ApiError::Propose(source) => Self { source, location }.into(),
            other => other,
        }
    }
}

impl ApiError {
    pub(crate) fn message(&self, names: &MachineNames) -> String {
        match self {
            Self::Refused(rejection) => rejection.message(names),
            Self::Output(error) => error.message(names),
            Self::Exec(error) => error.message(names),
            other => other.to_string(),
        }
    }

    /// Whether this denial may be due to stale state on this node, such as a new token that it has not applied yet.
    pub(crate) fn may_be_out_of_date(&self) -> bool {
        matches!(
            self,
            Self::Input(
                InputError::NotAuthenticated(NotAuthenticated::NoSuchToken)
                    | InputError::Denied(_)
                    | InputError::DeniedByAcl { .. }
                    | InputError::UnknownProject { .. }
            )
        )
    }

    /// Builds the error response with the headers that its status needs. `write` builds the body from the status, the
    /// code and the message. APIs that have no status 403 get 401, with the code in a header.
    pub(crate) fn render(
        &self,
        api_family: ApiFamily,
        names: &MachineNames,
        write: impl FnOnce(StatusCode, &'static str, String) -> Response,
    ) -> Response {
        let (mut status, code) = self.status_and_code();
        let is_for_browser = matches!(self, Self::Input(InputError::Browser(_)));
        let api_has_403 = !matches!(api_family, ApiFamily::SpinCycle | ApiFamily::Receptor);
        let sends_401_for_403 = status == StatusCode::FORBIDDEN && !api_has_403 && !is_for_browser;
        if sends_401_for_403 {
            status = StatusCode::UNAUTHORIZED;
        }

        let message = self.public_message(status, names);
        let mut response = write(status, code, message);

        let status = response.status();
        let headers = response.headers_mut();
        if sends_401_for_403 {
            headers.insert(super::headers::CODE, HeaderValue::from_static(code));
        }
        match status {
            StatusCode::TOO_MANY_REQUESTS
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::INSUFFICIENT_STORAGE => {
                headers.insert(RETRY_AFTER, HeaderValue::from(self.retry_after().as_secs()));
            }
            StatusCode::UNAUTHORIZED => {
                headers.insert(WWW_AUTHENTICATE, api_family.challenge());
            }
            _ => {}
        }
        if let Self::Input(InputError::MethodNotAllowed { allow }) = self {
            headers.insert(ALLOW, allow.clone());
        }
        if let Self::Create(CreateError { source: ProposeError::OutcomeUnknown { .. }, location }) = self {
            headers.insert(
                LOCATION,
                HeaderValue::try_from(location).expect("a path of ids is legal in a header"),
            );
        }
        response
    }

    /// The status and the message for the caller.
    pub(crate) fn shown(&self, names: &MachineNames) -> (StatusCode, String) {
        let (status, _) = self.status_and_code();
        (status, self.public_message(status, names))
    }

    /// The time after which the same call may succeed at this node.
    fn retry_after(&self) -> Duration {
        match self {
            Self::Input(InputError::Closed(closed)) => closed.retry_after(),
            _ => Duration::from_secs(1),
        }
    }

    /// Returns the message for the caller. A 5xx error is also logged, and its message gets the request id. The
    /// details of a 500 go only to the log.
    fn public_message(&self, status: StatusCode, names: &MachineNames) -> String {
        if !status.is_server_error() {
            return self.message(names);
        }
        let id = HttpRequestId::current();
        let message = if status == StatusCode::INTERNAL_SERVER_ERROR {
            let cause = std::error::Error::source(self).map(ToString::to_string);
            tracing::error!(parent: &request_id::span(), error = %self, cause, "failed because of a bug or damaged data");
            "internal error: see the node's log".to_owned()
        } else {
            // Log only within an HTTP request: an open page of the web UI repeats its error at every poll.
            if id.is_some() {
                tracing::info!(parent: &request_id::span(), status = status.as_u16(), error = %self, "failed");
            }
            self.message(names)
        };
        match id {
            Some(id) => format!("{message} (X-Request-Id: {})", id.as_str()),
            None => message,
        }
    }
}

/// Why the specs of the cluster cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SpecsError {
    #[error("the cluster has no request specs: push some with capstan spec push")]
    Missing,
    /// This release finds errors in specs that another release accepted.
    #[error("this node cannot use version {} of the request specs: {reason}", .version.short())]
    Unusable { version: SpecsId, reason: String },
    #[error(transparent)]
    Unread(#[from] ArchiveError),
}

/// Why a secret cannot be used. Workers receive it, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
pub enum SecretError {
    #[error("there is no secret {0}: set it with capstan secret put {0}")]
    Missing(SecretName),
    /// Another attempt may succeed.
    #[error("the key of the secrets is not available: {0}")]
    NoKey(String),
    #[error("secret {0} cannot be decrypted: set it again with capstan secret put {0}")]
    Damaged(SecretName),
}

/// Why a call about a command in an instance failed. Nodes exchange it, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
pub enum ExecError {
    #[error("there is no such session: it was closed or idle, its node restarted, or another token owns it")]
    NoSession,
    #[error("the node already has {count_max} exec sessions: end one of them")]
    TooMany { count_max: u32 },
    #[error("the session is at offset {expected}, not at {given}")]
    Offset { given: u64, expected: u64 },
    #[error("{}", self.message(&MachineNames::default()))]
    Unreachable { node: NodeId, reason: String },
    #[error("no instance of {0} runs now")]
    NotRunning(String),
}

impl ExecError {
    fn message(&self, names: &MachineNames) -> String {
        let Self::Unreachable { node, reason } = self else { return self.to_string() };
        format!("the instance is on node {}, which does not respond: {reason}", names.node(*node))
    }
}

/// Why output could not be read.
#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    /// The node with the output does not respond.
    #[error("{}", self.message(&MachineNames::default()))]
    Unreachable { node: NodeId, reason: String },
    #[error("{}", self.message(&MachineNames::default()))]
    Removed { node: NodeId },
    /// The node cannot read the output.
    #[error("{}", self.message(&MachineNames::default()))]
    Unreadable { node: NodeId, reason: String },
    /// The node runs a release without `grep`, or the search took too long.
    #[error("{}", self.message(&MachineNames::default()))]
    Unsearchable { node: NodeId, reason: String },
    #[error("{}", self.message(&MachineNames::default()))]
    Unmeasured { node: NodeId, reason: String },
}

impl OutputError {
    pub(crate) fn message(&self, names: &MachineNames) -> String {
        match self {
            Self::Unreachable { node, reason } => {
                format!("the output is on node {}, which does not respond: {reason}", names.node(*node))
            }
            Self::Removed { node } => {
                format!(
                    "the output is gone, because its node {} was removed",
                    names.cell_without_removed_mark(*node)
                )
            }
            Self::Unreadable { node, reason } => {
                format!("the output on node {} cannot be read: {reason}", names.node(*node))
            }
            Self::Unmeasured { node, reason } => {
                format!("node {} cannot measure its disks: {reason}", names.node(*node))
            }
            Self::Unsearchable { node, reason } => {
                format!("the output on node {} cannot be searched: {reason}", names.node(*node))
            }
        }
    }
}
