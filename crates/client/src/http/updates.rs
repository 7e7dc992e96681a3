//! Calls about the versions of LRPs, and their updates.

use capstan_types::{Extended, Image};
use http::Method;

use super::{Client, ReadOptions, call::HttpRequest, error::CallError, receptor::not_enforced, segment};
use crate::cluster::{
    LrpApplied, LrpManifest, LrpPlan, LrpRevert, LrpVersions, RESOLVE_TIME_MAX, Rebalance, Rebalanced,
};

/// Calls that change the version return before the cluster replaces any instance. With `if_version`, the
/// status is 412 if the LRP leads to another version.
impl Client {
    /// Creates an LRP, or updates it if the manifest differs from its present one. Also returns the names of
    /// members that the cluster stores, but does not enforce.
    pub async fn apply_lrp(
        &self,
        manifest: &LrpManifest,
        if_version: Option<u32>,
    ) -> Result<(LrpApplied, Vec<String>), CallError> {
        self.apply_extended_lrp(&manifest.clone().into(), if_version, None).await
    }

    /// Applies a manifest as [`Self::apply_lrp`] does, on behalf of a job of the request with the id `request`. The
    /// history of the LRP then names that request and its user.
    pub async fn apply_lrp_for(
        &self,
        manifest: &LrpManifest,
        request: &str,
    ) -> Result<(LrpApplied, Vec<String>), CallError> {
        self.apply_extended_lrp(&manifest.clone().into(), None, Some((request, None))).await
    }

    /// Creates or updates an LRP like [`Self::apply_lrp`], from a manifest with further fields. `origin` has the ids of
    /// the calling request and of its job. With the job's id, a try that continues a lost try gets the response that
    /// the lost one would have got.
    pub async fn apply_extended_lrp(
        &self,
        manifest: &Extended<LrpManifest>,
        if_version: Option<u32>,
        origin: Option<(&str, Option<&str>)>,
    ) -> Result<(LrpApplied, Vec<String>), CallError> {
        let mut call = self.put_manifest(manifest)?;
        if let Some((request, job)) = origin {
            call.query.push(("request", request.to_owned()));
            call.query.extend(job.map(|job| ("job", job.to_owned())));
        }
        let response = self.call(&call.if_match(if_version)).await?;
        Ok((response.json()?, not_enforced(&response)))
    }

    /// Shows the effect that a manifest would have now, and changes nothing.
    pub async fn plan_lrp(
        &self,
        manifest: &LrpManifest,
        if_version: Option<u32>,
    ) -> Result<LrpPlan, CallError> {
        self.plan_extended_lrp(&manifest.clone().into(), if_version).await
    }

    /// Shows the effect of a manifest as [`Self::plan_lrp`] does, for a manifest with extended fields.
    pub async fn plan_extended_lrp(
        &self,
        manifest: &Extended<LrpManifest>,
        if_version: Option<u32>,
    ) -> Result<LrpPlan, CallError> {
        let mut call = self.put_manifest(manifest)?;
        call.query.push(("plan", "true".to_owned()));
        self.call(&call.if_match(if_version)).await?.json()
    }

    /// Continues an update after its canaries. The status is 409 if no update waits for a promotion.
    pub async fn promote_lrp(&self, guid: &str, if_version: Option<u32>) -> Result<LrpApplied, CallError> {
        let call = self.idempotent_write(Method::POST, path(guid, "/promote")?);
        self.call(&call.if_match(if_version)).await?.json()
    }

    /// Returns to the version `to`, or to the last good one if `to` is `None`.
    pub async fn revert_lrp(
        &self,
        guid: &str,
        to: Option<u32>,
        if_version: Option<u32>,
    ) -> Result<LrpApplied, CallError> {
        let call = self.idempotent_write(Method::POST, path(guid, "/revert")?).with_json(&LrpRevert { to });
        self.call(&call.if_match(if_version)).await?.json()
    }

    /// Replaces all instances by a new version that is equal to the present one.
    pub async fn restart_lrp(&self, guid: &str, if_version: Option<u32>) -> Result<LrpApplied, CallError> {
        let call = self.idempotent_write(Method::POST, path(guid, "/restart")?);
        self.call(&call.if_match(if_version)).await?.json()
    }

    /// Begins to move instances of one LRP, or of all, to the cells that an auction would choose now.
    pub async fn rebalance(&self, guid: Option<&str>) -> Result<Rebalanced, CallError> {
        let body = Rebalance { process_guid: guid.map(str::to_owned) };
        self.call(&self.idempotent_write(Method::POST, "/cluster/v1/rebalance".to_owned()).with_json(&body))
            .await?
            .json()
    }

    /// Reads the last update of an LRP, and at most `limit` of its versions, newest first. The status is 404
    /// if it has no versions.
    pub async fn lrp_versions(&self, guid: &str, limit: Option<u64>) -> Result<LrpVersions, CallError> {
        let query = limit.map(|limit| ("limit", limit.to_string())).into_iter().collect();
        self.read_json(path(guid, "/versions")?, query, ReadOptions::default()).await
    }

    /// Builds the request that applies a manifest, with a longer timeout if the node may have to look up the image.
    fn put_manifest(&self, manifest: &Extended<LrpManifest>) -> Result<HttpRequest, CallError> {
        let mut call =
            self.idempotent_write(Method::PUT, path(&manifest.lrp.process_guid, "")?).with_json(manifest);
        let image = Image::from_rootfs(&manifest.lrp.rootfs);
        let lacks_digest = matches!(image, Some(Ok(Image { digest: None, .. })));
        if lacks_digest {
            call.extra_time = RESOLVE_TIME_MAX;
        }
        if manifest.extras.like_docker {
            // The node may look for a present image, and read its configuration.
            call.extra_time += 2 * RESOLVE_TIME_MAX;
        }
        Ok(call)
    }
}

fn path(guid: &str, rest: &str) -> Result<String, CallError> {
    Ok(format!("/cluster/v1/lrps/{}{rest}", segment(guid)?))
}
