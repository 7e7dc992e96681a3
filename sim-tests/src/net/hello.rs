//! The beginning of a connection between two nodes: one finds the address of the other, and both introduce
//! themselves.
//!
//! The nodes' own services decide which nodes they admit. This file replaces only sockets and TLS, and checks
//! the decisions against the members in the state.

use std::sync::Arc;

use capstan_model::{
    cluster::members::{KeyHash, Member},
    ids::NodeId,
    machine::{state::State, versions},
};
use capstan_raft_store::peer::{Introduction, PeerService};

use super::{Arrived, Inner, Net, Services, rules::Place};

/// The end of a node's connections.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    /// `host:port` at which it listens to its peers.
    pub(crate) address: Arc<str>,
    pub(crate) key: KeyHash,
    /// The newest cluster version that its program knows.
    pub(crate) newest: u32,
}

/// A node at one end of a new connection.
pub(super) struct Party {
    place: Place,
    endpoint: Endpoint,
    pub(super) services: Services,
}

/// A connection that one end has refused.
pub(super) enum Refusal {
    /// One end was removed, or one of them is behind.
    Right,
    /// The reason of a node that should have admitted the other one.
    Wrong(String),
}

impl Party {
    /// Whether a connection of these two has no encryption, because one program does not know it.
    pub(super) fn is_plain_with(&self, other: &Self) -> bool {
        self.endpoint.newest.min(other.endpoint.newest) < versions::MEMBERS
    }

    /// Returns what this node tells about itself in the handshake. On an unencrypted connection (`is_plain`) it sends
    /// neither its key nor its address, and claims the first version.
    pub(super) fn introduction(&self, is_plain: bool) -> Introduction {
        let identity = self.services.peers.identity();
        if is_plain {
            return Introduction { identity, key: None, newest: versions::FIRST, address: None };
        }
        let Endpoint { address, key, newest } = self.endpoint.clone();
        Introduction { identity, key: Some(key), newest, address: Some(address) }
    }

    /// Whether this node accepts a connection with another one.
    pub(super) fn admits(&self, other: &Self) -> Result<(), String> {
        let is_plain = self.is_plain_with(other);
        let knows_encryption = self.endpoint.newest >= versions::MEMBERS;
        if is_plain && knows_encryption && !self.services.peers.allows_plain() {
            return Err(format!("node {} does not encrypt its connections", other.place));
        }
        self.services.peers.admit(&other.introduction(is_plain)).map_err(|error| error.to_string())
    }

    /// Fails if this node should not have admitted `other`: by its own state, `other` was removed or has another key.
    fn check_admission(&self, other: &Self) -> Result<(), String> {
        let view = self.services.cluster.view();
        let objection = match view.state().members.get(NodeId(other.place)) {
            Some(Member::Removed(_)) => "which was removed",
            Some(Member::Present(member))
                if !self.is_plain_with(other) && member.key != other.endpoint.key =>
            {
                "which has another key"
            }
            _ => return Ok(()),
        };
        Err(format!("node {} admitted node {}, {objection}", self.place, other.place))
    }

    /// Whether this node lags behind `committed`, which justifies a refused connection with `other`. That is so if its
    /// state has an older version or lacks `other`, or if its binary is too old for the cluster.
    fn is_behind(&self, other: &Self, committed: &State) -> bool {
        let view = self.services.cluster.view();
        let state = view.state();
        let lacks_member = committed.members.are_known() && state.members.get(NodeId(other.place)).is_none();
        state.version() < committed.version() || lacks_member || self.endpoint.newest < committed.version()
    }
}

impl Net {
    /// Exchanges the hello of a connection, once for each pair of incarnations.
    pub(super) fn introduce(&self, arrived: &Arrived) -> Result<(), Refusal> {
        let pair = (arrived.from_incarnation, arrived.to_incarnation);
        let (sender, receiver) = {
            let inner = self.lock();
            if inner.introduced.contains(&pair) {
                return Ok(());
            }
            let is_up = inner.incarnation_of(arrived.from) == Some(arrived.from_incarnation);
            // A sender that has ended says no hello.
            if !is_up {
                return Ok(());
            }
            let Some(sender) = inner.party(arrived.from) else { return Ok(()) };
            let Some(receiver) = inner.party(arrived.to) else { return Ok(()) };
            (sender, receiver)
        };

        if let Err(reason) = receiver.admits(&sender).and_then(|()| sender.admits(&receiver)) {
            let committed = self.oracle.committed_state();
            let is_removed = |party: &Party| {
                matches!(committed.members.get(NodeId(party.place)), Some(Member::Removed(_)))
            };
            if is_removed(&sender) {
                // The first byte is the variant of the request: 1 and 2 are a vote and a pre-vote.
                let is_vote = matches!(arrived.bytes.first(), Some(1 | 2));
                capstan_model::sometimes!("a removed node asks for votes", is_vote);
            }
            let is_refusal_justified = is_removed(&sender)
                || is_removed(&receiver)
                || sender.is_behind(&receiver, &committed)
                || receiver.is_behind(&sender, &committed);
            return Err(if is_refusal_justified { Refusal::Right } else { Refusal::Wrong(reason) });
        }

        for (host, guest) in [(&receiver, &sender), (&sender, &receiver)] {
            if let Err(found) = host.check_admission(guest) {
                self.oracle.violated("a node admits only members, by their keys", found);
            }
        }
        self.lock().introduced.insert(pair);
        Ok(())
    }

    /// The hello of each node that serves.
    pub(crate) fn introductions(&self) -> Vec<Introduction> {
        self.parties().iter().map(|party| party.introduction(false)).collect()
    }

    /// Returns the first node that would accept a connection from `stranger`, if there is one.
    pub(crate) fn would_admit(&self, stranger: &Introduction) -> Option<Place> {
        let parties = self.parties();
        let admits = |party: &&Party| party.services.peers.admit(stranger).is_ok();
        parties.iter().find(admits).map(|party| party.place)
    }

    fn parties(&self) -> Vec<Party> {
        let inner = self.lock();
        inner.stations.keys().filter_map(|place| inner.party(*place)).collect()
    }

    /// Exchanges the hello of a node that does not serve yet, which `this` introduces. The error is the
    /// reason why there is no connection.
    pub(super) fn hello_before_serving(
        &self,
        from: Place,
        incarnation_no: u64,
        to: Place,
        this: &dyn PeerService,
    ) -> Result<(), String> {
        let address = this.address_of(NodeId(to)).ok_or("its address is unknown")?;
        let (endpoint, other) = {
            let inner = self.lock();
            let station = inner.stations.get(&from);
            let station = station.filter(|station| station.incarnation_no == incarnation_no);
            let endpoint = station.map(|station| station.endpoint.clone()).ok_or("this node has ended")?;
            let other = inner.listener(&address).and_then(|place| inner.party(place));
            (endpoint, other.ok_or("no node answers at its address")?)
        };

        if other.endpoint.newest < versions::MEMBERS {
            return Err(format!("node {to} does not encrypt its connections"));
        }

        // Each side must admit the other.
        let Endpoint { address, key, newest } = endpoint;
        let introduction =
            Introduction { identity: this.identity(), key: Some(key), newest, address: Some(address) };
        other.services.peers.admit(&introduction).map_err(|error| error.to_string())?;
        let response = other.introduction(false);
        response.identity.check_dialled(NodeId(to)).map_err(|error| error.to_string())?;
        this.admit(&response).map_err(|error| error.to_string())
    }
}

impl Inner {
    /// A node that serves.
    pub(super) fn party(&self, place: Place) -> Option<Party> {
        let station = self.stations.get(&place)?;
        Some(Party { place, endpoint: station.endpoint.clone(), services: station.services.clone()? })
    }

    /// Whether the current incarnations of two nodes have a connection.
    pub(super) fn are_introduced(&self, from: Place, to: Place) -> bool {
        let pair = self.incarnation_of(from).zip(self.incarnation_of(to));
        pair.is_some_and(|pair| self.introduced.contains(&pair))
    }

    /// The node at the address that `from` has for `to`, if any node responds there. Fails if `from` cannot
    /// dial.
    pub(super) fn at_known_address(&self, from: Place, to: Place) -> Result<Option<Place>, &'static str> {
        let caller = self.stations.get(&from).and_then(|station| station.services.as_ref());
        let caller = caller.ok_or("this node is still starting")?;
        let address = caller.peers.address_of(NodeId(to)).ok_or("its address is unknown")?;
        Ok(self.listener(&address))
    }

    /// The node that listens at an address.
    pub(super) fn listener(&self, address: &str) -> Option<Place> {
        let mut stations = self.stations.iter();
        stations.find(|(_, station)| *station.endpoint.address == *address).map(|(place, _)| *place)
    }

    /// The end of the connections of a node that is up.
    pub(super) fn endpoint(&self, place: Place) -> Option<&Endpoint> {
        self.stations.get(&place).map(|station| &station.endpoint)
    }
}
