//! Starts the work of a prepared server, and serves its peers and callers.

use std::{sync::Arc, time::Duration};

use capstan_api::{
    Api,
    server::{Options as HttpOptions, TlsConfigs},
};
use capstan_model::{cluster::settings::PlainHttp, machine::versions};
use capstan_raft_store::{handle::ClusterHandle, peer::Transport};
use futures::future::FutureExt;
use tokio::{signal::unix::Signal, sync::watch, time::interval};

use super::{
    bootstrap::Bootstrap,
    descriptors::Shares,
    preparing::{PreparedNode, ProcessViews},
    storage, work,
};
use crate::{
    actors::forwarding::{self, ForwardedFiles, ServerForwarding},
    actors::{
        self, Alarm, BackupFirst, Tools,
        callbacks::HttpCallbacks,
        leader::{backups::BackupTools, liveness},
        traces,
    },
    config::{Start, telemetry::Metrics},
    net::{
        blobs::{BlobStore, CHUNK_BYTES},
        gateway::{Gateway, GatewayParts},
        keyring::{KeyFile, Keyring},
        link::ServerLink,
        peer::workers::WorkerPort,
        providers::HttpProviders,
        resolver::SERVER_REFRESH,
        tls::{self, authority::RealAuthorities, http::OwnCertificate},
    },
    os::{clock::SystemClock, entropy::SystemEntropy, restic::Restic},
    rpc::trends::TrendReader,
    rpc::{
        captures::AllCaptures,
        dispatch::{Dispatcher, ServerHandlers, ServerService},
        exec::AllSessions,
        image_tags::TagResolver,
        instance_output::Outputs,
        instance_usage::Usages,
        log_pruning::PRUNE_EVERY,
        node_status::AskedNodes,
        spans::WithRequestIds,
        tries::{AllTries, TryList},
    },
    server::trends::TrendSampler,
    server::{
        actor_thread::ActorThread,
        admin_token,
        backups::Backups,
        error::ServerError,
        health::Health,
        http::ServeCondition,
        job_api_access::JobApiAccess,
        machine::Machine,
        metrics::Page,
        open_node::OpenNode,
        shutdown::{server_role::Server, stopping::RunningNode},
        specs,
        systemd::{Systemd, WatchdogTargets},
    },
    work::trends::TrendStore,
    work::{cell::CellTools, executor::lease},
};

/// The limit for HTTP calls in progress when the node stops.
const HTTP_DRAIN: Duration = Duration::from_secs(3);
const METRICS_UPKEEP_EVERY: Duration = Duration::from_secs(5);

impl PreparedNode {
    /// Starts the keyring, the blob store, the peer listener, the actors, the HTTP API and the background tasks of a
    /// server. Call it on the node's runtime.
    pub(crate) fn serve(
        self,
        shares: Shares,
        systemd: Systemd,
        watchdog_targets: &watch::Sender<Option<WatchdogTargets>>,
    ) -> Result<RunningNode<Server>, ServerError> {
        let Self {
            node,
            cell,
            guardian_end,
            api_config,
            peer_listener,
            store_service,
            api_listeners,
            shown,
            hangup,
        } = self;
        let config = &node.config;
        let cluster = &node.cluster;
        cluster.begin_reports();
        tokio::spawn(lease::follow(cluster.lease(), Arc::clone(&node.host.executor) as _));
        let keys = Box::new(KeyFile::of(&config.data));
        let keyring =
            Keyring::open(keys, cluster.clone(), Arc::new(node.net.clone()), Arc::new(SystemEntropy));
        let keyring = keyring.map_err(ServerError::data(&config.data))?;
        tokio::spawn(keyring.clone().follow());
        let disk = Arc::new(storage::data_directory(config, shares)?);
        let blobs = BlobStore::new(cluster.clone(), Arc::new(node.net.clone()), disk, CHUNK_BYTES);
        tokio::spawn(blobs.clone().follow(Arc::new(SystemClock)));
        let gateway = start_gateway(&node, keyring.clone(), blobs.clone());

        let handlers = ServerHandlers {
            keyring: keyring.clone(),
            blobs: blobs.clone(),
            gateway: gateway.clone(),
            trends: TrendStore::of(&config.data),
            api: Arc::default(),
            backups: Arc::default(),
        };
        let mut dispatcher = node.host.dispatcher(config, cell.as_ref(), TryList::State(cluster.clone()));
        dispatcher.server = Some(handlers.clone());
        sample_usage(&dispatcher, cluster.clone());
        let is_cell = {
            let cluster = cluster.clone();
            move || cluster.view().state().lrps.cell_of(cluster.incarnation()).is_some()
        };
        let keeper = Arc::clone(&node.host.machine.keeper);
        tokio::spawn(keeper.run(is_cell, dispatcher.drivers(), Some(blobs.refusals())));

        let workers = WorkerPort::new(cluster.clone(), gateway.clone(), shares.workers);
        let service = ServerService { store: store_service, dispatcher: dispatcher.clone() };
        node.net.serve(peer_listener, Arc::new(service), Some(workers));

        // This must begin before the first job starts.
        let api_config =
            JobApiAccess::new(&config.data, cluster.clone(), Arc::new(SystemEntropy), api_config);
        tokio::spawn(api_config.follow());
        let backups = Backups::new(&config.settings.backup);
        let tools = tools(&node, cell.clone(), backups.clone(), &handlers);
        let actors = ActorThread::start(async || actors::run(tools).await);
        let actors = actors.map_err(ServerError::system("start the actors' thread"))?;
        let data = config.data.clone();
        let pulse = actors.pulse();
        watchdog_targets.send_replace(Some(WatchdogTargets {
            cluster: Some(cluster.clone()),
            actors: pulse,
            data,
        }));

        let certificate = OwnCertificate::of(config);
        let work_is_admin = work::is_admin(config, &node.host.executor);
        let machine = Arc::new(Machine::new(cluster.clone(), config.data.clone(), work_is_admin));
        let health = Arc::new(Health::new(
            &node,
            shown.specs.clone(),
            certificate.clone(),
            backups.clone(),
            Arc::clone(&machine),
            gateway.clone(),
        ));
        tokio::spawn(Arc::clone(&health).follow_machines(cluster.clone(), node.host.machine.clone()));

        let api = api(&node, dispatcher, handlers, &shown, &health);
        gateway.set_endpoint_tables(api.endpoints());
        let tls = Some(certificates(&node, certificate));
        let options = HttpOptions { connections_max: shares.callers, drain_max: HTTP_DRAIN, tls };
        let (stop_http, stopped) = watch::channel(false);
        let admin_token_ready =
            admin_token::start(node.config.data.clone(), node.cluster.clone(), Arc::new(SystemEntropy));
        let serving = api_listeners.serve(api, serve_condition(&node), options, stopped, systemd);
        let http = tokio::spawn(admin_token_ready.then(|()| serving)).fuse();

        let link = Arc::new(ServerLink::new(
            cluster.clone(),
            Arc::new(keyring.clone()),
            blobs,
            Arc::new(SystemEntropy),
        ));
        let log_forwarding =
            ServerForwarding { cluster: cluster.clone(), link: Arc::clone(&link) as _, gateway };
        tokio::spawn(forwarding::run(Arc::new(log_forwarding), ForwardedFiles::of(&config.data)));
        start_helpers(&node, shown, machine, backups, keyring, hangup);
        let executor = Arc::clone(&node.host.executor);
        Ok(RunningNode {
            role: Server { node, health, stop_http, http },
            link,
            executor,
            guardian_end,
            actors,
            cell,
        })
    }
}

fn start_gateway(node: &OpenNode, keyring: Keyring, blobs: BlobStore) -> Gateway {
    Gateway::start(GatewayParts {
        cluster: node.cluster.clone(),
        transport: Arc::new(node.net.clone()),
        secret_keys: Arc::new(keyring),
        blobs,
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
        timing: node.config.timing.clone(),
    })
}

/// Starts to sample the resource usage of this node's instances. It reads them from the state and not from the link,
/// because the link tracks which changes the actors have read.
fn sample_usage(dispatcher: &Dispatcher, cluster: ClusterHandle) {
    let assigned = move || {
        let view = cluster.view();
        let records = view.state().lrps.on_cell(cluster.incarnation());
        let instances =
            records.filter(|record| !record.actual.is_idle()).filter_map(|record| record.actual.instance());
        instances.map(|instance| instance.instance_guid).collect()
    };
    tokio::spawn(dispatcher.sampler.clone().run(dispatcher.guardian.clone(), assigned));
}

/// The dependencies of the actors.
fn tools(
    node: &OpenNode,
    cell: Option<CellTools>,
    backups: Option<Backups>,
    server: &ServerHandlers,
) -> Tools {
    let config = &node.config;
    Tools {
        alarm: Alarm::default(),
        cluster: node.cluster.clone(),
        executor: Arc::clone(&node.host.executor) as _,
        jobs: node.host.job_types.clone(),
        specs: Arc::default(),
        secret_keys: Arc::new(server.keyring.clone()),
        api: Arc::clone(&server.api),
        backups: Arc::clone(&server.backups),
        blobs: server.blobs.clone(),
        clock: Arc::new(SystemClock),
        cell,
        callbacks: Arc::new(HttpCallbacks::default()),
        issuer: Arc::new(tls::issuer::RealIssuer::default()),
        entropy: Arc::new(SystemEntropy),
        owner_lost_after: config.timing.owner_lost_after,
        kill: config.timing.kill,
        cell_silent_after: liveness::cell_silent_after(&config.timing),
        authorities: Arc::new(RealAuthorities),
        // Clients of a cluster with configured voters may know only plain HTTP.
        plain_http: match config.start {
            Start::Found => PlainHttp::Loopback,
            Start::Node(_) | Start::Worker(_) | Start::Join(_) | Start::Restore(_) => PlainHttp::Anywhere,
        },
        backup_first: backups.map(|backups| Arc::new(backups) as Arc<dyn BackupFirst>),
        name: config.name(),
        workers: server.gateway.roster(),
        state_bytes_max: capstan_model::machine::budget::of_memory(
            crate::work::cell::capacity::own_memory_bytes(),
        ),
    }
}

/// Builds the HTTP API from the local handlers in `own` and the transport to other nodes, and stores it and the
/// backup tools in `server`. Also spawns the tasks that prune job logs and sample trends.
fn api(
    node: &OpenNode,
    own: Dispatcher,
    server: ServerHandlers,
    shown: &ProcessViews,
    health: &Arc<Health>,
) -> Api {
    let config = &node.config;
    let drivers = own.drivers();
    let Dispatcher { tries, directories, guardian, sampler, cell, sessions, .. } = own;
    let transport = server.gateway.transport(Arc::new(node.net.clone()));
    let transport: Arc<dyn Transport> = Arc::new(WithRequestIds { transport, cluster: node.cluster.clone() });
    let me = node.member.node;
    let transport = || Arc::clone(&transport);

    let trends = TrendSampler::new(node.cluster.clone(), transport(), server.trends.clone());
    let metrics =
        Page::new(Arc::clone(&shown.metrics), node.cluster.clone(), Arc::clone(health), trends.latest());
    let trend_reader = TrendReader::new(node.cluster.clone(), transport(), server.trends.clone());
    let tries = Arc::new(AllTries { own: tries, me, transport: transport() });
    tokio::spawn(Arc::clone(&tries).prune_logs(node.cluster.clone(), PRUNE_EVERY));
    let cluster = node.cluster.clone();
    let has_tags = Arc::new(move |node| cluster.view().state().allows_on(node, versions::V5));
    let backups = BackupTools {
        repositories: Arc::new(Restic::new(&config.data, &config.name())),
        captures: Arc::new(AllCaptures { own: cell.clone(), me, transport: transport() }),
        sessions: Arc::new(AllSessions { own: sessions, me, transport: transport() }),
    };

    let parts = capstan_api::ApiParts {
        cluster: node.cluster.clone(),
        workflows: Arc::new(shown.specs.clone()),
        job_types: Arc::new(node.host.job_types.clone()),
        live_status: Arc::clone(&tries) as _,
        output: Arc::new(Outputs { directories, me, transport: transport(), has_tags }),
        job_output: tries,
        instance_usage: Arc::new(Usages {
            guardian,
            sampler,
            cell,
            me,
            transport: transport(),
            trends: trend_reader,
        }),
        exec: Arc::clone(&backups.sessions),
        repositories: Arc::clone(&backups.repositories),
        captures: Arc::clone(&backups.captures),
        image_tags: Arc::new(TagResolver {
            blobs: server.blobs.clone(),
            cluster: node.cluster.clone(),
            drivers,
            transport: transport(),
        }),
        providers: Arc::new(HttpProviders::default()),
        other_nodes: Arc::new(AskedNodes {
            me,
            transport: transport(),
            keeper: Some(Arc::clone(&node.host.machine.keeper)),
        }),
        health: Arc::clone(health) as _,
        metrics: Arc::new(metrics),
        log_lines: Arc::new(shown.log_lines.clone()),
        configuration: config.settings.without_secrets(),
        authorities: Arc::new(RealAuthorities),
        secret_keys: Arc::new(server.keyring),
        blobs: Arc::new(server.blobs),
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
        heartbeat_after: capstan_api::HEARTBEAT_AFTER,
    };
    let api = Api::guarded(parts, config.receptor.clone(), config.http_names.clone());

    tokio::spawn(trends.run(api.clone()));
    // These calls cannot fail, because nothing else sets the two values.
    let _ = server.api.set(api.clone());
    let _ = server.backups.set(backups);
    api
}

/// The condition under which the node serves callers.
fn serve_condition(node: &OpenNode) -> ServeCondition {
    let OpenNode { config, member, cluster, .. } = node;
    match &config.start {
        Start::Found => ServeCondition::Founded(Box::new(Bootstrap {
            data: config.data.clone(),
            peer_address: config.peer_address(&member.host),
            http_address: config.http_address(&member.host),
            cluster: cluster.clone(),
            entropy: Arc::new(SystemEntropy),
        })),
        Start::Node(_) if config.me().is_some() => ServeCondition::AtOnce,
        Start::Node(_) | Start::Worker(_) | Start::Join(_) | Start::Restore(_) => ServeCondition::Informed {
            cluster: cluster.clone(),
            exposed: config.http_needs_auth.then_some(config.http_listen),
        },
    }
}

/// The newest certificate for callers: that of the configuration, or else one that this node signs.
fn certificates(node: &OpenNode, own: Option<OwnCertificate>) -> TlsConfigs {
    let (configs, newest) = watch::channel(None);
    let names = node.config.settings.http.names.clone();
    match own {
        Some(own) => tokio::spawn(own.follow(configs)),
        None => tokio::spawn(tls::http::follow(node.cluster.clone(), Arc::clone(&node.key), names, configs)),
    };
    newest
}

/// Starts the tasks that run as long as the node does. Nothing waits for them.
fn start_helpers(
    node: &OpenNode,
    shown: ProcessViews,
    machine: Arc<Machine>,
    backups: Option<Backups>,
    keyring: Keyring,
    hangup: Signal,
) {
    let OpenNode { config, cluster, .. } = node;
    tokio::spawn(run_metrics_upkeep(shown.metrics));
    tokio::spawn(machine.watch());
    follow_names(node);
    if let Some(collector) = config.settings.telemetry.otlp.clone() {
        tokio::spawn(traces::export(cluster.clone(), collector));
    }
    if let Some(backups) = backups {
        tokio::spawn(backups.follow(cluster.clone(), Arc::new(keyring)));
    }
    tokio::spawn(shown.specs.seed(cluster.clone()));
    tokio::spawn(specs::warn_on_sighup(hangup));
}

/// Keeps the addresses of the other servers current, for the time when DNS is down.
fn follow_names(node: &OpenNode) {
    let cluster = node.cluster.clone();
    let dial_overrides = node.config.dial_overrides();
    let servers = move || {
        let others = cluster.list_members().into_iter().filter(|peer| peer.node != cluster.node_id());
        let addresses = others.map(|peer| {
            let address = dial_overrides.get(&peer.node).map_or(&*peer.address, String::as_str);
            (peer.node, address.to_owned())
        });
        addresses.collect()
    };
    tokio::spawn(node.host.machine.resolver.clone().follow(SERVER_REFRESH, servers));
}

async fn run_metrics_upkeep(metrics: Arc<Metrics>) {
    let mut tick = interval(METRICS_UPKEEP_EVERY);
    loop {
        tick.tick().await;
        metrics.upkeep();
    }
}
