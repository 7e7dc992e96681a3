//! The defaults of a manifest with `routes.hosts`: the port of its image, and a health check.

use capstan_types::{Health, LrpManifest};

use super::declared::{self, HOSTS, Route};

/// The error when an LRP with ingress routes names no port, and its image does not expose exactly one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the hosts of {guid} need one port, but it exposes {exposed}: set ports, or x-capstan.port in compose"
)]
pub struct AmbiguousPort {
    guid: String,
    exposed: String,
}

/// Whether [`add`] depends on the image.
pub fn are_missing(manifest: &LrpManifest) -> bool {
    first_route(manifest).is_some() && (needs_port(manifest) || needs_check(manifest))
}

/// Adds the port and the TCP health check that a manifest with routes lacks. `exposed` has the ports that its image
/// exposes.
pub fn add(
    manifest: &mut LrpManifest,
    mut exposed: Vec<u16>,
    image_has_check: bool,
) -> Result<(), AmbiguousPort> {
    let Some(route) = first_route(manifest) else { return Ok(()) };
    if needs_port(manifest) {
        exposed.dedup();
        if exposed.len() != 1 {
            let ports = exposed.iter().map(u16::to_string).collect::<Vec<_>>().join(" and ");
            let exposed = if ports.is_empty() { "none".to_owned() } else { ports };
            return Err(AmbiguousPort { guid: manifest.lrp.process_guid.clone(), exposed });
        }
        manifest.lrp.ports = exposed;
    }
    // Without a health check, a new instance would get requests before it listens.
    if needs_check(manifest) && !image_has_check {
        let port = manifest.lrp.ports.iter().find(|port| route.port.is_none_or(|named| named == **port));
        manifest.own.health = port.map(|port| Health { tcp: Some(*port), ..Health::default() });
    }
    Ok(())
}

fn first_route(manifest: &LrpManifest) -> Option<Route> {
    let routes = declared::read(HOSTS, manifest.lrp.routes.get(HOSTS)?.get());
    routes.into_iter().flatten().find(|route| route.redirect.is_none())
}

fn needs_port(manifest: &LrpManifest) -> bool {
    manifest.lrp.ports.is_empty() && manifest.lrp.publish.is_empty()
}

fn needs_check(manifest: &LrpManifest) -> bool {
    manifest.own.health.is_none() && manifest.lrp.monitor.is_none()
}
