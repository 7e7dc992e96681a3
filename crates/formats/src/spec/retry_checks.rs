//! `G9`, a warning: a sequence that is retried as a whole contains a sequence with retries of its own. A
//! failure inside counts for both, so the tries multiply.

use std::collections::BTreeSet;

use super::{
    Node, NodeWork, Rule, Sequence, call_order::callees, finding::SequenceFindings, grammar,
    graph_checks::GraphResults,
};

/// Looks for sequences with retries inside the sequence that a node retries.
pub(super) fn check(node: &grammar::Node, checked: &GraphResults, findings: &mut SequenceFindings<'_>) {
    let Some(outer_retry) = node.retry.as_ref().filter(|retry| retry.value > 0) else { return };
    let called = callees(node).filter_map(|name| checked.get(name.value.as_str())?.as_ref());
    if let Some((inner_sequence, inner_node)) = find_retried_call(called.collect(), checked) {
        let message = format!(
            "'retry: {}' encloses 'retry: {}' of node {} in sequence '{}': a failure there leads to up to {} tries",
            outer_retry.value,
            inner_node.retry,
            inner_node.name,
            inner_sequence.name,
            (u64::from(outer_retry.value) + 1) * (u64::from(inner_node.retry) + 1),
        );
        findings.warning(Rule::G9, outer_retry.at, message);
    }
}

/// Searches the sequences in `pending`, and all that they call, for a node that calls a sequence with `retry`. Returns
/// the first such node with the sequence that contains it.
fn find_retried_call<'a>(
    mut pending: Vec<&'a Sequence>,
    checked: &'a GraphResults,
) -> Option<(&'a Sequence, &'a Node)> {
    let mut seen: BTreeSet<&str> = pending.iter().map(|sequence| &*sequence.name).collect();
    while let Some(sequence) = pending.pop() {
        let is_retried = |node: &&Node| node.retry > 0 && !matches!(node.work, NodeWork::Job(_));
        if let Some(node) = sequence.nodes.iter().find(is_retried) {
            return Some((sequence, node));
        }
        for name in sequence.nodes.iter().flat_map(|node| node.work.callees()) {
            if let Some(callee) = checked.get(name).and_then(Option::as_ref)
                && seen.insert(name)
            {
                pending.push(callee);
            }
        }
    }
    None
}
