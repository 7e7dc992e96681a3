//! Reads the metrics of the Traefik on this machine, and adds up those of each site's routers.

use std::{collections::BTreeMap, time::Duration};

use capstan_api::ports::SiteMinute;
use capstan_model::ingress::metrics::{self, LATENCY_BOUNDS_MS};
use serde::{Deserialize, Serialize};
use ureq::Agent;

/// The most sites with metrics and trends: the first ones by name.
pub const MEASURED_SITES_MAX: usize = 500;
const PAGE_BYTES_MAX: u64 = 64 * 1024 * 1024;
const SCRAPE_MAX: Duration = Duration::from_secs(3);

/// What a proxy has counted for a site since its start, or the difference between two such counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCounters {
    pub requests: u64,
    /// The responses with a status from 500 on.
    pub errors: u64,
    /// The requests that are not WebSockets or event streams, which last as long as their visitors want.
    pub timed: u64,
    pub timed_ms: u64,
    /// How many of those took at most each of [`LATENCY_BOUNDS_MS`].
    pub within: [u64; LATENCY_BOUNDS_MS.len()],
}

/// By site.
pub type ProxyCounters = BTreeMap<String, SiteCounters>;

impl SiteCounters {
    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// The increase since `earlier`. Counters that have fallen count from zero: Traefik forgets those of a router
    /// that was gone for a moment.
    pub(crate) fn since(self, earlier: Self) -> Self {
        if self.requests < earlier.requests { self } else { self.combine(earlier, u64::saturating_sub) }
    }

    pub(crate) fn to_minute(self) -> SiteMinute {
        let narrow = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        SiteMinute {
            requests: narrow(self.requests),
            errors: narrow(self.errors),
            median_ms: self.quantile_ms(0.5),
            p95_ms: self.quantile_ms(0.95),
        }
    }

    /// Estimates a quantile of the latency, such as 0.95, or returns 0 without requests. Interpolates within the
    /// bucket that has it, as `histogram_quantile` of Prometheus does. Above all buckets, the result is the highest
    /// bound.
    fn quantile_ms(&self, quantile: f64) -> u32 {
        if self.timed == 0 {
            return 0;
        }
        let rank = quantile * self.timed as f64;
        let mut lower_ms = 0;
        let mut count_below = 0;
        for (upper_ms, cumulative_count) in LATENCY_BOUNDS_MS.into_iter().zip(self.within) {
            if cumulative_count as f64 >= rank {
                let share =
                    (rank - count_below as f64) / cumulative_count.saturating_sub(count_below).max(1) as f64;
                return lower_ms + (share * f64::from(upper_ms - lower_ms)).ceil() as u32;
            }
            lower_ms = upper_ms;
            count_below = cumulative_count;
        }
        lower_ms
    }

    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            errors: with(self.errors, other.errors),
            timed: with(self.timed, other.timed),
            timed_ms: with(self.timed_ms, other.timed_ms),
            within: std::array::from_fn(|bucket| with(self.within[bucket], other.within[bucket])),
        }
    }
}

/// Fetches the counters of the proxy whose metrics are at `port` on loopback. Blocks.
pub(crate) fn scrape(port: u16) -> Result<ProxyCounters, ureq::Error> {
    let agent: Agent =
        Agent::config_builder().proxy(None).max_redirects(0).timeout_global(Some(SCRAPE_MAX)).build().into();
    let mut response = agent.get(format!("http://127.0.0.1:{port}{}", metrics::PATH)).call()?;
    Ok(parse(&response.body_mut().with_config().limit(PAGE_BYTES_MAX).read_to_string()?))
}

/// Reads the text format of Prometheus. No value of these labels has a quote.
fn parse(page: &str) -> ProxyCounters {
    let mut sites = ProxyCounters::new();
    for line in page.lines() {
        add_line(&mut sites, line);
    }
    sites.into_iter().take(MEASURED_SITES_MAX).collect()
}

/// Adds one line of metrics to the counters of its site. `None` for a line about something else.
fn add_line(sites: &mut ProxyCounters, line: &str) -> Option<()> {
    // A line has the form `traefik_router_NAME{KEY="TEXT",…} VALUE`.
    let (name, rest) = line.strip_prefix("traefik_router_")?.split_once('{')?;
    let (labels, value) = rest.rsplit_once("} ")?;
    let value: f64 = value.parse().ok()?;
    let label = |key: &str| {
        labels
            .split("\",")
            .find_map(|pair| pair.strip_prefix(key)?.strip_prefix("=\""))
            .map(|text| text.trim_end_matches('"'))
    };
    let site = metrics::site_of_router(label("router")?.strip_suffix("@http")?)?;
    let is_timed = !matches!(label("protocol")?, "websocket" | "sse");

    let counters = sites.entry(site.to_owned()).or_default();
    let count = value as u64;
    match name {
        "requests_total" => {
            counters.requests += count;
            counters.errors += if label("code")?.starts_with('5') { count } else { 0 };
        }
        "request_duration_seconds_count" if is_timed => counters.timed += count,
        "request_duration_seconds_sum" if is_timed => counters.timed_ms += (value * 1_000.0) as u64,
        "request_duration_seconds_bucket" if is_timed => {
            let bound_ms = (label("le")?.parse::<f64>().ok()? * 1_000.0).round();
            let bucket = LATENCY_BOUNDS_MS.iter().position(|ms| f64::from(*ms) == bound_ms)?;
            counters.within[bucket] += count;
        }
        _ => {}
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_routers_of_a_site_add_up_and_streams_have_no_latency() {
        let line = |name: &str, code: u16, protocol: &str, router: &str, le: &str, value: u32| {
            let labels = format!(
                r#"code="{code}",method="GET",protocol="{protocol}",router="{router}@http",service="s""#
            );
            format!("traefik_router_{name}{{{labels}{le}}} {value}\n")
        };
        let mut page = String::from("# HELP traefik_router_requests_total\n");
        for (code, protocol, router, count, takes_ms) in [
            (200, "http", "site-a.example/x,y", 90, 10),
            (503, "http", "offloaded-forwarded-site-a.example/x,y", 10, 2_000),
            (200, "websocket", "site-a.example/x,y", 50, 99_000),
            (301, "http", "redirect-a.example/x,y", 7, 5),
        ] {
            page += &line("requests_total", code, protocol, router, "", count);
            page += &line("request_duration_seconds_count", code, protocol, router, "", count);
            for bound_ms in LATENCY_BOUNDS_MS {
                let le = format!(r#",le="{}""#, f64::from(bound_ms) / 1_000.0);
                let within = if takes_ms <= bound_ms { count } else { 0 };
                page += &line("request_duration_seconds_bucket", code, protocol, router, &le, within);
            }
        }
        let sites =
            Vec::from_iter(parse(&page).into_iter().map(|(site, counters)| (site, counters.to_minute())));
        assert_eq!(
            sites,
            [(
                "a.example/x,y".to_owned(),
                SiteMinute { requests: 150, errors: 10, median_ms: 8, p95_ms: 1_750 }
            )]
        );
    }
}
