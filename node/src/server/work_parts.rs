//! The parts that run work, on servers and workers alike: the guardian, the job types, the images and the cell.

use std::{io, path, sync::Arc};

use capstan_guardian::{Guardian, logs::LogDirectory, scratch};
use capstan_model::ids::Incarnation;
use tokio::{task::spawn_blocking, time::timeout};
use tracing::{info, warn};

use super::{
    cell,
    error::ServerError,
    shutdown::{
        signals::Stop,
        stopping::{GuardianEnd, STOP_TIMEOUT, guardian_end},
    },
    startup::{data, space, work},
};
use crate::{
    config::{
        Config, Start,
        directory::{self, FOUND_WANTED, JOIN_WANTED},
    },
    net::{dns::DnsServer, resolver::Resolver, tls::NodeKey},
    rpc::{
        dispatch::Dispatcher,
        job_logs::LogFiles,
        machine::OwnMachine,
        tries::{Tries, TryList},
    },
    work::{
        cache_store::CacheStore,
        cell::CellTools,
        exec::{SessionTable, Sessions},
        executor::{Executor, local::HostExecutor},
        images::Images,
        instance::{network::namespace::Namespace, processes::CellDirectories},
        jobs::{JobTypes, plugin},
        usage_history::UsageSampler,
    },
};

/// The components that run work, on servers and workers alike.
pub(super) struct Host {
    pub(super) sessions: SessionTable,
    pub(super) machine: OwnMachine,
    pub(super) job_types: JobTypes,
    pub(super) executor: Arc<HostExecutor>,
    /// `None` without `cell.images`.
    pub(super) images: Option<Arc<Images>>,
}

/// Checks that this machine can run a node, and creates the data directory.
pub(super) fn check_machine(config: &Config) -> Result<(), ServerError> {
    if config.settings.cell.enabled && config.settings.cell.netns {
        Namespace::make().map_err(ServerError::Networks)?;
    }
    data::prepare(&config.data)
}

/// Loads the key, and reaches the guardian service or starts a guardian. Call it while the process has one
/// thread.
pub(super) fn begin(config: &Config) -> Result<(Arc<NodeKey>, Guardian), ServerError> {
    let in_data = ServerError::data(&config.data);
    let key = Arc::new(NodeKey::load_or_create(&config.data).map_err(in_data)?);
    note_start(config).map_err(in_data)?;
    let guardian = match Guardian::reach(&config.data)? {
        Some(service) => service,
        None => {
            info!("no guardian service listens in the data directory: all processes end with this node");
            Guardian::launch(&config.data).map_err(ServerError::system("start the guardian"))?
        }
    };
    Ok((key, guardian))
}

/// Writes to the data directory what the next start needs: the marker of an unfinished bootstrap, and the advertised
/// host unless the node is a configured voter. An existing node drops the markers that ask for a bootstrap or a join.
fn note_start(config: &Config) -> io::Result<()> {
    let data = &config.data;
    match config.start {
        Start::Found => directory::begin_bootstrap(data)?,
        Start::Node(_) | Start::Worker(_) => {
            for file in [FOUND_WANTED, JOIN_WANTED].into_iter().filter(|file| data.join(file).exists()) {
                info!(file, "the data directory belongs to a node already: removing this file");
                directory::remove(data, file)?;
            }
        }
        Start::Join(_) | Start::Restore(_) => {}
    }
    match &config.host {
        Some(host) if config.me().is_none() => directory::note_advertised_host(data, host),
        _ => Ok(()),
    }
}

impl Host {
    /// Connects to the guardian, isolates the work, and adds the plugins and images to `job_types`. `None` if the
    /// node is stopped while it waits for disk space.
    pub(super) async fn open(
        config: &Config,
        guardian: Guardian,
        resolver: Resolver,
        mut job_types: JobTypes,
        dns: Option<&DnsServer>,
        stop: &mut Stop,
    ) -> Result<Option<(Self, GuardianEnd)>, ServerError> {
        let executor = HostExecutor::connect(guardian).map_err(ServerError::system("reach the guardian"))?;
        let executor = Arc::new(executor.traced(config.settings.telemetry.otlp.is_some()));
        // This must receive every event, because the guardian may die while the node starts.
        let guardian_end = guardian_end(executor.events());
        work::isolate(config, &executor).await?;
        executor.guardian_client().limit_logs(config.settings.jobs.logs_max.as_u64());

        let caches = scratch::caches(executor.work_directory().unwrap_or(&config.data));
        let caches =
            path::absolute(caches).map_err(ServerError::system("find the directory of the caches"))?;
        job_types.caches =
            CacheStore { directory: caches, bytes_max: config.settings.jobs.caches_max.as_u64() };
        let keeper = cell::disk_keeper(config, &executor, job_types.caches.clone());
        let keeper = keeper.map_err(ServerError::system("find the directories of this node"))?;
        let machine = OwnMachine::new(keeper, resolver);
        machine.keeper.sweep_at_start(|space| space.reserve() / 10).await;
        // A supervisor would restart a node with a full disk again and again, so such a node waits for space.
        if stop.is_supervised()
            && stop.unless_requested(space::wait_while_full(&machine.keeper)).await.is_none()
        {
            end_kept(&executor, stop).await;
            return Ok(None);
        }

        let images = cell::images(config, &executor, dns)?;
        if let Some(directory) = &config.settings.jobs.directory {
            plugin::discover(directory, &(Arc::clone(&executor) as Arc<dyn Executor>), &mut job_types)?;
        }
        if let Some(images) = &images {
            executor.remove_container_files_with(images);
            job_types.enable_containers(Arc::clone(images) as _);
        }
        let sessions = SessionTable::default();
        Ok(Some((Self { job_types, machine, executor, images, sessions }, guardian_end)))
    }

    /// Ends the processes of earlier incarnations, and makes the machine ready for those of this one. Returns
    /// the tools of the cell, if the node is one. With `keeps_instances`, the cell gets those that a guardian
    /// service has kept. Other machines reach this one at `host`.
    pub(super) async fn begin_incarnation(
        &self,
        config: &Config,
        incarnation: Incarnation,
        host: &str,
        keeps_instances: bool,
    ) -> Result<Option<CellTools>, ServerError> {
        self.machine.note_address(config.cell_address.as_deref().unwrap_or(host));
        if !self.executor.has_inheritance() {
            end_earlier_processes(config).await?;
        }
        self.executor.begin_with(incarnation, keeps_instances && config.settings.cell.enabled).await?;
        if !config.settings.cell.enabled {
            return Ok(None);
        }
        let kept = if keeps_instances { self.executor.instances().kept().await? } else { Vec::new() };
        cell::make_cell(config, self, config.cell_address.as_deref().unwrap_or(host), kept).await.map(Some)
    }

    /// Serves the calls of other nodes about the work of this machine.
    pub(super) fn dispatcher(&self, config: &Config, cell: Option<&CellTools>, list: TryList) -> Dispatcher {
        let directories = CellDirectories::of(&config.data);
        let drivers = cell.map(|cell| Arc::clone(&cell.drivers));
        let work_directories =
            self.executor.work_directory().map_or(directories.clone(), |work| directories.with_work_in(work));
        let sessions = Sessions::new(drivers, work_directories.downloads, self.sessions.clone());
        let guardian = self.executor.instances();
        let sampler = UsageSampler::default();
        let logs = Arc::new(LogFiles {
            directory: LogDirectory::of(&config.data),
            guardian: self.executor.guardian_client().clone(),
        });
        let tries =
            Tries { list, logs, executor: Arc::clone(&self.executor) as _, jobs: self.job_types.clone() };
        let images = self.images.clone();
        Dispatcher {
            server: None,
            tries,
            images,
            directories,
            guardian,
            sampler,
            cell: cell.cloned(),
            sessions,
            machine: self.machine.clone(),
        }
    }
}

/// Stops the instances that the guardian service has kept from an earlier incarnation. This is for a node that is
/// stopped before it has taken them over. If the node is restarting, the instances keep running.
pub(super) async fn end_kept(executor: &HostExecutor, stop: &Stop) {
    if executor.is_service() && !stop.is_restart() {
        // After the time limit, the guardian waits for the next node, and then ends them itself.
        let _ = timeout(STOP_TIMEOUT, executor.shut_down()).await;
    }
}

async fn end_earlier_processes(config: &Config) -> Result<(), ServerError> {
    let data = config.data.clone();
    let cleared = spawn_blocking(move || capstan_guardian::clean_up(&data))
        .await
        .map_err(io::Error::other)
        .flatten()
        .map_err(ServerError::EarlierProcesses)?;
    if cleared.killed > 0 || cleared.waited {
        warn!(killed = cleared.killed, waited = cleared.waited, "ended processes of an earlier incarnation");
    }
    Ok(())
}
