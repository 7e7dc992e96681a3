//! Moves packets between a container and the [`tunnel`]s to other members, as [`Routes`] decides. Keeps the routes in
//! the container up to date with the files of its networks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io, mem,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{
    bridge::Neighbours,
    inside::NetworkNamespace,
    names::Names,
    packet::{self, PacketKind},
    replaced_file::ReplacedFile,
    routes::{PeerId, Routes},
    rules::{Path, Rules},
    tun::Tun,
    tunnel::{self, Tunnel},
};
use crate::{
    failure::report,
    relay::Connection,
    request::{Instance, Membership},
};

/// The time between two polls of the files. A user may have too few instances of inotify for all containers.
const TICK: Duration = Duration::from_millis(100);
/// How long a packet waits for a tunnel. It suffices to give up on one tunnel port, and to try another.
const TUNNEL_WAIT: Duration = Duration::from_secs(5);
/// Further packets that would have to wait are dropped.
const WAITING_BYTES: usize = 1 << 20;
/// After the rules could not be changed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const REDIAL_PAUSE: Duration = Duration::from_millis(250);

/// Forwards packets between a container and its tunnels to the other containers of its networks.
pub(super) struct Router {
    id: PeerId,
    inside: NetworkNamespace,
    device: Tun,
    neighbours: Neighbours,
    state: Mutex<State>,
}

struct State {
    routes: Routes,
    rules: Rules,
    files: Vec<ReplacedFile>,
    /// Both sides may open one at the same time. The last one is in use.
    tunnels: BTreeMap<PeerId, Vec<Arc<Tunnel>>>,
    dialing: BTreeSet<PeerId>,
    /// Packets without a tunnel, with their deadlines.
    waiting: Vec<(Instant, Vec<u8>)>,
    waiting_bytes: usize,
    /// Whether the rules may differ from the routes.
    is_dirty: bool,
    retry_at: Instant,
}

impl Router {
    /// Serves the tun device in the background.
    pub(super) fn start(
        membership: &Membership,
        id: PeerId,
        inside: NetworkNamespace,
        device: File,
        neighbours: Neighbours,
    ) -> io::Result<Arc<Self>> {
        let is_ranked = !membership.ranked.is_empty();
        let names = Names::new(inside.range, inside.address, membership.names.clone(), is_ranked);
        let unranked = membership.files().filter(|path| !membership.ranked.contains(path));
        let paths = membership.ranked.iter().chain(unranked);
        let state = Mutex::new(State {
            routes: Routes::new(names),
            rules: Rules::default(),
            files: paths.cloned().map(ReplacedFile::new).collect(),
            tunnels: BTreeMap::new(),
            dialing: BTreeSet::new(),
            waiting: Vec::new(),
            waiting_bytes: 0,
            is_dirty: false,
            retry_at: Instant::now(),
        });
        let router = Arc::new(Self { id, inside, device: Tun::new(device)?, neighbours, state });
        router.refresh(&mut router.state());
        tokio::spawn(Arc::clone(&router).read_device());
        tokio::spawn(Arc::clone(&router).tick());
        Ok(router)
    }

    /// Calls `ask` with the current names, and then adds a route for each address that it has looked up.
    pub(super) fn names<T>(&self, ask: impl FnOnce(&mut Names) -> T) -> T {
        let mut state = self.state();
        state.reload();
        let response = ask(&mut state.routes.names);
        state.is_dirty |= state.routes.names.take_lookups_changed();
        self.refresh(&mut state);
        response
    }

    /// Whether it has passed on all packets.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state();
        self.device.is_empty()
            && state.waiting.is_empty()
            && state.tunnels.values().flatten().all(|tunnel| tunnel.is_idle())
    }

    /// Uses a connection as the tunnel to a container, until it ends.
    pub(super) async fn serve_tunnel(
        self: Arc<Self>,
        stream: Box<dyn Connection>,
        (id, address): (PeerId, Ipv4Addr),
    ) {
        // Only an instance can be dialed again, so only its tunnel may time out early.
        if self.names(|names| names.instance_at(address).is_some()) {
            tunnel::set_silence_timeout(stream.tcp());
        }
        let tunnel = Arc::new(Tunnel::default());
        self.update_state(|state| {
            state.tunnels.entry(id).or_default().push(Arc::clone(&tunnel));
            state.routes.linked.insert(id, address);
            state.routes.down.remove(&id);
        });
        tunnel.carry(stream, |packet| self.deliver(id, packet)).await;
        self.update_state(|state| state.remove_closed_tunnels(id));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update_state(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        state.is_dirty = true;
        self.refresh_and_retry(&mut state);
    }

    async fn tick(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            self.refresh_and_retry(&mut self.state());
        }
    }

    /// Refreshes the routes, and tries again to send the packets that wait for a tunnel.
    fn refresh_and_retry(self: &Arc<Self>, state: &mut State) {
        self.refresh(state);
        state.waiting_bytes = 0;
        for (deadline, packet) in mem::take(&mut state.waiting) {
            self.send(state, &packet, deadline);
        }
        // Redials the peers that are down. No packet would do so while their names have other instances.
        for id in state.routes.down.clone() {
            self.dial(state, id);
        }
    }

    /// Reloads the network files, and updates the container's routes and nft rules if they may be out of date. After a
    /// failure, it does not try again for [`RETRY_PAUSE`].
    fn refresh(&self, state: &mut State) {
        state.reload();
        state.is_dirty |= state.routes.shortcuts_changed;
        if Instant::now() < state.retry_at || !state.is_dirty {
            return;
        }
        state.is_dirty = false;

        let State { routes, rules, .. } = state;
        let shortcuts = routes.shortcuts(|id| self.neighbours.bridge_to(id).is_some());
        let bridged = shortcuts
            .into_iter()
            .filter_map(|(address, id)| Some((address, Path::Bridge(self.neighbours.bridge_to(id)?, id))));
        // This cell's range is routed to the tunnels as a whole. Addresses of other ranges need their own routes.
        let addresses = routes.names.addresses().chain(routes.linked.values().copied());
        let tunneled = addresses
            .filter(|address| !self.inside.range.0.contains(address))
            .map(|address| (address, Path::Tunnel));
        let wanted = Rules { paths: tunneled.chain(bridged).collect(), relayed: routes.names.relayed() };

        if let Err(error) = rules.change_to(wanted, &self.inside) {
            report(error);
            state.is_dirty = true;
            state.retry_at = Instant::now() + RETRY_PAUSE;
        }
    }

    async fn read_device(self: Arc<Self>) {
        // Read and send under one lock, so that `is_idle` cannot miss a packet that is between the two.
        let pass_on = |buffer: &mut [u8]| {
            let mut state = self.state();
            let length = self.device.read(buffer)?;
            self.send(&mut state, &buffer[..length], Instant::now() + TUNNEL_WAIT);
            Ok(length)
        };
        self.device.read_all(pass_on).await;
    }

    /// Sends a packet of the container through the tunnel to its peer. Without a tunnel, dials the peer and queues the
    /// packet until `deadline`. After that, the packet is dropped.
    fn send(self: &Arc<Self>, state: &mut State, packet: &[u8], deadline: Instant) {
        let is_outgoing = true;
        let Some((flow, kind)) = packet::read(packet, is_outgoing) else { return };
        if kind == PacketKind::Call {
            state.reload();
        }
        let peer = state.routes.choose(flow, kind);
        if let Some(id) = peer
            && let Some(tunnel) = state.tunnels.get(&id).and_then(|tunnels| tunnels.last())
        {
            tunnel.send(flow, packet);
            state.routes.note_sent(flow, kind, id, packet);
            state.routes.bind(flow, id);
        } else if Instant::now() < deadline {
            if let Some(id) = peer {
                self.dial(state, id);
            }
            if state.waiting_bytes < WAITING_BYTES {
                state.waiting_bytes += packet.len();
                state.waiting.push((deadline, packet.to_vec()));
            }
        } else if kind == PacketKind::Call || peer.is_none() {
            // The wait for a tunnel is over. An open connection to a member gets no reset, so it outlasts a partition.
            if let Some(reset) = packet::reset(packet) {
                self.device.write(&reset);
            }
        }
    }

    /// Passes a packet from a tunnel to the container. If it refuses a call that another instance may take, sends the
    /// call there instead.
    fn deliver(self: &Arc<Self>, from: PeerId, packet: &[u8]) {
        let is_outgoing = false;
        let Some((flow, kind)) = packet::read(packet, is_outgoing) else { return };
        let mut state = self.state();
        if !state.routes.has_right_source(flow, kind, from) {
            return;
        }
        if let Some(refused_call) = state.routes.note_received(flow, kind, from) {
            return self.send(&mut state, &refused_call, Instant::now() + TUNNEL_WAIT);
        }
        state.routes.bind(flow, from);
        self.device.write(packet);
    }

    /// Resets the container's connections to a peer that has left the network, because a peer that was killed has
    /// closed none. The container responds to a probe of each, and its responses lead to resets.
    fn reset_connections_to(&self, state: &mut State, id: PeerId) {
        state.routes.down.remove(&id);
        let open = self
            .inside
            .open_connections()
            .into_iter()
            .filter(|flow| state.routes.bound_peer(*flow) == Some(id));
        for probe in open.filter_map(|flow| packet::probe(flow, self.inside.address)) {
            self.device.write(&probe);
        }
    }

    /// Opens and serves a tunnel to a peer in the background, unless that is under way. If the peer is not a known
    /// instance, resets the connections to it instead.
    fn dial(self: &Arc<Self>, state: &mut State, id: PeerId) {
        let Some(&Instance { tunnel_port, address, .. }) = state.routes.instance(id) else {
            return self.reset_connections_to(state, id);
        };
        if !state.dialing.insert(id) {
            return;
        }
        let router = Arc::clone(self);
        tokio::spawn(async move {
            match tunnel::open(tunnel_port, (router.id, router.inside.address)).await {
                Some(stream) => Arc::clone(&router).serve_tunnel(stream, (id, address)).await,
                None => router.update_state(|state| state.remove_closed_tunnels(id)),
            }
            sleep(REDIAL_PAUSE).await;
            router.state().dialing.remove(&id);
        });
    }
}

impl State {
    /// Reads the files if the node has replaced one.
    fn reload(&mut self) {
        if self.files.iter().any(ReplacedFile::is_replaced) {
            self.routes.names.load(self.files.iter_mut().filter_map(ReplacedFile::read));
            self.is_dirty = true;
        }
    }

    /// Forgets the closed tunnels to a container, and marks it as down if none is left.
    fn remove_closed_tunnels(&mut self, id: PeerId) {
        let tunnels = self.tunnels.entry(id).or_default();
        tunnels.retain(|tunnel| !tunnel.is_closed());
        if tunnels.is_empty() {
            self.tunnels.remove(&id);
            self.routes.linked.remove(&id);
            self.routes.down.insert(id);
        }
    }
}
