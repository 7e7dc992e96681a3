//! The defaults of a manifest with `routes.hosts`: the port of its image, and a health check.

use capstan_model::{
    ingress::declared::{self, HOSTS},
    processes::lrp::rollout,
};
use capstan_types::{Extended, Health, Image, LrpManifest, cluster::ImageDefaults};

use super::images;
use crate::{context::Context, http::error::InputError};

/// `known` is the configuration of the image, if it has been read. Returns whether the manifest may have changed.
pub(crate) async fn add_defaults(
    api: &Context,
    manifest: &mut Extended<LrpManifest>,
    known: Option<&ImageDefaults>,
) -> Result<bool, InputError> {
    let (view, LrpManifest { lrp, own }) = (api.parts.cluster.view(), &mut manifest.base);
    let state = view.state();
    // Manifests of earlier releases may have that key for another router. None of them has `like_docker`.
    let hosts = lrp
        .routes
        .get(HOSTS)
        .filter(|_| state.certificates.config().is_some() || manifest.extras.like_docker);
    let routes: Vec<_> = hosts.iter().flat_map(|json| declared::read(HOSTS, json.get())).flatten().collect();
    let Some(first) = routes.first() else { return Ok(false) };
    let needs_port = lrp.ports.is_empty() && lrp.publish.is_empty();
    let needs_check = own.health.is_none() && lrp.monitor.is_none();
    let image = match (known, Image::from_rootfs(&lrp.rootfs)) {
        (None, Some(Ok(image))) if needs_port || needs_check => images::inspect(api, &image).await,
        _ => Ok(known.cloned().unwrap_or_default()),
    };
    let (exposed, has_check) = image.map(|image| (image.ports, image.has_healthcheck)).or_else(|error| {
        // An unchanged image needs no registry.
        let desired = state.lrps.desired(&lrp.process_guid).filter(|it| *it.definition.rootfs == *lrp.rootfs);
        let stored = desired.zip(state.lrps.rollout(&lrp.process_guid));
        let stored =
            stored.and_then(|(desired, update)| rollout::manifest(state, &desired.guid, update.wanted));
        stored.map(|stored| (stored.lrp.ports.clone(), stored.own.health.is_none())).ok_or(error)
    })?;
    if needs_port {
        if exposed.len() != 1 {
            let ports = exposed.iter().map(u16::to_string).collect::<Vec<_>>().join(" and ");
            let exposed = if ports.is_empty() { "none".to_owned() } else { ports };
            return Err(InputError::NoPortForHost { guid: lrp.process_guid.clone(), exposed });
        }
        lrp.ports = exposed;
    }
    // Otherwise a new instance would get requests before it listens.
    if needs_check && !has_check {
        let port = lrp.ports.iter().find(|port| first.port.is_none_or(|named| named == **port));
        own.health = port.map(|port| Health { tcp: Some(*port), ..Health::default() });
    }
    Ok(true)
}
