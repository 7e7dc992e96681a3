//! The host names and addresses of machines. The state has the addresses. Only a machine knows its host name,
//! so this node asks each incarnation once.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use capstan_model::{
    ids::{Incarnation, NodeId},
    machine::state::State,
};
use capstan_ui::pages::cluster::machines::Host;
use futures::future::join_all;

use crate::{context::Context, ops::machines};

/// The most host names in memory. Beyond it, all are dropped and fetched again.
const NAMES_MAX: usize = 10_000;

/// The last host name that each machine has reported.
#[derive(Default)]
pub(crate) struct Hosts(Mutex<BTreeMap<NodeId, (Incarnation, String)>>);

impl Hosts {
    /// Returns the hosts by node id, without machines that have never started. Waits for about a second at most.
    pub(super) async fn of(
        &self,
        api: &Context,
        state: &State,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> BTreeMap<u64, Host> {
        let hosts = nodes.into_iter().map(|node| self.host(api, state, node));
        join_all(hosts).await.into_iter().flatten().collect()
    }

    /// Returns the id, host name and address of a node. Asks the node for its name, unless that is cached for its
    /// current incarnation or the node cannot be called. `None` if it has never started.
    async fn host(&self, api: &Context, state: &State, node: NodeId) -> Option<(u64, Host)> {
        let record = state.record(node)?;
        let is_current = self.names().get(&node).is_some_and(|(known, _)| *known == record.incarnation);
        if !is_current
            && machines::why_not_called(api, state, node).is_none()
            && let Some(name) = api.parts.other_nodes.host_name(node).await
        {
            let mut names = self.names();
            if names.len() >= NAMES_MAX {
                names.clear();
            }
            names.insert(node, (record.incarnation, name));
        }
        let name = self.names().get(&node).map(|(_, name)| name.clone()).unwrap_or_default();
        // The address of a worker has no port.
        let address =
            if state.is_worker(node) { &*record.peer_address } else { host_of(&record.peer_address) };
        Some((node.0, Host { name, address: address.to_owned() }))
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Incarnation, String)>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

/// The host in `host:port`.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}
