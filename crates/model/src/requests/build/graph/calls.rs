//! The sequences of a request that is being built, and the args that their nodes get and return.

use std::sync::Arc;

use super::{BuildError, NodePath, each::Elements, plan::Span};
use crate::requests::{
    build::chain::{JOBS_MAX, SequencePlace},
    json::{JsonMap, JsonText},
    placement::parts::PartPlace,
    spec::{BranchCondition, Node, NodeWork, Rename, Specs},
};

/// All sequences (called workflows) of a request that is being built, in the order in which they began; the first is
/// the request's own.
pub(super) struct Calls {
    pub(super) specs: Arc<Specs>,
    pub(super) list: Vec<SequenceCall>,
}

/// One call of a sequence (a workflow in a spec), while the job graph of a request is being built.
pub(super) struct SequenceCall {
    pub(super) name: Arc<str>,
    /// The expansion that calls it; `None` for the request's own.
    pub(super) caller: Option<ExpansionAt>,
    pub(super) sequence: SequencePlace,
    /// The jobs around the whole sequence.
    pub(super) outer: Span,
    /// The jobs around its nodes.
    pub(super) inner: Span,
    /// The args with which it began.
    pub(super) args: JsonMap,
    pub(super) nodes: Vec<NodeProgress>,
    pub(super) nodes_left: usize,
    /// The part of its jobs; `None` if they run on the owner.
    pub(super) part: Option<PartPlace>,
    /// Whether it is inside an expansion of `everywhere`.
    pub(super) is_everywhere: bool,
}

/// The progress of one node of a sequence that is being built.
#[derive(Default)]
pub(super) struct NodeProgress {
    pub(super) deps_left: usize,
    /// The jobs at both ends of its expansions, in the order of their list.
    pub(super) expansions: Vec<Option<Span>>,
    pub(super) expansions_left: usize,
    /// The jobs around all expansions, if there are several.
    pub(super) around: Option<BoundaryJobs>,
    /// The jobs at both ends of the node.
    pub(super) span: Option<Span>,
    /// The args it returned, under the sequence's names.
    pub(super) exports: JsonMap,
}

/// The two pairs of jobs around the loop iterations (expansions) of a spec node.
#[derive(Debug, Clone, Copy)]
pub(super) struct BoundaryJobs {
    pub(super) outer: Span,
    pub(super) inner: Span,
}

/// A node of a sequence that is being built.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeAt {
    pub(super) call: usize,
    pub(super) node: usize,
}

/// One loop iteration (expansion) of a spec node; without `each` the only one.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExpansionAt {
    pub(super) node: NodeAt,
    pub(super) number: usize,
}

impl Calls {
    /// Reads the lists that a node's `each` iterates over. Fails if they have more elements than a request may have
    /// jobs.
    pub(super) fn elements(&self, at: NodeAt, node: &Node) -> Result<Elements, BuildError> {
        let list = |arg: &Arc<str>| {
            self.arg_of(at, node, arg).cloned().ok_or_else(|| self.arg_not_set_error(at, node, arg))
        };
        let elements = Elements::read(&node.each, list, || self.path(Some(at)))?;
        if elements.len() > JOBS_MAX { Err(BuildError::TooManyJobs) } else { Ok(elements) }
    }

    /// Returns the sequence that a conditional node calls for `value`. Fails if that is not a string, or has no branch.
    pub(super) fn choose(
        &self,
        at: NodeAt,
        condition: &BranchCondition,
        value: &JsonText,
    ) -> Result<Arc<str>, BuildError> {
        let arg = condition.arg.clone();
        let Some(value) = value.to_text() else {
            return Err(BuildError::ConditionNotText { path: self.path(Some(at)), arg });
        };
        condition.choose(&value).cloned().ok_or_else(|| {
            let options = condition.branches.keys().cloned().collect();
            BuildError::NoBranch { path: self.path(Some(at)), arg, value, options }
        })
    }

    /// The args that a node gets. They come from the sequence, or from ancestors that set them.
    pub(super) fn args_of(&self, at: NodeAt, node: &Node) -> Result<JsonMap, BuildError> {
        let give = |Rename { from, to }: &Rename| match self.arg_of(at, node, from) {
            Some(value) => Ok((to.clone(), value.clone())),
            None => Err(self.arg_not_set_error(at, node, from)),
        };
        node.args.iter().map(give).collect()
    }

    /// Returns the value of a sequence's arg as a node sees it: the one that an ancestor of the node has set, or else
    /// the one with which the sequence began.
    pub(super) fn arg_of(&self, at: NodeAt, node: &Node, arg: &str) -> Option<&JsonText> {
        let call = &self.list[at.call];
        let exported = |position: usize| call.nodes[position].exports.get(arg);
        // A node with empty lists sets nothing, so an earlier ancestor counts.
        let earlier = || self.specs.callee(&call.name)?.ancestors(node).find_map(exported);
        let set_before = node.setters.get(arg).and_then(|setter| exported(*setter).or_else(earlier));
        set_before.or_else(|| call.args.get(arg))
    }

    pub(super) fn arg_not_set_error(&self, at: NodeAt, node: &Node, arg: &Arc<str>) -> BuildError {
        BuildError::ArgNotSet { path: self.path(Some(at)), job_type: work_name(node), arg: arg.clone() }
    }

    /// Returns the args that a node passes on to its sequence with `sets`, renamed. Fails if `args` lacks one of them.
    pub(super) fn exports_of(&self, at: NodeAt, node: &Node, args: &JsonMap) -> Result<JsonMap, BuildError> {
        let export = |Rename { from, to }: &Rename| match args.get(from) {
            Some(value) => Ok((to.clone(), value.clone())),
            None => Err(BuildError::SetMissing {
                path: self.path(self.list[at.call].caller.map(|caller| caller.node)),
                job_type: work_name(node),
                arg: from.clone(),
            }),
        };
        node.sets.iter().map(export).collect()
    }

    pub(super) fn spec_of<'s>(&self, specs: &'s Specs, at: NodeAt) -> &'s Node {
        let sequence = specs.callee(&self.list[at.call].name);
        &sequence.expect("loaded specs call only sequences that exist").nodes[at.node]
    }

    /// The path to a node, from the request inwards.
    pub(super) fn path(&self, at: Option<NodeAt>) -> NodePath {
        let specs = self.specs.clone();
        let caller = |at: &NodeAt| self.list[at.call].caller.map(|caller| caller.node);
        let mut path: Vec<_> = std::iter::successors(at, caller)
            .map(|at| (self.list[at.call].name.clone(), self.spec_of(&specs, at).name.clone()))
            .collect();
        path.reverse();
        NodePath(path)
    }
}

/// The job type or sequence of a node; for a conditional, its name.
pub(super) fn work_name(node: &Node) -> Arc<str> {
    match &node.work {
        NodeWork::Job(name) | NodeWork::Sequence(name) => name.clone(),
        NodeWork::Conditional(_) => node.name.clone(),
    }
}
