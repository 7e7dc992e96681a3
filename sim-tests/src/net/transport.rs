//! The transport of one incarnation of a node: its calls to other nodes, and their connections.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::ids::{ClusterId, DiskId, Incarnation, NodeId};
use capstan_raft_store::peer::{
    Channel, Introduction, KnownPeer, PeerError, PeerIdentity, PeerReply, PeerRequest, PeerService,
    SeedError, Transport, progress,
};
use futures::future::{self, BoxFuture};
use rand::RngExt;
use tokio::{sync::oneshot, time::Instant};

use super::{
    Arrived, Endpoint, Expected, Inner, Net, Parcel, PeerWaiting, Waiting, encode,
    rules::{Place, Rule, Stranger},
};

/// The longest deadline that a node may set. Without one it could wait for ever for a node that accepts a
/// call and never responds.
const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// At most this many calls of a node may wait for one other node, which might never respond. More would fill
/// its memory.
const WAITING_MAX: usize = 64;
/// The time limit for the list of members.
const MEMBERS_WITHIN: Duration = Duration::from_secs(2);
/// The shortest and the longest pause before a node dials again, in milliseconds, as in `node`.
const REDIAL_MS: (u64, u64) = (10, 500);

/// The connections between nodes.
#[derive(Default)]
pub(super) struct Connections(BTreeMap<(Place, Place, Channel), Connection>);

#[derive(Default, Clone, Copy)]
struct Connection {
    /// Counts the earlier connections.
    number: u64,
    redials_at: Option<Instant>,
}

impl Connections {
    /// The number of the current connection.
    pub(super) fn number(&self, link: (Place, Place, Channel)) -> u64 {
        self.0.get(&link).map_or(0, |connection| connection.number)
    }

    /// Whether calls fail at once, because the last connection has just broken.
    fn is_in_redial_backoff(&self, link: (Place, Place, Channel)) -> bool {
        let redials_at = self.0.get(&link).and_then(|connection| connection.redials_at);
        redials_at.is_some_and(|at| Instant::now() < at)
    }
}

#[derive(Clone)]
pub(super) struct NodeTransport {
    pub(super) net: Arc<Net>,
    pub(super) node: Place,
    pub(super) incarnation_no: u64,
}

impl Transport for NodeTransport {
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        self.exchange(to, AddressSource::ById, channel, request, deadline)
    }

    /// Asks the node that listens at `address` for the members of its cluster.
    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        let listener = self.net.lock().listener(address).filter(|listener| *listener != self.node);
        let Some(listener) = listener else {
            let reason = format!("no other node answers at {address}");
            return Box::pin(future::ready(Err(SeedError::Unreachable(reason))));
        };
        let to = NodeId(listener);
        let address = address.to_owned();
        let asked = self.exchange(
            to,
            AddressSource::ByAddress,
            Channel::Heartbeat,
            PeerRequest::Members,
            MEMBERS_WITHIN,
        );
        Box::pin(async move {
            match asked.await {
                Ok(PeerReply::Members(members)) => Ok(members),
                Ok(other) => {
                    Err(SeedError::Failed { address, reason: format!("node {to} answered {other:?}") })
                }
                Err(error) => Err(SeedError::Unreachable(error.to_string())),
            }
        })
    }

    fn before_serving(&self, this: Arc<dyn PeerService>) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(BeforeServing { transport: self.clone(), this }))
    }
}

/// The calls of a node that does not serve its peers yet.
struct BeforeServing {
    transport: NodeTransport,
    this: Arc<dyn PeerService>,
}

impl Transport for BeforeServing {
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let NodeTransport { net, node, incarnation_no } = &self.transport;
        let greeted = net.hello_before_serving(*node, *incarnation_no, to.0, &*self.this);
        let asked = self.transport.exchange(to, AddressSource::ByAddress, channel, request, deadline);
        Box::pin(async move {
            match greeted {
                Ok(()) => asked.await,
                Err(reason) => Err(PeerError::Unreachable { node: to, reason }),
            }
        })
    }

    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        self.transport.members_at(address)
    }
}

/// The way in which a node finds another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddressSource {
    /// At the address that it knows for this id.
    ById,
    /// At an address that an operator has named.
    ByAddress,
}

impl NodeTransport {
    /// Dials a node, sends it a request, and waits for the reply until the deadline.
    fn exchange(
        &self,
        to: NodeId,
        source: AddressSource,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let net = Arc::clone(&self.net);
        let from = self.node;
        let from_incarnation = self.incarnation_no;
        Box::pin(async move {
            let (answer, reply) = oneshot::channel();
            if deadline > DEADLINE_MAX {
                let found = format!("node {from} gives node {to} {deadline:?} for an answer");
                net.oracle.violated("every call to a peer has a deadline", found);
            }

            let call = {
                let inner = &mut *net.lock();
                // An incarnation that has ended sends nothing.
                let is_alive = inner.incarnation_of(from) == Some(from_incarnation);
                let dialled = if is_alive { Some(inner.dial(from, to.0, source, channel)) } else { None };
                if let Some(Dialled::Failed(reason)) = dialled {
                    return Err(PeerError::Unreachable { node: to, reason: reason.into() });
                }

                let waiting = PeerWaiting { from, to: to.0, channel, answer, moves_until: None };
                let call = inner.expect(Waiting::Peer(waiting));
                if inner.count_waiting_calls(from, to.0) > WAITING_MAX {
                    let found = format!("{WAITING_MAX} calls of node {from} wait for node {to} already");
                    net.oracle.violated("calls that wait for a peer are bounded", found);
                }

                match dialled {
                    Some(Dialled::Through(to_incarnation)) => {
                        let bytes = encode(&request);
                        inner.send_call(Arrived {
                            call,
                            connection: inner.connections.number((from, to.0, channel)),
                            from,
                            from_incarnation,
                            to: to.0,
                            to_incarnation,
                            channel,
                            bytes,
                        });
                    }
                    Some(Dialled::Nobody) => inner.handle_call_to_down_node(from, to.0, call),
                    Some(Dialled::Strange(stranger)) => {
                        if let Err(found) = inner.check_stranger_is_refused(from, to.0, stranger) {
                            net.oracle.violated("a hello refuses who was not dialled", found);
                        }
                        inner.refuse(from, to.0, call);
                    }
                    Some(Dialled::Failed(_)) | None => {}
                }
                call
            };
            net.posted.notify_one();

            let _remove_on_drop = Expected { net: &net, call };
            let makes_progress_until = || net.lock().moves_until(call);
            if let Some(Ok(reply)) = progress::timeout(deadline, makes_progress_until, reply).await {
                return reply;
            }
            Err(PeerError::NoAnswer { node: to, reason: format!("nothing came back within {deadline:?}") })
        })
    }
}

/// The result of dialling a node.
enum Dialled {
    /// A connection to this incarnation.
    Through(u64),
    /// The machine runs no such process, or is down.
    Nobody,
    /// The call cannot leave.
    Failed(&'static str),
    /// Another node responds at this address.
    Strange(Stranger),
}

impl Inner {
    /// Dials a node. May also schedule a break of the new connection.
    fn dial(&mut self, from: Place, to: Place, source: AddressSource, channel: Channel) -> Dialled {
        let link = (from, to, channel);
        if self.connections.is_in_redial_backoff(link) {
            return Dialled::Failed("the last connection has only just broken");
        }
        if let Some(stranger) = self.post.rules.stranger(from, to) {
            return Dialled::Strange(stranger);
        }
        if self.post.is_backed_up(from, to) {
            return Dialled::Failed("too many bytes wait to be sent");
        }
        if source == AddressSource::ById && !self.are_introduced(from, to) {
            match self.at_known_address(from, to) {
                Err(reason) => return Dialled::Failed(reason),
                Ok(None) => return Dialled::Nobody,
                Ok(Some(other)) if other != to => return Dialled::Strange(Stranger::Node(other)),
                Ok(Some(_)) => {}
            }
        }
        let Some(to_incarnation) = self.incarnation_of(to) else { return Dialled::Nobody };
        if self.post.rules.breaks(&mut self.post.rng) {
            let number = self.connections.number(link);
            let after = self.post.moment(Duration::from_millis(10));
            self.post.send_late(after, Parcel::Break { link, number });
        }
        Dialled::Through(to_incarnation)
    }

    /// Breaks the connections that these rules redirect, so that the next calls dial again.
    pub(super) fn break_misrouted_connections(&mut self, rules: &[Rule]) {
        for rule in rules {
            let Rule::Misroute(from, to, _) = *rule else { continue };
            for channel in Channel::ALL {
                self.break_connection((from, to, channel), None);
            }
        }
    }

    /// Breaks a connection, unless `number` names an earlier one. Waiting callers get an error. Messages on
    /// their way are lost, or arrive later.
    pub(super) fn break_connection(&mut self, link: (Place, Place, Channel), number: Option<u64>) {
        let connection = self.connections.0.entry(link).or_default();
        if number.is_some_and(|number| number != connection.number) {
            return;
        }
        let pause = Duration::from_millis(self.post.rng.random_range(REDIAL_MS.0..=REDIAL_MS.1));
        *connection = Connection { number: connection.number + 1, redials_at: Some(Instant::now() + pause) };
        for PeerWaiting { to, answer, .. } in self.take_calls_on_connection(link) {
            let node = NodeId(to);
            let _ = answer.send(Err(PeerError::NoAnswer { node, reason: "the connection broke".into() }));
        }
    }

    /// Checks that the hello fails when another node responds at the address of `dialled`.
    fn check_stranger_is_refused(
        &self,
        from: Place,
        dialled: Place,
        stranger: Stranger,
    ) -> Result<(), String> {
        // A node that does not serve yet has no services that could check the hello.
        let Some(caller) = self.party(from) else { return Ok(()) };
        let (stranger_hello, stranger_admits_caller) = match stranger {
            Stranger::Node(node) => {
                let Some(other) = self.party(node) else { return Ok(()) };
                (other.introduction(other.is_plain_with(&caller)), other.admits(&caller))
            }
            Stranger::OtherCluster => {
                let own_hello = caller.introduction(caller.is_plain_with(&caller));
                // A node without a cluster cannot tell the difference.
                let Some(cluster) = own_hello.identity.cluster else { return Ok(()) };
                (
                    introduction_from_other_cluster(
                        NodeId(dialled),
                        cluster,
                        &own_hello,
                        self.endpoint(dialled),
                    ),
                    Ok(()),
                )
            }
        };

        let is_connected = stranger_admits_caller.is_ok()
            && stranger_hello.identity.check_dialled(NodeId(dialled)).is_ok()
            && caller.services.peers.admit(&stranger_hello).is_ok();
        if is_connected {
            return Err(format!("node {from} dialled node {dialled} and admitted {stranger_hello:?}"));
        }
        capstan_model::sometimes!("another node answers at an address, and is refused");
        Ok(())
    }
}

/// A node with the same id in another cluster. It even has the key and the address of the node that was
/// dialled, as if its machine had moved to another cluster.
fn introduction_from_other_cluster(
    node: NodeId,
    own_cluster: ClusterId,
    mine: &Introduction,
    dialled_endpoint: Option<&Endpoint>,
) -> Introduction {
    let identity = PeerIdentity {
        cluster: Some(ClusterId(!own_cluster.0)),
        node,
        disk: DiskId(!mine.identity.disk.0),
        incarnation: Incarnation { node, boot: 1, nonce: !mine.identity.incarnation.nonce },
        cluster_version: mine.identity.cluster_version,
    };
    // A plain hello has neither a key nor an address.
    let dialled_endpoint = if mine.key.is_some() { dialled_endpoint } else { None };
    Introduction {
        identity,
        key: dialled_endpoint.map(|endpoint| endpoint.key),
        newest: mine.newest,
        address: dialled_endpoint.map(|endpoint| Arc::clone(&endpoint.address)),
    }
}
