//! Manifests: files in YAML or JSON that describe LRPs and tasks.
//!
//! The API ignores unknown fields, as Diego's does, so a misspelled one would have no effect there. The
//! commands refuse unknown fields at every depth (`value`), and expand the short forms (`forms`).

pub mod forms;
pub(crate) mod json;
#[cfg(test)]
mod printed;
mod set;
pub mod value;

use capstan_types::{Extended, cluster::LrpManifest, receptor::DesiredLrpCreate};

pub use self::set::{Assignment, SetError, set};
use crate::{
    text_file::ParseError,
    yaml::{self, CustomTag, Tree, Value},
};

/// Reads the manifest of an LRP from a string. The `modification_tag` of an LRP from the API is ignored.
///
/// # Errors
/// The text is neither YAML nor JSON, or has other fields than an LRP.
pub fn lrp_of_text(text: &str) -> Result<DesiredLrpCreate, ParseError> {
    let mut tree = tree_of(text)?;
    if let Value::Mapping(members) = &mut tree.value {
        members.retain(|(name, _)| name.value != "modification_tag");
    }
    forms::lrp(&tree)
}

/// Reads the manifest of an LRP with versions from a string.
///
/// # Errors
/// The text is neither YAML nor JSON, or has other fields than such a manifest.
pub fn versioned_lrp_of_text(text: &str) -> Result<Extended<LrpManifest>, ParseError> {
    forms::versioned_lrp(&tree_of(text)?)
}

/// Parses a manifest in YAML or JSON. JSON is read as YAML too, because that reader knows the positions of values.
/// Comments in JSON are refused first, as it would take them for a part of the next key or value.
pub fn tree_of(text: &str) -> Result<Tree, ParseError> {
    if let Some(at) = json::first_comment(text) {
        return Err(ParseError::new(at, "JSON has no comments; remove this one"));
    }
    let document = yaml::read(text)?;
    match document.tags.first() {
        Some(tag) => Err(dropped_tag(tag)),
        None => Ok(document.tree),
    }
}

pub(crate) fn dropped_tag(tag: &CustomTag) -> ParseError {
    ParseError::new(tag.name.at, "YAML drops this '!'; put the value in quotes")
}
