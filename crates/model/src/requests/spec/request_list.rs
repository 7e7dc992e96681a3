//! The requests that a caller may start, with their args.

use std::sync::Arc;

use super::{ArgKind, Specs};

/// A request that callers may start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedRequest {
    pub name: Arc<str>,
    /// Required args, then optional ones.
    pub args: Vec<ListedArg>,
}

/// An arg of a request type, as the list of request types shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedArg {
    pub name: Arc<str>,
    /// Readable text; empty if the spec has none.
    pub desc: Arc<str>,
    /// Required or optional.
    pub kind: ArgKind,
    /// Only for an optional arg.
    pub default: Option<Arc<str>>,
}

impl Specs {
    /// The requests that callers may start, by name.
    pub fn request_list(&self) -> Vec<ListedRequest> {
        self.sequences()
            .filter(|sequence| sequence.is_request)
            .map(|sequence| ListedRequest {
                name: sequence.name.clone(),
                args: sequence
                    .args
                    .iter()
                    .filter(|arg| arg.kind != ArgKind::Static)
                    .map(|arg| ListedArg {
                        name: arg.name.clone(),
                        desc: arg.desc.clone(),
                        kind: arg.kind,
                        default: arg.default.clone(),
                    })
                    .collect(),
            })
            .collect()
    }
}
