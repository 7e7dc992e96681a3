//! Calls without a response so far.

use bytes::Bytes;
use capstan_raft_store::peer::{Channel, PeerError, PeerReply};
use http::Response;
use tokio::{sync::oneshot, time::Instant};

use super::{
    Inner, Net, NoResponse, Parcel,
    rules::{Place, Way},
};

/// The caller that waits.
pub(super) enum Waiting {
    Peer(PeerWaiting),
    Client(oneshot::Sender<Result<Response<Bytes>, NoResponse>>),
}

/// A call between nodes without a response so far.
pub(super) struct PeerWaiting {
    pub(super) from: Place,
    pub(super) to: Place,
    pub(super) channel: Channel,
    pub(super) answer: oneshot::Sender<Result<PeerReply, PeerError>>,
    /// The call or its reply crosses a slow link until then, which a node counts as progress.
    pub(super) moves_until: Option<Instant>,
}

impl Inner {
    /// Sends a call between nodes, or its reply.
    pub(super) fn send_for_call(&mut self, call: u64, way: Way, parcel: Parcel) {
        self.post.send(way, parcel);
        // While the message crosses a slow link, the call counts as making progress, and does not time out.
        if let Some(arrival) = self.post.connection_free_at(&way)
            && let Some(Waiting::Peer(waiting)) = self.waiting.get_mut(&call)
        {
            waiting.moves_until = waiting.moves_until.max(Some(arrival));
        }
    }

    /// Returns the time until which a call between nodes, or its reply, crosses a slow link. The caller counts that
    /// time as progress.
    pub(super) fn moves_until(&self, call: u64) -> Option<Instant> {
        match self.waiting.get(&call)? {
            Waiting::Peer(waiting) => waiting.moves_until,
            Waiting::Client(_) => None,
        }
    }

    /// Adds a call, and returns its number.
    pub(super) fn expect(&mut self, waiting: Waiting) -> u64 {
        self.next_call += 1;
        if let Waiting::Peer(waiting) = &waiting {
            *self.waiting_peers.entry((waiting.from, waiting.to)).or_default() += 1;
        }
        self.waiting.insert(self.next_call, waiting);
        self.next_call
    }

    /// The number of calls of one node that wait for another.
    pub(super) fn count_waiting_calls(&self, from: Place, to: Place) -> usize {
        self.waiting_peers.get(&(from, to)).copied().unwrap_or(0)
    }

    /// The calls that wait for a node.
    pub(super) fn calls_to(&self, node: Place) -> Vec<u64> {
        let is_to =
            |waiting: &Waiting| matches!(waiting, Waiting::Peer(PeerWaiting { to, .. }) if *to == node);
        self.waiting.iter().filter(|(_, waiting)| is_to(waiting)).map(|(call, _)| *call).collect()
    }

    /// Removes a waiting call, if it still waits.
    pub(super) fn stop_waiting_for(&mut self, call: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&call)?;
        if let Waiting::Peer(waiting) = &waiting
            && let Some(count) = self.waiting_peers.get_mut(&(waiting.from, waiting.to))
        {
            *count -= 1;
        }
        Some(waiting)
    }

    /// Removes all calls that wait on a connection.
    pub(super) fn take_calls_on_connection(&mut self, link: (Place, Place, Channel)) -> Vec<PeerWaiting> {
        let is_on = |waiting: &Waiting| match waiting {
            Waiting::Peer(PeerWaiting { from, to, channel, .. }) => (*from, *to, *channel) == link,
            Waiting::Client(_) => false,
        };
        let calls: Vec<u64> =
            self.waiting.iter().filter(|(_, waiting)| is_on(waiting)).map(|(call, _)| *call).collect();
        let taken = calls.into_iter().filter_map(|call| self.stop_waiting_for(call));
        taken
            .filter_map(|waiting| match waiting {
                Waiting::Peer(waiting) => Some(waiting),
                Waiting::Client(_) => None,
            })
            .collect()
    }
}

/// Removes a call when its caller stops waiting.
pub(super) struct Expected<'a> {
    pub(super) net: &'a Net,
    pub(super) call: u64,
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        drop(self.net.take_waiting(self.call));
        self.net.lock().post.withdraw(self.call);
    }
}
