//! The endpoints of the names that programs on this worker have asked for.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::processes::lrp::endpoints::EndpointTable;
use tokio::time::{Instant, timeout};

use super::WorkerLink;
use crate::net::gateway::protocol::{Request, Response};

/// The time for which a list is served without asking again.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// The longest wait for a server. Resolvers wait a little longer.
const FETCH_MAX: Duration = Duration::from_secs(1);
/// The most names in the cache.
const NAMES_MAX: usize = 1_024;

/// A worker's cache of endpoint tables, by name.
#[derive(Default)]
pub(super) struct Cache {
    tables: Mutex<BTreeMap<String, (Instant, Arc<EndpointTable>)>>,
    /// One fetch runs at a time, so that a flood of queries delays no report.
    fetching: tokio::sync::Mutex<()>,
}

impl Cache {
    fn get(&self, name: &str, age_max: Duration) -> Option<Arc<EndpointTable>> {
        let tables = self.lock();
        let (fetched_at, table) = tables.get(name)?;
        let is_fresh = fetched_at.elapsed() <= age_max;
        is_fresh.then(|| Arc::clone(table))
    }

    /// Stores the table of a name. A full cache drops names that do not exist before others, the oldest first.
    fn put(&self, name: &str, table: EndpointTable) {
        let mut tables = self.lock();
        if tables.len() >= NAMES_MAX && !tables.contains_key(name) {
            let victim = tables.iter().min_by_key(|(name, (at, table))| (table.list(name).is_some(), *at));
            if let Some(name) = victim.map(|(name, _)| name.clone()) {
                tables.remove(&name);
            }
        }
        tables.insert(name.to_owned(), (Instant::now(), Arc::new(table)));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, Arc<EndpointTable>)>> {
        self.tables.lock().expect("no holder of this lock panics")
    }
}

impl WorkerLink {
    /// Returns the endpoint table for a name, from the cache if it is fresh, or else from a server. If no server
    /// responds, returns the last table that was fetched, however old; `None` if there is none.
    pub async fn endpoints(&self, name: &str) -> Option<Arc<EndpointTable>> {
        let cache = &self.0.endpoints;
        let name = name.to_ascii_lowercase();
        let fetch = async {
            let _fetching = cache.fetching.lock().await;
            // Another query may have fetched it during the wait for the lock.
            if cache.get(&name, FRESH_FOR).is_none()
                && let Ok(Response::Endpoints(table)) =
                    self.clone().request(Request::Endpoints(name.clone())).await
            {
                cache.put(&name, table);
            }
        };
        let is_connected = *self.0.is_connected.borrow();
        if is_connected && cache.get(&name, FRESH_FOR).is_none() {
            // An old list is better than none.
            let _ = timeout(FETCH_MAX, fetch).await;
        }
        cache.get(&name, Duration::MAX)
    }
}
