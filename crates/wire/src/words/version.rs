//! Short forms of spec versions.

const DIGITS: usize = 12;

/// The first digits of a version. Commands accept them too.
pub fn short(version: &str) -> &str {
    version.get(..DIGITS).unwrap_or(version)
}
