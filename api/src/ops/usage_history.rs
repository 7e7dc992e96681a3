//! Fetches the CPU and memory usage of the last hour from the machine that has it.

use capstan_model::{
    ids::NodeId,
    machine::state::State,
    processes::lrp::{actual::ActualKey, isolation::Limit},
};
use capstan_types::cluster::UsageHistory;

use crate::{context::Context, ops::machines};

pub(crate) async fn of_machine(api: &Context, state: &State, node: NodeId) -> UsageHistory {
    let instance = None;
    fetch(api, state, node, instance).await
}

/// Fetches the usage of an instance, and adds its memory limit if its cell enforces one. If the index has two
/// instances, the running one counts. `None` if there is no such index.
pub(crate) async fn of_instance(api: &Context, state: &State, key: &ActualKey) -> Option<UsageHistory> {
    let any_domain = None;
    let (_, actual) = state.lrps.group(key)?.resolved(any_domain)?;
    let instance = match actual.instance() {
        Some(instance) if !actual.is_idle() => instance,
        _ => return Some(unavailable("the instance does not run".to_owned())),
    };
    let history = fetch(api, state, instance.cell.node, Some(instance.instance_guid)).await;

    let cell = state.lrps.cell_of(instance.cell);
    let is_enforced = cell.is_some_and(|cell| {
        cell.isolation.unlimited.iter().all(|unlimited| unlimited.limit != Limit::Memory)
    });
    let memory_mb =
        state.lrps.program(&key.guid, actual.version).map_or(0, |program| program.definition.memory_mb);
    let has_limit = is_enforced && memory_mb > 0;
    let memory_limit_bytes = has_limit.then(|| u64::from(memory_mb) << 20);
    Some(UsageHistory { memory_limit_bytes, ..history })
}

/// Asks a node for the usage of an instance, or with `None` for that of the machine. Waits for about a second at
/// most.
async fn fetch(api: &Context, state: &State, node: NodeId, instance: Option<u128>) -> UsageHistory {
    if let Some(reason) = machines::why_not_called(api, state, node) {
        return unavailable(reason);
    }
    let history = api.parts.instance_usage.history(node, instance).await;
    let name = state.names().node(node);
    history.unwrap_or_else(|reason| unavailable(format!("node {name} does not respond: {reason}")))
}

fn unavailable(reason: String) -> UsageHistory {
    UsageHistory { unavailable: Some(reason), ..UsageHistory::default() }
}
