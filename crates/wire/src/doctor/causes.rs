//! One cause is one finding: the problems that follow from the loss of a node stand below that node's finding.

use super::{Finding, NextStep, Problem, seen::Observations};
use crate::cluster::Waiting;

impl<'a> Observations<'a> {
    /// The node that keeps `lrp/GUID` or `backup/SUBJECT` from running.
    pub(super) fn blocker(&self, subject: &str) -> Option<&'a str> {
        self.best.diagnosis.as_ref()?.blocked.get(subject).map(String::as_str)
    }

    pub(super) fn blocker_of_lrp(&self, guid: &str) -> Option<&'a str> {
        self.blocker(&format!("lrp/{guid}"))
    }

    /// Returns the node that blocks all of the waiting LRPs. Only `waiting.example` is known by name, so this checks
    /// that its blocker blocks at least `waiting.count` LRPs.
    pub(super) fn blocker_of_all(&self, waiting: &Waiting) -> Option<&'a str> {
        let node = self.blocker_of_lrp(&waiting.example)?;
        let blocks_all = self.blocked_lrps(node).count() as u64 >= waiting.count;
        blocks_all.then_some(node)
    }

    /// Returns the guids of the LRPs that wait for the node with this name.
    fn blocked_lrps(&self, node: &str) -> impl Iterator<Item = &'a str> {
        let blocked = self.best.diagnosis.iter().flat_map(|facts| &facts.blocked);
        blocked
            .filter(move |(_, blocker)| *blocker == node)
            .filter_map(|(subject, _)| subject.strip_prefix("lrp/"))
    }
}

impl Finding {
    /// Whether it says that its nodes are down.
    fn is_loss_of_node(&self) -> bool {
        matches!(self.code, Problem::SilentNode | Problem::UnreachableWorkers)
    }

    fn explains(&self, other: &Self) -> bool {
        self.is_loss_of_node() && other.caused_by.as_ref().is_some_and(|node| self.nodes.contains(node))
    }
}

/// Adds to each finding about nodes that are down the LRPs that wait for those nodes.
pub(super) fn note_blocked_lrps(seen: &Observations<'_>, findings: &mut [Finding]) {
    for finding in findings.iter_mut().filter(|finding| finding.is_loss_of_node()) {
        let blocked = finding.nodes.iter().flat_map(|node| seen.blocked_lrps(node));
        finding.blocked_lrps = blocked.map(str::to_owned).collect();
    }
}

/// Sets the next step of each outage that a drained node causes to `node undrain`, which is all that it needs.
pub(super) fn advise_undrain(seen: &Observations<'_>, findings: &mut [Finding]) {
    let drained = seen.best.diagnosis.iter().flat_map(|facts| &facts.drained);
    for name in drained.map(|node| seen.best.name_of(node.id)) {
        let outages = findings.iter_mut().filter(|finding| finding.outage_of.is_some());
        for finding in outages.filter(|outage| outage.caused_by.as_ref() == Some(&name)) {
            finding.next_step =
                NextStep::run(format!("capstan node undrain {name}")).after("once its machine is ready");
            finding.next = finding.next_step.to_string();
        }
    }
}

/// Moves each finding into the `consequences` of the finding that causes it. A cause moves up to its first
/// consequence, if that comes earlier, so that the worst problems stay first.
pub fn fold(findings: Vec<Finding>) -> Vec<Finding> {
    let cause_of = |index: usize| findings.iter().position(|cause| cause.explains(&findings[index]));
    // Each finding at the top level, with its index in `findings`.
    let mut folded: Vec<(usize, Finding)> = Vec::new();
    for (index, finding) in findings.iter().enumerate() {
        let root_index = cause_of(index).unwrap_or(index);
        let folded_index = match folded.iter().position(|(known_index, _)| *known_index == root_index) {
            Some(folded_index) => folded_index,
            None => {
                folded.push((root_index, findings[root_index].clone()));
                folded.len() - 1
            }
        };
        if root_index != index {
            let (_, cause) = &mut folded[folded_index];
            cause.consequences.push(finding.clone());
        }
    }
    folded.into_iter().map(|(_, finding)| finding).collect()
}
