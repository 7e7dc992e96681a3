//! Each server samples all sites and services, for its metrics and for the graphs of the web UI (ADR 80).
//!
//! The sampler proposes nothing, and the simulator does not run it. `sites` and `services` turn the counters of two
//! samples into differences.

mod services;
mod sites;

use std::{io, sync::Arc, time::Duration};

use capstan_api::{
    Api,
    ports::{Minute, ServiceMinute, ServiceTrouble, SiteMinute, minute_of},
};
use capstan_model::time::Timestamp;
use capstan_raft_store::{handle::ClusterHandle, peer::Transport, ports::Clock};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use tracing::warn;

pub(super) use self::services::ServiceMetrics;
use self::{services::Services, sites::Sites};
use crate::{
    os::clock::SystemClock,
    work::trends::{TrendStore, proxy::ProxyCounters},
};

/// A minute has three samples, the last of which is at its end.
const SAMPLE_EVERY: Duration = Duration::from_secs(20);

/// The last sample, for the metrics.
#[derive(Default)]
pub(super) struct LatestSample {
    /// Since the start of this server.
    pub(super) sites: ProxyCounters,
    pub(super) services: Vec<ServiceMetrics>,
}

/// What one sample writes to the store.
#[derive(Default)]
struct TrendUpdate {
    sites: Vec<(String, SiteMinute)>,
    services: Vec<(String, ServiceMinute)>,
    troubles: Vec<(String, ServiceTrouble)>,
}

pub(super) struct TrendSampler {
    cluster: ClusterHandle,
    transport: Arc<dyn Transport>,
    store: TrendStore,
    latest: watch::Sender<Arc<LatestSample>>,
}

impl TrendSampler {
    pub(super) fn new(cluster: ClusterHandle, transport: Arc<dyn Transport>, store: TrendStore) -> Self {
        Self { cluster, transport, store, latest: watch::Sender::default() }
    }

    pub(super) fn latest(&self) -> watch::Receiver<Arc<LatestSample>> {
        self.latest.subscribe()
    }

    /// Samples the proxies and the LRPs every [`SAMPLE_EVERY`], publishes the result for the metrics page, and stores
    /// the trends. Logs only the first of consecutive storage failures. Never returns.
    pub(super) async fn run(self, api: Api) {
        let mut sites = Sites::default();
        let mut services = Services::default();
        let mut has_failed = false;
        loop {
            let minute = next_sample().await;
            // Without a leader the state is old, and so is what it says about instances. The proxies still count.
            let has_leader = self.cluster.readiness().has_leader;
            let (readings, lrps) =
                tokio::join!(sites::read_proxies(&self.cluster, &*self.transport), api.sample_lrps());

            let mut update = TrendUpdate::default();
            let view = self.cluster.view();
            update.sites = sites.add(readings, &sites::names(view.state()), minute);
            drop(view);
            let metrics = services.add(lrps, minute, &mut update);
            if !has_leader {
                update.troubles.clear();
            }
            self.latest.send_replace(Arc::new(LatestSample { sites: sites.totals(), services: metrics }));

            let store = self.store.clone();
            let stored = spawn_blocking(move || update.store(&store, minute))
                .await
                .map_err(io::Error::other)
                .flatten();
            if !has_failed && let Err(error) = &stored {
                warn!(%error, "cannot store the trends of sites and services");
            }
            has_failed = stored.is_err();
        }
    }
}

/// Waits for the time of the next sample, which all servers share. Returns the minute that it belongs to; a sample
/// at a full minute belongs to the minute that has just ended.
async fn next_sample() -> Minute {
    let period = SAMPLE_EVERY.as_nanos() as u64;
    let now = SystemClock.wall();
    let due = Timestamp((now.0 / period + 1) * period);
    sleep(due.since(now)).await;
    minute_of(Timestamp(due.0 - 1))
}

impl TrendUpdate {
    /// Writes the measurements of `minute` to the store. Once an hour, it first deletes old trends.
    fn store(self, store: &TrendStore, minute: Minute) -> io::Result<()> {
        if minute.is_multiple_of(60) {
            store.remove_old()?;
        }
        for (site, measured) in self.sites {
            store.put_site(&site, minute, measured)?;
        }
        for (guid, measured) in self.services {
            store.put_service(&guid, minute, measured)?;
        }
        for (guid, trouble) in self.troubles {
            store.put_trouble(&guid, trouble)?;
        }
        Ok(())
    }
}
