//! The machines of the world. They outlive the processes of their nodes.

use std::sync::{
    Arc, Mutex, MutexGuard,
    atomic::{AtomicBool, AtomicU32, Ordering},
};

use capstan_model::cluster::members::KeyHash;
use capstan_model::secrets::Key;
use capstan_node::{config::worker_identity::WorkerIdentity, net::link::Link};
use rand::{RngExt, rngs::SmallRng};
use tokio::time::Instant;

use super::MachineClock;
use crate::{disk::SimDisk, log_load::SimLogs, net::Endpoint};

/// A machine, as its operator has set it up.
pub(crate) struct Machine {
    pub(crate) disk: Arc<SimDisk>,
    pub(crate) blob_disk: Arc<SimDisk>,
    pub(crate) logs: Arc<SimLogs>,
    pub(crate) clock: Arc<MachineClock>,
    /// This many of a thousand processes cannot be started, guardians included.
    pub(crate) scarcity: Arc<AtomicU32>,
    setup: Mutex<Setup>,
    keys: Mutex<Vec<Key>>,
    server_link: Mutex<Option<Arc<dyn Link>>>,
    /// The only file of a worker. A write is atomic and durable.
    identity: Mutex<Option<WorkerIdentity>>,
    was_copied: AtomicBool,
}

/// The parts of a setup that may change. The next start of the node uses them.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    /// Its address, its key and its program.
    pub(crate) endpoint: Endpoint,
    /// The addresses of members that the operator names, because the node may not know the current ones.
    pub(crate) seeds: Vec<String>,
}

impl Machine {
    /// A machine with an empty disk, a new key and a right clock.
    pub(super) fn new(rng: &mut SmallRng, start: Instant, address: Arc<str>, newest: u32) -> Arc<Self> {
        let endpoint = Endpoint { address, key: KeyHash(rng.random()), newest };
        let seed: u64 = rng.random();
        Arc::new(Self {
            disk: SimDisk::new(seed),
            blob_disk: SimDisk::new(!seed),
            logs: Arc::default(),
            server_link: Mutex::default(),
            clock: Arc::new(MachineClock::new(start)),
            scarcity: Arc::default(),
            setup: Mutex::new(Setup { endpoint, seeds: Vec::new() }),
            keys: Mutex::default(),
            identity: Mutex::default(),
            was_copied: AtomicBool::new(false),
        })
    }

    pub(crate) fn setup(&self) -> Setup {
        self.lock().clone()
    }

    /// Changes the setup for the next start.
    pub(crate) fn set_up(&self, change: impl FnOnce(&mut Setup)) {
        change(&mut self.lock());
    }

    /// Removes all data, and with it the node's key. The node must be down.
    pub(crate) fn wipe(&self, rng: &mut SmallRng) {
        self.disk.wipe();
        self.blob_disk.wipe();
        self.keys().clear();
        self.lock().endpoint.key = KeyHash(rng.random());
    }

    /// The file with the keys of secrets.
    pub(crate) fn keys(&self) -> MutexGuard<'_, Vec<Key>> {
        self.keys.lock().expect("nothing panics while holding it")
    }

    /// The link of its server, while that runs.
    pub(crate) fn server_link(&self) -> MutexGuard<'_, Option<Arc<dyn Link>>> {
        self.server_link.lock().expect("nothing panics while holding it")
    }

    /// Gives the machine the identity of a worker. Call it before the machine gets its place.
    pub(crate) fn make_worker(&self, identity: WorkerIdentity) {
        *self.identity() = Some(identity);
    }

    pub(super) fn is_worker(&self) -> bool {
        self.identity().is_some()
    }

    /// The content of the file of a worker. Panics on a server.
    pub(crate) fn worker_identity(&self) -> WorkerIdentity {
        self.identity().clone().expect("the machine is a worker")
    }

    /// Changes the stored identity of a worker, and returns the new one. Panics on a server.
    pub(crate) fn change_identity(&self, change: impl FnOnce(&mut WorkerIdentity)) -> WorkerIdentity {
        let mut identity = self.identity();
        let identity = identity.as_mut().expect("the machine is a worker");
        change(identity);
        identity.clone()
    }

    /// Notes that another process has started on a copy of its data directory.
    pub(super) fn note_copy(&self) {
        self.was_copied.store(true, Ordering::Relaxed);
    }

    pub(super) fn was_copied(&self) -> bool {
        self.was_copied.load(Ordering::Relaxed)
    }

    fn identity(&self) -> MutexGuard<'_, Option<WorkerIdentity>> {
        self.identity.lock().expect("nothing panics while holding it")
    }

    fn lock(&self) -> MutexGuard<'_, Setup> {
        self.setup.lock().expect("nothing panics while holding it")
    }
}
