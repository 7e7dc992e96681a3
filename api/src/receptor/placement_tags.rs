//! Reads `placement_tags`, which later releases of Diego have, as labels.

use capstan_types::Selector;
use serde::Deserialize;

use super::go_json;
use crate::http::{
    error::{ApiError, lrps::LrpRefusal},
    quote::{excerpt, quoted},
};

/// Adds the tags in a body to its selector. `KEY=VALUE` requires that label, and any other tag `TAG=true`.
pub(super) fn add_to(selector: &mut Selector, body: &[u8]) -> Result<(), ApiError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct PlacementTagsField {
        placement_tags: Vec<String>,
    }
    for tag in go_json::from_body::<PlacementTagsField>(body)?.placement_tags {
        let (key, value) = tag.split_once('=').unwrap_or((&tag, "true"));
        let values = selector.0.entry(key.to_owned()).or_insert_with(|| vec![value.to_owned()]);
        if *values != [value] {
            let key = quoted(&excerpt(key));
            let message = format!("placement_tags gives the label {key} a second value: a cell has only one");
            return Err(LrpRefusal::Request(message).into());
        }
    }
    Ok(())
}
