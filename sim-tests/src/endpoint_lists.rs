//! Compares a list of endpoints with the state at its index.

use bytes::Bytes;
use capstan_client::cluster::{Endpoint, EndpointList};
use capstan_model::{
    machine::state::State,
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstancePhase},
        guid::ProcessGuid,
    },
    sometimes,
};
use http::Response;

use crate::calls::Calls;

/// Checks the endpoint list in a successful response against the state of the LRP `guid` at the list's log index.
/// Returns that index, or `None` if the response cannot be parsed.
pub(crate) fn check(calls: &Calls, guid: &str, response: &Response<Bytes>) -> Option<u64> {
    let Ok(list) = serde_json::from_slice::<EndpointList>(response.body()) else {
        calls.misunderstood("a read of endpoints", response);
        return None;
    };
    sometimes!("a list of endpoints is not empty", !list.endpoints.is_empty());
    let state = calls.oracle().state_at(list.index);
    if let Some(found) = state.and_then(|state| wrong_endpoint(&state, guid, &list.endpoints)) {
        let found = format!("{guid} at index {}: {found}", list.index);
        calls
            .oracle()
            .violated("lists of endpoints have all healthy instances, and none that has to stop", found);
    }
    Some(list.index)
}

/// Describes the first endpoint that the list has and must not have, or else the first instance that it lacks.
fn wrong_endpoint(state: &State, guid: &str, shown: &[Endpoint]) -> Option<String> {
    let guid: ProcessGuid = guid.parse().ok()?;
    let has_serving_copy =
        state.lrps.groups_of(&guid).any(|(_, group)| group.records().any(|(_, actual)| actual.is_serving()));
    let may_be_shown = |endpoint: &Endpoint| {
        let key = ActualKey::new(&guid, endpoint.instance);
        let has_record = state
            .lrps
            .group(&key)
            .is_some_and(|group| group.records().any(|(_, actual)| serves(actual, endpoint)));
        if has_record && state.lrps.is_desired(&key) {
            return true;
        }
        // A stranded instance may be listed only while no copy of the LRP serves.
        !has_serving_copy && state.lrps.stranded(&key).is_some_and(|actual| serves(actual, endpoint))
    };
    if let Some(wrong) = shown.iter().find(|endpoint| !may_be_shown(endpoint)) {
        return Some(format!("{wrong:?} is there"));
    }

    // If an index has two copies, the list may have either.
    let with_one_copy = state.lrps.groups_of(&guid).filter(|(_, group)| group.evacuating.is_none());
    let has_ports =
        state.lrps.desired(guid.as_str()).is_some_and(|desired| !desired.definition.ports.is_empty());
    let is_listable = |actual: &ActualRecord| {
        let has_endpoint = has_ports || !fixed_ports(actual).is_empty();
        actual.is_running() && actual.stopping().is_none() && has_endpoint
    };
    for (key, group) in with_one_copy {
        let must_be_shown = state.lrps.is_desired(key) && group.instance.as_deref().is_some_and(is_listable);
        let is_shown = shown.iter().any(|endpoint| endpoint.instance == key.index);
        if must_be_shown && !is_shown {
            return Some(format!("{key} is missing"));
        }
    }
    None
}

/// Whether an instance is running, has not been asked to stop, and has the address and the ports of `endpoint`.
fn serves(actual: &ActualRecord, endpoint: &Endpoint) -> bool {
    let InstancePhase::Running { net, stopping: None, .. } = &actual.phase else { return false };
    let mut ports =
        net.ports.iter().map(|port| (port.host_port, port.container_port)).chain(fixed_ports(actual));
    *net.address == *endpoint.address && ports.any(|port| port == (endpoint.port, endpoint.container_port))
}

/// Returns the host port and the container port of each fixed TCP port that is not bound to a specific address. An
/// instance without a running process has none.
fn fixed_ports(actual: &ActualRecord) -> Vec<(u16, u16)> {
    let is_live = matches!(&actual.phase, InstancePhase::Running { net, .. } if !net.is_idle);
    let ports = actual.bindings.iter().flat_map(|bindings| &bindings.ports);
    let open = ports.filter(|fixed| is_live && !fixed.is_udp && fixed.address.is_none());
    open.map(|fixed| (fixed.host_port, fixed.port)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        ids::{Incarnation, NodeId},
        processes::lrp::{
            actual::{InstanceKey, NetInfo, PortMapping, ResourceNeeds, StopCause},
            tag::ModificationTag,
        },
        time::Timestamp,
    };

    use super::*;

    #[test]
    fn an_endpoint_belongs_to_a_healthy_copy_that_need_not_stop() {
        let cell = Incarnation { node: NodeId(1), boot: 1, nonce: 1 };
        let ports = vec![PortMapping { container_port: 8_080, host_port: 61_000 }];
        let net = Arc::new(NetInfo { address: "10.0.0.1".into(), ports, ..NetInfo::default() });
        let record = |stopping| ActualRecord {
            domain: "apps".into(),
            needs: ResourceNeeds::default(),
            phase: InstancePhase::Running {
                instance: InstanceKey { instance_guid: 1, cell },
                net: Arc::clone(&net),
                stopping,
            },
            crash_count: 0,
            crash_reason: "".into(),
            crash_cause: None,
            placement_cause: None,
            prepared: None,
            since: Timestamp::ZERO,
            tag: ModificationTag { epoch: 1, index: 0 },
            version: 1,
            bindings: None,
            attachment: None,
        };
        let shown = |port| Endpoint {
            process_guid: "web".to_owned(),
            instance: 0,
            address: "10.0.0.1".to_owned(),
            port,
            container_port: 8_080,
            zone: "z1".to_owned(),
        };
        assert!(serves(&record(None), &shown(61_000)));
        assert!(!serves(&record(Some(StopCause::Renewed)), &shown(61_000)));
        assert!(!serves(&record(None), &shown(61_001)));
    }
}
