//! The locks of stacks, their manifests, and the releases that the leader executes.

use std::sync::Arc;

use capstan_model::{
    machine::{command::Command, rejection::Rejection, state::State},
    processes::{
        compose::{
            ComposeRefusal,
            command::{Begin, Lock, StackAction, StackCommand},
            manifest::Manifest,
            of_caller, releases,
        },
        lrp::validate,
    },
};
use capstan_raft_store::handle::{Consistency, ProposeOptions};
use capstan_types::cluster::{
    ComposeRelease, ComposeRollback, ManifestReceipt, ReleaseCancellation, ReleaseFailure,
    ReleaseFailureKind, ReleaseSubmission, StackLock, StackOperation,
};
use http::StatusCode;

use crate::{
    cluster::lrps::manifest,
    context::{Context, auth, read},
    http::{
        error::{ApiError, InputError, lrps::LrpRefusal},
        json_body, query,
        request::{HttpRequest, RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{
        lrps::{apply, generate},
        nodes,
    },
};

const TICKET_BYTES_MAX: usize = 64;
/// A cancelled release keeps so many characters of the reason.
const REASON_CHARS_MAX: usize = 500;

pub(crate) async fn lock(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    let ticket = ticket(&call)?;
    let lock: StackLock = json_body::read(&call.body)?;
    let action = match lock.renews {
        true => StackAction::Renew { ticket },
        false => StackAction::Lock(lock_command(api, &call, ticket, lock.operation, lock.supersedes)?),
    };
    commit(api, &call, action).await.map(done)
}

pub(crate) async fn unlock(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    commit(api, &call, StackAction::Unlock { ticket: ticket(&call)? }).await.map(done)
}

/// Validates the manifest of a service, stores it in the locked stack, and responds with its id.
pub(crate) async fn upload(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    let ticket = ticket(&call)?;
    let mut sent = manifest::read_unnamed(&call.body)?;
    nodes::resolve_cell(api, &mut sent.lrp.cell).await?;
    let manifest = Manifest::from(validate::extended_manifest(&sent, &sent.extras).map_err(LrpRefusal::Lrp)?);
    let mut receipt = ManifestReceipt::default();
    receipt.id = manifest.id();

    // Skip the commit if the stack has this manifest already, as for most manifests of a release. That is safe while
    // the caller holds the lock, because only the holder can drop manifests.
    let name = decode_segment(call.params[0])?;
    let view = api.parts.cluster.view();
    let stack = view.state().compose.get(&name);
    let stack = stack.filter(|stack| stack.holder().is_some_and(|holder| holder.ticket == ticket));
    let index = match stack.and_then(|stack| stack.manifest(&receipt.id)) {
        Some(_) => view.index(),
        None => commit(api, &call, StackAction::Upload { ticket, manifest }).await?,
    };
    Ok(at_index(response::json(StatusCode::OK, &receipt), index))
}

pub(crate) async fn manifest(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    let name = decode_segment(call.params[0])?;
    let id = decode_segment(call.params[1])?;
    let view = read::view(&api.parts.cluster, call.head).await?;
    let stored = view.state().compose.get(&name).and_then(|stack| stack.manifest(&id));
    let stored = stored.ok_or_else(|| Rejection::from(ComposeRefusal::NoSuchManifest(id.into())))?;
    Ok(at_index(response::json(StatusCode::OK, &stored.to_wire()), view.index()))
}

/// Begins a release with the plan that the client has made under the stack's lock.
pub(crate) async fn submit(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    let submission: ReleaseSubmission = json_body::read(&call.body)?;
    let name = decode_segment(call.params[0])?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let existing_stack =
        releases::project(view.state(), &name).map(|project| project.with_releases(usize::MAX));

    let mut begin = begin_command(api, call.head, ticket(&call)?)?;
    begin.entry.describe(&submission.message, &submission.commit);
    begin.entry.rollback_to = submission.rollback_to;
    begin.plan = Some(Arc::new(submission.plan));
    begin.is_atomic = submission.atomic;
    // Running services that no release has recorded first get a release of their own.
    begin.records_present = submission.rollback_to.is_none()
        && existing_stack.is_ok_and(|it| it.has_unknown_release(submission.atomic));
    self::begin(api, &call, begin).await
}

/// Starts a rollback to an earlier release: locks the stack, and begins a release that the leader will plan.
pub(crate) async fn roll_back(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    let rollback: ComposeRollback = json_body::read(&call.body)?;
    let name = decode_segment(call.params[0])?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let project = releases::project(view.state(), &name).map_err(Rejection::from)?;
    let (target, plan) = project.check_rollback(&rollback).map_err(Rejection::from)?;

    let ticket: Arc<str> = format!("{:032x}", generate(&*api.parts.entropy)).into();
    let mut begin = begin_command(api, call.head, Arc::clone(&ticket))?;
    begin.entry.describe("", &target.commit);
    begin.entry.rollback_to = Some(rollback.to);
    begin.accepted = plan.warnings;
    let lock = lock_command(api, &call, ticket, StackOperation::Rollback, None)?;
    commit(api, &call, StackAction::Lock(lock)).await?;
    self::begin(api, &call, begin).await
}

pub(crate) async fn progress(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    let from_line = query::parsed(call.head.query, "from_line", "is not the number of a line")?;
    let number = release_number(&call)?;
    let view = read::view(&api.parts.cluster, call.head).await?;
    show(view.state(), &call, number, from_line.unwrap_or(0), StatusCode::OK)
}

pub(crate) async fn cancel(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    let cancellation: ReleaseCancellation = json_body::read_or_default(&call.body)?;
    let message = match cancellation.reason.lines().next() {
        Some(reason) => reason.chars().take(REASON_CHARS_MAX).collect(),
        None => format!("the release was cancelled{}", of_caller(&apply::author(api, call.head)?)),
    };
    let next = format!("capstan compose -p {:.256} history", call.params[0]);
    let failure = ReleaseFailure::new(ReleaseFailureKind::Cancelled, message, next);
    commit(api, &call, StackAction::Cancel { release: release_number(&call)?, failure }).await.map(done)
}

pub(crate) async fn abandon(api: &Context, call: HttpRequest<'_>) -> Result<Response, ApiError> {
    commit(api, &call, StackAction::Abandon { release: release_number(&call)? }).await.map(done)
}

/// Builds the command that locks a stack, including the failure to record on a release that it supersedes.
fn lock_command(
    api: &Context,
    call: &HttpRequest<'_>,
    ticket: Arc<str>,
    operation: StackOperation,
    supersedes: Option<u32>,
) -> Result<Lock, InputError> {
    let by = apply::author(api, call.head)?;
    let message = format!("compose {}{} has superseded the release", operation.name(), of_caller(&by));
    let next = format!("capstan compose -p {:.256} history", call.params[0]);
    let superseded = ReleaseFailure::new(ReleaseFailureKind::Overtaken, message, next);
    Ok(Lock { ticket, operation, supersedes, by, superseded })
}

/// Builds the command that begins a release. The caller adds the description and the plan.
fn begin_command(api: &Context, head: &RequestHead<'_>, ticket: Arc<str>) -> Result<Begin, InputError> {
    let mut entry = ComposeRelease::default();
    entry.by = apply::author(api, head)?.to_string();
    entry.request = apply::request_of(head)?.map(|id| id.to_string());
    let caller = head.caller();
    Ok(Begin {
        ticket,
        entry,
        plan: None,
        is_atomic: false,
        accepted: Vec::new(),
        records_present: false,
        caller: caller.name,
        roles: caller.roles.to_vec(),
    })
}

/// Commits the start of a release, and responds with 202 and its progress.
async fn begin(api: &Context, call: &HttpRequest<'_>, begin: Begin) -> Result<Response, ApiError> {
    let name = decode_segment(call.params[0])?;
    let ticket = Arc::clone(&begin.ticket);
    commit(api, call, StackAction::Begin(begin)).await?;
    let view = api.parts.cluster.view();
    let release = view.state().compose.get(&name).and_then(|stack| stack.release_of(&ticket));
    let release = release.ok_or_else(|| Rejection::from(ComposeRefusal::LockLost(name.into())))?;
    show(view.state(), call, release.entry().number, 0, StatusCode::ACCEPTED)
}

/// Commits an action on the stack in the path, and returns the log index. The ticket makes each action safe
/// to repeat, so none needs an idempotency key.
async fn commit(api: &Context, call: &HttpRequest<'_>, action: StackAction) -> Result<u64, ApiError> {
    // `stop` and `down` must work on a full disk.
    let frees_space = !matches!(action, StackAction::Upload { .. } | StackAction::Begin(_));
    let command =
        Command::Stack(Box::new(StackCommand { stack: decode_segment(call.params[0])?.into(), action }));
    auth::commands::check(api, call.head, &command, auth::NO_ACL).await?;
    api.commit(command, ProposeOptions { frees_space, ..auth::options_without_key(call.head) }).await
}

fn show(
    state: &State,
    call: &HttpRequest<'_>,
    number: u32,
    from_line: u64,
    status: StatusCode,
) -> Result<Response, ApiError> {
    let name = decode_segment(call.params[0])?;
    let progress = releases::progress(state, &name, number, from_line).map_err(Rejection::from)?;
    Ok(at_index(response::json(status, &progress), state.index()))
}

fn done(index: u64) -> Response {
    at_index(response::empty(StatusCode::NO_CONTENT), index)
}

fn ticket(call: &HttpRequest<'_>) -> Result<Arc<str>, InputError> {
    let ticket = call.params[1];
    let is_valid =
        (1..=TICKET_BYTES_MAX).contains(&ticket.len()) && ticket.bytes().all(|it| it.is_ascii_alphanumeric());
    if !is_valid {
        return Err(refused_segment(ticket, "a ticket has 1 to 64 letters and digits"));
    }
    Ok(ticket.into())
}

fn release_number(call: &HttpRequest<'_>) -> Result<u32, InputError> {
    call.params[1].parse().map_err(|_| refused_segment(call.params[1], "it is not the number of a release"))
}

fn refused_segment(segment: &str, reason: &'static str) -> InputError {
    InputError::Path { segment: segment.chars().take(300).collect(), reason }
}
