//! Rejects a field that Capstan cannot enforce.

use serde::Deserialize;

use super::go_json;
use crate::http::error::{ApiError, lrps::Refusal};

/// Rejects a body with `placement_tags`, which later releases of Diego have. Ignoring them would run the work
/// on cells that its owner has excluded.
pub(super) fn reject_placement_tags(body: &[u8]) -> Result<(), ApiError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Tagged {
        placement_tags: Vec<String>,
    }
    if go_json::from_body::<Tagged>(body)?.placement_tags.is_empty() {
        return Ok(());
    }
    let message = "placement_tags are not supported, because cells have no tags: \
        remove them, or select cells by the name of a preloaded rootfs";
    Err(Refusal::Request(message.to_owned()).into())
}
