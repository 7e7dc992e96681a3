//! Makes the node a cell, which hosts instances and tasks.

use std::{io, path::Path};

use capstan_guardian::protocol::instance::KeptInstance;
use capstan_model::lrp::{cell::Capacity, isolation::Unlimited};
use nix::unistd::geteuid;
use tracing::{info, warn};

use super::error::ServerError;
use crate::{
    cell::{self, CellTools},
    config::{CellSettings, Config},
    executor::host::HostExecutor,
};

/// Offers this machine as a cell, whose instances others reach at `address`. Only the `kept` instances of
/// earlier incarnations still run.
pub(super) async fn make_cell(
    config: &Config,
    address: &str,
    executor: &HostExecutor,
    kept: Vec<KeptInstance>,
) -> Result<CellTools, ServerError> {
    let (host, kept_count) = (executor.instances(), kept.len());
    let unlimited = host.unlimited().await?;
    for Unlimited { limit, reason } in &unlimited {
        warn!(%limit, %reason, "this machine does not support a limit of instances and tasks");
    }
    let (settings, data, reached_at) =
        (config.settings.cell.clone(), config.data.clone(), address.to_owned());
    let work = executor.work_directory().map(Path::to_owned);
    let made = tokio::task::spawn_blocking(move || {
        cell::host::tools(
            &settings,
            &reached_at,
            &data.canonicalize()?,
            work.as_deref(),
            host,
            unlimited,
            kept,
        )
    });
    let cell = made
        .await
        .map_err(io::Error::other)
        .flatten()
        .map_err(|source| ServerError::System { attempt: "make this node a cell", source })?;
    let Capacity { memory_mb, disk_mb, containers } = cell.capacity;
    let CellSettings { zone, netns, .. } = &config.settings.cell;
    info!(zone, address, memory_mb, disk_mb, containers, netns, kept = kept_count, "offering a cell");
    if !geteuid().is_root() {
        info!("not started as root: all instances and tasks run as one user, whichever their manifests name");
    }
    Ok(cell)
}
