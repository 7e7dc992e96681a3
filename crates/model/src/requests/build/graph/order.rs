//! The order of the specs. The builder adds jobs in a different order: it builds a node after those on which
//! the node depends, and some job types respond late.

use std::{collections::BTreeMap, iter};

use super::calls::{BoundaryJobs, Calls, NodeProgress, SequenceCall};

impl Calls {
    /// All jobs of a complete request, in the order of its specs. Those of a called sequence are together, at
    /// the place of the node that calls it.
    pub(super) fn in_spec_order(&self) -> Vec<usize> {
        let calls_by_first_job: BTreeMap<usize, &SequenceCall> =
            self.list.iter().map(|call| (call.outer.first, call)).collect();
        let mut order = Vec::new();
        // A depth-first walk. The jobs of a sequence are pushed in reverse, so that they are popped in order.
        let mut stack = vec![self.list[0].outer.first];
        while let Some(job) = stack.pop() {
            order.push(job);
            let Some(call) = calls_by_first_job.get(&job) else { continue };
            let nodes = call.nodes.iter().flat_map(NodeProgress::in_order);
            let inside: Vec<usize> = iter::once(call.inner.first).chain(nodes).collect();
            stack.extend([call.outer.last, call.inner.last]);
            stack.extend(inside.into_iter().rev());
        }
        order
    }
}

impl NodeProgress {
    /// The jobs of a built node. A called sequence is represented by its first job.
    fn in_order(&self) -> Vec<usize> {
        let expansions = self.expansions.iter().flatten().map(|span| span.first);
        match (self.around, self.span) {
            (Some(BoundaryJobs { outer, inner }), _) => [outer.first, inner.first]
                .into_iter()
                .chain(expansions)
                .chain([inner.last, outer.last])
                .collect(),
            // A node with empty lists is a pair of `noop`s.
            (None, Some(span)) if self.expansions.is_empty() => vec![span.first, span.last],
            (None, _) => expansions.collect(),
        }
    }
}
