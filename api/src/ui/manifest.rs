//! `/ui/processes/{guid}?manifest=VERSION`: the manifest of a version; without a number, of the target version.

use capstan_model::processes::lrp::{rollout, version};
use capstan_ui::{
    page::Page,
    pages::manifest::{self as ui, VersionManifest},
};

use super::PageInput;
use crate::http::{
    error::{ApiError, lrps::LrpRefusal},
    query,
};

/// Renders the manifest of the version in the parameter `manifest`, or of the target version if that is empty.
pub(super) fn page(input: &PageInput, guid: &str) -> Result<Page, ApiError> {
    let state = input.view.state();
    let desired = state.lrps.desired(guid).ok_or_else(|| LrpRefusal::NoSuchLrp { guid: guid.to_owned() })?;
    let target = state.lrps.rollout(guid).map_or(version::FIRST, |rollout| rollout.wanted);
    let kept: Vec<u32> = state.lrps.versions_of(&desired.guid).map(|(number, _)| number).collect();

    let given = query::first(&input.query, "manifest").unwrap_or_default();
    let version = if given.is_empty() { Some(target) } else { given.parse().ok() };
    let numbered_manifest =
        version.and_then(|version| Some((version, rollout::manifest(state, &desired.guid, version)?)));
    let Some((version, manifest)) = numbered_manifest else {
        let fault =
            format!("is not a version that the cluster keeps; the target version of {guid} is {target}");
        return Err(query::refused("manifest", &given, &fault).into());
    };
    Ok(ui::page(&VersionManifest { manifest, version, target, kept }))
}
