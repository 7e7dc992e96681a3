//! The lists over which a node is expanded.

use std::sync::Arc;

use super::{BuildError, EachError, NodePath};
use crate::requests::{
    json::{JsonMap, JsonText},
    spec::Rename,
};

/// The values over which a spec node loops with `each`: lists of one length, read in step.
pub(super) struct Elements {
    /// By the name under which an expansion gets its element.
    lists: Vec<(Arc<str>, Vec<JsonText>)>,
    len: usize,
}

impl Elements {
    /// Reads the lists of a node's `each`; `arg` finds the value of an arg of the sequence. Without `each`
    /// there is one expansion, which gets no element.
    pub(super) fn read(
        each: &[Rename],
        arg: impl Fn(&Arc<str>) -> Result<JsonText, BuildError>,
        path: impl Fn() -> NodePath,
    ) -> Result<Self, BuildError> {
        let invalid = |reason| BuildError::Each { path: path(), reason };
        let mut lists: Vec<(Arc<str>, Vec<JsonText>)> = Vec::with_capacity(each.len());
        for Rename { from, to } in each {
            let not_a_list = |kind| invalid(EachError::NotAList { arg: from.clone(), kind });
            let list = arg(from)?.elements().map_err(not_a_list)?;
            if lists.first().is_some_and(|(_, first)| first.len() != list.len()) {
                return Err(invalid(EachError::Lengths));
            }
            // Spin Cycle decodes the list, so `1.50` reaches a job as `1.5`.
            lists.push((to.clone(), list.iter().map(|element| (&element.to_value()).into()).collect()));
        }
        let len = lists.first().map_or(1, |(_, list)| list.len());
        Ok(Self { lists, len })
    }

    /// The number of expansions.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The args of one expansion: those of the node, and its elements.
    pub(super) fn args(&self, expansion: usize, of_node: &JsonMap) -> JsonMap {
        let of_node = of_node.iter().map(|(name, value)| (name.clone(), value.clone()));
        of_node.chain(self.of(expansion)).collect()
    }

    /// The elements of one expansion, by the names under which it gets them.
    pub(super) fn of(&self, expansion: usize) -> impl Iterator<Item = (Arc<str>, JsonText)> {
        self.lists.iter().map(move |(name, list)| (name.clone(), list[expansion].clone()))
    }
}
