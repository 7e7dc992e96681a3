//! Finds the pulls that starting instances wait for. Each server lists its pulls in its status.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::NodeId,
    machine::{state::State, versions::V4},
    processes::lrp::{actual::InstancePhase, guid::ProcessGuid},
};
use capstan_types::{Image, cluster::ImagePull};
use futures::future::join_all;

use crate::context::Context;

/// The pulls of an LRP on these nodes, by index. Waits for the nodes for about a second at most, and omits
/// those that do not respond.
pub(super) async fn awaited(api: &Context, guid: &str, nodes: &BTreeSet<NodeId>) -> BTreeMap<u32, ImagePull> {
    let Ok(guid) = guid.parse::<ProcessGuid>() else { return BTreeMap::new() };
    let starting = starting(api.parts.cluster.view().state(), &guid);
    let nodes: BTreeSet<NodeId> =
        starting.iter().map(|(_, node, _)| *node).filter(|node| nodes.contains(node)).collect();
    let responses = nodes.into_iter().map(|node| async move { (node, pulls_of(api, node).await) });
    let pulls_by_node: BTreeMap<NodeId, Vec<ImagePull>> = join_all(responses).await.into_iter().collect();
    let awaited = starting.into_iter().filter_map(|(index, node, image)| {
        let pull = pulls_by_node.get(&node)?.iter().find(|pull| pull.image == image)?;
        Some((index, pull.clone()))
    });
    awaited.collect()
}

/// The index, node and image of each container that a reachable cell is starting.
fn starting(state: &State, guid: &ProcessGuid) -> Vec<(u32, NodeId, String)> {
    // Nodes of older releases run no images.
    if !state.allows(V4) {
        return Vec::new();
    }
    let starting = state.lrps.groups_of(guid).filter_map(|(key, group)| {
        let actual = group.instance.as_ref()?;
        let InstancePhase::Claimed { instance, .. } = &actual.phase else { return None };
        if state.lrps.cell_of(instance.cell)?.silent {
            return None;
        }
        let program = state.lrps.program(guid, actual.version)?;
        let image = Image::from_rootfs(&program.definition.rootfs)?.ok()?;
        Some((key.index, instance.cell.node, image.to_string()))
    });
    starting.collect()
}

async fn pulls_of(api: &Context, node: NodeId) -> Vec<ImagePull> {
    if node == api.parts.cluster.node_id() {
        return api.parts.health.machine().pulls;
    }
    let is_worker = api.parts.cluster.view().state().is_worker(node);
    if is_worker {
        return api.parts.other_nodes.pulls_of_worker(node).await;
    }
    let status = api.parts.other_nodes.status(node).await.ok();
    status.and_then(|status| status.diagnosis).map(|facts| facts.pulls).unwrap_or_default()
}
