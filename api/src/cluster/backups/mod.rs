//! `/cluster/v1/backups`: the backups in a repository, and the jobs that the leader executes.

pub(crate) mod repository;
pub(crate) mod volumes;

use capstan_model::{
    auth::Operation,
    backups::{
        BackupRefusal,
        command::{BackupsCommand, RestoreOrder},
        restore, view,
    },
    machine::{command::Command, rejection::Rejection, reply::CommandOutput, state::State},
    processes::lrp::cell::parse_cell_id,
};
use capstan_raft_store::handle::{CommittedReply, Consistency, ProposeOptions};
use capstan_types::cluster::{BackupCatalog, BackupJobStart, BackupSubject, RestoreRequest};
use http::StatusCode;

use crate::{
    context::{Context, auth, read},
    http::{
        error::{ApiError, InputError},
        json_body, query,
        quote::excerpt,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{backups::visible_subjects, lrps::apply, nodes},
};

pub(crate) async fn overview(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let state = view.state();
    let is_visible = visible_subjects(state, &head.caller(), Operation::Read);
    let mut shown = view::overview(state, &is_visible, api.parts.clock.wall().max(state.log_time()));
    // Only a caller who may see the cluster's own backups gets the address, and restic's messages about it.
    if let Some(repository) = &mut shown.repository
        && !is_visible(&BackupSubject::Cluster)
    {
        repository.address.clear();
        repository.failure = None;
    }
    Ok(at_index(response::json(StatusCode::OK, &shown), view.index()))
}

pub(crate) async fn catalog(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let subject = subject_in(head)?.unwrap_or_default();
    let view = read::view(&api.parts.cluster, head).await?;
    let state = view.state();
    let is_visible = visible_subjects(state, &head.caller(), Operation::Read)(&subject);
    let mut catalog = BackupCatalog::default();
    if is_visible {
        catalog.backups =
            state.backups.catalog_of(&subject).map(|backup| view::entry(state, backup)).collect();
    }
    Ok(at_index(response::json(StatusCode::OK, &catalog), view.index()))
}

pub(crate) async fn delete(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let record =
        view.state().backups.find(&decode_segment(id)?, &BackupSubject::Cluster).map_err(Rejection::from)?;
    commit(api, head, b"", BackupsCommand::Delete { backup: record.id }).await
}

pub(crate) async fn start(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let BackupJobStart { kind, subject, backup, .. } = json_body::read(body)?;
    let by = Some(apply::author(api, head)?);
    start_job(api, head, body, BackupsCommand::Start { kind, subject, backup: backup.map(Into::into), by })
        .await
}

pub(crate) async fn plan_restore(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let order = restore_order(api, head, body).await?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let state = view.state();
    let plan = restore::plan(state, &head.caller(), &order.request)?.to_wire(state, state.log_time());
    Ok(at_index(response::json(StatusCode::OK, &plan), view.index()))
}

pub(crate) async fn restore(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    start_job(api, head, body, BackupsCommand::Restore(restore_order(api, head, body).await?)).await
}

pub(crate) async fn job(api: &Context, head: &RequestHead<'_>, number: &str) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    show_job(view.state(), head, job_number(number)?, StatusCode::OK)
}

pub(crate) async fn cancel(
    api: &Context,
    head: &RequestHead<'_>,
    number: &str,
) -> Result<Response, ApiError> {
    let job = job_number(number)?;
    // Only checks that the job exists, and that the caller may see it.
    show_job(api.parts.cluster.read(Consistency::Linearizable).await?.state(), head, job, StatusCode::OK)?;
    commit(api, head, b"", BackupsCommand::Cancel { job, by: apply::author(api, head)? }).await
}

/// Reads a restore request from the body, resolves its target node, and adds the caller's name and roles.
async fn restore_order(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<RestoreOrder, ApiError> {
    let mut request: RestoreRequest = json_body::read(body)?;
    let mut node = None;
    if let Some(mut cell) = request.node.take() {
        nodes::resolve_cell(api, &mut cell).await?;
        node = Some(parse_cell_id(&cell).ok_or_else(|| InputError::NoSuchCell { id: excerpt(&cell) })?);
    }
    let caller = head.caller();
    Ok(RestoreOrder { request, node, caller: caller.name, roles: caller.roles.to_vec() })
}

/// Commits a command that starts a backup job, and responds with 202 and that job.
async fn start_job(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
    command: BackupsCommand,
) -> Result<Response, ApiError> {
    let CommittedReply { reply, index } = propose(api, head, body, command).await?;
    let CommandOutput::BackupJob { number } = reply? else { unreachable!("each start has a job") };
    let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    show_job(view.state(), head, number, StatusCode::ACCEPTED)
}

async fn commit(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
    command: BackupsCommand,
) -> Result<Response, ApiError> {
    let CommittedReply { reply, index } = propose(api, head, body, command).await?;
    reply?;
    Ok(at_index(response::empty(StatusCode::NO_CONTENT), index))
}

async fn propose(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
    command: BackupsCommand,
) -> Result<CommittedReply, ApiError> {
    let command = Command::Backups(Box::new(command));
    auth::commands::check(api, head, &command, auth::NO_ACL).await?;
    // Backups and restores must work on a full disk, and `frees_space` admits the command there.
    let options = ProposeOptions { frees_space: true, ..auth::options(head, body)? };
    Ok(api.parts.cluster.propose(command, options).await?)
}

/// Responds with a backup job, if the caller may read or write its subject. The right to write is enough, so that a
/// caller who may start a job can also follow it.
fn show_job(
    state: &State,
    head: &RequestHead<'_>,
    number: u64,
    status: StatusCode,
) -> Result<Response, ApiError> {
    let caller = head.caller();
    let may_see = |subject| {
        [Operation::Read, Operation::WriteLrps]
            .iter()
            .any(|operation| visible_subjects(state, &caller, *operation)(subject))
    };
    let job = state.backups.job(number).filter(|job| may_see(&job.subject));
    let job = job.ok_or(Rejection::from(BackupRefusal::NoSuchJob(number)))?;
    Ok(at_index(response::json(status, &view::job(state, job)), state.index()))
}

fn subject_in(head: &RequestHead<'_>) -> Result<Option<BackupSubject>, InputError> {
    query::parsed(head.query, "subject", "is not cluster, stack/NAME or volume/NAME")
}

fn job_number(segment: &str) -> Result<u64, InputError> {
    segment
        .parse()
        .map_err(|_| InputError::Path { segment: excerpt(segment), reason: "it is not the number of a job" })
}
