//! Gives the process of a step its limits and its volumes.

use std::{slice, sync::Arc};

use capstan_container::request::Bind;
use capstan_guardian::protocol::instance::Resources;
use capstan_model::{processes::lrp::sandbox::MountOrigin, requests::steps::StepResources};

use super::prepare::Obstacle;
use crate::{
    actors::host::HostTools,
    work::cell::{report::Reporter, volumes},
};

/// `None` if the step needs no cgroup.
pub(super) fn limits(&StepResources { memory_mb, cpu_millis, .. }: &StepResources) -> Option<Resources> {
    let limits = Resources { memory_bytes: u64::from(memory_mb) << 20, cpu_weight: 0, cpu_millis };
    (limits != Resources::default()).then_some(limits)
}

/// Returns the bind mounts of a step, and creates missing volume directories. Waits for a volume that the step may
/// write to until it is not paused.
pub(super) async fn mounts(host: &HostTools, resources: &StepResources) -> Result<Vec<Bind>, Obstacle> {
    let cell = host.cell.as_ref().ok_or_else(|| "this machine is no longer a cell".to_owned())?;
    let drivers = &*cell.drivers;
    let reporter = Reporter::new(Arc::clone(&host.link));
    let mut binds = Vec::new();
    for mount in &resources.volumes {
        if let MountOrigin::Volume(name) = &mount.source {
            if !mount.read_only {
                cell.pauses.admit_step(slice::from_ref(name)).await;
            }
            volumes::ensure_directory(name, drivers, &reporter).await.map_err(|error| error.to_string())?;
        }
        binds.push(drivers.bind(mount.clone()).await.map_err(|error| error.to_string())?);
    }
    Ok(binds)
}
