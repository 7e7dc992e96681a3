//! Errors that the HTTP API finds before it proposes a command.

use std::time::Duration;

use capstan_model::{
    auth::{Denial, NotAuthenticated, token::TokenId},
    history::EventId,
    ids::InvalidId,
    processes::volumes::InvalidVolumeName,
    requests::build::graph::BuildError,
};
use http::HeaderValue;

use super::{lrps, members, requests};
use crate::http::{browsers, error::closed::ClosedReason, quote::quoted};

/// A fault in an HTTP request, found before any command is proposed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InputError {
    #[error("this path does not exist")]
    UnknownRoute,
    #[error("the method is not allowed here: use {}", allow.to_str().unwrap_or_default())]
    MethodNotAllowed {
        /// The value of the header `Allow`.
        allow: HeaderValue,
    },
    #[error("the path and query are longer than {bytes_max} bytes")]
    UriTooLong { bytes_max: usize },
    #[error("{} in the path: {reason}", quoted(.segment))]
    Path {
        /// As sent.
        segment: String,
        reason: &'static str,
    },
    #[error(transparent)]
    Name(#[from] InvalidId),
    #[error(transparent)]
    VolumeName(#[from] InvalidVolumeName),
    /// Under `/api` the text is that of Spin Cycle.
    #[error("{reason}")]
    Query { reason: String },
    #[error("there is no project {name:.100}; capstan project ls lists them")]
    UnknownProject { name: String },
    #[error("header {name}: {reason}")]
    Header { name: &'static str, reason: &'static str },
    #[error("the body is larger than {bytes_max} bytes")]
    BodyTooLarge { bytes_max: usize },
    #[error("the body did not arrive in time")]
    BodyTimeout,
    /// The connection broke, or the body is not framed as HTTP demands.
    #[error("the body could not be read to its end")]
    BodyBroken,
    #[error("the body is neither JSON nor a form: send JSON, with header Content-Type: application/json")]
    UnsupportedMediaType,
    #[error(
        "header Content-Encoding: {} is not supported: use gzip, or send the body uncompressed",
        quoted(.sent)
    )]
    UnsupportedEncoding { sent: String },
    /// A browser sent the call, perhaps for a page of another site.
    #[error(transparent)]
    Browser(#[from] browsers::BrowserRefusal),
    /// Under `/api` the text is that of Spin Cycle.
    #[error("{reason}")]
    Body { reason: String },
    /// An unknown type, a missing arg, or a job type that refuses or does not respond.
    #[error(transparent)]
    Build(#[from] BuildError),
    #[error("the request's jobs could not be created within {}s", .wait_max.as_secs())]
    CreateTimeout { wait_max: Duration },
    #[error("there is no variable {name}")]
    NoSuchVariable { name: String },
    #[error("the ingress does not serve the host {}: capstan ingress ls lists its hosts", quoted(.host))]
    NoSuchHost { host: String },
    #[error("there is no internal CA yet: capstan ingress enable creates it")]
    NoInternalCa,
    #[error("there is no such challenge")]
    NoSuchChallenge,
    #[error("there is no version {version} of the request specs: {reason}")]
    NoSuchSpecs {
        /// As sent.
        version: String,
        reason: String,
    },
    #[error(transparent)]
    SpecsUnusable(super::SpecsError),
    #[error("there is no node {id}: GET /cluster/v1/machines lists the nodes")]
    NoSuchNode {
        /// As sent.
        id: String,
    },
    #[error("there is no cell {id}: GET /cluster/v1/cells lists the cells")]
    NoSuchCell {
        /// As sent.
        id: String,
    },
    /// No manifest was applied to it yet.
    #[error("LRP {guid} has no versions yet: capstan lrp apply creates the first one")]
    NoLrpVersions {
        /// As sent.
        guid: String,
    },
    /// Registries do not tell a missing image from a missing login.
    #[error("cannot find the image {image}: {reason}; check its name, its tag and the login of the nodes")]
    NoSuchImage { image: String, reason: String },
    #[error("cannot read the digest of the image {image}: {reason}; try again, or name it as IMAGE@sha256:…")]
    RegistryUnreachable { image: String, reason: String },
    #[error(transparent)]
    AmbiguousPort(capstan_model::ingress::defaults::AmbiguousPort),
    #[error("no LRP has the name {name}: GET /cluster/v1/endpoints lists the names")]
    NoSuchName {
        /// As sent.
        name: String,
    },
    /// The caller accepts no state of this age.
    #[error("this node last heard from a leader {} s ago: use another node", .silence.as_secs())]
    TooStale { silence: Duration },
    #[error("request {id} not found")]
    NoSuchRequest {
        /// As sent.
        id: String,
    },
    #[error("job {job} not found in request {id}")]
    NoSuchJobLog {
        /// As sent.
        id: String,
        /// As sent.
        job: String,
    },
    #[error("request in state {state}: requests start by themselves, as soon as a node can run them")]
    NotStartable { state: &'static str },
    /// Only Spin Cycle's separate Job Runner used it.
    #[error("this path was removed: Capstan's nodes run the jobs themselves")]
    JobRunnerOnly,
    #[error(transparent)]
    Closed(#[from] ClosedReason),
    #[error("this node already serves {calls_max} calls, its limit: try again later")]
    TooManyCalls { calls_max: usize },
    #[error("this node gets too many sign-ins: try again in a second, or keep the token for several calls")]
    TooManySignIns,
    #[error(transparent)]
    MemoryFull(#[from] crate::http::memory::MemoryFull),
    #[error("events after {id} were deleted: list the current state, then follow without Last-Event-ID")]
    EventsGone { id: EventId },
    #[error(
        "event {id} is not in the log of this cluster, which ends at {index}: list the current state, then follow without Last-Event-ID"
    )]
    NotOfThisLog {
        id: EventId,
        /// Confirmed by a quorum.
        index: u64,
    },
    #[error("this node is draining or stopping: use another node")]
    Draining,
    #[error("no leader has acknowledged this node within the lease: use another node")]
    NotAcknowledged,
    #[error("this node already serves {streams_max} streams, its limit: use another node")]
    TooManyStreams { streams_max: usize },
    #[error("this node already keeps {pages_max} pages current, its limit: use another node")]
    TooManyPages { pages_max: usize },
    #[error(transparent)]
    NotAuthenticated(#[from] NotAuthenticated),
    #[error("header Authorization: {reason}")]
    Credentials { reason: &'static str },
    #[error(transparent)]
    Denied(#[from] Denial),
    /// The stored form of a denial has no room for the roles.
    #[error("{denied}; it needs the role {}", roles.join(" or "))]
    DeniedByAcl { denied: Denial, roles: Vec<String> },
    /// A repeat with the same idempotency key cannot get the same response as the first call.
    #[error(
        "the first response to this call had the secret of token {id}, which cannot be shown again: \
         revoke the token and create another"
    )]
    SecretShown { id: TokenId },
    /// A browser needs a session only where calls need a token.
    #[error("this cluster requires no tokens, so a browser needs no session: open /ui/ at any node")]
    NoSessionNeeded,
    /// The code for a session is unknown, used or expired. The response does not say which.
    #[error(
        "this code was used or has expired, because it works once and for a minute: run capstan ui again"
    )]
    NoSuchCode,
    #[error("the call has no session token: capstan token revoke ends other tokens")]
    NoSession,
    #[error(
        "the sign-in was rejected: {reason}{}",
        claims.as_ref().map(|claims| format!("; the ID token has {claims}")).unwrap_or_default()
    )]
    SignInRejected { reason: String, claims: Option<String> },
    #[error("no issuer {} offers a sign-in with a browser: ask an admin for its name", quoted(.name))]
    NoSuchIssuer { name: String },
    #[error("cannot use the issuer {name}: {reason}")]
    IssuerUnreachable { name: String, reason: String },
    #[error(transparent)]
    Workflow(#[from] requests::RequestRefusal),
    #[error(transparent)]
    Members(#[from] members::MemberRefusal),
    #[error(transparent)]
    Receptor(#[from] lrps::LrpRefusal),
    /// The response is the same for a webhook that does not exist.
    #[error("no webhook accepts this call")]
    HookRefused,
    #[error("secret {name} is used by {}: remove it there first", users.join(", "))]
    SecretInUse { name: String, users: Vec<String> },
    #[error(
        "{user} names the secret {name}, which does not exist: set it with capstan secret put {name}{}",
        also_missing(others)
    )]
    SecretMissing { name: String, user: String, others: Vec<String> },
}

fn also_missing(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!("; also missing: {}", names.join(", ")) }
}
