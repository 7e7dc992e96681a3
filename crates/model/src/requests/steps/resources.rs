//! The memory, the CPU time and the volumes of a step.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{
    processes::lrp::sandbox::{Mount, MountOrigin},
    requests::placement::demand::Demand,
};

/// The values of `memory_mb`. The launcher of the step needs a part of it.
pub const MEMORY_MB: RangeInclusive<u32> = 16..=1 << 30;

/// The resources that a step asks for. Stored: never rename a field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepResources {
    /// Zero means no limit.
    pub memory_mb: u32,
    /// In thousandths of a core; zero means no limit.
    pub cpu_millis: u32,
    pub volumes: Vec<Mount>,
}

impl StepResources {
    /// Returns the name of one spec key that these resources set.
    pub(super) fn key(&self) -> &'static str {
        match self {
            Self { memory_mb: 1.., .. } => "memory_mb",
            Self { cpu_millis: 1.., .. } => "cpu_millis",
            Self { .. } => "volumes",
        }
    }

    /// Adds these resources to the requirements for a host. Other steps may share the host, so `peak_mb` is the memory
    /// of the largest one.
    pub(super) fn add_to(&self, demand: &mut Demand) {
        demand.needs_cell = true;
        demand.peak_mb = demand.peak_mb.max(self.memory_mb);
        demand.limits_cpu |= self.cpu_millis > 0;
        for mount in &self.volumes {
            if let MountOrigin::Volume(name) = &mount.source {
                demand.volumes.insert(name.clone());
            }
        }
    }
}
