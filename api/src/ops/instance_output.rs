//! Finds and reads the output of an instance, on any node.

use capstan_model::{
    ids::NodeId,
    lrp::actual::{ActualKey, Presence},
    state::State,
};
use capstan_raft_store::handle::View;
use capstan_types::receptor as wire;

use crate::{
    context::{
        Context,
        ports::{OutputLine, OutputPage, ReadOutput},
    },
    http::{error::ApiError, times::utc},
};

/// The node with the output, and the first page. While an index waits for a cell, its last node is unknown.
/// Then the first node with output counts, starting with this one.
pub(crate) async fn first_page(
    api: &Context,
    view: &View,
    selection: &ReadOutput,
) -> Result<(NodeId, OutputPage), ApiError> {
    if let Some(node) = holder(view.state(), &selection.key) {
        return Ok((node, api.parts.output.read(node, selection.clone()).await?));
    }
    let me = api.parts.cluster.node_id();
    let mut nothing = api.parts.output.read(me, selection.clone()).await?;
    let others = view.state().nodes.iter().filter(|(id, record)| **id != me && !record.lost);
    for (node, _) in others {
        if nothing.is_known {
            break;
        }
        match api.parts.output.read(*node, selection.clone()).await {
            Ok(page) if page.is_known => return Ok((*node, page)),
            Ok(_) => {}
            // The output may have been on that node.
            Err(error) => tracing::debug!(%node, %error, "a node did not report whether it has output"),
        }
    }
    nothing.is_last |= !nothing.is_known;
    Ok((me, nothing))
}

/// The node that runs or starts an instance of the index.
pub(crate) fn holder(state: &State, key: &ActualKey) -> Option<NodeId> {
    let group = state.lrps.group(key)?;
    let on = |presence| Some(group.get(presence)?.instance()?.cell.node);
    on(Presence::Ordinary).or_else(|| on(Presence::Evacuating))
}

pub(crate) fn shown(line: &OutputLine) -> wire::OutputLine {
    wire::OutputLine {
        at: utc(line.at),
        stream: line.stream.into(),
        source: line.source.clone(),
        text: line.text.clone(),
    }
}
