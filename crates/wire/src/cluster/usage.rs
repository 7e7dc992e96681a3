//! The CPU and memory usage of a machine or an instance over time.

use serde::{Deserialize, Serialize};

/// The usage of a machine or an instance in the last hour. The machine keeps it in memory, so it begins again
/// when its node restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct UsageHistory {
    /// The time between two samples; 0 with `unavailable`.
    pub interval_seconds: u32,
    /// Oldest first. The last one is the current one. A sample that the machine could not take is null.
    pub samples: Vec<Option<UsageSample>>,
    /// The CPUs of a machine, 1,000 for each; null for an instance.
    pub cpu_limit_millicores: Option<u64>,
    /// The memory of a machine, or the limit that a cell enforces for an instance; null without a limit.
    pub memory_limit_bytes: Option<u64>,
    /// Why there are no samples, such as an unreachable machine; absent if the machine has responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<String>,
}

/// The usage in one interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct UsageSample {
    /// The average since the previous sample; 1,000 is one busy CPU.
    pub cpu_millicores: u64,
    /// The memory in use at the time of the sample.
    pub memory_bytes: u64,
}
