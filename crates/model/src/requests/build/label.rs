//! Labels: facts for an [outline](crate::requests::outline) that the graph of a chain does not show.
//!
//! The builder stores them as the bytes of some `noop`s that it adds. Nothing else reads these bytes.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::chain::{JobSpec, ValidChain};
use crate::requests::{
    job::is_noop,
    json::{JsonMap, JsonText},
};

/// The longest value that can name an element, in bytes of JSON.
const NAME_BYTES_MAX: usize = 256;
/// The most lists and objects in such a value. Programs bound the depth of the JSON that they read.
const NAME_PARTS_MAX: usize = 8;

/// A fact about a job that the outline (the step view of a request) needs, and that the job graph does not show.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Label {
    /// On the first job of a request: its jobs are in the order of the specs, and its tries have rows without
    /// their output.
    Request,
    /// On the first job of a sequence that runs for one of several elements: the args from the lists.
    Element(JsonMap),
    /// On the first job in place of a node with empty lists: its job type or sequence.
    Empty(Arc<str>),
    /// As `Request`, for the chain of a [`crate::requests::steps::Frame`]: only its first and its last job were added.
    Frame,
}

impl Label {
    pub(crate) fn to_bytes(&self) -> Bytes {
        postcard::to_stdvec(self).expect("labels are serialisable").into()
    }

    /// The label of a job. Jobs of an author have none.
    pub(crate) fn of(spec: &JobSpec) -> Option<Self> {
        let may_have_one = is_noop(&spec.job_type) && !spec.bytes.is_empty();
        if may_have_one { postcard::from_bytes(&spec.bytes).ok() } else { None }
    }
}

impl ValidChain {
    /// Whether the builder labelled the chain, which it does from [`crate::machine::versions::MEMBERS`] on.
    pub(crate) fn is_labelled(&self) -> bool {
        matches!(Label::of(self.job(self.source())), Some(Label::Request | Label::Frame))
    }
}

/// Whether a value is short enough to name an element.
pub(crate) fn is_name(value: &JsonText) -> bool {
    let text = value.as_str();
    text.len() <= NAME_BYTES_MAX && text.matches(['[', '{']).count() <= NAME_PARTS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_values_are_names() {
        assert!(is_name(&JsonText::string(&"x".repeat(200))));
        assert!(!is_name(&JsonText::string(&"x".repeat(300))));
        assert!(!is_name(&JsonText::try_from(Arc::from("[".repeat(20) + &"]".repeat(20))).unwrap()));
    }
}
