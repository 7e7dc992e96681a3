//! The metrics of each LRP and each site, from the last sample. The recorder of the other metrics never forgets a
//! series, so this writes their text itself.

use std::fmt::{Display, Write};

use capstan_api::metrics::Metric;
use capstan_model::ingress::metrics::LATENCY_BOUNDS_MS;

use crate::server::trends::{LatestSample, ServiceMetrics};

const OF_LRP: &[&str] = &["lrp", "stack", "service"];
const DESIRED: Metric =
    Metric::gauge("capstan_service_instances_desired", OF_LRP, "Desired instances of an LRP");
const READY: Metric = Metric::gauge("capstan_service_instances_ready", OF_LRP, "Its healthy instances");
const WAITS: Metric = Metric::gauge(
    "capstan_service_waits_for_node",
    OF_LRP,
    "1 if it lacks an instance because a node is down",
);
const RESTARTS: Metric =
    Metric::counter("capstan_service_restarts_total", OF_LRP, "Crashes of its instances");
const CPU: Metric = Metric::counter("capstan_service_cpu_seconds_total", OF_LRP, "CPU time of its instances");
const MEMORY: Metric =
    Metric::gauge("capstan_service_memory_bytes", OF_LRP, "Memory of its instances together");
const OMITTED: Metric = Metric::gauge(
    "capstan_services_omitted",
    &[],
    "LRPs without metrics of their own, because there are too many",
);
const REQUESTS: Metric =
    Metric::counter("capstan_site_requests_total", &["site"], "HTTP requests of a site, at all proxies");
const ERRORS: Metric =
    Metric::counter("capstan_site_errors_total", &["site"], "Its responses with a status from 500 on");
const LATENCY: Metric = Metric::histogram(
    "capstan_site_request_seconds",
    &["site"],
    "Time of its HTTP requests, without WebSockets and event streams",
);
pub(super) const METRICS: &[Metric] =
    &[DESIRED, READY, WAITS, RESTARTS, CPU, MEMORY, OMITTED, REQUESTS, ERRORS, LATENCY];

/// Appends the metrics of each sampled LRP and each site to `page`, in the Prometheus text format. `lrp_count` counts
/// all LRPs of the cluster, including those beyond the limit of the sample.
pub(super) fn render(sample: &LatestSample, lrp_count: usize, page: &mut String) {
    let mut write_per_service = |metric: Metric, value: fn(&ServiceMetrics) -> Option<f64>| {
        write_header(page, metric);
        for lrp in &sample.services {
            let labels = format!(
                r#"lrp="{}",stack="{}",service="{}""#,
                lrp.guid,
                escape(&lrp.stack),
                escape(&lrp.service)
            );
            if let Some(value) = value(lrp) {
                write_sample(page, metric.name, &labels, value);
            }
        }
    };
    write_per_service(DESIRED, |lrp| Some(lrp.wanted.into()));
    write_per_service(READY, |lrp| Some(lrp.ready.into()));
    write_per_service(WAITS, |lrp| Some(lrp.waits_for_node.into()));
    write_per_service(RESTARTS, |lrp| Some(lrp.restarts as f64));
    write_per_service(CPU, |lrp| Some(lrp.cpu_ms as f64 / 1_000.0));
    write_per_service(MEMORY, |lrp| lrp.memory_bytes.map(|bytes| bytes as f64));
    write_header(page, OMITTED);
    let _ = writeln!(page, "{} {}", OMITTED.name, lrp_count.saturating_sub(capstan_api::SAMPLED_LRPS_MAX));

    let sites =
        || sample.sites.iter().map(|(site, counters)| (format!(r#"site="{}""#, escape(site)), counters));
    write_header(page, REQUESTS);
    for (labels, counters) in sites() {
        write_sample(page, REQUESTS.name, &labels, counters.requests);
    }
    write_header(page, ERRORS);
    for (labels, counters) in sites() {
        write_sample(page, ERRORS.name, &labels, counters.errors);
    }
    write_header(page, LATENCY);
    let [bucket, sum, count] = ["bucket", "sum", "count"].map(|ending| format!("{}_{ending}", LATENCY.name));
    for (labels, counters) in sites() {
        for (bound_ms, within) in LATENCY_BOUNDS_MS.into_iter().zip(counters.within) {
            write_sample(
                page,
                &bucket,
                &format!(r#"{labels},le="{}""#, f64::from(bound_ms) / 1_000.0),
                within,
            );
        }
        write_sample(page, &bucket, &format!(r#"{labels},le="+Inf""#), counters.timed);
        write_sample(page, &sum, &labels, counters.timed_ms as f64 / 1_000.0);
        write_sample(page, &count, &labels, counters.timed);
    }
}

fn write_header(page: &mut String, Metric { name, kind, help, .. }: Metric) {
    let kind = kind.name();
    let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

fn write_sample(page: &mut String, name: &str, labels: &str, value: impl Display) {
    let _ = writeln!(page, "{name}{{{labels}}} {value}");
}

/// Shortens and escapes the value of a label, because users choose the names of domains and services.
fn escape(value: &str) -> String {
    let short = &value[..value.floor_char_boundary(512)];
    short.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}
