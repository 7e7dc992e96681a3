//! The last two days of sites and services, by the minute. Each server keeps them in files of its own (ADR 80).

use std::collections::BTreeMap;

use capstan_model::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The minutes that servers keep.
pub const TREND_MINUTES: u32 = 2 * 24 * 60;

/// Minutes since 1970.
pub type Minute = u32;

pub fn minute_of(at: Timestamp) -> Minute {
    u32::try_from(at.0 / 60_000_000_000).unwrap_or(u32::MAX)
}

/// Selects the trends of some sites, and of some LRPs by guid.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrendQuery {
    pub sites: Vec<String>,
    pub services: Vec<String>,
}

/// The result of a [`TrendQuery`]. A minute is missing if no server has measured it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trends {
    pub sites: BTreeMap<String, BTreeMap<Minute, SiteMinute>>,
    pub services: BTreeMap<String, BTreeMap<Minute, ServiceMinute>>,
    /// By the guid of the LRP, the oldest first.
    pub troubles: BTreeMap<String, Vec<ServiceTrouble>>,
}

/// The HTTP requests of a site in one minute, at all proxies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteMinute {
    pub requests: u32,
    /// The responses with a status from 500 on.
    pub errors: u32,
    pub median_ms: u32,
    pub p95_ms: u32,
}

/// The instances of a service together, at their peak in one minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceMinute {
    pub cpu_millicores: u32,
    pub memory_mib: u32,
}

/// A time in which a service lacked instances, or crashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceTrouble {
    pub first: Minute,
    pub last: Minute,
    /// Whether it had no healthy instance at some moment.
    pub is_outage: bool,
    pub reason: String,
}

impl Trends {
    /// Fills the gaps from the trends of another server.
    pub fn merge(&mut self, other: Self) {
        for (site, minutes) in other.sites {
            let merged = self.sites.entry(site).or_default();
            for (minute, measured) in minutes {
                // Keep the higher count, because a server that was down for part of the minute has missed requests.
                let known = merged.entry(minute).or_insert(measured);
                if measured.requests > known.requests {
                    *known = measured;
                }
            }
        }
        for (guid, minutes) in other.services {
            let merged = self.services.entry(guid).or_default();
            for (minute, measured) in minutes {
                merged.entry(minute).or_insert(measured);
            }
        }
        for (guid, troubles) in other.troubles {
            let merged = self.troubles.entry(guid).or_default();
            merged.extend(troubles);
            merged.sort_by_key(|trouble| trouble.first);
            merged.dedup_by(|later, earlier| earlier.absorb(later));
        }
    }
}

impl ServiceTrouble {
    /// Merges `later` into this period of trouble if it overlaps it or starts in the next minute. Returns whether it
    /// did.
    pub fn absorb(&mut self, later: &Self) -> bool {
        if later.first > self.last.saturating_add(1) {
            return false;
        }
        // Keep the first reason, which usually causes the others, unless `later` turns the trouble into an outage.
        let becomes_outage = later.is_outage && !self.is_outage;
        if becomes_outage || self.reason.is_empty() {
            self.reason.clone_from(&later.reason);
        }
        self.is_outage |= later.is_outage;
        self.last = self.last.max(later.last);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_server_fills_the_time_in_which_this_one_was_down() {
        let trends = |requests: &[(Minute, u32)], first, last| {
            let minutes =
                requests.iter().map(|&(at, requests)| (at, SiteMinute { requests, ..SiteMinute::default() }));
            let trouble = ServiceTrouble { first, last, is_outage: true, reason: format!("from {first}") };
            Trends {
                sites: [("shop".to_owned(), minutes.collect())].into(),
                troubles: [("web".to_owned(), vec![trouble])].into(),
                ..Trends::default()
            }
        };
        let mut own = trends(&[(1, 60), (3, 20)], 3, 4);
        own.merge(trends(&[(1, 59), (2, 61), (3, 62)], 2, 3));
        assert_eq!(own, trends(&[(1, 60), (2, 61), (3, 62)], 2, 4));
    }
}
