//! Resolves the host names of nodes, and remembers the last addresses of each, also across a restart.
//!
//! A name server often fails together with a part of the cluster, just when the other nodes need new connections.
//! So a failed or slow lookup falls back to the last result, as a resolver that serves stale data does (RFC 8767). A
//! fresh result always replaces it. An outdated address does no harm, because nodes identify each other by their keys.
//!
//! * `system`: the resolver of the operating system, and the file in the data directory.

mod system;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use capstan_model::ids::NodeId;
use capstan_raft_store::runtime;
use capstan_types::cluster::UnresolvedName;
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};
use tracing::{info, warn};

use self::system::SystemResolver;

/// The most remembered names: several times the servers of the largest cluster.
const NAMES_MAX: usize = 256;
/// The most remembered addresses of one name.
const ADDRESSES_MAX: usize = 16;
/// The most unresolved names in a status.
const REPORTED_MAX: usize = 16;
/// A connection waits this long for a lookup before it uses remembered addresses. An election may wait for it.
const DIAL_PATIENCE: Duration = Duration::from_millis(100);
/// A lookup that takes longer counts as failed until it ends.
pub(crate) const LOOKUP_PATIENCE: Duration = Duration::from_secs(2);
/// The time between two lookups of a server's name by another server, and after a failure by any node.
pub const SERVER_REFRESH: Duration = Duration::from_secs(10);
/// The same for a worker. Thousands of workers may share a name server.
pub(crate) const WORKER_REFRESH: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Receives the result of a lookup.
pub type LookupDone = Box<dyn FnOnce(io::Result<Vec<IpAddr>>) + Send>;

/// The name server and the file of a [`Resolver`], which the simulator replaces.
pub trait ResolverBackend: Send + Sync + 'static {
    /// Starts a lookup, and does not wait for it.
    fn look_up(&self, host: &str, done: LookupDone);

    /// Reads the file; a missing one is empty.
    fn load(&self) -> io::Result<String>;

    /// Replaces the file atomically. It may block.
    fn store(&self, content: &str) -> io::Result<()>;
}

/// Resolves host names, with their last addresses as the fallback. Clones share their memory.
#[derive(Clone)]
pub struct Resolver {
    backend: Arc<dyn ResolverBackend>,
    cache: watch::Sender<NameCache>,
}

#[derive(Default)]
struct NameCache {
    names: BTreeMap<String, NameEntry>,
    /// The host names of the servers that this node may have to dial.
    servers: BTreeMap<NodeId, String>,
    /// Whether the addresses have changed since the last attempt to store them.
    is_unsaved: bool,
}

#[derive(Default)]
struct NameEntry {
    /// The result of the last successful lookup.
    addresses: Vec<IpAddr>,
    /// The start of the last lookup of this process.
    started: Option<Instant>,
    /// Each name has at most one lookup at a time, so that a resolver that hangs blocks few threads.
    is_pending: bool,
    /// The error of the last lookup that has ended.
    error: Option<String>,
}

impl Resolver {
    /// Creates a resolver whose cache starts with the addresses that `backend` has stored. Unreadable entries are
    /// ignored.
    pub fn new(backend: Arc<dyn ResolverBackend>) -> Self {
        let content = backend.load().unwrap_or_else(|error| {
            warn!(%error, "cannot read the remembered addresses of other nodes");
            String::new()
        });
        Self { backend, cache: watch::Sender::new(NameCache::decode(&content)) }
    }

    /// The resolver of the node with this data directory. Only [`Self::follow`] writes to it.
    pub(crate) fn of(data: &Path) -> Self {
        Self::new(Arc::new(SystemResolver { data: Some(data.to_owned()) }))
    }

    /// The socket addresses for a connection to `host:port`. The caller limits the time.
    ///
    /// # Errors
    /// The lookup has failed, and no address is remembered.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (host, port) =
            split(address).ok_or_else(|| io::Error::other("it is not of the form host:port"))?;
        let found = self.resolve_host(host, DIAL_PATIENCE).await?;
        Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    /// Looks a host up. Returns its remembered addresses if the lookup fails, or has run for longer than `wait_max`.
    pub(crate) async fn resolve_host(&self, host: &str, wait_max: Duration) -> io::Result<Vec<IpAddr>> {
        if let Ok(literal) = host.parse() {
            return Ok(vec![literal]);
        }
        let started = self.start_lookup(host);
        // The lookup is also over if its entry was evicted, or if a later lookup has begun.
        let has_ended = |cache: &NameCache| {
            cache.names.get(host).is_none_or(|entry| !entry.is_pending || entry.started != Some(started))
        };
        let mut changes = self.cache.subscribe();
        let is_remembered = self.cache.borrow().addresses(host).is_ok();
        // Without remembered addresses there is no fallback, so wait for as long as the lookup takes.
        if is_remembered {
            let _ = timeout_at(started + wait_max, changes.wait_for(has_ended)).await;
        } else {
            let _ = changes.wait_for(has_ended).await;
        }
        self.cache.borrow().addresses(host)
    }

    /// Looks up the name of each server once per `refresh`, and stores all addresses. Never returns.
    ///
    /// Followers do not dial each other before an election, and a worker dials only one server. So connections
    /// alone would not teach a node the addresses that it needs after a failure. `servers` returns each `host:port`.
    pub async fn follow(self, refresh: Duration, servers: impl Fn() -> BTreeMap<NodeId, String>) {
        let mut changes = self.cache.subscribe();
        let mut has_store_failed = false;
        loop {
            self.refresh(&servers(), refresh);
            // Wake early when a lookup has changed an address.
            let _ = timeout(POLL_INTERVAL, changes.wait_for(|cache| cache.is_unsaved)).await;
            let is_unsaved = self.update(|cache| std::mem::take(&mut cache.is_unsaved));
            if !is_unsaved && !has_store_failed {
                continue;
            }

            // A failed write is retried in every round, but logged only once.
            let stored = self.store().await;
            if let Err(error) = &stored
                && !has_store_failed
            {
                warn!(%error, "cannot store the addresses of other nodes: the next start needs DNS");
            }
            has_store_failed = stored.is_err();
        }
    }

    /// Returns up to [`REPORTED_MAX`] servers whose host names do not resolve at present.
    pub fn unresolved(&self) -> Vec<UnresolvedName> {
        let cache = self.cache.borrow();
        let unresolved = cache.servers.iter().filter_map(|(node, host)| {
            let entry = cache.names.get(host)?;
            let mut name = UnresolvedName::default();
            name.node = node.0;
            name.host.clone_from(host);
            name.error = entry.failure()?;
            name.is_remembered = !entry.addresses.is_empty();
            Some(name)
        });
        unresolved.take(REPORTED_MAX).collect()
    }

    /// Starts a lookup for each server whose host name is due, and records these names as the current servers.
    fn refresh(&self, servers: &BTreeMap<NodeId, String>, refresh: Duration) {
        let host_names =
            servers.iter().filter_map(|(node, address)| Some((*node, host_name(address)?.to_owned())));
        let host_names: BTreeMap<NodeId, String> = host_names.collect();
        for host in host_names.values() {
            let is_due = self.cache.borrow().names.get(host).is_none_or(|entry| entry.is_due(refresh));
            if is_due {
                self.start_lookup(host);
            }
        }
        self.update(|cache| cache.servers = host_names);
    }

    /// Starts a lookup of the host, unless one is pending. Returns the time at which the new or pending lookup began.
    fn start_lookup(&self, host: &str) -> Instant {
        let now = Instant::now();
        let pending_since = self.update(|cache| {
            let entry = cache.entry(host);
            if entry.is_pending {
                return entry.started;
            }
            entry.is_pending = true;
            entry.started = Some(now);
            None
        });
        if let Some(started) = pending_since {
            return started;
        }

        let cache = self.cache.clone();
        let name = host.to_owned();
        let record_result: LookupDone =
            Box::new(move |result| cache.send_modify(|cache| cache.record(&name, result)));
        self.backend.look_up(host, record_result);
        now
    }

    async fn store(&self) -> io::Result<()> {
        let content = self.cache.borrow().encode();
        let backend = Arc::clone(&self.backend);
        runtime::spawn_blocking(move || backend.store(&content)).await.flatten()
    }

    /// Changes the cache without waking those who wait for a lookup.
    fn update<T: Default>(&self, change: impl FnOnce(&mut NameCache) -> T) -> T {
        let mut result = T::default();
        self.cache.send_if_modified(|cache| {
            result = change(cache);
            false
        });
        result
    }
}

/// A resolver without a file, for a machine that is not a node yet.
impl Default for Resolver {
    fn default() -> Self {
        Self::new(Arc::new(SystemResolver { data: None }))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl NameCache {
    /// Each line has a name and its addresses, separated by spaces.
    fn decode(content: &str) -> Self {
        let entries = content.lines().filter_map(|line| {
            let (host, addresses) = line.split_once(' ')?;
            let addresses = addresses.split(' ').take(ADDRESSES_MAX).map(|address| address.parse().ok());
            let addresses = addresses.collect::<Option<Vec<IpAddr>>>()?;
            Some((host.to_owned(), NameEntry { addresses, ..NameEntry::default() }))
        });
        Self { names: entries.take(NAMES_MAX).collect(), ..Self::default() }
    }

    fn encode(&self) -> String {
        let remembered = self.names.iter().filter(|(_, entry)| !entry.addresses.is_empty());
        let lines = remembered.map(|(host, entry)| {
            let addresses: Vec<String> = entry.addresses.iter().map(IpAddr::to_string).collect();
            format!("{host} {}\n", addresses.join(" "))
        });
        lines.collect()
    }

    /// Returns the cached addresses of `host`, or else the error of its last lookup.
    fn addresses(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let entry = self.names.get(host);
        if let Some(entry) = entry.filter(|entry| !entry.addresses.is_empty()) {
            return Ok(entry.addresses.clone());
        }
        let error = entry.and_then(|entry| entry.error.as_deref());
        Err(io::Error::other(error.unwrap_or("too many names are being looked up")))
    }

    /// Finds or adds the entry of a host. In a full cache, a new name replaces the one with the oldest lookup.
    fn entry(&mut self, host: &str) -> &mut NameEntry {
        if self.names.len() >= NAMES_MAX && !self.names.contains_key(host) {
            let oldest = self.names.iter().min_by_key(|(_, entry)| entry.started);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.names.remove(&oldest);
            }
        }
        self.names.entry(host.to_owned()).or_default()
    }

    /// Stores the result of a lookup. A failure keeps the remembered addresses. Logs when a remembered name starts to
    /// fail, and when a name resolves again.
    fn record(&mut self, host: &str, result: io::Result<Vec<IpAddr>>) {
        // The entry may have been evicted during the lookup.
        let Some(entry) = self.names.get_mut(host) else { return };
        entry.is_pending = false;
        match result {
            Ok(mut addresses) if !addresses.is_empty() => {
                addresses.truncate(ADDRESSES_MAX);
                // Name servers rotate the addresses of a name, which is not worth a write.
                self.is_unsaved |= BTreeSet::from_iter(&addresses) != BTreeSet::from_iter(&entry.addresses);
                entry.addresses = addresses;
                if entry.error.take().is_some() {
                    info!(host, "the name resolves again");
                }
            }
            failed => {
                let error =
                    failed.err().map_or_else(|| "it has no address".to_owned(), |error| error.to_string());
                if entry.error.is_none() && !entry.addresses.is_empty() {
                    warn!(host, error, "cannot resolve the name: using its last address");
                }
                entry.error = Some(error);
            }
        }
    }
}

impl NameEntry {
    fn is_due(&self, refresh: Duration) -> bool {
        let period = if self.error.is_some() { SERVER_REFRESH } else { refresh };
        self.started.is_none_or(|started| started.elapsed() >= period)
    }

    /// The reason why the name does not resolve: the error of the last lookup, or else that the present one hangs.
    fn failure(&self) -> Option<String> {
        if self.error.is_some() {
            return self.error.clone();
        }
        let hangs =
            self.is_pending && self.started.is_some_and(|started| started.elapsed() > LOOKUP_PATIENCE);
        hangs.then(|| no_response().to_string())
    }
}

/// The error of a lookup that has taken longer than [`LOOKUP_PATIENCE`].
pub(crate) fn no_response() -> io::Error {
    io::Error::other(format!("the name server did not respond within {} s", LOOKUP_PATIENCE.as_secs()))
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// The host of `host:port`, unless it is an IP address.
fn host_name(address: &str) -> Option<&str> {
    let (host, _) = split(address)?;
    let is_literal = address.parse::<SocketAddr>().is_ok() || host.parse::<IpAddr>().is_ok();
    (!is_literal).then_some(host)
}
