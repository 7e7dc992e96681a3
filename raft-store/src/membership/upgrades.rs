//! Prepares the next cluster version.
//!
//! While the cluster is below the newest version that this binary knows, the node reports that to the leader
//! once a second ([`UpgradeReadiness`]), and the leader responds with the [`Upgrade`] that it plans. State is not
//! involved, so this works while some nodes run the first release. The file `version` has the time at which
//! this binary first ran here, and the choice of the operators. An older binary raises the boot count, but
//! does not write this file. So this binary notices that the node went back to an older one, and starts the
//! waiting time anew.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{
    ids::NodeId,
    machine::versions::{self, Upgrade, UpgradeChoice, UpgradeReadiness},
    time::Timestamp,
};
use openraft::async_runtime::WatchReceiver as _;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    cluster::NodeCore,
    membership::known_peers::KnownPeers,
    peer::{Channel, ForwardError, PeerReply, PeerRequest, Transport},
    storage::{
        engine::{Disk, replace_file},
        rows,
    },
};

pub(crate) const FILE: &str = "version";

const EVERY: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that has not reported for longer may have gone back to its older binary.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);
/// Nodes that have sent heartbeats within this time must know the next version, even if they do not vote.
const ACTIVE_WITHIN: Duration = Duration::from_secs(3_600);
/// The time for which operators leave nodes out. If such a node returns later, the upgrade waits for it
/// again.
const LEFT_OUT_FOR: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
enum StoredUpgrade {
    V1 {
        newest: u32,
        since: Timestamp,
        #[serde(rename = "wish")]
        choice: UpgradeChoice,
        /// The boot count of the last incarnation that ran a program with this file.
        boot: u64,
    },
}

/// Tracks the readiness of the nodes for the next cluster version.
pub(crate) struct Upgrades {
    disk: Arc<dyn Disk>,
    boot: u64,
    /// This node's own report, as in the file.
    own: Mutex<UpgradeReadiness>,
    /// Nodes that operators leave out, until this time.
    left_out: Mutex<Option<(Vec<NodeId>, Instant)>>,
    /// On the leader: the reports of other nodes, with the times of their arrival.
    reports: Mutex<BTreeMap<NodeId, (UpgradeReadiness, Instant)>>,
    /// On other nodes: the last response of the leader.
    planned: Mutex<Option<Upgrade>>,
}

impl Upgrades {
    /// Reads the stored choice and waiting time, and writes the file for this boot. The waiting time starts anew if
    /// this binary knows other versions than the last one, or if an older binary has run in between. `boot` is the
    /// boot count of this incarnation.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        node: NodeId,
        boot: u64,
        newest: u32,
        now: Timestamp,
    ) -> io::Result<Self> {
        let (since, choice) = match rows::read_dispensable(&*disk, FILE)? {
            Some(StoredUpgrade::V1 { newest: stored_newest, since, choice, boot: stored_boot })
                if stored_newest == newest && stored_boot + 1 == boot =>
            {
                (since, choice)
            }
            Some(StoredUpgrade::V1 { choice: UpgradeChoice::Hold, .. }) => (now, UpgradeChoice::Hold),
            // A stored `Now` was meant for the previous upgrade.
            Some(_) | None => (now, UpgradeChoice::Wait),
        };
        let own = UpgradeReadiness { node, newest, since, choice, without: vec![] };
        // A program of the first release has no such file.
        if newest > versions::FIRST {
            write(&*disk, boot, &own)?;
        }
        Ok(Self {
            disk,
            boot,
            own: Mutex::new(own),
            left_out: Mutex::default(),
            reports: Mutex::default(),
            planned: Mutex::default(),
        })
    }

    pub(crate) fn set_choice(&self, choice: UpgradeChoice) -> io::Result<()> {
        let mut own = lock(&self.own);
        let changed = UpgradeReadiness { choice, ..own.clone() };
        if changed != *own {
            write(&*self.disk, self.boot, &changed)?;
            *own = changed;
        }
        Ok(())
    }

    pub(crate) fn leave_out(&self, nodes: Vec<NodeId>) {
        *lock(&self.left_out) = Some((nodes, Instant::now() + LEFT_OUT_FOR));
    }

    /// Returns this node's upgrade report for the leader. It includes the lost nodes that an operator has asked to
    /// leave out of the upgrade, until that request expires.
    fn own_report(&self) -> UpgradeReadiness {
        let left_out = lock(&self.left_out).clone().filter(|(_, until)| Instant::now() < *until);
        let without = left_out.map(|(nodes, _)| nodes).unwrap_or_default();
        UpgradeReadiness { without, ..lock(&self.own).clone() }
    }

    pub(crate) fn planned(&self) -> Option<Upgrade> {
        lock(&self.planned).clone()
    }

    /// The reports of all nodes that are ready now, this one included.
    pub(crate) fn ready(&self, peers: &KnownPeers) -> Vec<UpgradeReadiness> {
        let mut reports = lock(&self.reports);
        reports.retain(|_, (_, at)| at.elapsed() <= REPORTED_WITHIN);
        // A node that has gone back to its older binary says so when it connects.
        let is_current =
            |ready: &UpgradeReadiness| peers.newest(ready.node).is_none_or(|newest| newest >= ready.newest);
        let others = reports.values().map(|(ready, _)| ready.clone()).filter(is_current);
        [self.own_report()].into_iter().chain(others).collect()
    }
}

fn write(disk: &dyn Disk, boot: u64, own: &UpgradeReadiness) -> io::Result<()> {
    let &UpgradeReadiness { newest, since, choice, .. } = own;
    replace_file(disk, "", FILE, &rows::seal(&StoredUpgrade::V1 { newest, since, choice, boot }, &[]))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

/// Reports this node's readiness to the leader once a second, and keeps the upgrade that the leader plans. Ends
/// when the cluster has the newest version that this binary knows.
pub(crate) async fn report(shared: Arc<NodeCore>, transport: Arc<dyn Transport>) {
    let is_upgrade_pending = || shared.publisher.view().state().version() < shared.newest;
    let was_upgrade_pending = is_upgrade_pending();
    while is_upgrade_pending() {
        let leader = *shared.leader.borrow();
        let leader = leader.filter(|leader| {
            let view = shared.publisher.view();
            *leader != shared.incarnation.node && shared.peers.understands_members(view.state(), *leader)
        });
        if let Some(leader) = leader {
            let request = PeerRequest::Ready(shared.upgrades.own_report());
            match transport.call(leader, Channel::Heartbeat, request, RESPONSE_TIMEOUT).await {
                Ok(PeerReply::Ready(Ok(planned))) => *lock(&shared.upgrades.planned) = planned,
                response => tracing::debug!(?response, "the leader did not take the report about versions"),
            }
        } else {
            // Without such a leader, no node plans the next version.
            *lock(&shared.upgrades.planned) = None;
        }
        tokio::time::sleep(EVERY).await;
    }

    // Starts the minute after which connections without encryption end.
    shared.allows_plain();
    *lock(&shared.upgrades.planned) = None;
    // Resets the operators' choice, because its upgrade is done. A hold that was set after the version was raised
    // concerns the next upgrade, and stays.
    let is_fulfilled = was_upgrade_pending || lock(&shared.upgrades.own).choice == UpgradeChoice::Now;
    if is_fulfilled && let Err(error) = shared.upgrades.set_choice(UpgradeChoice::Wait) {
        tracing::error!(%error, "cannot store that the cluster version was raised");
    }
}

impl NodeCore {
    /// Plans the next cluster version as the leader. All voters and all recently active nodes must be ready for it,
    /// except those that are gone.
    pub(crate) fn plan_upgrade(&self) -> Option<Upgrade> {
        let mut required: BTreeSet<NodeId> = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.voter_ids().map(NodeId).collect()
        };
        let active = self.heartbeats.seen().into_iter().filter(|node| node.silence <= ACTIVE_WITHIN);
        required.extend(active.map(|node| node.incarnation.node));
        let view = self.publisher.view();
        let state = view.state();
        let required: Vec<NodeId> = required.into_iter().filter(|node| !state.is_gone(*node)).collect();
        let is_lost = |node: &NodeId| state.nodes.get(node).is_some_and(|record| record.lost);
        let lost: Vec<NodeId> = required.iter().copied().filter(is_lost).collect();

        let ready = self.upgrades.ready(&self.peers);
        // Rounded down, so that "now" has come for a caller that has read its clock just before.
        let now = Timestamp(self.heartbeats.wall().as_secs() * 1_000_000_000);
        versions::next(state.version(), &required, &lost, &ready, now)
    }

    /// Responds to the report of another node, if this one leads.
    pub(crate) async fn handle_upgrade_report(
        &self,
        from: NodeId,
        ready: UpgradeReadiness,
    ) -> Result<Option<Upgrade>, ForwardError> {
        if ready.node != from {
            let reason = format!("node {from} reported in the name of node {}", ready.node);
            return Err(ForwardError::Unknown { reason });
        }
        if !self.leads() {
            return Err(self.not_leader().await);
        }
        lock(&self.upgrades.reports).insert(from, (ready, Instant::now()));
        Ok(self.plan_upgrade())
    }
}

#[cfg(test)]
mod tests;
