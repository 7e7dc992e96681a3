//! Compares each new state with the one before, and wakes the sessions whose assignments may differ.
//!
//! Sessions read only states that this task has compared. From a state in between, a session could send a
//! change that the next state takes back, and the comparison would show neither.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_model::{buggify, cluster::members::PresentMember, machine::state::State, placement::assignment};
use capstan_raft_store::peer::KnownPeer;
use tokio::time::{Instant, sleep, timeout_at};

use super::GatewayState;
use crate::net::link::CellInputs;

/// The pause between two comparisons, in which the changes of a busy cluster add up.
const PAUSE: Duration = Duration::from_millis(5);
/// The pause of a gateway that lags, in simulations.
const LONG_PAUSE: Duration = Duration::from_millis(300);
/// The pause between two updates of networks. One change there may concern every worker.
const NETWORKS_PAUSE: Duration = Duration::from_millis(250);
/// Without changes, the task checks this often whether any worker is left.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// A state and the servers of the cluster, as a gateway last saw them.
#[derive(Clone)]
pub(super) struct FollowedState {
    pub(super) state: Arc<State>,
    pub(super) servers: Arc<[KnownPeer]>,
    /// The log index of the first followed state with the present [`CellInputs`].
    pub(super) cells_changed_at: u64,
}

/// Follows the cluster state whenever at least one worker is connected, and drops the followed state in between.
pub(super) async fn run(shared: Arc<GatewayState>) {
    loop {
        shared.sessions.any().await;
        follow(&shared).await;
        shared.followed.send_replace(None);
    }
}

/// Publishes each new state to the sessions, and marks those as stale whose assignment may have changed. Changes of
/// networks are collected, and passed on at most once per [`NETWORKS_PAUSE`]. Returns when the last session has ended.
async fn follow(shared: &GatewayState) {
    let mut applied = shared.parts.cluster.watch();
    let mut changed_networks = BTreeSet::new();
    let mut networks_due = Instant::now();
    let mut cell_inputs = CellInputs::default();
    let mut cells_changed_at = 0;
    while !shared.sessions.is_empty() {
        applied.mark_unchanged();
        let state = Arc::new(shared.parts.cluster.view().state().clone());
        let servers = servers(&state);
        if cell_inputs.update(&state) {
            cells_changed_at = state.index();
        }
        let current =
            FollowedState { state: Arc::clone(&state), servers: Arc::clone(&servers), cells_changed_at };
        let previous = shared.followed.send_replace(Some(current));
        match previous {
            Some(before) if before.servers == servers => {
                let changed = assignment::changed(&before.state, &state).into_iter();
                for session in changed.filter_map(|node| shared.sessions.get(node)) {
                    session.mark_stale();
                }
                changed_networks.extend(assignment::changed_networks(&before.state, &state));
            }
            // The first state, or a change of the servers, concerns every worker.
            _ => {
                for session in &shared.sessions.all() {
                    session.mark_stale();
                }
            }
        }

        if !changed_networks.is_empty() && networks_due <= Instant::now() {
            let members = shared
                .sessions
                .all()
                .into_iter()
                .filter(|session| session.is_in_any_network(&changed_networks));
            for session in members {
                session.mark_stale();
            }
            changed_networks = BTreeSet::new();
            networks_due = Instant::now() + NETWORKS_PAUSE;
        }

        sleep(if buggify!("buggify: a gateway follows the state late") { LONG_PAUSE } else { PAUSE }).await;
        let until = if changed_networks.is_empty() { Instant::now() + IDLE_AFTER } else { networks_due };
        // The sender lives as long as the handle.
        let _ = timeout_at(until, applied.changed()).await;
    }
}

fn servers(state: &State) -> Arc<[KnownPeer]> {
    let peer = |(node, member): (_, &PresentMember)| {
        let address = state.nodes.get(&node).map_or(&member.address, |record| &record.peer_address);
        KnownPeer { node, key: Some(member.key), address: Arc::clone(address) }
    };
    state.members.present().map(peer).collect()
}
