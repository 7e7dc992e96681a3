//! Finds the ancestor that sets each arg of a node.
//!
//! The ancestors of all nodes would need quadratic memory, so this searches backwards through `deps`. A chain
//! needs no search, and a search does not pass a node that has looked for the same arg.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{Node, NodeWork};

/// The positions of the nodes that set each arg, ascending.
pub(super) fn by_arg(nodes: &[Node]) -> BTreeMap<Arc<str>, Vec<usize>> {
    let mut setters = BTreeMap::<_, Vec<_>>::new();
    for (index, node) in nodes.iter().enumerate() {
        for set in &node.sets {
            setters.entry(set.to.clone()).or_default().push(index);
        }
    }
    setters
}

/// Fills in [`Node::setters`]. Each node must come after those it depends on.
pub(super) fn record(nodes: &mut [Node]) {
    let by_arg = by_arg(nodes);
    // All nodes from this position up to the present one are its ancestors.
    let mut chain_start = 0;
    for index in 0..nodes.len() {
        let node = &nodes[index];
        if node.deps.last().is_none_or(|dep| dep + 1 != index) {
            chain_start = index;
        }
        let condition =
            if let NodeWork::Conditional(condition) = &node.work { Some(&condition.arg) } else { None };
        let used_args = node.args.iter().chain(&node.each).map(|arg| &arg.from).chain(condition);
        let setter_by_arg = used_args.filter_map(|arg| {
            let setters = by_arg.get(arg)?;
            let earlier_setters = &setters[..setters.partition_point(|setter| *setter < index)];
            let last = *earlier_setters.last()?;
            let setter = if last >= chain_start { last } else { search(nodes, node, arg, earlier_setters)? };
            Some((arg.clone(), setter))
        });
        let setter_by_arg = setter_by_arg.collect();
        nodes[index].setters = setter_by_arg;
    }
}

/// Returns the last of `setters` that is an ancestor of `node`. `setters` has the nodes that set `arg`, ascending, and
/// is not empty.
fn search(nodes: &[Node], node: &Node, arg: &str, setters: &[usize]) -> Option<usize> {
    let mut pending: BTreeSet<usize> = node.deps.iter().copied().collect();
    loop {
        // Visits the latest ancestor first, and gives up before the first setter.
        let index = pending.pop_last().filter(|index| *index >= setters[0])?;
        if setters.binary_search(&index).is_ok() {
            return Some(index);
        }
        // An ancestor that uses the same arg knows its setter already.
        match nodes[index].setters.get(arg) {
            Some(setter) => pending.extend([setter]),
            None => pending.extend(&nodes[index].deps),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn in_all_graphs_of_five_nodes_the_setter_is_the_last_ancestor_that_sets_the_arg() {
        let node = |position| {
            format!("n{position}: {{category: job, type: t, args: [{{expected: a}}], sets: [{{arg: a}}]}}")
        };
        let nodes = (0..5).map(node).collect::<Vec<_>>().join(", ");
        let text = format!("sequences: {{s: {{args: {{required: [{{name: a}}]}}, nodes: {{{nodes}}}}}}}");
        let specs = crate::spec::load([("a.yaml", text)]).unwrap();
        // Ten bits choose the edges, four the nodes that set the arg, and two those that use it.
        for mut bits in 0..1_u32 << 16 {
            let mut next_bit = || {
                bits = bits.rotate_right(1);
                bits >> 31 == 1
            };
            let mut sequence = specs.sequence("s").unwrap().clone();
            for (position, node) in sequence.nodes.iter_mut().enumerate() {
                node.deps = (0..position).filter(|_| next_bit()).collect();
                node.sets.retain(|_| position < 4 && next_bit());
                node.args.retain(|_| !matches!(position, 2 | 3) || next_bit());
            }
            super::record(&mut sequence.nodes);
            for node in sequence.nodes.iter().filter(|node| !node.args.is_empty()) {
                let last =
                    sequence.ancestors(node).find(|position| !sequence.nodes[*position].sets.is_empty());
                assert_eq!(node.setters.get("a").copied(), last, "{sequence:#?}");
            }
        }
    }
}
