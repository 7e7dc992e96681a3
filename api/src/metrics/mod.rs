//! The metrics of this crate, and the type that defines a metric.

pub(crate) mod calls;

pub use crate::context::metric::{Metric, MetricKind};
use crate::context::{plain_callers, streams};

/// The metrics of this crate, by module.
pub const METRICS: [&[Metric]; 3] = [calls::METRICS, plain_callers::METRICS, streams::METRICS];
