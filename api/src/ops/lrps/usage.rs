//! Measures the resources that instances use.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::NodeId,
    machine::{state::State, versions::MEMBERS},
    processes::lrp::{actual::InstanceKey, guid::ProcessGuid},
};
use capstan_types::cluster::InstanceUse;
use futures::future::join_all;

use crate::context::Context;

/// Measures the current resource usage of an LRP's instances on `nodes`, by index. If an index has two instances, the
/// running one counts. Instances whose cell does not respond are left out.
pub(crate) async fn uses(api: &Context, guid: &str, nodes: &BTreeSet<NodeId>) -> BTreeMap<u32, InstanceUse> {
    let Ok(guid) = guid.parse::<ProcessGuid>() else { return BTreeMap::new() };
    let view = api.parts.cluster.view();
    let groups = view.state().lrps.groups_of(&guid);
    let instances = groups.filter_map(|(key, group)| {
        let (_, actual) = group.resolved(None)?;
        Some((key.index, actual.instance()?))
    });
    let instances: Vec<(u32, InstanceKey)> =
        instances.filter(|(_, instance)| nodes.contains(&instance.cell.node)).collect();
    let asked = instances.iter().map(|(_, instance)| *instance).collect();
    let measured = measure(api, view.state(), asked).await;
    let uses = instances.into_iter().filter_map(|(index, instance)| {
        let usage = measured.get(&instance.instance_guid)?;
        Some((index, *usage))
    });
    uses.collect()
}

/// The resources that instances use now, by their guids. Waits for their nodes for about a second at most.
pub(crate) async fn measure(
    api: &Context,
    state: &State,
    instances: Vec<InstanceKey>,
) -> BTreeMap<u128, InstanceUse> {
    let me = api.parts.cluster.node_id();
    let mut by_node: BTreeMap<NodeId, Vec<u128>> = BTreeMap::new();
    for InstanceKey { instance_guid, cell } in instances {
        // Before version 2, other nodes may run a program that cannot measure instances for this node.
        let supports_measuring = cell.node == me || state.allows(MEMBERS);
        // A node that restarts does not respond, although its guardian keeps the instances.
        let responds = state.lrps.cell_of(cell).is_some_and(|cell| !cell.silent);
        if supports_measuring && responds {
            by_node.entry(cell.node).or_default().push(instance_guid);
        }
    }
    let responses = by_node.into_iter().map(|(node, guids)| api.parts.instance_usage.measure(node, guids));
    let measured = join_all(responses).await.into_iter().flatten();
    let uses = measured.map(|measured| {
        let usage = InstanceUse { memory_bytes: measured.memory_bytes, cpu_ms: measured.cpu_ms };
        (measured.instance_guid, usage)
    });
    uses.collect()
}
