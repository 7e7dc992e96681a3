//! The cluster version: the formats and rules that the nodes of a cluster may use.
//!
//! Every cluster begins at [`FIRST`]. A program knows all versions up to [`NEWEST`]. It proposes and sends
//! only what the version in State allows, so nodes of an older binary can read everything until the version
//! is raised. `docs/design/adr/0025-one-version-for-all-formats.md` has the reasons.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ids::NodeId, time::Timestamp};

/// The version of the first release. A bootstrapped cluster has it until its nodes raise it.
pub const FIRST: u32 = 1;
/// Members with keys, and a certificate authority.
pub const MEMBERS: u32 = 2;
/// Versions of LRPs, their updates, and instances that outlive their node's restart. From this version on,
/// the leader confirms reads with the votes of other nodes.
pub const UPDATES: u32 = 3;
/// A budget for State, [added fields](crate::machine::encoding::added), steps, secrets, locks, triggers, containers,
/// volumes, labels and workers.
pub const V4: u32 = 4;
/// Blobs, stored images, the ingress, certificates, projects, issuers, and steps that outlive a restart of their node.
pub const V5: u32 = 5;
/// The records and releases of stacks, the sources of projects, options of routes, incidents, stranded instances, and
/// instances that stay with their own volumes.
pub const V6: u32 = 6;
/// Releases that the cluster executes, the permission of projects to remove volumes, pauses of triggers that a push has
/// removed, alerts for stopped nodes whose instances still have their records, backups, TLS for containers, egress
/// rules, TCP routes, and the later fields of Diego.
pub const V7: u32 = 7;
/// The newest version that this binary knows.
pub const NEWEST: u32 = V7;
/// The version of the previous release, from which the tests upgrade.
pub const RELEASED: u32 = V6;

/// The time for which all nodes must have known a version before the leader raises the cluster to it. Until
/// then each node can go back to its older binary.
pub const RAISED_AFTER_SECS: u64 = 24 * 3_600;

/// The operators' choice for the next version, as one node reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeChoice {
    /// Raise it once [`RAISED_AFTER_SECS`] have passed.
    #[default]
    Wait,
    /// Do not raise it before an operator asks for it.
    Hold,
    /// Raise it as soon as every node knows it.
    Now,
}

/// The report of a node to the leader while the cluster is below [`NEWEST`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeReadiness {
    pub node: NodeId,
    /// The newest version that its program knows.
    pub newest: u32,
    /// The wall clock of the node when a program with this `newest` first ran there, or ran there again after
    /// an older one.
    pub since: Timestamp,
    #[serde(rename = "wish")]
    pub choice: UpgradeChoice,
    /// Nodes that its operators leave out, because they are lost for good.
    pub without: Vec<NodeId>,
}

/// The next version of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    pub to: u32,
    /// The time at which the leader raises the version by itself. `None` while a node is missing or a choice
    /// holds it.
    pub at: Option<Timestamp>,
    /// Nodes that do not know the version, or have not reported it.
    pub missing: Vec<NodeId>,
    /// Nodes at which an operator holds the version; none if another operator wants it now.
    pub held_by: Vec<NodeId>,
    /// Lost nodes that operators leave out. They do not become members.
    pub without: Vec<NodeId>,
}

/// The next version of a cluster that is at version `current`, according to the `reports`; `None` if no node
/// knows a newer one. The cluster waits for the `required` nodes, also for `lost` ones, which may return.
/// Operators can leave out only lost nodes.
///
/// If some nodes know several newer versions, the cluster first gets the newest that all of them know.
pub fn next(
    current: u32,
    required: &[NodeId],
    lost: &[NodeId],
    reports: &[UpgradeReadiness],
    now: Timestamp,
) -> Option<Upgrade> {
    let is_left_out =
        |node: &NodeId| lost.contains(node) && reports.iter().any(|report| report.without.contains(node));
    let (without, required): (Vec<NodeId>, Vec<NodeId>) = required.iter().copied().partition(is_left_out);
    let newest_version_of = |node: &NodeId| {
        let reported = reports.iter().filter(|report| report.node == *node).map(|report| report.newest);
        reported.max().unwrap_or(FIRST)
    };
    let newest = reports.iter().map(|report| report.newest).max().filter(|newest| *newest > current)?;
    let known_by_all = required.iter().map(newest_version_of).min().unwrap_or(newest);
    let target = known_by_all.max(current + 1);
    let missing: Vec<NodeId> =
        required.iter().copied().filter(|node| newest_version_of(node) < target).collect();

    let nodes_with_choice = |choice| {
        reports
            .iter()
            .filter(move |report| report.choice == choice)
            .map(|report| report.node)
            .collect::<Vec<_>>()
    };
    let wanted_now_by = nodes_with_choice(UpgradeChoice::Now);
    let held_by = if wanted_now_by.is_empty() { nodes_with_choice(UpgradeChoice::Hold) } else { vec![] };
    let raise_at = if !missing.is_empty() || !held_by.is_empty() {
        None
    } else if wanted_now_by.is_empty() {
        let known_since =
            reports.iter().filter(|report| required.contains(&report.node)).map(|report| report.since);
        known_since.max().map(|since| since.after(Duration::from_secs(RAISED_AFTER_SECS)))
    } else {
        Some(now)
    };
    Some(Upgrade { to: target, at: raise_at, missing, held_by, without })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = RAISED_AFTER_SECS;

    fn secs(secs: u64) -> Timestamp {
        Timestamp(secs * 1_000_000_000)
    }

    /// Knows versions up to `newest`, since this second.
    fn ready(node: u64, newest: u32, since: u64, choice: UpgradeChoice) -> UpgradeReadiness {
        UpgradeReadiness { node: NodeId(node), newest, since: secs(since), choice, without: vec![] }
    }

    fn upgrade(to: u32, at: Option<u64>, missing: &[u64], held_by: &[u64]) -> Option<Upgrade> {
        let at = at.map(secs);
        let missing = nodes(missing);
        let held_by = nodes(held_by);
        Some(Upgrade { to, at, missing, held_by, without: vec![] })
    }

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_version_is_raised_once_every_required_node_has_known_it_for_a_day() {
        use UpgradeChoice::{Hold, Now, Wait};
        let cases: [(&str, u32, &[UpgradeReadiness], Option<Upgrade>); 12] = [
            ("no node reports", 1, &[], None),
            ("no node knows a newer one", 2, &[ready(1, 2, 5, Now), ready(2, 2, 5, Wait)], None),
            ("one node is missing", 1, &[ready(1, 2, 5, Wait)], upgrade(2, None, &[2], &[])),
            (
                "the last one counts",
                1,
                &[ready(1, 2, 5, Wait), ready(2, 2, 9, Wait)],
                upgrade(2, Some(9 + DAY), &[], &[]),
            ),
            (
                "another node is not waited for",
                1,
                &[ready(1, 2, 5, Wait), ready(2, 2, 9, Wait), ready(3, 1, 99, Wait)],
                upgrade(2, Some(9 + DAY), &[], &[]),
            ),
            (
                "an operator holds it",
                1,
                &[ready(1, 2, 5, Wait), ready(2, 2, 9, Hold)],
                upgrade(2, None, &[], &[2]),
            ),
            (
                "an operator wants it now",
                1,
                &[ready(1, 2, 5, Now), ready(2, 2, 9, Wait)],
                upgrade(2, Some(77), &[], &[]),
            ),
            (
                "now wins over a hold",
                1,
                &[ready(1, 2, 5, Now), ready(2, 2, 9, Hold)],
                upgrade(2, Some(77), &[], &[]),
            ),
            ("nobody can hurry a missing node", 1, &[ready(1, 2, 5, Now)], upgrade(2, None, &[2], &[])),
            (
                "two versions at once",
                1,
                &[ready(1, 3, 5, Wait), ready(2, 3, 9, Wait)],
                upgrade(3, Some(9 + DAY), &[], &[]),
            ),
            (
                "the newest that all know",
                1,
                &[ready(1, 3, 5, Wait), ready(2, 2, 9, Wait)],
                upgrade(2, Some(9 + DAY), &[], &[]),
            ),
            (
                "one version further, where one node is missing",
                2,
                &[ready(1, 4, 5, Wait), ready(2, 2, 9, Wait)],
                upgrade(3, None, &[2], &[]),
            ),
        ];
        for (case, current, known, expected) in cases {
            assert_eq!(next(current, &nodes(&[1, 2]), &[], known, secs(77)), expected, "{case}");
        }
    }

    #[test]
    fn operators_can_leave_out_a_lost_node() {
        let planned = |lost: &[u64], without: &[u64]| {
            let finalizes =
                UpgradeReadiness { without: nodes(without), ..ready(1, 2, 5, UpgradeChoice::Now) };
            let known = [finalizes, ready(2, 2, 9, UpgradeChoice::Wait)];
            next(1, &nodes(&[1, 2, 3]), &nodes(lost), &known, secs(77))
        };
        let waits = upgrade(2, None, &[3], &[]);
        assert_eq!(planned(&[3], &[]), waits, "it may return");
        assert_eq!(planned(&[], &[3]), waits, "it has returned");
        let left_out = upgrade(2, Some(77), &[], &[]).map(|next| Upgrade { without: nodes(&[3]), ..next });
        assert_eq!(planned(&[3], &[2, 3]), left_out, "node 2 is not lost");
    }
}
