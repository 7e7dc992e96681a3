//! Reads the configuration of an image without pulling its layers.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    time::Duration,
};

use capstan_types::cluster::ImageDefaults;
use serde::Deserialize;

use super::{ImageConfig, ImageError, parse, skopeo};
use crate::request::Store;

/// An HTTP request of a user waits for the result.
const TIME_MAX: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
struct ConfigBlob {
    config: Option<ImageConfig>,
}

/// A present image needs no registry. A bare tag means the image that it had last on this cell.
pub(super) fn print(store: &Store, reference: &str) -> Result<(), ImageError> {
    let image = parse(reference)?;
    let digest = match image.digest.clone() {
        None => store.last_image(&image)?.map(|last| last.digest.clone()),
        given => given,
    };
    let digest = digest.ok_or_else(|| ImageError::Temporary("the cell does not have it".to_owned()))?;
    let found = match store.open(&digest)? {
        Some(local) => defaults_of(digest, local.config.clone()),
        None => defaults(digest, &skopeo::config(store, &image, TIME_MAX)?)?,
    };
    Ok(writeln!(io::stdout(), "{}", serde_json::json!(found))?)
}

/// Reads the configuration blob of the image with this digest.
pub fn defaults(digest: String, blob: &[u8]) -> io::Result<ImageDefaults> {
    Ok(defaults_of(digest, serde_json::from_slice::<ConfigBlob>(blob)?.config.unwrap_or_default()))
}

fn defaults_of(digest: String, config: ImageConfig) -> ImageDefaults {
    let volumes: BTreeSet<String> = config.volumes.iter().filter_map(|path| absolute(path)).collect();
    let mut defaults = ImageDefaults::default();
    (defaults.has_healthcheck, defaults.volumes) = (config.health().is_some(), Vec::from_iter(volumes));
    defaults.ports =
        config.exposed_ports.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
    (defaults.entrypoint, defaults.cmd) = (config.entrypoint, config.cmd);
    defaults.digest = digest;
    defaults
}

/// Cleans a path as Docker does. `None` for the root.
fn absolute(path: &str) -> Option<String> {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => _ = names.pop(),
            name => names.push(name),
        }
    }
    (!names.is_empty()).then(|| format!("/{}", names.join("/")))
}
