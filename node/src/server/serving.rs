//! Starts the work of a prepared node, and serves its peers and callers.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use capstan_api::{
    Api,
    server::{Options as HttpOptions, TlsConfigs},
};
use capstan_model::settings::PlainHttp;
use capstan_raft_store::peer::{PeerService, Transport};
use futures::future::{Fuse, FutureExt};
use tokio::{net::TcpListener, signal::unix::Signal, sync::watch, task::JoinHandle, time::interval};

use super::{
    actor_thread::ActorThread,
    admin_token,
    backups::Backups,
    callers::Opening,
    error::ServerError,
    founding::Founding,
    health::Health,
    jobs_surface::JobsSurface,
    machine::Machine,
    open_node::OpenNode,
    page::Page,
    preparing::{Prepared, Shown},
    specs,
    stopping::GuardianEnd,
    systemd::{Systemd, Vital},
    work,
};
use crate::{
    actors::{Alarm, BackupFirst, Tools, liveness},
    callbacks::HttpCallbacks,
    cell::CellTools,
    clock::SystemClock,
    config::{Config, Start},
    entropy::SystemEntropy,
    exec::{AllSessions, Sessions},
    executor::lease,
    image_tags::TagResolver,
    instance::host::Folders,
    instance_output::Outputs,
    instance_usage::Usages,
    job_output::JobOutputs,
    keyring::{KeyFile, Keyring},
    live_status::Statuses,
    node_status::AskedNodes,
    peer_spans::WithRequestIds,
    peers_answered::PeersAnswered,
    telemetry::Metrics,
    tls::{self, authority::RealAuthorities, http::OwnCertificate},
    traces,
};

/// The limit for HTTP calls in progress when the node stops.
const HTTP_DRAIN: Duration = Duration::from_secs(3);
const METRICS_UPKEEP_EVERY: Duration = Duration::from_secs(5);

/// A node that serves, with the parts that have to end in order.
pub(super) struct Serving {
    pub(super) node: OpenNode,
    pub(super) guardian_end: GuardianEnd,
    pub(super) actors: ActorThread,
    /// `None` if the node is no cell.
    pub(super) cell: Option<CellTools>,
    pub(super) health: Arc<Health>,
    pub(super) http: HttpServer,
}

/// The task that serves callers.
pub(super) struct HttpServer {
    /// Ends the task once it has the value true.
    pub(super) stop: watch::Sender<bool>,
    pub(super) task: Fuse<JoinHandle<Result<(), ServerError>>>,
}

/// Finds answers about running processes, also those of other nodes.
struct Answers {
    statuses: Statuses,
    outputs: Outputs,
    job_outputs: JobOutputs,
    usages: Usages,
    image_tags: TagResolver,
    sessions: Sessions,
    keyring: Keyring,
    /// Gets the API once this node serves callers.
    api: Arc<OnceLock<Api>>,
}

impl Prepared {
    /// Starts the node's work, and everything that runs beside it. Call it on the node's runtime.
    pub(super) fn serve(
        self,
        callers_max: usize,
        systemd: Systemd,
        vital: &watch::Sender<Option<Vital>>,
    ) -> Result<Serving, ServerError> {
        let Self { node, cell, guardian_end, surface, peer_listener, store_service, doors, shown, hangup } =
            self;
        let (config, cluster) = (&node.config, &node.cluster);
        cluster.begin_reports();
        tokio::spawn(lease::follow(cluster.lease(), Arc::clone(&node.executor) as _));
        let keys = Box::new(KeyFile::of(&config.data));
        let keyring =
            Keyring::open(keys, cluster.clone(), Arc::new(node.net.clone()), Arc::new(SystemEntropy));
        let keyring = keyring.map_err(|source| ServerError::Data { path: config.data.clone(), source })?;
        tokio::spawn(keyring.clone().follow());
        let answers = answer_peers(&node, cell.as_ref(), peer_listener, store_service, keyring.clone());
        // This must begin before the first job starts.
        let surface = JobsSurface::new(&config.data, cluster.clone(), Arc::new(SystemEntropy), surface);
        tokio::spawn(surface.follow());
        let backups = Backups::new(&config.settings.backup);
        let actors = ActorThread::start(tools(&node, cell.clone(), backups.clone(), keyring.clone()));
        let actors = actors.map_err(ServerError::system("start the actors' thread"))?;
        let (data, pulse) = (config.data.clone(), actors.pulse());
        vital.send_replace(Some(Vital { cluster: cluster.clone(), actors: pulse, data }));

        let certificate = own_certificate(config);
        let work_is_admin = work::is_admin(config, &node.executor);
        let machine = Arc::new(Machine::new(cluster.clone(), config.data.clone(), work_is_admin));
        let health = Arc::new(Health::new(
            shown.specs.clone(),
            certificate.clone(),
            config.http_needs_auth.then(|| cluster.clone()),
            backups.clone(),
            Arc::clone(&machine),
            node.images.clone(),
        ));
        let api = api(&node, answers, &shown, &health);
        let tls = Some(certificates(&node, certificate));
        let options = HttpOptions { connections_max: callers_max, drain_max: HTTP_DRAIN, tls };
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(doors.serve(api, opening(&node), options, stopped, systemd)).fuse();
        start_helpers(&node, shown, machine, backups, keyring, hangup);
        Ok(Serving { node, guardian_end, actors, cell, health, http: HttpServer { stop, task } })
    }
}

/// Begins to answer the other nodes.
fn answer_peers(
    node: &OpenNode,
    cell: Option<&CellTools>,
    listener: TcpListener,
    store: Arc<dyn PeerService>,
    keyring: Keyring,
) -> Answers {
    let statuses = Statuses {
        cluster: node.cluster.clone(),
        executor: Arc::clone(&node.executor) as _,
        jobs: node.job_types.clone(),
        transport: handlers_transport(node),
    };
    let outputs = Outputs {
        folders: Folders::of(&node.config.data),
        me: node.member.node,
        transport: handlers_transport(node),
    };
    let job_outputs = JobOutputs {
        cluster: node.cluster.clone(),
        executor: Arc::clone(&node.executor) as _,
        transport: handlers_transport(node),
    };
    let usages = Usages {
        guardian: node.executor.instances(),
        me: node.member.node,
        transport: handlers_transport(node),
    };
    let drivers = cell.map(|cell| Arc::clone(&cell.drivers));
    let image_tags = TagResolver {
        cluster: node.cluster.clone(),
        drivers: drivers.clone(),
        transport: handlers_transport(node),
    };
    let in_data = Folders::of(&node.config.data);
    let folders = node.executor.work_directory().map_or(in_data.clone(), |work| in_data.with_work_in(work));
    let sessions = Sessions::new(drivers, folders.downloads);
    let api = Arc::new(OnceLock::new());
    let answers = PeersAnswered {
        store,
        statuses: statuses.clone(),
        outputs: outputs.clone(),
        job_outputs: job_outputs.clone(),
        usages: usages.clone(),
        image_tags: image_tags.clone(),
        sessions: sessions.clone(),
        keyring: keyring.clone(),
        api: Arc::clone(&api),
    };
    node.net.serve(listener, Arc::new(answers));
    Answers { statuses, outputs, job_outputs, usages, image_tags, sessions, keyring, api }
}

fn handlers_transport(node: &OpenNode) -> Arc<dyn Transport> {
    Arc::new(WithRequestIds { transport: Arc::new(node.net.clone()), cluster: node.cluster.clone() })
}

/// The dependencies of the actors.
fn tools(node: &OpenNode, cell: Option<CellTools>, backups: Option<Backups>, keyring: Keyring) -> Tools {
    let config = &node.config;
    Tools {
        alarm: Alarm::default(),
        cluster: node.cluster.clone(),
        executor: Arc::clone(&node.executor) as _,
        jobs: node.job_types.clone(),
        specs: Arc::default(),
        secret_keys: Arc::new(keyring),
        clock: Arc::new(SystemClock),
        cell,
        callbacks: Arc::new(HttpCallbacks::default()),
        entropy: Arc::new(SystemEntropy),
        owner_lost_after: config.timing.owner_lost_after,
        cell_silent_after: liveness::cell_silent_after(&config.timing),
        authorities: Arc::new(RealAuthorities),
        // Clients of a cluster with configured voters may know only plain HTTP.
        plain_http: match config.start {
            Start::Found => PlainHttp::Loopback,
            Start::Node(_) | Start::Join(_) | Start::Restore(_) => PlainHttp::Anywhere,
        },
        backup_first: backups.map(|backups| Arc::new(backups) as Arc<dyn BackupFirst>),
        state_bytes_max: capstan_model::budget::of_memory(crate::cell::capacity::own_memory_bytes()),
    }
}

fn api(node: &OpenNode, answers: Answers, shown: &Shown, health: &Arc<Health>) -> Api {
    let config = &node.config;
    let metrics = Page::new(Arc::clone(&shown.metrics), node.cluster.clone(), Arc::clone(health));
    let parts = capstan_api::Parts {
        cluster: node.cluster.clone(),
        workflows: Arc::new(shown.specs.clone()),
        job_types: Arc::new(node.job_types.clone()),
        live_status: Arc::new(answers.statuses),
        output: Arc::new(answers.outputs),
        job_output: Arc::new(answers.job_outputs),
        instance_usage: Arc::new(answers.usages),
        exec: Arc::new(AllSessions {
            own: answers.sessions,
            me: node.member.node,
            transport: handlers_transport(node),
        }),
        image_tags: Arc::new(answers.image_tags),
        other_nodes: Arc::new(AskedNodes { transport: handlers_transport(node) }),
        health: Arc::clone(health) as _,
        metrics: Arc::new(metrics),
        log_lines: Arc::new(shown.log_lines.clone()),
        configuration: config.settings.without_secrets(),
        authorities: Arc::new(RealAuthorities),
        secret_keys: Arc::new(answers.keyring),
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
        heartbeat_after: capstan_api::HEARTBEAT_AFTER,
    };
    let api = Api::guarded(parts, config.receptor.clone(), config.http_names.clone());
    // Nothing else sets it.
    let _ = answers.api.set(api.clone());
    api
}

/// The condition under which the node serves callers.
fn opening(node: &OpenNode) -> Opening {
    let OpenNode { config, member, cluster, .. } = node;
    match &config.start {
        Start::Found => Opening::Founded(Box::new(Founding {
            data: config.data.clone(),
            peer_address: config.peer_address(&member.host),
            http_address: config.http_address(&member.host),
            cluster: cluster.clone(),
            entropy: Arc::new(SystemEntropy),
        })),
        Start::Node(_) if config.me().is_some() => Opening::AtOnce,
        Start::Node(_) | Start::Join(_) | Start::Restore(_) => Opening::Informed {
            cluster: cluster.clone(),
            exposed: config.http_needs_auth.then_some(config.http_listen),
        },
    }
}

/// The certificate for callers that the configuration names.
fn own_certificate(config: &Config) -> Option<OwnCertificate> {
    let http = &config.settings.http;
    let files = http.certificate.clone().zip(http.key.clone());
    files.map(|(certificate, key)| OwnCertificate::new(certificate, key))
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
    shown: Shown,
    machine: Arc<Machine>,
    backups: Option<Backups>,
    keyring: Keyring,
    hangup: Signal,
) {
    let OpenNode { config, cluster, .. } = node;
    tokio::spawn(keep_up(shown.metrics));
    tokio::spawn(machine.watch());
    if let Some(collector) = config.settings.telemetry.otlp.clone() {
        tokio::spawn(traces::export(cluster.clone(), collector));
    }
    if let Some(backups) = backups {
        tokio::spawn(backups.follow(cluster.clone(), Arc::new(keyring)));
    }
    tokio::spawn(shown.specs.seed(cluster.clone()));
    tokio::spawn(specs::answer_hangups(hangup));
    let entropy = Arc::new(SystemEntropy);
    tokio::spawn(admin_token::make_if_wanted(config.data.clone(), cluster.clone(), entropy));
}

async fn keep_up(metrics: Arc<Metrics>) {
    let mut tick = interval(METRICS_UPKEEP_EVERY);
    loop {
        tick.tick().await;
        metrics.upkeep();
    }
}
