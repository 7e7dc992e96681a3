//! At the end of a run, deletes LRPs that would never come to rest, and promotes updates that wait for a
//! promotion.

use std::time::Duration;

use bytes::Bytes;
use capstan_model::{
    machine::state::State,
    processes::lrp::{actual::InstancePhase, desired::DesiredRecord},
};
use http::{Method, Request};

use super::FAULTY;
use crate::{rollout_load::waits, world::World};

/// The log GUID of the LRPs of scenarios. In a restored cluster, no case is left to remove them.
pub(crate) const OF_SCENARIO: &str = "scenario";
/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The cleaner waits this long for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Helps the cluster to settle, until the future is dropped. Deletes the LRPs of scenarios and those that would never
/// settle, and promotes the updates that wait for a promotion.
pub(crate) async fn clean(world: World) {
    loop {
        let state = world.machines.oracle.committed_state();
        for desired in state.lrps.all_desired() {
            if never_settles(&state, desired) || *desired.definition.log_guid == *OF_SCENARIO {
                call(&world, Method::DELETE, &format!("/v1/desired_lrps/{}", desired.guid)).await;
            } else if waits(&state, desired) {
                call(&world, Method::POST, &format!("/cluster/v1/lrps/{}/promote", desired.guid)).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Calls one node after another until a call succeeds.
pub(crate) async fn call(world: &World, method: Method, path: &str) {
    for through in world.serving() {
        let call = Request::builder().method(method.clone()).uri(path).body(Bytes::new());
        let call = call.expect("its parts are legal");
        let response = world.machines.net.http(through, call, RESPONSE_TIMEOUT).await;
        if response.is_ok_and(|response| response.status().is_success()) {
            return;
        }
    }
}

/// Whether an LRP is faulty, has a crashed index, or is pinned to a removed cell, and no update is about to roll it
/// back. A crashed index counts because its backoff may last for a quarter of an hour.
fn never_settles(state: &State, desired: &DesiredRecord) -> bool {
    let mut records = state.lrps.groups_of(&desired.guid).flat_map(|(_, group)| group.records());
    let crashes = records.any(|(_, actual)| actual.phase == InstancePhase::Crashed);
    let rollout = state.lrps.rollout(desired.guid.as_str());
    let may_revert = rollout.is_some_and(|rollout| rollout.is_active() && rollout.good.is_some());
    let has_no_cell = desired.definition.sandbox.cell.is_some_and(|node| state.is_gone(node));
    let is_faulty = *desired.definition.log_guid == *FAULTY;
    (is_faulty || crashes || has_no_cell) && !may_revert
}
