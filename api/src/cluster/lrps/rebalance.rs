//! `POST /cluster/v1/rebalance`: begins the moves that spread instances over the cells again.

use capstan_model::{
    machine::command::Command,
    placement::auction::{self, Move},
    processes::lrp::{
        actual::InstanceKey,
        command::{LrpCommand, Placement},
        tag::as_uuid_v4,
    },
};
use capstan_raft_store::handle::CommittedReply;
use capstan_types::cluster::{InstanceMove, Rebalance, Rebalanced};
use http::StatusCode;

use crate::{
    cluster::refused,
    context::{Context, auth, busy, read},
    http::{
        error::{ApiError, lrps::LrpRefusal},
        json_body,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::lrps::{generate, shapes::cell_id},
};

/// Plans and commits the moves that rebalance one LRP, or all. Responds with the moves that have begun, without
/// waiting for their end.
pub(crate) async fn rebalance(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let Rebalance { process_guid } = json_body::read_or_default(body)?;
    let options = auth::options(head, body)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let find_guid = |guid: String| {
        view.state()
            .lrps
            .desired(&guid)
            .map(|desired| desired.guid.clone())
            .ok_or(LrpRefusal::NoSuchLrp { guid })
    };
    let only_guid = process_guid.map(find_guid).transpose()?;
    let index = view.index();

    // The plan compares every instance with the cells.
    let planned = busy::run_blocking(move || auction::rebalance(view.state(), only_guid.as_ref())).await?;
    if planned.is_empty() {
        return Ok(at_index(response::json(StatusCode::ACCEPTED, &Rebalanced::default()), index));
    }

    let random = || generate(&*api.parts.entropy);
    let placement = |Move { key, tag, to, .. }: &Move| {
        let instance = InstanceKey { instance_guid: as_uuid_v4(random()), cell: *to };
        Placement { key: key.clone(), tag: *tag, instance }
    };
    let command = LrpCommand::Rebalance { moves: planned.iter().map(placement).collect(), draw: random() };
    let CommittedReply { reply, index } = api.parts.cluster.propose(Command::Lrp(command), options).await?;
    if let Err(rejection) = reply {
        return Ok(refused(api, rejection, index));
    }

    // Apply leaves out the moves that are no longer possible.
    let view = api.parts.cluster.view();
    let has_begun = |planned: &&Move| {
        let actual = view.state().lrps.group(&planned.key).and_then(|group| group.instance.as_ref());
        actual.and_then(|actual| actual.instance()).is_some_and(|instance| instance.cell == planned.to)
    };
    let moves = planned.iter().filter(has_begun).map(|Move { key, from, to, .. }| InstanceMove {
        process_guid: key.guid.to_string(),
        index: key.index,
        from: cell_id(*from),
        to: cell_id(to.node),
    });
    Ok(at_index(response::json(StatusCode::ACCEPTED, &Rebalanced { moves: moves.collect() }), index))
}
