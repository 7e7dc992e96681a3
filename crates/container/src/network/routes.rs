//! Chooses the container that gets a packet. It does no I/O.
//!
//! A new connection goes to an instance that [`Names`] has behind its address. It then stays with that container,
//! also while an update stops it.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    mem,
    net::Ipv4Addr,
};

use super::{
    names::Names,
    packet::{Flow, PacketKind},
};
use crate::request::{Instance, TunnelPort};

/// A flow is forgotten after this many others have been used, or up to twice as many.
const GENERATION_FLOWS: usize = 50_000;

/// A refused call is offered to at most this many further instances.
const SUBSTITUTES_MAX: usize = 4;
/// With this many unanswered calls, all are forgotten. Their callers repeat them.
const PENDING_CALLS_MAX: usize = 10_000;

/// Identifies one container among the members of its networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PeerId(pub(super) [u8; 5]);

impl PeerId {
    pub(super) fn of(tunnel_port: &TunnelPort) -> Self {
        Self::from_secret(tunnel_port.token)
    }

    /// It reveals only 40 of the 128 bits.
    pub(super) fn from_secret([a, b, c, d, e, ..]: [u8; 16]) -> Self {
        Self([a, b, c, d, e])
    }
}

/// The routing and connection-tracking table that chooses which container gets a packet.
pub(super) struct Routes {
    pub(super) names: Names,
    /// The containers to which a tunnel is open, with their own addresses.
    pub(super) linked: BTreeMap<PeerId, Ipv4Addr>,
    /// Those whose last tunnel has ended, or could not be opened.
    pub(super) down: BTreeSet<PeerId>,
    /// The calls that are not known to be answered.
    pending_calls: HashMap<Flow, Call>,
    /// The linked containers that have accepted a call.
    listening: BTreeSet<PeerId>,
    /// Whether [`Self::shortcuts`] may have changed since its last call.
    pub(super) shortcuts_changed: bool,
    /// The newer generation first.
    flows: [HashMap<Flow, PeerId>; 2],
    /// The containers that have had flows of each address.
    users: BTreeMap<Ipv4Addr, BTreeSet<PeerId>>,
    /// The last shortcut of each address. The flows that took it are unknown here.
    bypassed: BTreeMap<Ipv4Addr, PeerId>,
}

struct Call {
    packet: Vec<u8>,
    /// In the order in which they are asked.
    callees: Vec<PeerId>,
    refusals: usize,
}

impl Call {
    /// Returns the container to try next, after the earlier ones have refused this call. Returns `None` if none has
    /// refused it yet, or all have.
    fn substitute(&self) -> Option<PeerId> {
        if self.refusals == 0 {
            return None;
        }
        self.callees.get(self.refusals).copied()
    }
}

impl Routes {
    pub(super) fn new(names: Names) -> Self {
        Self {
            names,
            linked: BTreeMap::new(),
            down: BTreeSet::new(),
            pending_calls: HashMap::new(),
            listening: BTreeSet::new(),
            shortcuts_changed: false,
            flows: Default::default(),
            users: BTreeMap::new(),
            bypassed: BTreeMap::new(),
        }
    }

    pub(super) fn instance(&self, id: PeerId) -> Option<&Instance> {
        self.names.instances().find(|instance| PeerId::of(&instance.tunnel_port) == id)
    }

    pub(super) fn bound_peer(&self, flow: Flow) -> Option<PeerId> {
        self.flows.iter().find_map(|flows| flows.get(&flow)).copied()
    }

    /// Returns the container that gets an outgoing packet. A call (the first packet of a connection) is balanced among
    /// the instances behind its address. Other packets stay with the container of their flow.
    pub(super) fn choose(&self, flow: Flow, kind: PacketKind) -> Option<PeerId> {
        let exists = |id: &PeerId| self.linked.contains_key(id) || self.instance(*id).is_some();
        let bound_peer = || self.bound_peer(flow).filter(exists);
        let address_owner = || self.peer_at(flow.remote);
        let balanced = || {
            let targets = self.targets(flow.remote);
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(flow) as usize;
            Some(targets[hash.checked_rem(targets.len())?])
        };
        match kind {
            PacketKind::Call => self
                .pending_calls
                .get(&flow)
                .and_then(Call::substitute)
                .filter(exists)
                .or_else(balanced)
                .or_else(address_owner),
            PacketKind::Data => {
                let bypassed = || self.bypassed.get(&flow.remote).copied().filter(exists);
                bound_peer().or_else(bypassed).or_else(address_owner).or_else(balanced)
            }
            PacketKind::Refusal | PacketKind::Other => bound_peer().or_else(address_owner).or_else(balanced),
        }
    }

    /// Tracks a packet that went to `callee`. A call is remembered with the instances that may take it after a refusal.
    /// Any other packet ends the pending call of its flow.
    pub(super) fn note_sent(&mut self, flow: Flow, kind: PacketKind, callee: PeerId, packet: &[u8]) {
        if kind != PacketKind::Call {
            // The response may have taken a bridge.
            self.end_call(flow, kind, callee);
            return;
        }
        let is_retry = self.pending_calls.get(&flow).and_then(Call::substitute) == Some(callee);
        if is_retry {
            return;
        }
        if self.pending_calls.len() >= PENDING_CALLS_MAX {
            self.pending_calls.clear();
        }
        let callees =
            [callee].into_iter().chain(self.substitutes(flow.remote, callee).take(SUBSTITUTES_MAX)).collect();
        self.pending_calls.insert(flow, Call { packet: packet.to_vec(), callees, refusals: 0 });
    }

    /// Whether the container `from` may send a packet with the source address of `flow`. A packet that opens a flow
    /// must carry the sender's own address. A reply carries the address that was called, which may be a virtual address
    /// or that of an earlier instance.
    pub(super) fn has_right_source(&self, flow: Flow, kind: PacketKind, from: PeerId) -> bool {
        let is_own = self.linked.get(&from) == Some(&flow.remote);
        let was_called = || self.users.get(&flow.remote).is_some_and(|users| users.contains(&from));
        let may_be_reply = || if flow.is_tcp { kind != PacketKind::Call } else { was_called() };
        flow.remote.is_private() && (is_own || may_be_reply())
    }

    /// Records an incoming packet. If it refuses a pending call and another container is left to try, returns the
    /// call's original packet, to be sent again.
    pub(super) fn note_received(&mut self, flow: Flow, kind: PacketKind, from: PeerId) -> Option<Vec<u8>> {
        let mut call = self.end_call(flow, kind, from)?;
        if kind != PacketKind::Refusal {
            return None;
        }
        let position = call.callees.iter().position(|callee| *callee == from)?;
        call.refusals = call.refusals.max(position + 1);
        // The call ends if nobody is left to ask.
        call.substitute()?;
        Some(self.pending_calls.entry(flow).or_insert(call).packet.clone())
    }

    /// Removes and returns the pending call of a flow. Unless the packet is a refusal, notes that `callee` listens.
    fn end_call(&mut self, flow: Flow, kind: PacketKind, callee: PeerId) -> Option<Call> {
        let call = self.pending_calls.remove(&flow)?;
        if kind != PacketKind::Refusal {
            self.shortcuts_changed |= self.listening.insert(callee);
        }
        Some(call)
    }

    /// Returns the containers that may take a call to `address` if `first` refuses it. While `first` has not accepted
    /// any call, these include the stopping containers that have served the address.
    fn substitutes(&self, address: Ipv4Addr, first: PeerId) -> impl Iterator<Item = PeerId> {
        let is_new = !self.listening.contains(&first);
        let members = match self.instance(first) {
            Some(first) => self.names.substitutes(address, first, is_new),
            None => Vec::new(),
        };
        // The predecessor has left the network, but serves until it gets its signal.
        let is_stopping = move |id: &PeerId| self.linked.contains_key(id) && self.instance(*id).is_none();
        let users = self.users.get(&address).into_iter().flatten().copied();
        let stopping = users.filter(move |id| is_new && *id != first && is_stopping(id));
        members
            .into_iter()
            .map(|instance| PeerId::of(&instance.tunnel_port))
            .filter(|id| !self.down.contains(id))
            .chain(stopping)
    }

    /// Records that the packets of `flow` go to the container `id`.
    pub(super) fn bind(&mut self, flow: Flow, id: PeerId) {
        let [newer, older] = &mut self.flows;
        // The table is bounded: when the newer generation is full, it replaces the older one.
        if newer.len() >= GENERATION_FLOWS {
            *older = mem::take(newer);
        }
        newer.insert(flow, id);
        self.shortcuts_changed |= self.users.entry(flow.remote).or_default().insert(id);
    }

    /// Returns the addresses whose packets all go to one container for which `shares_bridge` holds, so that they can
    /// bypass the launcher. Records them in `bypassed`, and forgets the containers that have no tunnel.
    pub(super) fn shortcuts(&mut self, shares_bridge: impl Fn(PeerId) -> bool) -> BTreeMap<Ipv4Addr, PeerId> {
        self.shortcuts_changed = false;
        self.listening.retain(|id| self.linked.contains_key(id));
        self.users.retain(|_, users| {
            users.retain(|id| self.linked.contains_key(id));
            !users.is_empty()
        });

        let only_peer = |(&address, users): (&Ipv4Addr, &BTreeSet<PeerId>)| {
            let id = *users.first()?;
            let mut candidates = users
                .iter()
                .copied()
                .chain(self.peer_at(address))
                .chain(self.targets(address))
                .chain(self.substitutes(address, id));
            let is_only_peer = candidates.all(|other| other == id);
            (is_only_peer && shares_bridge(id)).then_some((address, id))
        };
        let shortcuts: BTreeMap<_, _> = self.users.iter().filter_map(only_peer).collect();
        self.bypassed.extend(&shortcuts);
        shortcuts
    }

    /// Returns the container whose own address this is. Tasks, steps and stopping instances are known only by their
    /// tunnels.
    fn peer_at(&self, address: Ipv4Addr) -> Option<PeerId> {
        if let Some(instance) = self.names.instance_at(address) {
            return Some(PeerId::of(&instance.tunnel_port));
        }
        self.linked.iter().find(|(_, linked_address)| **linked_address == address).map(|(id, _)| *id)
    }

    fn targets(&self, address: Ipv4Addr) -> Vec<PeerId> {
        let targets =
            self.names.targets(address, |instance| !self.down.contains(&PeerId::of(&instance.tunnel_port)));
        targets.into_iter().map(|instance| PeerId::of(&instance.tunnel_port)).collect()
    }
}
