//! Makes the node a cell, which hosts instances and tasks.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_container::{AddressRange, has_id_range};
use capstan_guardian::protocol::instance::KeptInstance;
use capstan_model::processes::lrp::{cell::Capacity, isolation::Unlimited};
use nix::unistd::{User, geteuid};
use tracing::{info, warn};

use super::{error::ServerError, work_parts::Host};
use crate::{
    config::{CellSettings, Config, Start, directory},
    net::dns::DnsServer,
    os::work_user::{WorkUser, default_user},
    work::{
        cache_store::CacheStore,
        cell::{self, CellTools, local::CellMachine},
        disk::DiskKeeper,
        exec::transfers::HostTransfers,
        executor::local::HostExecutor,
        images::Images,
        instance::processes::{CellDirectories, Volumes},
    },
};

/// The settings of containers, if this node runs images. Call it after the work is isolated.
pub(super) fn images(
    config: &Config,
    executor: &HostExecutor,
    dns: Option<&DnsServer>,
) -> Result<Option<Arc<Images>>, ServerError> {
    let settings = &config.settings.cell;
    if !settings.enabled || !settings.images {
        return Ok(None);
    }
    if executor.work_directory().is_none() && only_work_user_has_ids() {
        let reason = "only the work user has ids for containers, and work is not isolated\n\
                      next: stop the node, run capstan isolate as root, and start the service capstan";
        // The process exits after a restore from a repository, so it needs no containers.
        if config.start.is_from_repository() {
            return Ok(None);
        }
        // `capstan isolate` comes after the restore.
        if matches!(config.start, Start::Restore(_)) {
            warn!("this node runs no containers yet: {reason}");
            return Ok(None);
        }
        return Err(ServerError::Containers(reason.to_owned()));
    }

    let range = AddressRange::of_machine(settings.container_range);
    let range = range.map_err(|error| ServerError::Containers(format!("cell.container_range: {error}")))?;
    let create_images = || {
        let cell_in_data = config.data.canonicalize()?.join("cell");
        let directory = executor.work_directory().unwrap_or(&cell_in_data);
        Images::new(
            settings,
            range,
            directory,
            work_user(config, executor)?,
            dns.map(DnsServer::local).transpose()?,
        )
    };
    Ok(Some(Arc::new(create_images().map_err(ServerError::system("prepare for containers"))?)))
}

/// Creates the keeper of this machine's disks. Call it after the work is isolated. It writes nothing, because the disk
/// may be full.
pub(super) fn disk_keeper(
    config: &Config,
    executor: &Arc<HostExecutor>,
    caches: CacheStore,
) -> io::Result<DiskKeeper> {
    let data = config.data.canonicalize()?;
    let work = executor.work_directory();
    let settings = &config.settings.cell;
    let Volumes { directory: volumes, user, .. } = volumes(config, executor)?;
    let directories = match work {
        Some(work) => CellDirectories::of(&data).with_work_in(work),
        None => CellDirectories::of(&data),
    };
    let runs_images = settings.enabled && settings.images;
    let image_store = runs_images.then(|| Images::store_in(settings, work.unwrap_or(&data.join("cell"))));
    Ok(DiskKeeper {
        directories,
        images: image_store,
        work: work.unwrap_or(&data).to_owned(),
        data,
        volumes,
        caches,
        user,
        executor: Arc::clone(executor),
        measuring: Default::default(),
    })
}

/// Whether the work user has a range of ids for containers, and the user of the node has none. The package
/// `capstan-containers` sets them up like that.
fn only_work_user_has_ids() -> bool {
    !has_id_range(geteuid())
        && User::from_name(&default_user()).ok().flatten().is_some_and(|user| has_id_range(user.uid))
}

/// Returns the user that runs work on this machine. It has no name if work is not isolated from the node.
fn work_user(config: &Config, executor: &HostExecutor) -> io::Result<WorkUser> {
    let stored_name = directory::work_user(&config.data)?;
    // The data directory still names the work user after isolation is turned off.
    let is_isolated = executor.work_directory().is_some();
    let name = if is_isolated { stored_name } else { None };
    Ok(WorkUser { guardian: executor.instances(), name })
}

fn volumes(config: &Config, executor: &HostExecutor) -> io::Result<Volumes> {
    let settings = &config.settings.cell;
    let mut beside_data = config.data.canonicalize()?.into_os_string();
    beside_data.push("-volumes");
    Ok(Volumes {
        directory: settings.volumes.clone().unwrap_or(PathBuf::from(beside_data)),
        allowed: settings.folders.clone(),
        user: work_user(config, executor)?,
    })
}

/// Offers this machine as a cell, whose instances others reach at `address`. Only the `kept` instances of
/// earlier incarnations still run.
pub(super) async fn make_cell(
    config: &Config,
    host: &Host,
    address: &str,
    kept: Vec<KeptInstance>,
) -> Result<CellTools, ServerError> {
    let Host { executor, images, .. } = host;
    let failed = ServerError::system("make this node a cell");
    if let Some(images) = images {
        images.run_trial_container().await.map_err(|failed| ServerError::Containers(failed.message))?;
    }
    let guardian = executor.instances();
    let kept_count = kept.len();
    let unlimited = guardian.unlimited().await?;
    for Unlimited { limit, reason } in &unlimited {
        warn!(%limit, %reason, "this machine does not support a limit of instances and tasks");
    }

    let settings = config.settings.cell.clone();
    let machine = CellMachine {
        address: address.to_owned(),
        data: config.data.canonicalize().map_err(&failed)?,
        work: executor.work_directory().map(Path::to_owned),
        guardian,
        unlimited,
        volumes: volumes(config, executor).map_err(&failed)?,
        images: images.clone(),
    };
    let in_data = CellDirectories::of(&machine.data);
    let directories = machine.work.as_ref().map_or(in_data.clone(), |work| in_data.with_work_in(work));
    let transfers = HostTransfers {
        sessions: host.sessions.clone(),
        directories,
        notes: machine.data.join("cell/transfers"),
        volumes: machine.volumes.clone(),
        images: images.clone(),
        sweeping: Default::default(),
    };
    let tools_task = tokio::task::spawn_blocking(move || cell::local::tools(&settings, machine, kept));
    let cell = tools_task.await.map_err(io::Error::other).flatten().map_err(failed)?;

    let Capacity { memory_mb, disk_mb, containers } = cell.capacity;
    let CellSettings { zone, netns, .. } = &config.settings.cell;
    let images = images.is_some();
    info!(zone, address, memory_mb, disk_mb, containers, netns, images, kept = kept_count, "offering a cell");
    if !geteuid().is_root() {
        info!("not started as root: all instances and tasks run as one user, whichever their manifests name");
    }
    let transfers = Arc::new(transfers);
    Ok(CellTools { transfers: Some(Arc::clone(&transfers) as _), readers: Some(transfers), ..cell })
}
