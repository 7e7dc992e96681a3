//! The steps by which a node starts. `preparing` runs those up to an open store, and `serving` the others.
//!
//! * `joining`, `bootstrap`, `restoring`: the three ways to get a cluster.
//! * `data` checks the data directory, `space` waits for disk space, and `storage` opens the store.
//! * `addresses` resolves names, `listeners` binds ports, and `descriptors` divides the limit of open files.
//! * `work` gives work another user.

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
