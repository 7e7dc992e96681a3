//! The log and the metrics of a process.

mod access_lines;
mod raft_stop;
mod recent_lines;

use std::{fs, io, io::IsTerminal, panic, thread};

use capstan_api::{ACCESS_LOG, metrics::Metric, ports::MetricsPage};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use nix::{
    time::{ClockId, clock_gettime},
    unistd::{SysconfVar, sysconf},
};
use tracing::{Dispatch, error};
use tracing_subscriber::{
    EnvFilter, Layer as _,
    filter::{LevelFilter, Targets, filter_fn},
    fmt,
    layer::SubscriberExt,
    util::SubscriberInitExt,
};

pub use self::recent_lines::RecentLines;
use self::{access_lines::AccessWriter, raft_stop::RaftStopFilter};
pub(crate) use self::{
    access_lines::{AccessLine, AccessLines},
    raft_stop::expect_raft_stop,
};
use crate::config::{LogFormat, LogSettings};

const MEMORY: Metric = Metric::gauge("process_resident_memory_bytes", &[], "Memory of the process in RAM");
const FILES: Metric = Metric::gauge("process_open_fds", &[], "Open files and connections of the process");
const CPU: Metric = Metric::counter("process_cpu_seconds_total", &[], "CPU time of the process");
const CPU_GAUGE: Metric =
    Metric::gauge("process_cpu_seconds", &[], "CPU time of the process, under its name in earlier releases");
pub(crate) const METRICS: &[Metric] = &[MEMORY, FILES, CPU, CPU_GAUGE];

/// Upper bounds of the buckets of metrics that end in `_seconds`: from the time of a local call to the time
/// limit of a client.
const SECONDS: [f64; 14] =
    [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

/// Starts the log of the process, on standard error. Panics go there too. Returns the newest lines, which
/// stay in memory as text without colours.
///
/// # Panics
/// When called twice.
pub fn start_log(settings: &LogSettings) -> RecentLines {
    let lines = RecentLines::default();
    log_of(settings, &lines).init();
    panic::set_hook(Box::new(|panic| {
        let backtrace = std::backtrace::Backtrace::capture();
        error!(thread = thread::current().name(), %backtrace, "bug: {panic}");
    }));
    lines
}

/// Builds the subscriber of the process. It writes to `lines` for support bundles, to the forwarder of the access log,
/// and to standard error.
fn log_of(settings: &LogSettings, lines: &RecentLines) -> Dispatch {
    // openraft warns of every unanswered message, and the node itself logs these once. `log.level` may have a
    // level for openraft to show its warnings.
    let access_level = if settings.access { "info" } else { "off" };
    let filter = format!("openraft=error,{ACCESS_LOG}={access_level},{}", settings.level);
    let filter = EnvFilter::builder().parse_lossy(filter);
    // Each layer needs a filter. Then tracing decides once for a line of code whether to log it. Otherwise it
    // would ask every time, and a write passes hundreds of such lines in openraft.
    let level_max = filter.max_level_hint().unwrap_or(LevelFilter::TRACE);

    let recent_lines = lines.clone();
    let memory_layer =
        fmt::layer().with_writer(move || recent_lines.clone()).with_ansi(false).log_internal_errors(false);
    let log = tracing_subscriber::registry().with(RaftStopFilter).with(filter);
    let log = log.with(memory_layer.with_filter(for_support()));

    let access_layer =
        fmt::layer().with_writer(|| AccessWriter).json().flatten_event(true).with_span_list(false);
    let has_access_log = settings.access;
    // The span has the method and the path.
    let is_access = filter_fn(move |metadata| {
        has_access_log && (metadata.target() == ACCESS_LOG || metadata.name() == "http")
    });
    let log = log.with(access_layer.with_filter(is_access.with_max_level_hint(LevelFilter::INFO)));

    let color = settings.color.unwrap_or_else(|| io::stderr().is_terminal());
    // An error about a closed standard error would go there too, and panic.
    let stderr_layer = fmt::layer().with_writer(io::stderr).with_ansi(color).log_internal_errors(false);
    match settings.format {
        LogFormat::Text => log.with(stderr_layer.with_filter(level_max)).into(),
        LogFormat::Json => log.with(stderr_layer.json().flatten_event(true).with_filter(level_max)).into(),
    }
}

/// Returns the filter for the log lines that may go into a support bundle. It limits the HTTP client `ureq` to
/// `info`, because at more verbose levels it can log whole requests and URLs, and the URLs of tasks may contain
/// secrets. It drops the access log, which would displace all other lines.
fn for_support() -> Targets {
    Targets::new()
        .with_default(LevelFilter::DEBUG)
        .with_target("ureq", LevelFilter::INFO)
        .with_target(ACCESS_LOG, LevelFilter::OFF)
}

/// The metrics of the process in the format of Prometheus.
pub struct Metrics {
    recorder: PrometheusHandle,
    page_bytes: u64,
}

impl Metrics {
    /// Starts to collect the metrics of all crates.
    ///
    /// # Errors
    /// The process collects already.
    pub fn start() -> Result<Self, BuildError> {
        let recorder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)?
            .install_recorder()?;
        let page_bytes =
            sysconf(SysconfVar::PAGE_SIZE).ok().flatten().and_then(|bytes| u64::try_from(bytes).ok());
        Ok(Self { recorder, page_bytes: page_bytes.unwrap_or(4_096) })
    }

    /// Moves measurements into their buckets. Call it every few seconds: until then they take memory.
    pub fn upkeep(&self) {
        self.recorder.run_upkeep();
    }

    /// Updates the gauges of the process itself.
    fn sample_process(&self) {
        if let Some(pages) = resident_pages() {
            MEMORY.as_gauge(&[]).set((pages * self.page_bytes) as f64);
        }
        if let Ok(descriptors) = fs::read_dir("/proc/self/fd") {
            // One of them is this directory itself.
            FILES.as_gauge(&[]).set(descriptors.count().saturating_sub(1) as f64);
        }
    }
}

impl MetricsPage for Metrics {
    fn render(&self) -> String {
        self.sample_process();
        let Ok(cpu_time) = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID) else {
            return self.recorder.render();
        };
        let seconds = cpu_time.tv_sec() as f64 + cpu_time.tv_nsec() as f64 / 1e9;
        CPU_GAUGE.as_gauge(&[]).set(seconds);
        // The recorder's counters are integers, and whole seconds are too coarse for a rate. So write this one by hand.
        let Metric { name, help, .. } = CPU;
        format!("{}# HELP {name} {help}\n# TYPE {name} counter\n{name} {seconds}\n", self.recorder.render())
    }
}

/// The second number of `/proc/self/statm`.
fn resident_pages() -> Option<u64> {
    fs::read_to_string("/proc/self/statm").ok()?.split(' ').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn calls_to_urls_of_tasks_are_not_for_support() {
        let lines = for_support();
        assert!(lines.would_enable("capstan_node::server", &Level::DEBUG));
        assert!(!lines.would_enable("ureq::run", &Level::DEBUG));
        assert!(!lines.would_enable("ureq_proto::util", &Level::TRACE));
    }

    #[test]
    fn no_layer_raises_the_level_of_all_crates() {
        let _log = log_of(&LogSettings::default(), &RecentLines::default());
        assert_eq!(LevelFilter::current(), LevelFilter::DEBUG, "the highest level of the lines for support");
    }

    #[test]
    fn the_page_has_the_metrics_of_the_process_and_of_its_code() {
        let page = Metrics::start().unwrap();
        metrics::counter!("capstan_test_total").increment(3);
        metrics::histogram!("capstan_test_seconds").record(0.003);
        page.upkeep();
        let text = page.render();
        let value = |name: &str| {
            let line = text
                .lines()
                .find(|line| line.starts_with(name))
                .unwrap_or_else(|| panic!("{name} in {text}"));
            line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
        };
        assert_eq!(value("capstan_test_total"), 3.0);
        assert_eq!(value("capstan_test_seconds_bucket{le=\"0.0025\"}"), 0.0);
        assert_eq!(value("capstan_test_seconds_bucket{le=\"0.005\"}"), 1.0);
        assert!(value("process_resident_memory_bytes") > 1e6);
        assert!(value("process_open_fds") >= 3.0);
        assert!(value("process_cpu_seconds ") > 0.0);
        assert_eq!(value("process_cpu_seconds_total "), value("process_cpu_seconds "));
        assert!(text.contains("\n# TYPE process_cpu_seconds_total counter\n"), "{text}");
    }
}
