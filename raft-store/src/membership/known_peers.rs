//! The other nodes, as this one knows them: their addresses, their keys, and the cluster versions that their
//! programs know.
//!
//! State has the members. But a node must find them before it has State, and after an absence its State is
//! old. So it keeps a list of them in the file `peers`. It also remembers the hellos of its peers, and the
//! addresses in the lists of other nodes. All of this only helps to find the peers: State alone makes a node
//! a member.

pub(crate) mod refresh;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use capstan_model::{
    cluster::members::{KeyHash, Member},
    ids::{ClusterId, NodeId},
    machine::{state::State, versions},
};
use serde::{Deserialize, Serialize};

use crate::{
    peer::{Introduction, KnownPeer},
    storage::{
        engine::{Disk, replace_file},
        rows,
    },
};

pub(crate) const FILE: &str = "peers";
/// The most addresses to try for a peer beside the known one.
const REPORTED_MAX: usize = 4;

#[derive(Serialize, Deserialize)]
enum StoredPeers {
    V1 { cluster: Option<ClusterId>, peers: Vec<KnownPeer> },
}

/// This node's address book of the other nodes: their addresses, keys and supported cluster versions.
pub(crate) struct KnownPeers {
    disk: Arc<dyn Disk>,
    node: NodeId,
    /// Addresses from the configuration. They win over all others until the cluster has members, which may
    /// move.
    configured: BTreeMap<NodeId, Arc<str>>,
    inner: Mutex<Inner>,
}

struct Inner {
    list: List,
    /// Whether the list differs from the file.
    is_unsaved: bool,
    /// The last hello of each peer.
    hellos: BTreeMap<NodeId, Hello>,
    /// Addresses of peers in the lists of other nodes.
    reported: BTreeMap<NodeId, ReportedAddresses>,
}

/// The content of the file of known peers.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct List {
    cluster: Option<ClusterId>,
    peers: BTreeMap<NodeId, KnownPeer>,
}

struct Hello {
    boot: u64,
    /// The last address that it reported, with its boot count at that time.
    address: Option<(u64, Arc<str>)>,
    key: Option<KeyHash>,
    newest: u32,
}

/// Addresses from the lists of other nodes. They may be newer than the known one, or older.
#[derive(Default)]
struct ReportedAddresses {
    addresses: Vec<Arc<str>>,
    /// Counts the attempts to reach the node.
    attempts: usize,
}

/// Writes the list of a node that joins a cluster.
pub(crate) fn store(disk: &dyn Disk, cluster: ClusterId, peers: &[KnownPeer]) -> io::Result<()> {
    let peers = peers.iter().map(|peer| (peer.node, peer.clone())).collect();
    List { cluster: Some(cluster), peers }.write(disk)
}

impl List {
    fn read(disk: &dyn Disk) -> io::Result<Self> {
        let Some(StoredPeers::V1 { cluster, peers }) = rows::read_dispensable(disk, FILE)? else {
            return Ok(Self::default());
        };
        Ok(Self { cluster, peers: peers.into_iter().map(|peer| (peer.node, peer)).collect() })
    }

    fn write(self, disk: &dyn Disk) -> io::Result<()> {
        let stored = StoredPeers::V1 { cluster: self.cluster, peers: self.peers.into_values().collect() };
        replace_file(disk, "", FILE, &rows::seal(&stored, &[]))
    }
}

impl KnownPeers {
    pub(crate) fn open(disk: Arc<dyn Disk>, node: NodeId, configured: &[KnownPeer]) -> io::Result<Self> {
        let mut list = List::read(&*disk)?;
        list.peers.remove(&node);
        let mut inner = Inner { list, is_unsaved: false, hellos: BTreeMap::new(), reported: BTreeMap::new() };
        // Also tries the addresses from the file and from the configuration. They may be newer than those in State,
        // if the node has been away and has joined again.
        for peer in configured.iter().chain(inner.list.peers.values()).filter(|peer| peer.node != node) {
            inner.reported.entry(peer.node).or_default().add(&peer.address);
        }
        let configured = configured.iter().map(|peer| (peer.node, Arc::clone(&peer.address))).collect();
        Ok(Self { disk, node, configured, inner: Mutex::new(inner) })
    }

    /// The cluster that the node has joined, even if it has no State yet.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.lock().list.cluster
    }

    /// The key of a peer, as members have reported it.
    pub(crate) fn key_of(&self, node: NodeId) -> Option<KeyHash> {
        self.lock().list.peers.get(&node)?.key
    }

    /// Whether another member has this key.
    pub(crate) fn has_key(&self, key: KeyHash) -> bool {
        self.lock().list.peers.values().any(|peer| peer.key == Some(key))
    }

    /// Whether the cluster is known to have members with keys.
    pub(crate) fn have_keys(&self) -> bool {
        self.lock().list.peers.values().any(|peer| peer.key.is_some())
    }

    /// Records the address, key and newest version from the hello of an admitted peer. Ignores the hello of an
    /// earlier boot. Keeps the values of earlier hellos that this one lacks.
    pub(crate) fn remember(&self, peer: &Introduction) {
        let node = peer.identity.node;
        let boot = peer.identity.incarnation.boot;
        let inner = &mut *self.lock();
        let known = inner.hellos.get(&node);
        if known.is_some_and(|known| known.boot > boot) {
            return;
        }
        let hello_address = peer.address.as_ref().map(|address| (boot, Arc::clone(address)));
        let address = hello_address.or_else(|| known?.address.clone());
        // An incarnation may use plain connections too, where it shows neither its key nor its version.
        let known = known.filter(|known| known.boot == boot);
        let key = peer.key.or_else(|| known?.key);
        let newest = known.map_or(peer.newest, |known| known.newest.max(peer.newest));
        if peer.address.is_some() {
            // The peer's own address replaces the addresses that other nodes have reported for it.
            inner.reported.remove(&node);
        }
        inner.hellos.insert(node, Hello { boot, address, key, newest });
    }

    /// The keys that peers have shown.
    pub(crate) fn keys(&self) -> BTreeMap<NodeId, KeyHash> {
        self.lock().hellos.iter().filter_map(|(node, hello)| Some((*node, hello.key?))).collect()
    }

    /// Whether every other member has called this node since its start.
    pub(crate) fn was_called_by_all(&self, state: &State) -> bool {
        let hellos = &self.lock().hellos;
        state.members.present().all(|(node, _)| node == self.node || hellos.contains_key(&node))
    }

    /// The newest cluster version that the peer's program knows; `None` before it has connected.
    pub(crate) fn newest(&self, node: NodeId) -> Option<u32> {
        self.lock().hellos.get(&node).map(|hello| hello.newest)
    }

    /// Whether a peer understands the messages of [`versions::MEMBERS`].
    pub(crate) fn understands_members(&self, state: &State, node: NodeId) -> bool {
        state.version() >= versions::MEMBERS
            || self.newest(node).is_some_and(|newest| newest >= versions::MEMBERS)
            || self.key_of(node).is_some()
    }

    /// The address for the next attempt to reach a peer.
    ///
    /// If other nodes report other addresses than the known one, attempts use all in turn. That does no harm:
    /// a node that is not the peer is refused.
    pub(crate) fn address_of(&self, state: &State, node: NodeId) -> Option<Arc<str>> {
        // The configured address wins until the cluster has members with keys, which may move.
        if !state.members.are_known()
            && !self.have_keys()
            && let Some(address) = self.configured.get(&node)
        {
            return Some(Arc::clone(address));
        }
        let inner = &mut *self.lock();
        let known = inner.known_address(state, node);
        let Some(reported) = inner.reported.get_mut(&node) else { return known };
        reported.attempts += 1;
        let addresses: Vec<_> = known.iter().chain(&reported.addresses).collect();
        Some(Arc::clone(addresses[reported.attempts % addresses.len()]))
    }

    /// Every node that this one may reach.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = self.configured.keys().copied().collect();
        nodes.extend(self.lock().list.peers.keys());
        nodes.remove(&self.node);
        nodes
    }

    /// Updates the list of peers from State: takes over the cluster's id, drops the nodes that are gone, and sets
    /// the key and the address of each member.
    pub(crate) fn follow(&self, state: &State) {
        let inner = &mut *self.lock();
        let mut list = inner.list.clone();
        list.cluster = state.cluster.map(|cluster| cluster.id).or(list.cluster);
        list.peers.retain(|node, _| !state.is_gone(*node));
        let mut members: Vec<(NodeId, Option<KeyHash>)> =
            state.members.present().map(|(node, member)| (node, Some(member.key))).collect();
        // Before the cluster has members with keys, each node that joined is one.
        if !state.members.are_known() {
            members.extend(state.nodes.keys().map(|node| (*node, None)));
        }
        for (node, key) in members.into_iter().filter(|(node, _)| *node != self.node) {
            let key = key.or_else(|| list.peers.get(&node)?.key);
            if let Some(address) = inner.known_address(state, node) {
                list.peers.insert(node, KnownPeer { node, key, address });
            }
        }
        inner.replace_list(list);
    }

    /// Merges the list of peers of another member into this node's. Notes a differing address as a further one to
    /// try, and adds the peers with keys that State does not have yet.
    pub(crate) fn merge(&self, state: &State, peers: Vec<KnownPeer>) {
        let inner = &mut *self.lock();
        let mut list = inner.list.clone();
        for peer in peers {
            let member = state.members.get(peer.node);
            if peer.node == self.node || matches!(member, Some(Member::Removed(_))) {
                continue;
            }
            if inner.known_address(state, peer.node).as_ref() != Some(&peer.address) {
                inner.reported.entry(peer.node).or_default().add(&peer.address);
            }
            // State decides about the members that it has.
            if member.is_none() && peer.key.is_some() {
                list.peers.insert(peer.node, peer);
            }
        }
        inner.replace_list(list);
    }

    /// The list for other nodes, with this one.
    pub(crate) fn list(&self, state: &State, me: KnownPeer) -> Vec<KnownPeer> {
        self.follow(state);
        self.lock().list.peers.values().cloned().chain([me]).collect()
    }

    /// The list, if it is not in the file yet. The caller writes it there.
    fn take_unsaved(&self) -> Option<List> {
        let inner = &mut *self.lock();
        if !inner.is_unsaved {
            return None;
        }
        inner.is_unsaved = false;
        Some(inner.list.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }
}

impl ReportedAddresses {
    fn add(&mut self, address: &Arc<str>) {
        if self.addresses.contains(address) {
            return;
        }
        if self.addresses.len() == REPORTED_MAX {
            self.addresses.remove(0);
        }
        self.addresses.push(Arc::clone(address));
    }
}

impl Inner {
    /// Returns the newest address that `node` has reported for itself. It prefers the address in the node's hello,
    /// unless `state` records a later boot of that node. The next choice is the node's record in `state`, and the
    /// last is the address with which it joined.
    fn known_address(&self, state: &State, node: NodeId) -> Option<Arc<str>> {
        let record = state.nodes.get(&node);
        let hello_address = self.hellos.get(&node).and_then(|hello| hello.address.as_ref());
        let hello_address =
            hello_address.filter(|(boot, _)| record.is_none_or(|record| *boot >= record.incarnation.boot));
        let hello_address = hello_address.map(|(_, address)| Arc::clone(address));
        let recorded = || record.map(|record| Arc::clone(&record.peer_address));
        let joined = || match state.members.get(node)? {
            Member::Present(member) => Some(Arc::clone(&member.address)),
            Member::Removed(_) => None,
        };
        hello_address.or_else(recorded).or_else(joined)
    }

    fn replace_list(&mut self, list: List) {
        if list != self.list {
            self.list = list;
            self.is_unsaved = true;
        }
    }
}

#[cfg(test)]
mod tests;
