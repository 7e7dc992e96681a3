//! The health of the node without that of the store, which the API adds.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use capstan_api::ports::NodeHealth;
use capstan_client::{
    cluster::{AlarmStatus, Diagnosis},
    doctor::Problem,
};
use capstan_model::machine::versions;
use capstan_raft_store::{handle::ClusterHandle, ports::Clock};
use capstan_types::cluster::MachineFacts;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::{backups::Backups, machine::Machine, open_node::OpenNode, specs::OwnSpecs};
use crate::{
    net::{gateway::Gateway, peer::PeerNet, tls::http::OwnCertificate},
    os::clock::SystemClock,
    rpc::machine::{OwnMachine, facts_of},
    work::images::Images,
};

const MACHINES_POLL_EVERY: Duration = Duration::from_secs(2);

/// A new cluster keeps the first version if a voter has the first release, or fails right after the bootstrap.
/// The others can still serve, so they are ready after this time.
const VERSION_WAIT_MAX: Duration = Duration::from_secs(20);

/// The sources of a node's health status.
pub(super) struct Health {
    /// The cluster, if this incarnation takes part in its bootstrap.
    new_cluster: Option<ClusterHandle>,
    cluster: ClusterHandle,
    draining: AtomicBool,
    specs: OwnSpecs,
    /// The certificate of the configuration, if it has one.
    certificate: Option<OwnCertificate>,
    /// The cluster, if it must require authentication because other machines can reach this node.
    must_require_auth: Option<ClusterHandle>,
    /// The scheduled backups, if this node makes any.
    backups: Option<Backups>,
    machine: Arc<Machine>,
    images: Option<Arc<Images>>,
    net: PeerNet,
    pub(super) gateway: Gateway,
    /// The facts of the machines that have a problem, by name.
    machines: watch::Sender<BTreeMap<String, MachineFacts>>,
}

impl Health {
    pub(super) fn new(
        node: &OpenNode,
        specs: OwnSpecs,
        certificate: Option<OwnCertificate>,
        backups: Option<Backups>,
        machine: Arc<Machine>,
        gateway: Gateway,
    ) -> Self {
        Self {
            new_cluster: node.is_new.then(|| node.cluster.clone()),
            cluster: node.cluster.clone(),
            draining: AtomicBool::new(false),
            specs,
            certificate,
            must_require_auth: node.config.http_needs_auth.then(|| node.cluster.clone()),
            backups,
            machine,
            images: node.host.images.clone(),
            net: node.net.clone(),
            machines: watch::Sender::default(),
            gateway,
        }
    }

    /// Examines this machine and, on the leader, asks workers for the causes of their alarms. Never returns.
    pub(super) async fn follow_machines(self: Arc<Self>, cluster: ClusterHandle, own: OwnMachine) {
        let transport = self.gateway.transport(Arc::new(self.net.clone()));
        loop {
            sleep(MACHINES_POLL_EVERY).await;
            let alarmed_names = self.gateway.summary().into_iter().flat_map(|health| health.alarmed.names);
            let alarmed = alarmed_names
                .filter_map(|name| cluster.view().state().named(&name).map(|node| (name, node)))
                .collect();
            let mut facts_by_name = facts_of(&*transport, alarmed).await;

            let own = own.clone();
            let mut own_facts = spawn_blocking(move || own.facts()).await.unwrap_or_default();
            // The first disk is that of the data directory, which the status has already.
            if !own_facts.disks.is_empty() {
                own_facts.disks.remove(0);
            }
            facts_by_name.insert(cluster.view().state().name(cluster.node_id()).to_string(), own_facts);

            facts_by_name.retain(|_, facts| facts.show_problem());
            self.machines.send_replace(facts_by_name);
        }
    }

    /// Makes the node report that it takes no new requests.
    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Whether this node has bootstrapped a cluster that is still at the first cluster version, which refuses steps,
    /// secrets and invitations. The node waits for the upgrade until the cluster is [`VERSION_WAIT_MAX`] old.
    fn awaits_version(&self) -> bool {
        let Some(view) = self.new_cluster.as_ref().map(ClusterHandle::view) else { return false };
        let age = view.state().cluster.map(|cluster| SystemClock.wall().since(cluster.founded_at));
        view.state().version() == versions::FIRST && age.is_none_or(|age| age < VERSION_WAIT_MAX)
    }

    /// The alarms of this node, each with the problem that it is about.
    fn known_alarms(&self) -> Vec<AlarmStatus> {
        let is_auth_off = self
            .must_require_auth
            .as_ref()
            .is_some_and(|cluster| !cluster.view().state().auth.policy().required);
        let auth_off = is_auth_off.then(|| {
            "auth is no longer required, and other machines can reach this node: \
             run capstan auth require, or restart the node on loopback"
                .to_owned()
        });
        let alarms = [
            (Problem::Alarm, self.specs.alarm()),
            (Problem::Alarm, self.certificate.as_ref().and_then(OwnCertificate::alarm)),
            (Problem::AuthOff, auth_off),
            (Problem::OldBackup, self.backups.as_ref().and_then(Backups::alarm)),
        ];
        alarms.into_iter().filter_map(|(code, text)| Some(AlarmStatus { code, text: text? })).collect()
    }
}

impl NodeHealth for Health {
    fn not_ready(&self) -> Vec<String> {
        let reasons = [
            (self.draining(), "this node is shutting down"),
            (self.awaits_version(), "the new cluster does not have its version yet"),
        ];
        reasons.into_iter().filter(|(holds, _)| *holds).map(|(_, reason)| reason.to_owned()).collect()
    }

    fn alarms(&self) -> Vec<String> {
        self.known_alarms().into_iter().map(|alarm| alarm.text).collect()
    }

    fn draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    fn machine(&self) -> Diagnosis {
        Diagnosis {
            certificate: self.certificate.as_ref().and_then(OwnCertificate::status),
            backups: self.backups.as_ref().map(Backups::status),
            alarms: self.known_alarms(),
            pulls: self.images.iter().flat_map(|images| images.pulls.all()).collect(),
            workers: self.gateway.summary(),
            forwarding: self.gateway.forwarding().unhealthy_nodes(self.cluster.view().state()),
            machines: self.machines.borrow().clone(),
            connected_peers: self.net.connected_peers().into_iter().map(|peer| peer.0).collect(),
            ..self.machine.facts()
        }
    }
}
