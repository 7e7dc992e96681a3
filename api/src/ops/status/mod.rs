//! The cluster as this node sees it. It needs no other node.

pub(crate) mod diagnosis;
pub(crate) mod members;
