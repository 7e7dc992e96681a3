//! `/cluster/v1/volumes`. These calls change only records. Cells create and delete the directories.

use capstan_model::{
    auth::projects::ObjectKind,
    ids::NodeId,
    machine::{budget::StatePart, command::Command, rejection::Rejection},
    processes::{
        lrp::cell::parse_cell_id,
        volumes::{
            VolumeCommand, VolumeName,
            transfer::{TransferKind, TransferRefusal},
        },
    },
};
use capstan_raft_store::handle::{CommittedReply, Consistency, View};
use capstan_types::cluster::{
    VolumeList, VolumeLocation, VolumeTransferKind, VolumeTransferStart, VolumeTransferStarted,
};
use http::StatusCode;

use super::{exec::session_id, refused};
use crate::{
    context::{Context, VisibleObjects, auth, build::bytes_to_show, read},
    http::{
        error::{ApiError, InputError},
        json_body,
        quote::excerpt,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{nodes, volumes::to_wire},
};

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    // There may be thousands of volumes, and the users of each are searched among the work of its cell.
    let listed = api.build(head, bytes_to_show(view.state(), StatePart::Other), move || {
        let state = view.state();
        let shown = state.volumes.iter().filter(|(name, _)| visible.has(ObjectKind::Volume, name.as_str()));
        let volumes = shown.map(|(name, volume)| to_wire(state, name, volume)).collect();
        at_index(response::json(StatusCode::OK, &VolumeList { volumes }), view.index())
    });
    listed.await
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    let name = volume_name(name)?;
    Ok(entry(api, &read::view(&api.parts.cluster, head).await?, name))
}

pub(crate) async fn create(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let command = VolumeCommand::Create { name: volume_name(name)?, node: location(api, body).await? };
    propose(api, head, body, command).await
}

pub(crate) async fn relocate(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let command = VolumeCommand::Move { name: volume_name(name)?, to: location(api, body).await? };
    propose(api, head, body, command).await
}

/// Begins an export, import or move of a volume. Responds with the ids of the sessions that send and receive its data.
pub(crate) async fn transfer(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let name = volume_name(name)?;
    let cluster = &api.parts.cluster;
    let VolumeTransferStart { kind, cell, ticket, for_host, .. } = json_body::read(body)?;
    let kind = match (kind, cell, for_host) {
        (VolumeTransferKind::Export, None, false) => TransferKind::Export,
        (VolumeTransferKind::LiveExport, None, false) => TransferKind::LiveExport,
        (VolumeTransferKind::Import, None, _) => TransferKind::Import,
        (VolumeTransferKind::Import, Some(cell), _) => {
            TransferKind::Recover { to: node_of(api, cell).await? }
        }
        (VolumeTransferKind::Create, Some(cell), _) => TransferKind::Create { to: node_of(api, cell).await? },
        (VolumeTransferKind::Move, Some(cell), false) => TransferKind::Move { to: node_of(api, cell).await? },
        _ => {
            let reason =
                "move and create need cell, an export takes none, and only import and create take for_host"
                    .to_owned();
            return Err(InputError::Body { reason }.into());
        }
    };

    let command = VolumeCommand::BeginTransfer { name: name.clone(), kind, ticket, is_for_host: for_host };
    let command = Command::Volume(command);
    auth::commands::check(api, head, &command, auth::NO_ACL).await?;
    let CommittedReply { reply, index } = cluster.propose(command, auth::options(head, body)?).await?;
    if let Err(rejection) = reply {
        return Ok(refused(api, rejection, index));
    }

    let view = cluster.read(Consistency::AtLeast(index)).await?;
    let transfer = view.state().volumes.get(name.as_str()).and_then(|volume| volume.transfer);
    // The transfer may have ended since the commit, and another may have begun.
    let Some(transfer) = transfer.filter(|transfer| transfer.ticket == ticket) else {
        return Ok(refused(api, TransferRefusal::Ended.of(&name), index));
    };
    let session = |node| session_id(node, transfer.number());
    let mut started = VolumeTransferStarted::default();
    started.revision = transfer.revision;
    started.sender = transfer.sender().map(session);
    started.receiver = transfer.receiver().map(session);
    Ok(at_index(response::json(StatusCode::CREATED, &started), index))
}

pub(crate) async fn remove(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    propose(api, head, b"", VolumeCommand::Remove { name: volume_name(name)? }).await
}

/// Proposes a command, and responds with the changed volume. The response to a removal has no body.
async fn propose(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
    command: VolumeCommand,
) -> Result<Response, ApiError> {
    let name = command.name().clone();
    let is_removal = matches!(command, VolumeCommand::Remove { .. });
    let cluster = &api.parts.cluster;
    let CommittedReply { reply, index } =
        cluster.propose(Command::Volume(command), auth::options(head, body)?).await?;
    Ok(match reply {
        Err(rejection) => refused(api, rejection, index),
        Ok(_) if is_removal => at_index(response::empty(StatusCode::ACCEPTED), index),
        Ok(_) => entry(api, &cluster.read(Consistency::AtLeast(index)).await?, name),
    })
}

fn entry(api: &Context, view: &View, name: VolumeName) -> Response {
    let state = view.state();
    match state.volumes.get(name.as_str()) {
        Some(volume) => {
            at_index(response::json(StatusCode::OK, &to_wire(state, &name, volume)), view.index())
        }
        None => refused(api, Rejection::NoSuchVolume { name }, view.index()),
    }
}

fn volume_name(segment: &str) -> Result<VolumeName, InputError> {
    Ok(decode_segment(segment)?.parse::<VolumeName>()?)
}

/// The node of the cell that a body names.
async fn location(api: &Context, body: &[u8]) -> Result<NodeId, ApiError> {
    let VolumeLocation { cell } = json_body::read(body)?;
    node_of(api, cell).await
}

async fn node_of(api: &Context, mut cell: String) -> Result<NodeId, ApiError> {
    nodes::resolve_cell(api, &mut cell).await?;
    parse_cell_id(&cell).ok_or_else(|| InputError::NoSuchCell { id: excerpt(&cell) }.into())
}
