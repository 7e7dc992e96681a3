//! Reads of endpoints and of versions. Each list must be that of the state at its index.

use capstan_client::cluster::LrpVersions;
use rand::RngExt;

use super::{RolloutClient, path};
use crate::{calls::index_of, endpoint_lists};

impl RolloutClient {
    /// Reads the endpoints of an LRP, and sometimes waits for their next change.
    pub(super) async fn poll_endpoints(&mut self, guid: &str) {
        let path = format!("/cluster/v1/endpoints/{guid}");
        let Some(response) = self.read(path.clone()).await else { return };
        let Some(index) = endpoint_lists::check(&self.shared.calls, guid, &response) else { return };
        if self.rng.random_bool(0.3) {
            let Some(response) = self.read(format!("{path}?after={index}&wait=2s")).await else { return };
            endpoint_lists::check(&self.shared.calls, guid, &response);
        }
    }

    /// Reads the versions of an LRP.
    pub(super) async fn poll_versions(&mut self, guid: &str) {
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
