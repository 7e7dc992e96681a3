//! The definition of a metric. Each is beside the code that counts, and has the strings for `/metrics` and
//! for `docs/reference/metrics.md`.

use metrics::{Counter, Gauge, Histogram, Label};

/// The definition of a Prometheus metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    /// Counters end in `_total`; a unit comes last.
    pub name: &'static str,
    pub kind: MetricKind,
    /// The names of the labels. A label has few and fixed values, because a node keeps each one as long as it
    /// runs.
    pub labels: &'static [&'static str],
    /// One sentence without a full stop.
    pub help: &'static str,
}

/// The kinds of metrics that Prometheus knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts durations by their length.
    Histogram,
}

impl MetricKind {
    /// The name of this kind in Prometheus's `# TYPE` line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

impl Metric {
    /// A number that only grows.
    pub const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Self {
        Self { name, kind: MetricKind::Counter, labels, help }
    }

    /// A number that goes up and down.
    pub const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Self {
        Self { name, kind: MetricKind::Gauge, labels, help }
    }

    /// Durations in seconds.
    pub const fn histogram(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Self {
        Self { name, kind: MetricKind::Histogram, labels, help }
    }

    /// The counter with these values of the labels, in the order of [`Self::labels`].
    pub fn as_counter(&self, values: &[&str]) -> Counter {
        capstan_model::dev_assert!(self.kind == MetricKind::Counter, "{}", self.name);
        metrics::counter!(self.name, self.labelled(values))
    }

    /// The gauge with these values of the labels.
    pub fn as_gauge(&self, values: &[&str]) -> Gauge {
        capstan_model::dev_assert!(self.kind == MetricKind::Gauge, "{}", self.name);
        metrics::gauge!(self.name, self.labelled(values))
    }

    /// The histogram with these values of the labels.
    pub fn as_histogram(&self, values: &[&str]) -> Histogram {
        capstan_model::dev_assert!(self.kind == MetricKind::Histogram, "{}", self.name);
        metrics::histogram!(self.name, self.labelled(values))
    }

    /// Sets the text of the line `# HELP`.
    pub fn describe(&self) {
        match self.kind {
            MetricKind::Counter => metrics::describe_counter!(self.name, self.help),
            MetricKind::Gauge => metrics::describe_gauge!(self.name, self.help),
            MetricKind::Histogram => metrics::describe_histogram!(self.name, self.help),
        }
    }

    fn labelled(&self, values: &[&str]) -> Vec<Label> {
        capstan_model::dev_assert!(self.labels.len() == values.len(), "{}", self.name);
        self.labels.iter().zip(values).map(|(name, value)| Label::new(*name, (*value).to_owned())).collect()
    }
}
