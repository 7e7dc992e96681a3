//! Reads the configuration of an image without pulling its layers.

use std::{
    io::{self, Write},
    time::Duration,
};

use capstan_types::cluster::ImageDefaults;

use super::{ImageError, parse, skopeo};
use crate::request::Store;

/// An HTTP request of a user waits for the result.
const TIME_MAX: Duration = Duration::from_secs(15);

/// Prints the defaults of an image as JSON. It asks the registry only if the store lacks the image. A tag without a
/// digest means the image that it had last on this cell.
pub(super) fn print(store: &Store, reference: &str) -> Result<(), ImageError> {
    let image = parse(reference)?;
    let digest = match image.digest.clone() {
        None => store.cached_image(&image)?.map(|last| last.digest.clone()),
        given => given,
    };
    let digest = digest.ok_or_else(|| ImageError::Temporary("the node does not have it".to_owned()))?;
    let defaults = match store.open(&digest)? {
        Some(local) => local.config.defaults(digest),
        None => {
            let config = skopeo::config(store, &image, TIME_MAX)?;
            ImageDefaults::read(digest, &config).map_err(io::Error::from)?
        }
    };
    Ok(writeln!(io::stdout(), "{}", serde_json::json!(defaults))?)
}
