//! `G4`: orders nodes so that each comes after those it depends on.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Position, Rule, did_you_mean,
    finding::SequenceFindings,
    grammar::{Node, Sequence},
    words::invalid,
};
use crate::yaml::Text;

/// A node (one step of a sequence in a spec) with its name.
pub(super) type NamedNode<'a> = (&'a Text, &'a Node);

/// Puts each node after those it depends on, otherwise in the order of the file. `None` if a dependency does
/// not exist, or there is a cycle.
pub(super) fn order_nodes<'a>(
    body: &'a Sequence,
    findings: &mut SequenceFindings<'a>,
) -> Option<Vec<NamedNode<'a>>> {
    let names: BTreeMap<&str, usize> = nodes(body).map(|(name, _)| name.value.as_str()).zip(0..).collect();
    for (name, node) in nodes(body) {
        findings.at_node(&name.value);
        for (dep, at) in deps(node).filter(|(dep, _)| !names.contains_key(dep)) {
            let others = names.keys().copied().filter(|other| *other != name.value);
            let message = invalid("deps", dep, "the name of a node of this sequence");
            findings.error(Rule::G4, at, message + &did_you_mean(dep, others));
        }
    }
    findings.at_sequence();

    // Kahn's algorithm. Unknown names were reported, and are ignored here.
    let nodes: Vec<_> = nodes(body).collect();
    let known_deps =
        |(_, node): &NamedNode<'_>| deps(node).filter_map(|(dep, _)| names.get(dep).copied()).collect();
    let predecessors: Vec<Vec<usize>> = nodes.iter().map(known_deps).collect();
    let mut successors = vec![Vec::new(); nodes.len()];
    for (index, deps) in predecessors.iter().enumerate() {
        for dep in deps {
            successors[*dep].push(index);
        }
    }
    let order = topological_order(&predecessors, &successors);
    if order.len() == nodes.len() {
        // An unknown dependency was reported above.
        if !findings.is_clean() {
            return None;
        }
        return Some(order.into_iter().map(|index| nodes[index]).collect());
    }

    // Nodes in a cycle or between two cycles can be sorted from neither end.
    let outside_cycles: BTreeSet<usize> =
        order.into_iter().chain(topological_order(&successors, &predecessors)).collect();
    let cycle: Vec<&Text> = (0..nodes.len())
        .filter(|index| !outside_cycles.contains(index))
        .map(|index| nodes[index].0)
        .collect();
    let names: Vec<&str> = cycle.iter().map(|name| name.value.as_str()).collect();
    let message = format!("cyclical dependencies found amongst: [{}]", names.join(" "));
    findings.error(Rule::G4, cycle[0].at, message);
    None
}

/// Sorts the positions of nodes topologically, and otherwise ascending. Both slices have the direct
/// neighbours of each node. Nodes in or behind a cycle are left out.
fn topological_order(predecessors: &[Vec<usize>], successors: &[Vec<usize>]) -> Vec<usize> {
    let mut unsorted_predecessors: Vec<usize> = predecessors.iter().map(Vec::len).collect();
    let mut ready: BTreeSet<usize> =
        (0..predecessors.len()).filter(|index| unsorted_predecessors[*index] == 0).collect();
    let mut order = Vec::new();
    while let Some(index) = ready.pop_first() {
        order.push(index);
        for next in &successors[index] {
            unsorted_predecessors[*next] -= 1;
            if unsorted_predecessors[*next] == 0 {
                ready.insert(*next);
            }
        }
    }
    order
}

/// The nodes of a sequence that are not empty.
pub(super) fn nodes(body: &Sequence) -> impl Iterator<Item = NamedNode<'_>> {
    body.nodes.iter().flat_map(|nodes| &nodes.0).filter_map(|(name, node)| Some((name, node.as_ref()?)))
}

/// The names of the nodes that a node depends on, with their positions.
pub(super) fn deps(node: &Node) -> impl Iterator<Item = (&str, Position)> {
    node.deps.iter().flatten().filter_map(|dep| Some((dep.value.as_deref()?, dep.at)))
}
