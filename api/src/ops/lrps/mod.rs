//! Operations on LRPs.

pub(crate) mod shapes;
