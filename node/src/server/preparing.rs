//! Prepares a node, up to its open store. Until then, the node starts no work and answers no calls.

use std::{io, sync::Arc};

use capstan_guardian::Guardian;
use capstan_model::versions;
use capstan_raft_store::{cluster::Started, peer::PeerService};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
    time::timeout,
};
use tracing::info;

use super::{
    Supervision,
    callers::Doors,
    cell, data,
    descriptors::Shares,
    error::ServerError,
    joining::{self, Member},
    listeners::Listeners,
    open_node::OpenNode,
    restoring,
    signals::Stop,
    specs::OwnSpecs,
    stopping::{GuardianEnd, STOP_PATIENCE, guardian_end},
    storage::{self, data_directory, open_once_there_is_room, open_unless_stopped},
    work,
};
use crate::{
    cell::CellTools,
    config::{
        Config, Secret, Start,
        directory::{self, FOUND_WANTED, JOIN_WANTED},
    },
    executor::{Executor, host::HostExecutor},
    instance::network::namespace::Namespace,
    jobs::{JobTypes, lrp, plugin},
    peer_net::{PeerNet, PeerNetOptions},
    telemetry::{Metrics, RecentLines},
    tls::NodeKey,
};

/// The parts of a node that start before its runtime.
pub(super) struct Preparation {
    config: Config,
    listeners: Listeners,
    key: Arc<NodeKey>,
    guardian: Guardian,
    shown: Shown,
}

/// The parts of this process that the API shows.
pub(super) struct Shown {
    pub(super) specs: OwnSpecs,
    pub(super) metrics: Arc<Metrics>,
    pub(super) log_lines: RecentLines,
}

/// A node that can begin to serve.
pub(super) struct Prepared {
    pub(super) node: OpenNode,
    /// `None` if the node is no cell.
    pub(super) cell: Option<CellTools>,
    pub(super) guardian_end: GuardianEnd,
    /// Passes addresses and credentials to `lrp/…` jobs.
    pub(super) surface: watch::Sender<lrp::Surface>,
    pub(super) peer_listener: TcpListener,
    /// Answers the messages of other nodes to the store.
    pub(super) store_service: Arc<dyn PeerService>,
    pub(super) doors: Doors,
    pub(super) shown: Shown,
    pub(super) hangup: Signal,
}

impl Preparation {
    /// Does everything that must happen before the runtime starts. Call it while the process has one thread.
    pub(super) fn begin(config: Config, log_lines: RecentLines) -> Result<Self, ServerError> {
        let specs = OwnSpecs::load(config.settings.specs.directory.clone())?;
        if config.settings.cell.enabled && config.settings.cell.netns {
            Namespace::make().map_err(ServerError::Networks)?;
        }
        data::prepare(&config.data)?;
        let listeners = Listeners::bind(&config)?;
        let in_data = |source| ServerError::Data { path: config.data.clone(), source };
        let key = Arc::new(NodeKey::load_or_create(&config.data).map_err(in_data)?);
        note_start(&config).map_err(in_data)?;
        let metrics = Metrics::start().map_err(io::Error::other);
        let metrics = Arc::new(metrics.map_err(ServerError::system("collect metrics"))?);
        let guardian = match Guardian::reach(&config.data)? {
            Some(service) => service,
            None => {
                info!("no guardian service listens in the data directory: all processes end with this node");
                Guardian::launch(&config.data).map_err(ServerError::system("start the guardian"))?
            }
        };
        Ok(Self { config, listeners, key, guardian, shown: Shown { specs, metrics, log_lines } })
    }

    /// Opens the store. Before that, a node without a cluster joins or restores one, if it should. `None` if
    /// the node is stopped meanwhile.
    pub(super) async fn open(
        self,
        supervision: Supervision,
        shares: Shares,
        stop: &mut Stop,
    ) -> Result<Option<Prepared>, ServerError> {
        let Self { config, listeners, key, guardian, shown } = self;
        let hangup = signal(SignalKind::hangup()).map_err(ServerError::system("listen to signals"))?;
        let (doors, peer_listener) = listeners.on_runtime().map_err(ServerError::system("listen"))?;
        let executor = HostExecutor::connect(guardian).map_err(ServerError::system("reach the guardian"))?;
        let executor = Arc::new(executor.traced(config.settings.telemetry.otlp.is_some()));
        // This must receive every event, because the guardian may die while the node starts.
        let guardian_end = guardian_end(executor.events());
        work::isolate(&config, &executor).await?;
        let images = cell::images(&config, &executor, doors.dns.as_ref())?;
        let (mut job_types, surface) = job_types(&config, &doors, &executor)?;
        if let Some(images) = &images {
            executor.clean_up_with(images);
            job_types.run_images(Arc::clone(images) as _);
        }

        let Some(member) = member(&config, shares, &key, stop).await? else {
            end_kept(&executor, stop).await;
            return Ok(None);
        };
        let net = PeerNet::new(PeerNetOptions {
            key: Arc::clone(&key),
            dial: config.dialled(),
            secret: config.settings.peer.secret.clone().map(Secret::reveal),
            address: config.peer_address(&member.host).into(),
            newest: versions::NEWEST,
            invitation: config.invitation.clone(),
        });
        let store = storage::Opening {
            config: &config,
            member: &member,
            key: &key,
            job_types: &job_types,
            net: &net,
        };
        let opened = match supervision {
            Supervision::None => open_unless_stopped(store, data_directory(&config, shares)?, stop).await?,
            Supervision::Stdin => open_once_there_is_room(store, shares, stop).await?,
        };
        let Some(Started { handle: cluster, peers: store_service }) = opened else {
            end_kept(&executor, stop).await;
            return Ok(None);
        };

        let node = OpenNode { config, member, key, job_types, executor, images, net, cluster };
        let begin = async {
            node.may_start()?;
            node.raise_version_if_founding()?;
            node.log_opened();
            node.begin_incarnation().await
        };
        let cell = begin.await;
        if cell.is_err() {
            // If Raft ended with the runtime, the node would report a failed disk instead of this error.
            node.cluster.shutdown().await;
        }
        let cell = cell?;
        Ok(Some(Prepared {
            node,
            cell,
            guardian_end,
            surface,
            peer_listener,
            store_service,
            doors,
            shown,
            hangup,
        }))
    }
}

/// Ends the instances that a guardian service has kept, for a node that is stopped before it could take them
/// over. They stay if it starts again at once.
async fn end_kept(executor: &HostExecutor, stop: &Stop) {
    if executor.is_service() && !stop.is_restart() {
        // After the time limit, the guardian waits for the next node, and then ends them itself.
        let _ = timeout(STOP_PATIENCE, executor.shut_down()).await;
    }
}

/// Notes in the data directory how the node starts, if its next start depends on that.
fn note_start(config: &Config) -> io::Result<()> {
    let data = &config.data;
    match config.start {
        Start::Found => directory::begin_founding(data)?,
        Start::Node(_) => {
            for file in [FOUND_WANTED, JOIN_WANTED].into_iter().filter(|file| data.join(file).exists()) {
                info!(file, "the data directory belongs to a node already: removing this file");
                directory::remove(data, file)?;
            }
        }
        Start::Join(_) | Start::Restore(_) => {}
    }
    match &config.host {
        Some(host) if config.me().is_none() => directory::keep_host(data, host),
        _ => Ok(()),
    }
}

/// The job types of this node, and the sender of the addresses and credentials that `lrp/…` jobs use.
fn job_types(
    config: &Config,
    doors: &Doors,
    executor: &Arc<HostExecutor>,
) -> Result<(JobTypes, watch::Sender<lrp::Surface>), ServerError> {
    let mut job_types = JobTypes::built_in();
    let on_loopback = doors.loopback.as_ref().and_then(|listener| listener.local_addr().ok());
    let surface = watch::Sender::new(lrp::Surface::of(config, on_loopback));
    job_types.reach_lrps(surface.subscribe());
    if let Some(directory) = &config.settings.jobs.directory {
        let executor = Arc::clone(executor) as Arc<dyn Executor>;
        plugin::discover(directory, &executor, &mut job_types)?;
    }
    Ok((job_types, surface))
}

/// Returns this node as a member of its cluster. A node without a cluster first joins or restores one. `None`
/// if the node is stopped meanwhile.
async fn member(
    config: &Config,
    shares: Shares,
    key: &NodeKey,
    stop: &mut Stop,
) -> Result<Option<Member>, ServerError> {
    let member = async {
        match &config.start {
            Start::Join(token) => joining::join(config, token, key, &data_directory(config, shares)?).await,
            Start::Restore(restoration) => {
                restoring::begin(config, restoration, key, data_directory(config, shares)?).await
            }
            Start::Node(_) | Start::Found => Ok(Member::of(config)),
        }
    };
    tokio::select! {
        member = member => member.map(Some),
        reason = stop.requested() => {
            info!("stopping: {reason}");
            Ok(None)
        }
    }
}
