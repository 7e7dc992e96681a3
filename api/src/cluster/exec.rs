//! Commands in running instances. The cell of the instance keeps the session; this node only forwards calls.

use capstan_model::{
    auth::{AuthCommand, Operation, RecordExec, projects::ObjectKind},
    ids::NodeId,
    machine::{command::Command, state::State, versions::V4},
    processes::lrp::{
        actual::{ActualKey, InstanceKey},
        guid::ProcessGuid,
    },
};
use capstan_raft_store::handle::{Consistency, ProposeOptions};
use capstan_types::{
    cluster::{EXEC_BYTES_MAX, ExecInput, ExecRead, ExecStart, ExecStarted},
    input::search::quoted,
};
use http::StatusCode;

use crate::{
    context::{
        Context, VisibleObjects, auth,
        ports::{ExecError, SessionKey},
    },
    http::{
        error::{ApiError, InputError, lrps, requests},
        json_body,
        quote::excerpt,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
};

/// Creates an exec session, and responds with its id. Nothing runs before the caller has the id, and it gets
/// the id only after the audit log has the command. So a repeat after a lost response is harmless.
pub(crate) async fn start(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let start: ExecStart = json_body::read(body)?;
    check(&start)?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    if !view.state().allows(V4) {
        return Err(requests::RequestRefusal::NeedsVersion { what: "exec".to_owned(), version: V4 }.into());
    }

    let (key, instance) = choose_instance(view.state(), &decode_segment(guid)?, start.index)?;
    let node = instance.cell.node;
    let index = key.index;
    let command = start.command.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ");
    let audit_record = RecordExec { key, user: start.user.as_deref().map(quoted), command };
    let audit_command = Command::Auth(AuthCommand::RecordExec(Box::new(audit_record)));
    auth::commands::check(api, head, &audit_command, auth::NO_ACL).await?;

    let number = api.parts.exec.create(node, head.author(None), instance.instance_guid, start).await?;
    // Exec must work on a full disk, because it is the way to delete files in a volume.
    let options = ProposeOptions { frees_space: true, ..auth::options_without_key(head) };
    let log_index = api.commit(audit_command, options).await?;
    let started = ExecStarted { session: session_id(node, number), index };
    Ok(at_index(response::json(StatusCode::CREATED, &started), log_index))
}

pub(crate) async fn input(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let input: ExecInput = json_body::read(body)?;
    if input.data.0.len() > EXEC_BYTES_MAX {
        let reason = format!("data has more than {EXEC_BYTES_MAX} bytes: send it in parts");
        return Err(InputError::Body { reason }.into());
    }
    let (node, session) = find_session(api, head, id)?;
    Ok(response::json(StatusCode::OK, &api.parts.exec.write(node, session, input).await?))
}

pub(crate) async fn output(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let ExecRead { offset } = json_body::read(body)?;
    let (node, session) = find_session(api, head, id)?;
    Ok(response::json(StatusCode::OK, &api.parts.exec.read(node, session, offset).await?))
}

fn check(start: &ExecStart) -> Result<(), InputError> {
    let mut strings = start.command.iter().chain(&start.user).chain(&start.term);
    let reason = if start.command.first().is_none_or(String::is_empty) {
        "command must begin with a program, such as [\"sh\"]"
    } else if start.user.as_deref() == Some("") {
        "user is empty: name a user, or leave the field out"
    } else if strings.any(|string| string.contains('\0')) {
        "command, user and term cannot contain a NUL character"
    } else {
        return Ok(());
    };
    Err(InputError::Body { reason: reason.to_owned() })
}

/// Chooses the instance of the LRP `name` at `index`. Without an index, prefers the first healthy instance, and falls
/// back to the first that is placed on a cell.
fn choose_instance(
    state: &State,
    name: &str,
    index: Option<u32>,
) -> Result<(ActualKey, InstanceKey), ApiError> {
    let unknown = || lrps::LrpRefusal::NoSuchLrp { guid: excerpt(name) };
    let guid: ProcessGuid = name.parse().map_err(|_| unknown())?;
    let groups = state.lrps.groups_of(&guid).filter(|(key, _)| index.is_none_or(|index| index == key.index));
    let placed = groups.filter_map(|(key, group)| {
        let (_, actual) = group.resolved(None)?;
        let is_unhealthy = !actual.is_running() || actual.stopping().is_some();
        Some((is_unhealthy, key, actual.instance()?))
    });
    let healthiest = placed.min_by_key(|(is_unhealthy, ..)| *is_unhealthy);
    match (healthiest, index) {
        (Some((_, key, instance)), _) => Ok((key.clone(), instance)),
        (None, _) if state.lrps.desired(guid.as_str()).is_none() => Err(unknown().into()),
        (None, Some(index)) => Err(ExecError::NotRunning(format!("{guid} at index {index}")).into()),
        (None, None) => Err(ExecError::NotRunning(guid.to_string()).into()),
    }
}

pub(super) fn session_id(node: NodeId, number: u128) -> String {
    format!("{node}-{number:032x}")
}

/// Parses the id of a session into its node and its key. A malformed id counts as unknown, and so does the
/// transfer of a volume that the caller may not see.
fn find_session(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<(NodeId, SessionKey), ExecError> {
    let parse = |(node, number): (&str, &str)| {
        Some((NodeId(node.parse().ok()?), u128::from_str_radix(number, 16).ok()?))
    };
    let (node, number) = id.split_once('-').and_then(parse).ok_or(ExecError::NoSession)?;
    let view = api.parts.cluster.view();
    // The session of a volume transfer has no owner that the cell could check, and its client chooses the number. So
    // this node checks that the caller may see the volume.
    let visible = VisibleObjects::new(view.state(), &head.caller(), Operation::ExecInLrps);
    let is_hidden_transfer = !visible.is_all()
        && view.state().volumes.iter().any(|(name, volume)| {
            volume.transfer.is_some_and(|transfer| transfer.number() == number)
                && !visible.has(ObjectKind::Volume, name.as_str())
        });
    if is_hidden_transfer || view.state().record(node).is_none() {
        return Err(ExecError::NoSession);
    }
    Ok((node, SessionKey { number, caller: head.author(None) }))
}
