//! Replaces the tag of an image by its digest, so that all instances of a version run the same files. Also reads
//! the paths of its `VOLUME`.

use std::sync::Arc;

use capstan_model::{blobs::BlobError, machine::versions, processes::lrp::command::Apply};
use capstan_types::{
    Extended, Image, LrpManifest,
    cluster::{ImageDefaults, RESOLVE_TIME_MAX},
};
use tokio::time::{error::Elapsed, timeout};

use crate::{
    context::{Context, ports::ResolveError},
    http::error::InputError,
};

/// Adds the present digest to an image without one. While no cell runs images, the tag of an LRP that has
/// no digest yet stays as it is, and cells read it at each start.
///
/// # Errors
/// [`InputError::NoSuchImage`] and [`InputError::RegistryUnreachable`].
pub(crate) async fn add_digest(api: &Context, apply: &mut Apply) -> Result<(), InputError> {
    let Some(Ok(tagged @ Image { digest: None, .. })) = Image::from_rootfs(&apply.definition.rootfs) else {
        return Ok(());
    };
    let image = tagged.to_string();
    if tagged.is_stored() {
        return Err(InputError::Body { reason: BlobError::ImageReference(image).to_string() });
    }
    let resolved = timeout(RESOLVE_TIME_MAX, api.parts.image_tags.resolve(image.clone())).await;
    let mut resolved = resolved.map_err(timed_out).flatten();

    // If the registry is unreachable, use the image that a cell already has, as Docker does. That must not replace a
    // stored digest, which may be newer.
    if matches!(resolved, Err(ResolveError::Unreachable(_)))
        && apply.definition.sandbox.extras.as_ref().is_some_and(|extras| extras.like_docker)
        && api.parts.cluster.view().state().allows(versions::V5)
        && !has_digest(api, apply)
        && let Ok(Ok(cached_image)) =
            timeout(RESOLVE_TIME_MAX, api.parts.image_tags.inspect(image.clone())).await
    {
        resolved = Ok(cached_image.digest);
    }

    match resolved {
        Ok(digest) => {
            let rootfs = Image { digest: Some(digest), ..tagged }.rootfs();
            Arc::make_mut(&mut apply.definition).rootfs = rootfs.into();
            Ok(())
        }
        // Keep the bare tag only if the LRP has no digest. After one, it would be a new version that follows the tag.
        Err(ResolveError::NoCell) if !has_digest(api, apply) => Ok(()),
        Err(error) => Err(to_input_error(image, error)),
    }
}

/// Fills in `image_volumes` of a `like_docker` manifest with the `VOLUME` paths of its image, unless it has them.
/// Returns the configuration of the image, if it had to be read.
pub(crate) async fn add_volumes(
    api: &Context,
    manifest: &mut Extended<LrpManifest>,
    is_plan: bool,
) -> Result<Option<ImageDefaults>, InputError> {
    let lrp = &manifest.base.lrp;
    let extras = &mut manifest.extras;
    let view = api.parts.cluster.view();
    let is_needed = extras.like_docker && extras.image_volumes.is_none() && view.state().allows(versions::V5);
    if !is_needed {
        return Ok(None);
    }
    let Some(Ok(image)) = Image::from_rootfs(&lrp.rootfs) else { return Ok(None) };

    // An unchanged image needs no registry.
    let with_same_image = view
        .state()
        .lrps
        .desired(&lrp.process_guid)
        .filter(|desired| *desired.definition.rootfs == *lrp.rootfs);
    extras.image_volumes =
        with_same_image.and_then(|desired| desired.definition.sandbox.to_extras().image_volumes);
    if extras.image_volumes.is_some() {
        return Ok(None);
    }

    let is_stored = image.is_stored();
    let image = image.to_string();
    let inspected = timeout(RESOLVE_TIME_MAX, api.parts.image_tags.inspect(image.clone())).await;
    match inspected.map_err(timed_out).flatten() {
        Ok(defaults) => {
            extras.image_volumes = Some(defaults.volumes.clone());
            Ok(Some(defaults))
        }
        // The plan says that no cell takes the instances.
        Err(ResolveError::NoCell) if is_plan => Ok(None),
        // A plan is made before its image is pushed to the cluster's store.
        Err(ResolveError::Refused(_)) if is_stored && is_plan => Ok(None),
        Err(ResolveError::Refused(reason)) if is_stored => Err(InputError::Body { reason }),
        Err(error) => Err(to_input_error(image, error)),
    }
}

pub(super) async fn inspect(api: &Context, image: &Image) -> Result<ImageDefaults, InputError> {
    let read = timeout(RESOLVE_TIME_MAX, api.parts.image_tags.inspect(image.to_string())).await;
    read.map_err(timed_out).flatten().map_err(|error| to_input_error(image.to_string(), error))
}

fn timed_out(_: Elapsed) -> ResolveError {
    ResolveError::Unreachable(format!("no response within {}s", RESOLVE_TIME_MAX.as_secs()))
}

fn to_input_error(image: String, error: ResolveError) -> InputError {
    match error {
        ResolveError::NoCell => {
            InputError::RegistryUnreachable { image, reason: "no node runs images now".to_owned() }
        }
        ResolveError::Refused(reason) => InputError::NoSuchImage { image, reason },
        ResolveError::Unreachable(reason) => InputError::RegistryUnreachable { image, reason },
    }
}

/// Whether the stored version of the LRP has a digest.
fn has_digest(api: &Context, apply: &Apply) -> bool {
    let view = api.parts.cluster.view();
    let stored = view.state().lrps.desired(apply.guid.as_str());
    let image = stored.and_then(|desired| Image::from_rootfs(&desired.definition.rootfs)?.ok());
    image.is_some_and(|image| image.digest.is_some())
}
