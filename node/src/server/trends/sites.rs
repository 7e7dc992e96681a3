//! Adds up what all proxies have counted for each site since the last sample.

use std::collections::{BTreeMap, BTreeSet};

use capstan_api::ports::{Minute, SiteMinute};
use capstan_model::{
    ingress::{PROXY, metrics, routes},
    machine::{state::State, versions},
    processes::lrp::actual::InstancePhase,
};
use capstan_raft_store::{handle::ClusterHandle, peer::Transport};
use futures::future::join_all;

use crate::{
    rpc::trends::proxy_counters,
    work::trends::proxy::{MEASURED_SITES_MAX, ProxyCounters, SiteCounters},
};

/// A proxy on an unreachable machine may return with its counters for this time.
const GONE_MINUTES_MAX: u32 = 60;

/// The counters of each running proxy, by the guid of its instance; `None` if it has not responded.
pub(super) type ProxyReadings = BTreeMap<u128, Option<ProxyCounters>>;

#[derive(Default)]
pub(super) struct Sites {
    /// `None` before the first sample with proxies.
    proxies: Option<BTreeMap<u128, LastReading>>,
    totals: ProxyCounters,
    minute: Minute,
    of_minute: ProxyCounters,
}

/// `None` if the proxy has never responded, so that its counters may be of any age.
type LastReading = Option<(Minute, ProxyCounters)>;

/// Fetches the counters of all running proxy instances concurrently. Skips those on nodes below version 7, and all of
/// them if sites are not measured.
pub(super) async fn read_proxies(cluster: &ClusterHandle, transport: &dyn Transport) -> ProxyReadings {
    let mut proxies = Vec::new();
    let view = cluster.view();
    let state = view.state();
    let proxy = state.lrps.desired(PROXY).filter(|_| metrics::are_measured(state));
    let groups = proxy.into_iter().flat_map(|proxy| state.lrps.groups_of(&proxy.guid));
    for (_, actual) in groups.flat_map(|(_, group)| group.records()) {
        if let InstancePhase::Running { instance, net, .. } = &actual.phase
            && let Some(port) = net.ports.first()
            && state.allows_on(instance.cell.node, versions::V7)
        {
            proxies.push((instance.instance_guid, instance.cell.node, port.host_port));
        }
    }
    drop(view);
    let read =
        async |(guid, node, port)| (guid, proxy_counters(transport, cluster.node_id(), node, port).await);
    join_all(proxies.into_iter().map(read)).await.into_iter().collect()
}

/// The sites that are measured.
pub(super) fn names(state: &State) -> BTreeSet<String> {
    if !metrics::are_measured(state) {
        return BTreeSet::new();
    }
    let all = routes::all(&state.lrps).filter_map(|(_, route)| Some(route.ok()?.site.to_string()));
    BTreeSet::from_iter(all).into_iter().take(MEASURED_SITES_MAX).collect()
}

impl Sites {
    /// Adds what the proxies have counted since their last readings. Returns each site's sums of this minute so far. A
    /// site that no proxy has counted is left out.
    pub(super) fn add(
        &mut self,
        readings: ProxyReadings,
        names: &BTreeSet<String>,
        minute: Minute,
    ) -> Vec<(String, SiteMinute)> {
        if minute != self.minute {
            self.minute = minute;
            self.of_minute.clear();
        }
        self.totals.retain(|site, _| names.contains(site));

        let mut previous_readings = self.proxies.take();
        let mut latest_readings = BTreeMap::new();
        for (proxy, reading) in readings {
            // A proxy that has started since the last sample has counted from zero.
            let from_zero = || Some((minute, ProxyCounters::new()));
            let before = match &mut previous_readings {
                Some(previous_readings) => previous_readings.remove(&proxy).unwrap_or_else(from_zero),
                // The first sample has no baseline, because the counters may be of any age.
                None => None,
            };
            if let (Some(after), Some((read_minute, before))) = (&reading, &before) {
                let is_recent = minute.saturating_sub(*read_minute) <= 1;
                self.add_difference(names, after, before, is_recent);
            }
            latest_readings.insert(proxy, reading.map(|after| (minute, after)).or(before));
        }

        // A server that has just started may not know the proxies yet.
        let knows_proxies = previous_readings.is_some() || !latest_readings.is_empty();
        let may_return = |reading: &LastReading| {
            reading
                .as_ref()
                .is_some_and(|(read_minute, _)| minute.saturating_sub(*read_minute) < GONE_MINUTES_MAX)
        };
        if let Some(vanished) = previous_readings {
            latest_readings.extend(vanished.into_iter().filter(|(_, reading)| may_return(reading)));
        }
        self.proxies = knows_proxies.then_some(latest_readings);
        self.of_minute.iter().map(|(site, counters)| (site.clone(), counters.to_minute())).collect()
    }

    pub(super) fn totals(&self) -> ProxyCounters {
        self.totals.clone()
    }

    /// Adds the growth of each site's counters from `before` to `after` to the totals. If `before` is recent, also adds
    /// it to the current minute. Otherwise the growth spans many minutes, and would look like a peak.
    fn add_difference(
        &mut self,
        names: &BTreeSet<String>,
        after: &ProxyCounters,
        before: &ProxyCounters,
        is_recent: bool,
    ) {
        for site in names {
            let of_site = |counters: &ProxyCounters| counters.get(site).copied().unwrap_or_default();
            let difference = of_site(after).since(of_site(before));
            let add_to = |sums: &mut ProxyCounters| {
                let sum: &mut SiteCounters = sums.entry(site.clone()).or_default();
                *sum = sum.plus(difference);
            };
            add_to(&mut self.totals);
            if is_recent {
                add_to(&mut self.of_minute);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_of_servers_and_proxies_make_no_peaks() {
        let mut sites = Sites::default();
        let mut sample = |minute, proxies: &[(u128, Option<u64>)]| {
            let counters =
                |requests| [("a".to_owned(), SiteCounters { requests, ..SiteCounters::default() })].into();
            let readings = proxies.iter().map(|(guid, requests)| (*guid, requests.map(counters))).collect();
            let of_minute = sites.add(readings, &["a".to_owned()].into(), minute);
            (of_minute.first().map(|(_, it)| it.requests), sites.totals().get("a").map(|it| it.requests))
        };
        assert_eq!(sample(1, &[(1, Some(9_000)), (2, None)]), (None, None), "the first sample");
        assert_eq!(sample(1, &[(1, Some(9_010)), (2, Some(7_000))]), (Some(10), Some(10)));
        assert_eq!(sample(1, &[(3, Some(4)), (2, Some(7_001))]), (Some(15), Some(15)), "a new proxy");
        assert_eq!(sample(2, &[(3, Some(6)), (2, None)]), (Some(2), Some(17)));
        assert_eq!(sample(9, &[(3, None), (2, Some(7_501))]), (None, Some(517)), "after a long silence");
        assert_eq!(sample(9, &[]), (None, Some(517)), "no proxy runs");
        assert_eq!(sample(9, &[(4, Some(3)), (2, Some(7_502))]), (Some(4), Some(521)), "both count");
    }
}
