//! The names and labels of machines, and the selectors that choose machines by them.
//!
//! Only invitations and administrators set labels. A machine proposes nothing but its first name, so an
//! untrusted worker cannot attract work that is meant for others. The rows exist from
//! [`crate::machine::versions::V4`] on.

mod handle;
mod live;
mod matching;
mod names;
mod selector;

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

pub(crate) use self::handle::{check_labels, free_name, name_server, remove, set};
pub use self::{handle::SetLabels, live::LabelTable, names::MachineNames, selector::Selector};

/// The built-in label with the value [`SERVER`] or [`WORKER`].
pub const KIND: &str = "kind";
/// The built-in label with the name of a machine.
pub const NAME: &str = "name";
pub const SERVER: &str = "server";
pub const WORKER: &str = "worker";

/// The most labels of a machine, beside the built-in ones.
pub const LABELS_MAX: usize = 32;
/// The longest key, value or name, as for a label of DNS.
pub const WORD_BYTES_MAX: usize = 63;

/// The values of labels, by key.
pub type LabelValues = BTreeMap<Arc<str>, Arc<str>>;

/// A row: the name and the labels of one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels {
    /// No other machine has it.
    pub name: Arc<str>,
    /// Whether it matches only selectors that name one of its `values`.
    pub is_reserved: bool,
    pub values: LabelValues,
}

/// Why a label, a name or a selector is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error("a selector may have at most {} values", selector::SELECTOR_VALUES_MAX)]
    TooManyValues,
    #[error("the label {0} needs at least one value")]
    NoValue(String),
    #[error("the label {KIND} is {SERVER} or {WORKER}, not {0}")]
    UnknownKind(String),
    #[error("{0}")]
    Syntax(String),
    #[error(
        "{what} \"{}\" must have 1 to {WORD_BYTES_MAX} characters of A-Z a-z 0-9 . _ - / and begin and end \
         with a letter or digit",
        .word.escape_debug()
    )]
    InvalidWord { what: String, word: String },
    #[error("the name \"{0}\" must not be a number or contain a /")]
    InvalidName(String),
}

/// Checks a key, a value or a name. Such words need no quoting in a shell, a selector or a table.
fn check_word(what: &str, word: &str) -> Result<(), LabelError> {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    if word.len() <= WORD_BYTES_MAX
        && word.starts_with(is_edge)
        && word.ends_with(is_edge)
        && word.chars().all(|c| is_edge(c) || "._-/".contains(c))
    {
        return Ok(());
    }
    // The error repeats only enough of the word to show that it is too long.
    let word = word[..word.floor_char_boundary(WORD_BYTES_MAX + 1)].into();
    Err(LabelError::InvalidWord { what: what.into(), word })
}

/// Checks the name of a machine, which must be safe in a URL, and never looks like an id.
///
/// # Errors
/// The name is invalid.
pub fn check_name(name: &str) -> Result<(), LabelError> {
    check_word("the name", name)?;
    if name.contains('/') || name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(LabelError::InvalidName(name.into()));
    }
    Ok(())
}
