//! Names of LRPs and tasks, chosen by their owners.

use std::{borrow::Borrow, str::FromStr, sync::Arc};

use derive_more::{Display, Into};
use serde::{Deserialize, Serialize};

/// A string that is not a valid id of an LRP or a task.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a guid has 1 to {} characters of A-Z a-z 0-9 _ -", Guid::LEN_MAX)]
pub struct InvalidGuid;

/// The id of an LRP or a task: 1 to 255 characters of `[A-Za-z0-9_-]`, unique among those of all domains.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Into, Display)]
#[serde(try_from = "Arc<str>", into = "Arc<str>")]
pub struct Guid(Arc<str>);

/// The id of a long-running process (LRP).
pub type ProcessGuid = Guid;

impl Guid {
    /// In characters. Diego's database has the same bound.
    pub const LEN_MAX: usize = 255;

    /// Below every legal guid, as the start of a range.
    pub(crate) fn lowest() -> Self {
        Self("".into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<Arc<str>> for Guid {
    type Error = InvalidGuid;

    fn try_from(text: Arc<str>) -> Result<Self, InvalidGuid> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-');
        let is_guid = (1..=Self::LEN_MAX).contains(&text.len()) && text.bytes().all(legal);
        if is_guid { Ok(Self(text)) } else { Err(InvalidGuid) }
    }
}

impl FromStr for Guid {
    type Err = InvalidGuid;

    fn from_str(text: &str) -> Result<Self, InvalidGuid> {
        Arc::<str>::from(text).try_into()
    }
}

/// A guid orders and compares as its text does, so maps can be searched by text.
impl Borrow<str> for Guid {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guid_has_only_characters_that_need_no_escape() {
        for text in ["", "abc def", "abc/def", "abc,def", "abc.def", "abc∆def", &"x".repeat(256)] {
            assert!(text.parse::<Guid>().is_err(), "{text:?}");
        }
        for text in ["a", "A-b_9", &"x".repeat(255)] {
            assert!(text.parse::<Guid>().is_ok(), "{text:?}");
        }
    }
}
