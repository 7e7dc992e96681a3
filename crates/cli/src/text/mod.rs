//! Reads and writes text for people.

pub(crate) mod arg;
pub(crate) mod bar;
pub(crate) mod facts;
pub(crate) mod table;

// The web UI and the findings of the doctor use the same words.
pub(crate) use capstan_client::{
    input::{search::quoted, when},
    words::{self as time, escape, version},
};

/// A path as one word of a command that users may paste.
pub(crate) fn quoted_path(path: &std::path::Path) -> String {
    let path = path.to_string_lossy();
    quoted(&if path.starts_with('-') { format!("./{path}") } else { path.into_owned() })
}
