//! Errors of calls. Each kind says whether the call may have taken effect.

use std::{fmt, time::Duration};

/// The error of a call.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No node accepted a connection; nothing happened.
    #[error("no node could be reached: {}", list(.tried))]
    Unreachable {
        /// The failure at each node.
        tried: Vec<Tried>,
    },
    /// A node refused the call; nothing happened.
    #[error("{message} (HTTP {status} from {address})")]
    Refused {
        /// The status code.
        status: u16,
        /// A stable word for programs; `None` if the API has none.
        code: Option<String>,
        /// The node's message.
        message: String,
        /// The node's address.
        address: String,
    },
    /// No node responded to a read in time; nothing happened.
    #[error("no response within {:.1} s: {}", .waited.as_secs_f64(), list(.tried))]
    Timeout {
        /// The duration of the call.
        waited: Duration,
        /// The failure of each attempt.
        tried: Vec<Tried>,
    },
    /// A write got no response. It may have happened, and may still happen.
    #[error("outcome unknown after {:.1} s: {}", .waited.as_secs_f64(), list(.tried))]
    UnknownOutcome {
        /// The duration of the call.
        waited: Duration,
        /// The path of the new object, if a node named it.
        location: Option<String>,
        /// The failure of each attempt.
        tried: Vec<Tried>,
    },
    /// The body of a response has an unexpected form. The address may belong to another program.
    #[error("{address} returned HTTP {status} with a body that cannot be read")]
    Unreadable {
        /// The status code.
        status: u16,
        /// The called address.
        address: String,
        /// The fault in the body.
        #[source]
        source: serde_json::Error,
    },
    /// A stream ended early. Everything received before is valid.
    #[error("the response ended early: {}", list(.tried))]
    Broken {
        /// The node, and the failure.
        tried: Vec<Tried>,
    },
    /// A node of an older release ignored a parameter, so its response was discarded.
    #[error("{address} runs an older release, which ignores the parameter {parameter}")]
    Unsupported {
        /// The node's address.
        address: String,
        /// The name of the parameter.
        parameter: &'static str,
    },
    /// A name cannot be part of a URL; nothing was sent.
    #[error("the name \"{name}\" cannot be part of a URL")]
    InvalidName {
        /// The given name.
        name: String,
    },
}

/// A failed attempt of an API call at one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tried {
    /// The node's address.
    pub address: String,
    /// The reason.
    pub failure: String,
}

impl CallError {
    /// The next step for the user, as one sentence without a full stop.
    pub fn next_step(&self) -> &'static str {
        match self {
            Self::Unreachable { .. } => "check the addresses, and that the nodes run",
            Self::Refused { .. } if self.code() == Some("node_removed") => {
                "to keep output beyond its machine, forward it with the setting log_collector"
            }
            Self::Refused { status, .. } => after_refusal(*status),
            Self::Timeout { .. } => "try again with a longer timeout, or look at the status of the cluster",
            Self::UnknownOutcome { location: Some(_), .. } => {
                "check whether it exists before you send the call again"
            }
            Self::UnknownOutcome { location: None, .. } => {
                "read the current state before you send the call again"
            }
            Self::Unreadable { .. } => {
                "check that the address belongs to a Capstan node of a compatible version"
            }
            Self::Broken { .. } => "continue after the last line or event that arrived",
            Self::Unsupported { .. } => "upgrade that node, or use the address of an upgraded one",
            Self::InvalidName { .. } => "choose another name",
        }
    }

    /// The status code of a refusal.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// The stable, machine-readable error code of a refusal, such as `no_such_node`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { code, .. } => code.as_deref(),
            _ => None,
        }
    }

    /// Whether the object of the call does not exist.
    pub fn is_not_found(&self) -> bool {
        self.status() == Some(404)
    }

    /// Whether no node could serve the call, as during a failover. Nothing happened, and it may be repeated.
    pub fn is_unavailable(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. }
                | Self::Timeout { .. }
                | Self::Broken { .. }
                | Self::Refused { status: 429 | 503 | 507, .. }
        )
    }

    /// Whether the write may have happened in spite of the error.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Self::UnknownOutcome { .. })
    }
}

fn after_refusal(status: u16) -> &'static str {
    match status {
        400 | 405 | 413 | 415 | 422 => "correct the call and send it again",
        401 | 403 => "use a token with a role that allows this, or ask an admin for one",
        404 => "check the name, or list what exists",
        409 | 412 => "read the current state, then decide",
        410 => "it was deleted; list the current state, and continue from there",
        429 => "wait a moment and send it again; nothing happened",
        503 => "nothing happened; look at the status of the cluster and send it again",
        507 => "nothing happened; free disk space on the nodes and send it again",
        _ => "look at the node's log",
    }
}

/// Joins the newest failure of each node into one line for an error message.
fn list(tried: &[Tried]) -> String {
    if tried.is_empty() {
        return "no attempt was made".to_owned();
    }
    // The client may have tried each node many times. The newest failure of each is enough.
    let mut newest: Vec<&Tried> = Vec::new();
    for attempt in tried.iter().rev() {
        if newest.iter().all(|seen| seen.address != attempt.address) {
            newest.push(attempt);
        }
    }
    newest.iter().rev().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.address, self.failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tried(address: &str, failure: &str) -> Tried {
        Tried { address: address.to_owned(), failure: failure.to_owned() }
    }

    #[test]
    fn each_node_is_named_once_with_its_newest_failure() {
        let error = CallError::Unreachable {
            tried: vec![tried("a", "refused"), tried("b", "refused"), tried("a", "reset")],
        };
        assert_eq!(error.to_string(), "no node could be reached: b: refused; a: reset");
    }
}
