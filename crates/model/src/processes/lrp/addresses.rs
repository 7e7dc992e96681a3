//! The addresses of the instances in [networks](super::network). Each is unique in the cluster.
//!
//! A cell asks for one before it starts an instance. The search begins at a hash of the index, so an index gets the
//! same address again unless another instance has it, such as its old copy.

use std::{net::Ipv4Addr, ops::Range, sync::Arc};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    Lrps,
    actual::{ActualKey, InstanceKey, InstancePhase, Presence, TunnelPort},
    event::LrpEvent,
    handle::LrpDecision,
    report,
};
use crate::{
    ids::NodeId,
    machine::{rejection::Rejection, state::State, versions},
};

/// A node's request for a container network address, for an instance that it is about to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The address of the cell.
    pub cell: Arc<str>,
    #[serde(rename = "door")]
    pub tunnel_port: TunnelPort,
    /// The IPv4 addresses to choose from. Only private ones count, because each hides a host from other members.
    pub pool: Range<u32>,
}

/// The address of an instance in all its container networks, and the tunnel that leads there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The address of its cell.
    pub cell: Arc<str>,
    #[serde(rename = "door")]
    pub tunnel_port: TunnelPort,
    /// Its own IPv4 address.
    pub address: u32,
}

/// Whether the instances on a machine get addresses, and learn those of others.
pub(crate) fn are_supported_on(state: &State, node: NodeId) -> bool {
    state.allows_on(node, versions::V5)
}

/// Gives an instance an address. Nothing changes if it has one, already runs, or has to stop.
pub(super) fn attach(state: &State, key: &ActualKey, instance: InstanceKey, attach: &Attach) -> LrpDecision {
    let (_, actual) = report::find(state, key, instance)?;
    let is_starting = matches!(actual.phase, InstancePhase::Claimed { stopping: None, .. });
    if actual.attachment.is_some() || !is_starting {
        return Ok(vec![]);
    }
    let Attach { cell, tunnel_port, pool } = attach.clone();
    let address = find_free(&state.lrps, key, &pool)
        .ok_or_else(|| Rejection::too_many("instances in cell.container_range", pool.len()))?;
    Ok(vec![LrpEvent::Attached {
        key: key.clone(),
        attachment: Arc::new(Attachment { cell, tunnel_port, address }),
    }])
}

impl Lrps {
    pub(super) fn has_address(&self, address: u32) -> bool {
        [Presence::Ordinary, Presence::Evacuating]
            .iter()
            .any(|presence| self.indexes.addresses.contains(&(address, *presence)))
    }
}

/// Finds a free address in the pool. The search starts at a hash of the index and wraps around, so an index usually
/// gets the same address again. `None` if there is no free address, or if the first one is not private.
fn find_free(lrps: &Lrps, key: &ActualKey, pool: &Range<u32>) -> Option<u32> {
    if pool.is_empty() {
        return None;
    }
    let hash = xxh3_64_with_seed(key.guid.as_str().as_bytes(), key.index.into());
    let first = pool.start + (hash % pool.len() as u64) as u32;
    let is_taken = |address: u32| {
        mutant!("address-given-twice", return false);
        lrps.has_address(address)
    };
    sometimes!("the usual address of an index is taken", is_taken(first));
    // Skip addresses that end in .0 or .255: some programs take them for a network or a broadcast address.
    let is_host_address = |address: &u32| !matches!(address % 256, 0 | 255);
    let free = (first..pool.end)
        .chain(pool.start..first)
        .filter(is_host_address)
        .find(|address| !is_taken(*address));
    free.filter(|address| Ipv4Addr::from_bits(*address).is_private())
}
