//! The last configuration of the ingress's proxies. Each of them polls it every second, and it rarely changes.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use capstan_model::{auth::projects::Projects, certificates::Config, ingress::PROXY, processes::lrp::Lrps};
use tokio::sync::Mutex;

use crate::http::memory::{self, Account, Memory, MemoryFull, Reservation};

/// The configurations for other proxies and for the managed ones. The holder of the lock may build one.
pub(crate) type ProxyConfigs = Arc<Mutex<[Option<ProxyConfig>; 2]>>;

/// A configuration in JSON, with all that it was built from.
pub(crate) struct ProxyConfig {
    pub(crate) inputs: ProxyInputs,
    json: Bytes,
    /// Each response has a clone.
    reservation: Arc<OnceLock<Reservation>>,
}

/// The facts that determine the configuration of the proxies.
pub(crate) struct ProxyInputs {
    /// The log index of the state with these LRPs, settings and servers.
    pub(crate) index: u64,
    pub(crate) lrps: Lrps,
    pub(crate) config: Config,
    /// They decide who has the right to a TCP port.
    pub(crate) projects: Projects,
    pub(crate) server_urls: Vec<String>,
    /// Pairs of a chain and its key, in PEM.
    pub(crate) certificates: Vec<(String, String)>,
}

impl ProxyConfig {
    pub(crate) fn new(inputs: ProxyInputs, json: Bytes) -> Self {
        Self { inputs, json, reservation: Arc::default() }
    }

    /// Returns the JSON for a response. All responses share these bytes, so they need no reservation of their
    /// own.
    pub(crate) fn body(&self) -> Bytes {
        memory::guarded(self.json.clone(), Arc::clone(&self.reservation))
    }

    /// Call this before dropping the configuration from the cache. If a response still refers to the JSON, this
    /// reserves memory for it until the last such response is dropped.
    pub(crate) fn retire(&self, memory: &Memory) -> Result<(), MemoryFull> {
        // Each response holds a clone of `self.reservation`.
        if Arc::strong_count(&self.reservation) > 1 {
            let mut reservation = memory.reservation(Self::account());
            reservation.resize(self.json.len())?;
            self.reservation.get_or_init(|| reservation);
        }
        Ok(())
    }

    pub(crate) fn account() -> Account {
        Account::Caller(PROXY.into())
    }
}

impl ProxyInputs {
    /// Whether both give the same configuration.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.lrps.is_unchanged(&other.lrps)
            && self.config == other.config
            && self.projects == other.projects
            && self.server_urls == other.server_urls
            && self.certificates == other.certificates
    }
}
