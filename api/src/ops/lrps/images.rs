//! Replaces the tag of an image by its digest, so that all instances of a version run the same files.

use std::sync::Arc;

use capstan_model::lrp::command::Apply;
use capstan_types::{Image, cluster::RESOLVE_TIME_MAX};
use tokio::time::timeout;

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
    let resolved = timeout(RESOLVE_TIME_MAX, api.parts.image_tags.resolve(image.clone())).await;
    let late = |_| ResolveError::Unreachable(format!("no response within {}s", RESOLVE_TIME_MAX.as_secs()));
    match resolved.map_err(late).flatten() {
        Ok(digest) => {
            let rootfs = Image { digest: Some(digest), ..tagged }.rootfs();
            Arc::make_mut(&mut apply.definition).rootfs = rootfs.into();
            Ok(())
        }
        // The bare tag would be a new version, whose instances follow the tag.
        Err(ResolveError::NoCell) if has_digest(api, apply) => {
            Err(InputError::RegistryUnreachable { image, reason: "no cell runs images now".to_owned() })
        }
        Err(ResolveError::NoCell) => Ok(()),
        Err(ResolveError::Refused(reason)) => Err(InputError::NoSuchImage { image, reason }),
        Err(ResolveError::Unreachable(reason)) => Err(InputError::RegistryUnreachable { image, reason }),
    }
}

/// Whether the stored version of the LRP has a digest.
fn has_digest(api: &Context, apply: &Apply) -> bool {
    let view = api.parts.cluster.view();
    let stored = view.state().lrps.desired(apply.guid.as_str());
    let image = stored.and_then(|desired| Image::from_rootfs(&desired.definition.rootfs)?.ok());
    image.is_some_and(|image| image.digest.is_some())
}
