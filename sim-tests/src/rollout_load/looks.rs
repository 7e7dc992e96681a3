//! Lists of endpoints and of versions. Each must be that of the state at its index.

use bytes::Bytes;
use capstan_client::cluster::{Endpoint, EndpointList, LrpVersions};
use capstan_model::{
    lrp::{
        actual::{Actual, ActualKey, Phase},
        guid::ProcessGuid,
    },
    sometimes,
    state::State,
};
use http::Response;
use rand::RngExt;

use super::{RolloutClient, path};
use crate::calls::index_of;

impl RolloutClient {
    /// Reads the endpoints of an LRP. The list must not have an instance that has to stop.
    pub(super) async fn look_at_endpoints(&mut self, guid: &str) {
        let path = format!("/cluster/v1/endpoints/{guid}");
        let Some(response) = self.read(path.clone()).await else { return };
        let Some(mut list) = self.endpoints(&response) else { return };
        if self.rng.random_bool(0.3) {
            // The next change of the list ends the wait.
            let next = format!("{path}?after={}&wait=2s", list.index);
            let Some(response) = self.read(next).await else { return };
            let Some(changed) = self.endpoints(&response) else { return };
            list = changed;
        }
        sometimes!("a list of endpoints is not empty", !list.endpoints.is_empty());
        let oracle = self.shared.calls.oracle();
        let state = oracle.state_at(list.index);
        if let Some(found) = state.and_then(|state| wrong_endpoint(&state, guid, &list.endpoints)) {
            let found = format!("{guid} at index {}: {found}", list.index);
            oracle
                .violated("lists of endpoints have all healthy instances, and none that has to stop", found);
        }
    }

    fn endpoints(&self, response: &Response<Bytes>) -> Option<EndpointList> {
        let list = serde_json::from_slice(response.body()).ok();
        if list.is_none() {
            self.shared.calls.misunderstood("a read of endpoints", response);
        }
        list
    }

    /// Reads the versions of an LRP.
    pub(super) async fn look_at_versions(&mut self, guid: &str) {
        let Some(response) = self.read(path(guid, "versions")).await else { return };
        let versions = serde_json::from_slice::<LrpVersions>(response.body()).ok();
        let Some((index, versions)) = index_of(&response).zip(versions) else {
            return self.shared.calls.misunderstood("a read of versions", &response);
        };
        let oracle = self.shared.calls.oracle();
        let Some(state) = oracle.state_at(index) else { return };
        let wanted = state.lrps.rollout(guid).map(|rollout| rollout.wanted);
        if wanted != Some(versions.update.version) {
            let found = format!("{guid} at index {index}: {versions:?}, and not {wanted:?}");
            oracle.violated("a list of versions shows the wanted one", found);
        }
    }
}

/// The first difference between a list and the instances that it should have.
fn wrong_endpoint(state: &State, guid: &str, shown: &[Endpoint]) -> Option<String> {
    let guid: ProcessGuid = guid.parse().ok()?;
    let is_right = |endpoint: &Endpoint| {
        let key = ActualKey::new(&guid, endpoint.instance);
        let group = state.lrps.group(&key).filter(|_| state.lrps.is_desired(&key));
        group.is_some_and(|group| group.records().any(|(_, actual)| serves(actual, endpoint)))
    };
    if let Some(wrong) = shown.iter().find(|endpoint| !is_right(endpoint)) {
        return Some(format!("{wrong:?} is there"));
    }
    // If an index has two copies, the list may have either.
    let alone = state.lrps.groups_of(&guid).filter(|(_, group)| group.evacuating.is_none());
    let healthy = alone.filter(|(key, group)| {
        let is_healthy = |actual: &Actual| actual.is_running() && actual.stopping().is_none();
        state.lrps.is_desired(key) && group.instance.as_ref().is_some_and(|actual| is_healthy(actual))
    });
    let has_ports = state.lrps.desired(guid.as_str()).is_some_and(|it| !it.definition.ports.is_empty());
    let mut missing = healthy.filter(|(key, _)| shown.iter().all(|endpoint| endpoint.instance != key.index));
    missing.next().filter(|_| has_ports).map(|(key, _)| format!("{key} is missing"))
}

/// Whether a healthy copy that need not stop has this endpoint.
fn serves(actual: &Actual, endpoint: &Endpoint) -> bool {
    let Phase::Running { net, stopping: None, .. } = &actual.phase else { return false };
    let mut ports = net.ports.iter();
    *net.address == *endpoint.address
        && ports.any(|port| (port.host_port, port.container_port) == (endpoint.port, endpoint.container_port))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        ids::{Incarnation, NodeId},
        lrp::{
            actual::{InstanceKey, Needs, NetInfo, PortMapping, StopCause},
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
        let record = |stopping| Actual {
            domain: "apps".into(),
            needs: Needs::default(),
            phase: Phase::Running {
                instance: InstanceKey { instance_guid: 1, cell },
                net: Arc::clone(&net),
                stopping,
            },
            crash_count: 0,
            crash_reason: "".into(),
            since: Timestamp::ZERO,
            tag: ModificationTag { epoch: 1, index: 0 },
            version: 1,
            bindings: None,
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
