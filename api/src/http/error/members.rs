//! Refused changes of members and of the cluster version.

use std::io;

use capstan_model::cluster::members::InvitationId;

use crate::http::error::{ApiError, InputError};

/// Why an API call that changes the cluster's membership or version is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberRefusal {
    #[error("there is no invitation {id}")]
    NoSuchInvitation {
        /// As sent.
        id: String,
    },
    /// A repeat with the same idempotency key cannot get the same response as the first call.
    #[error(
        "the first response to this call had the join token of invitation {id}, which cannot be shown \
         again: withdraw the invitation and create another"
    )]
    TokenShown { id: InvitationId },
    #[error(
        "the fields {fields} are only for invitations of {kind}: leave them out, or change the field worker"
    )]
    OnlyFor { fields: &'static str, kind: &'static str },
    #[error("node {node} is a server: only workers are removed with now=true; stop it, then use lost=true")]
    NotAWorker { node: String },
    #[error("node {node} is active: stop it first, or leave out lost=true so that it hands over its work")]
    NodeActive { node: String },
    #[error("cannot remove node {node}: {}", too_few(*.remaining, .silent))]
    TooFewVoters {
        node: String,
        /// The number of voters without the node.
        remaining: usize,
        /// Those of them that are lost.
        silent: Vec<String>,
    },
    #[error("node {node} cannot lead now: {reason}")]
    NotFit { node: String, reason: String },
    #[error("the cluster has no certificate authority yet: it gets one with version 2")]
    NoAuthority,
    /// The missing nodes have an older binary or do not run, or the leader is new and has not received their
    /// reports.
    #[error(
        "{} not reported support for version {to} yet: run the new binary there first",
        named(.missing, "has", "have")
    )]
    VersionUnsupported { to: u32, missing: Vec<String> },
    #[error("{} active: only lost nodes can be left out", named(.nodes, "is", "are"))]
    NotLost { nodes: Vec<String> },
    /// The node started a moment ago, or the leader runs an older binary.
    #[error(
        "the leader has not confirmed that it supports version {to}: install the new binary on all nodes"
    )]
    VersionUnconfirmed { to: u32 },
    #[error("this node cannot store the choice of the next version")]
    ChoiceNotStored(#[source] io::Error),
}

impl From<MemberRefusal> for ApiError {
    fn from(refusal: MemberRefusal) -> Self {
        InputError::from(refusal).into()
    }
}

/// Explains why too few voters would be left after a removal. `silent` names the remaining voters that are unreachable.
fn too_few(remaining: usize, silent: &[String]) -> String {
    let voters = match remaining {
        0 => return "no other node can vote".to_owned(),
        1 => "1 voter".to_owned(),
        _ => format!("{remaining} voters"),
    };
    format!("{voters} would remain, and {} not respond", named(silent, "does", "do"))
}

/// Nodes with a verb, as in `node 2 does` and `nodes 2, 3 and 4 do`.
fn named(nodes: &[String], singular: &str, plural: &str) -> String {
    match nodes.split_last() {
        None => format!("no node {singular}"),
        Some((only, [])) => format!("node {only} {singular}"),
        Some((last, others)) => format!("nodes {} and {last} {plural}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_name_the_nodes_in_the_way() {
        let unsupported = |missing: &[u64]| {
            let missing = missing.iter().map(u64::to_string).collect();
            MemberRefusal::VersionUnsupported { to: 2, missing }.to_string()
        };
        let rest = "not reported support for version 2 yet: run the new binary there first";
        assert_eq!(unsupported(&[3]), format!("node 3 has {rest}"));
        assert_eq!(unsupported(&[2, 3]), format!("nodes 2 and 3 have {rest}"));
        assert_eq!(unsupported(&[2, 3, 4]), format!("nodes 2, 3 and 4 have {rest}"));
        let few = |remaining, silent: &[u64]| {
            let silent = silent.iter().map(u64::to_string).collect();
            MemberRefusal::TooFewVoters { node: "3".to_owned(), remaining, silent }.to_string()
        };
        assert_eq!(few(0, &[]), "cannot remove node 3: no other node can vote");
        assert_eq!(few(2, &[2]), "cannot remove node 3: 2 voters would remain, and node 2 does not respond");
        assert_eq!(few(1, &[2]), "cannot remove node 3: 1 voter would remain, and node 2 does not respond");
    }
}
