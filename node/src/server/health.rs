//! The health of the node without that of the store, which the API adds.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use capstan_api::ports::NodeHealth;
use capstan_client::{
    cluster::{AlarmStatus, Diagnosis},
    doctor::Problem,
};
use capstan_raft_store::handle::ClusterHandle;

use super::{backups::Backups, machine::Machine, specs::OwnSpecs};
use crate::{gateway::Gateway, images::Images, tls::http::OwnCertificate};

pub(super) struct Health {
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
    pub(super) gateway: Gateway,
}

impl Health {
    pub(super) fn new(
        specs: OwnSpecs,
        certificate: Option<OwnCertificate>,
        must_require_auth: Option<ClusterHandle>,
        backups: Option<Backups>,
        machine: Arc<Machine>,
        images: Option<Arc<Images>>,
        gateway: Gateway,
    ) -> Self {
        Self {
            draining: AtomicBool::new(false),
            specs,
            certificate,
            must_require_auth,
            backups,
            machine,
            images,
            gateway,
        }
    }

    /// Makes the node report that it takes no new requests.
    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// The alarms of this node, each with the problem that it is about.
    fn known_alarms(&self) -> Vec<AlarmStatus> {
        let is_open = |cluster: &ClusterHandle| !cluster.view().state().auth.policy().required;
        let open = self.must_require_auth.as_ref().filter(|cluster| is_open(cluster)).map(|_| {
            "auth is no longer required, and other machines can reach this node: \
             run capstan auth require, or restart the node on loopback"
                .to_owned()
        });
        let alarms = [
            (Problem::Alarm, self.specs.alarm()),
            (Problem::Alarm, self.certificate.as_ref().and_then(OwnCertificate::alarm)),
            (Problem::AuthOff, open),
            (Problem::OldBackup, self.backups.as_ref().and_then(Backups::alarm)),
        ];
        alarms.into_iter().filter_map(|(code, text)| Some(AlarmStatus { code, text: text? })).collect()
    }
}

impl NodeHealth for Health {
    fn not_ready(&self) -> Vec<String> {
        if self.draining() { vec!["this node is shutting down".to_owned()] } else { Vec::new() }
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
            ..self.machine.facts()
        }
    }
}
