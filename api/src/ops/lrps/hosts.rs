//! Reads the image for the [`defaults`] of a manifest with `routes.hosts`.

use capstan_model::{ingress::defaults, processes::lrp::rollout};
use capstan_types::{Extended, Image, LrpManifest, cluster::ImageDefaults};

use super::images;
use crate::{context::Context, http::error::InputError};

/// Adds the defaults that a manifest with hosts takes from its image. `known` is the configuration of the
/// image, if it has been read. Returns whether the manifest may have changed.
pub(crate) async fn add_defaults(
    api: &Context,
    manifest: &mut Extended<LrpManifest>,
    known: Option<&ImageDefaults>,
    is_plan: bool,
) -> Result<bool, InputError> {
    let view = api.parts.cluster.view();
    let lrp = &manifest.base.lrp;
    let state = view.state();
    // Manifests of earlier releases may use `routes.hosts` for another router. None of them has `like_docker`.
    let is_for_ingress = state.certificates.config().is_some() || manifest.extras.like_docker;
    if !is_for_ingress || !defaults::are_missing(&manifest.base) {
        return Ok(false);
    }

    let image = match (known, Image::from_rootfs(&lrp.rootfs)) {
        (None, Some(Ok(image))) => match images::inspect(api, &image).await {
            // A plan is made before its image is pushed to the cluster's store.
            Err(InputError::NoSuchImage { .. }) if is_plan && image.is_stored() => return Ok(false),
            inspected => inspected,
        },
        _ => Ok(known.cloned().unwrap_or_default()),
    };

    let (exposed_ports, has_check) = match image {
        Ok(image) => (image.ports, image.has_healthcheck),
        Err(error) => {
            // If the image is unchanged, the stored manifest provides the defaults without the registry.
            let with_same_image = state
                .lrps
                .desired(&lrp.process_guid)
                .filter(|desired| *desired.definition.rootfs == *lrp.rootfs);
            let stored = with_same_image
                .zip(state.lrps.rollout(&lrp.process_guid))
                .and_then(|(desired, update)| rollout::manifest(state, &desired.guid, update.wanted))
                .ok_or(error)?;
            // If the stored manifest got no default health check, the image is taken to have its own.
            (stored.lrp.ports.clone(), stored.own.health.is_none())
        }
    };
    let has_check = has_check || manifest.extras.check_definition.is_some();
    defaults::add(&mut manifest.base, exposed_ports, has_check).map_err(InputError::AmbiguousPort)?;
    Ok(true)
}
