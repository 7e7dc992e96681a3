//! Prepares a server, up to its open store. Until then, the node starts no work and responds to no calls.

use std::{io, sync::Arc};

use capstan_guardian::Guardian;
use capstan_model::machine::versions;
use capstan_raft_store::{cluster::StartedCluster, peer::PeerService};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
};

use super::{
    descriptors::Shares,
    joining::{self, Member},
    listeners::Listeners,
    restoring,
    storage::{self, data_directory, open_once_there_is_room, open_unless_stopped},
};
use crate::{
    config::{
        Config, Secret, Start,
        telemetry::{Metrics, RecentLines, expect_raft_stop},
    },
    net::{
        peer::{PeerNet, PeerNetOptions},
        resolver::Resolver,
        tls::NodeKey,
    },
    server::{
        error::ServerError,
        http::ApiListeners,
        open_node::OpenNode,
        shutdown::{signals::Stop, stopping::GuardianEnd},
        specs::OwnSpecs,
        work_parts::{self, Host},
    },
    work::{
        cell::CellTools,
        jobs::{JobTypes, lrp},
    },
};

/// The parts of a node that start before its runtime.
pub(crate) struct Preparation {
    config: Config,
    listeners: Listeners,
    key: Arc<NodeKey>,
    guardian: Guardian,
    resolver: Resolver,
    shown: ProcessViews,
}

/// The parts of this process that the API shows.
pub(super) struct ProcessViews {
    pub(crate) specs: OwnSpecs,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) log_lines: RecentLines,
}

/// A node that can begin to serve.
pub(crate) struct PreparedNode {
    pub(crate) node: OpenNode,
    /// `None` if the node is not a cell.
    pub(crate) cell: Option<CellTools>,
    pub(crate) guardian_end: GuardianEnd,
    /// Passes addresses and credentials to `lrp/…` jobs.
    pub(crate) api_config: watch::Sender<lrp::ApiClientConfig>,
    pub(super) peer_listener: TcpListener,
    /// Responds to the messages of other nodes to the store.
    pub(crate) store_service: Arc<dyn PeerService>,
    pub(super) api_listeners: ApiListeners,
    pub(super) shown: ProcessViews,
    pub(crate) hangup: Signal,
}

impl Preparation {
    /// Does everything that must happen before the runtime starts. Call it while the process has one thread.
    pub(crate) fn begin(
        config: Config,
        resolver: Resolver,
        log_lines: RecentLines,
    ) -> Result<Self, ServerError> {
        let specs = OwnSpecs::load(config.settings.specs.directory.clone())?;
        work_parts::check_machine(&config)?;
        let listeners = Listeners::bind(&config)?;
        let (key, guardian) = work_parts::begin(&config)?;
        let metrics = Metrics::start().map_err(io::Error::other);
        let metrics = Arc::new(metrics.map_err(ServerError::system("collect metrics"))?);
        Ok(Self {
            config,
            listeners,
            key,
            guardian,
            resolver,
            shown: ProcessViews { specs, metrics, log_lines },
        })
    }

    /// Connects to the guardian, joins or restores a cluster if needed, opens the store, and begins a new
    /// incarnation. Returns `None` if the node is stopped meanwhile.
    pub(crate) async fn open(
        self,
        shares: Shares,
        stop: &mut Stop,
    ) -> Result<Option<PreparedNode>, ServerError> {
        let Self { config, listeners, key, guardian, resolver, shown } = self;
        let hangup = signal(SignalKind::hangup()).map_err(ServerError::system("listen to signals"))?;
        let (api_listeners, peer_listener) = listeners.on_runtime().map_err(ServerError::system("listen"))?;
        let loopback_address =
            api_listeners.loopback.as_ref().and_then(|listener| listener.local_addr().ok());
        let api_config = watch::Sender::new(lrp::ApiClientConfig::of(&config, loopback_address));
        let mut job_types = JobTypes::built_in();
        job_types.set_api_config(api_config.subscribe());
        let opened =
            Host::open(&config, guardian, resolver, job_types, api_listeners.dns.as_ref(), stop).await?;
        let Some((host, guardian_end)) = opened else { return Ok(None) };

        let Some(member) = become_member(&config, shares, &key, stop).await? else {
            work_parts::end_kept(&host.executor, stop).await;
            return Ok(None);
        };
        let net = PeerNet::new(PeerNetOptions {
            key: Arc::clone(&key),
            dial: config.dial_overrides(),
            secret: config.settings.peer.secret.clone().map(Secret::reveal),
            address: config.peer_address(&member.host).into(),
            newest: versions::NEWEST,
            invitation: config.invitation.clone(),
            resolver: host.machine.resolver.clone(),
        });
        let store_inputs = storage::StoreInputs {
            config: &config,
            member: &member,
            key: &key,
            job_types: &host.job_types,
            net: &net,
        };
        // A supervisor would restart a node with a full disk again and again, so such a node waits for space.
        let opened = if stop.is_supervised() {
            open_once_there_is_room(store_inputs, shares, &host.machine.keeper, stop).await?
        } else {
            open_unless_stopped(store_inputs, data_directory(&config, shares)?, stop).await?
        };
        let Some(StartedCluster { handle: cluster, peers: store_service }) = opened else {
            work_parts::end_kept(&host.executor, stop).await;
            return Ok(None);
        };

        let is_new = cluster.cluster_id().is_none();
        let node = OpenNode { config, member, key, host, net, cluster, is_new };
        let begin_incarnation = async {
            node.may_start()?;
            node.raise_version_if_bootstrapping()?;
            node.log_opened();
            let keeps_instances =
                node.host.executor.has_inheritance() && node.cluster.view().state().allows(versions::UPDATES);
            let incarnation = node.cluster.incarnation();
            node.host.begin_incarnation(&node.config, incarnation, &node.member.host, keeps_instances).await
        };
        let cell = begin_incarnation.await;
        if cell.is_err() {
            // If Raft ended with the runtime, the node would report a failed disk instead of this error.
            expect_raft_stop();
            node.cluster.shutdown().await;
        }
        let cell = cell?;
        Ok(Some(PreparedNode {
            node,
            cell,
            guardian_end,
            api_config,
            peer_listener,
            store_service,
            api_listeners,
            shown,
            hangup,
        }))
    }
}

/// Returns this node as a member of its cluster. A node without a cluster first joins or restores one. `None`
/// if the node is stopped meanwhile.
async fn become_member(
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
            Start::Node(_) | Start::Worker(_) | Start::Found => Ok(Member::of(config)),
        }
    };
    stop.unless_requested(member).await.transpose()
}
