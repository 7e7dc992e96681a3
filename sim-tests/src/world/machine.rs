//! The machines of the world. They outlive the processes of their nodes.

use std::sync::{Arc, Mutex, MutexGuard, atomic::AtomicU32};

use capstan_model::members::KeyHash;
use capstan_model::secrets::Key;
use rand::{RngExt, rngs::SmallRng};
use tokio::time::Instant;

use super::MachineClock;
use crate::{disk::SimDisk, net::Endpoint};

/// A machine, as its operator has set it up.
pub(crate) struct Machine {
    pub(crate) disk: Arc<SimDisk>,
    pub(crate) clock: Arc<MachineClock>,
    /// This many of a thousand processes cannot be started, guardians included.
    pub(crate) scarcity: Arc<AtomicU32>,
    setup: Mutex<Setup>,
    keys: Mutex<Vec<Key>>,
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
        Arc::new(Self {
            disk: SimDisk::new(rng.random()),
            clock: Arc::new(MachineClock::new(start)),
            scarcity: Arc::default(),
            setup: Mutex::new(Setup { endpoint, seeds: Vec::new() }),
            keys: Mutex::default(),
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
        self.keys().clear();
        self.lock().endpoint.key = KeyHash(rng.random());
    }

    /// The file with the keys of secrets.
    pub(crate) fn keys(&self) -> MutexGuard<'_, Vec<Key>> {
        self.keys.lock().expect("nothing panics while holding it")
    }

    fn lock(&self) -> MutexGuard<'_, Setup> {
        self.setup.lock().expect("nothing panics while holding it")
    }
}
