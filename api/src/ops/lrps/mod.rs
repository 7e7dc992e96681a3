//! Operations on LRPs.

pub(crate) mod apply;
pub(crate) mod enforcement;
pub(crate) mod explain;
pub(crate) mod hosts;
pub(crate) mod images;
mod pulls;
pub(crate) mod samples;
pub(crate) mod shapes;
pub(crate) mod summary;
pub(crate) mod tag;
pub(crate) mod updates;
pub(crate) mod usage;
pub(crate) mod versions;

use capstan_raft_store::ports::Entropy;

/// The random bits of a new epoch.
pub(crate) fn generate(entropy: &dyn Entropy) -> u128 {
    u128::from(entropy.u64()) << 64 | u128::from(entropy.u64())
}
