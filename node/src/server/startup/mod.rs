//! The steps by which a node starts. `preparing` runs those up to an open store, and `serving` the others.

pub(super) mod addresses;
pub(super) mod bootstrap;
pub(super) mod data;
pub(super) mod descriptors;
pub(super) mod joining;
pub(super) mod listeners;
pub(super) mod preparing;
pub(super) mod restoring;
mod serving;
pub(super) mod space;
mod storage;
pub(super) mod work;
