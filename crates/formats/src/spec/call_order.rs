//! `G5`: orders sequences so that each comes after those it calls.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Rule,
    finding::Findings,
    grammar::{Category, Node},
    node_order::nodes,
    parse::{ParsedSequence, ParsedSpecs},
    words::quote,
};
use crate::yaml::Text;

/// The sequences in an order in which none calls a later one. Sequences in a cycle, and their callers, are
/// reported and left out. So are sequences that do not fit the grammar, without a report: their calls are
/// unknown.
pub(super) fn callees_first<'a>(parsed: &'a ParsedSpecs, findings: &mut Findings) -> Vec<&'a ParsedSequence> {
    let mut callers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut unsorted_callees: BTreeMap<&str, usize> = BTreeMap::new();
    for (name, sequence) in parsed.sequences.iter().filter(|(_, sequence)| sequence.fits_grammar) {
        let called: BTreeSet<&str> = nodes(&sequence.body)
            .flat_map(|(_, node)| callees(node))
            .map(|called| called.value.as_str())
            .filter(|called| parsed.sequences.get(*called).is_some_and(|called| called.fits_grammar))
            .collect();
        unsorted_callees.insert(name, called.len());
        for callee in called {
            callers.entry(callee).or_default().push(name);
        }
    }

    // Kahn's algorithm: a sequence is ready once all its callees are in the order.
    let mut ready: Vec<&str> = unsorted_callees
        .iter()
        .filter(|(_, callees_left)| **callees_left == 0)
        .map(|(name, _)| *name)
        .collect();
    let mut order = Vec::new();
    while let Some(name) = ready.pop() {
        unsorted_callees.remove(name);
        order.push(&parsed.sequences[name]);
        for caller in callers.get(name).into_iter().flatten() {
            let callees_left =
                unsorted_callees.get_mut(caller).expect("a sequence comes after all that it calls");
            *callees_left -= 1;
            if *callees_left == 0 {
                ready.push(caller);
            }
        }
    }

    // `quote` shortens the list. Each of these sequences repeats it, so the full list would need quadratic memory.
    let cycle = quote(&unsorted_callees.keys().copied().collect::<Vec<_>>().join(", "));
    for name in unsorted_callees.keys() {
        let sequence = &parsed.sequences[*name];
        let message = format!("part of cyclical dependency among sequences: {cycle}");
        findings.of(sequence).error(Rule::G5, sequence.at, message);
    }
    order
}

/// The names of the sequences that a node may call.
pub(super) fn callees(node: &Node) -> impl Iterator<Item = &Text> {
    let category = node.category();
    let called = if category == Some(Category::Sequence) { node.kind.as_ref() } else { None };
    let branches = if category == Some(Category::Conditional) { node.branches.as_ref() } else { None };
    let targets =
        branches.into_iter().flat_map(|branches| &branches.value.0).filter_map(|(_, to)| to.as_ref());
    called.into_iter().chain(targets)
}
