//! Runs a worker: a node without a store, peers or API. It listens only for DNS queries.
//!
//! It begins and ends its work as a server does. In place of Raft it has one connection to a gateway.

pub(super) mod join;

use std::{fs::File, io, path::Path, sync::Arc, time::Duration};

use capstan_guardian::Guardian;
use capstan_model::{ids::Incarnation, machine::versions};
use capstan_raft_store::{peer::NodeFacts, ports::Entropy};
use futures::future::{Fuse, FutureExt};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{
    ExitReason,
    actor_thread::ActorThread,
    error::ServerError,
    shutdown::{
        signals::Stop,
        stopping::{Role, RunningNode},
    },
    startup::listeners::bind_dns,
    systemd::{Systemd, WatchdogTargets},
    work_parts::{self, Host},
};
use crate::{
    actors::{
        self, Alarm,
        forwarding::{self, ForwardedFiles},
        host::HostTools,
    },
    config::{Config, Start, directory, worker_identity::WorkerIdentity},
    net::{
        dns::{DnsServer, Lists},
        link::Link,
        peer::workers::TlsDialer,
        resolver::{Resolver, WORKER_REFRESH},
        tls::NodeKey,
        worker::connection::{Connection, DisconnectReason, WorkerLink, WorkerParts},
    },
    os::{clock::SystemClock, entropy::SystemEntropy},
    rpc::{machine::OwnMachine, tries::TryList},
    server::shutdown::leave,
    work::{
        executor::{DISK_POLL_EVERY, lease, local::HostExecutor},
        jobs::JobTypes,
    },
};

/// A worker that stops gives up its handover after this time without a server. It outlasts an election.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a worker that start before its runtime.
pub(super) struct WorkerStart {
    config: Config,
    dns: Option<DnsServer>,
    key: Arc<NodeKey>,
    guardian: Guardian,
    resolver: Resolver,
    /// Keeps other processes out of the data directory.
    lock: File,
}

impl WorkerStart {
    /// Does what must precede the runtime: rejects a removed worker, locks the data directory, binds DNS, and reaches
    /// the guardian. Call it while the process has one thread.
    pub(super) fn begin(config: Config, resolver: Resolver) -> Result<Self, ServerError> {
        if let Start::Worker(node) = config.start
            && directory::is_removed(&config.data)
        {
            return Err(ServerError::WorkerRemoved { node, data: config.data });
        }
        work_parts::check_machine(&config)?;
        let lock = lock(&config.data).map_err(ServerError::data(&config.data))?;
        let dns = bind_dns(&config)?;
        let (key, guardian) = work_parts::begin(&config)?;
        Ok(Self { config, dns, key, guardian, resolver, lock })
    }

    /// Joins if needed, runs until the worker has a reason to stop, and stops it. Returns the reason.
    pub(super) async fn run(
        self,
        systemd: &Systemd,
        watchdog_targets: &watch::Sender<Option<WatchdogTargets>>,
        stop: &mut Stop,
    ) -> Result<ExitReason, ServerError> {
        let Self { config, dns, key, guardian, resolver, lock: _lock } = self;
        // SIGHUP ends no server, so it must not end a worker.
        let _hangups = signal(SignalKind::hangup()).map_err(ServerError::system("listen to signals"))?;
        let opened =
            Host::open(&config, guardian, resolver.clone(), JobTypes::built_in(), dns.as_ref(), stop).await?;
        let Some((host, guardian_end)) = opened else { return Ok(ExitReason::Stopped) };

        let dialer = TlsDialer::new(&key, resolver.clone());
        let Some(identified) = stop.unless_requested(join::identify(&config, &dialer)).await else {
            work_parts::end_kept(&host.executor, stop).await;
            return Ok(ExitReason::Stopped);
        };
        let (identity, address) = identified?;
        let (link, connection) = link_of(&config, &host, &identity, &address, dialer);
        let keeps_instances = host.executor.has_inheritance();
        let cell = host.begin_incarnation(&config, link.incarnation(), &address, keeps_instances).await?;

        if let Some(dns) = dns {
            dns.serve(Lists::Fetched(link.clone())).map_err(ServerError::system("serve DNS"))?;
        }
        let dispatcher = host.dispatcher(&config, cell.as_ref(), TryList::Assignment(link.clone()));
        let assigned = {
            let link = link.clone();
            move || link.assignment().instances.keys().copied().collect()
        };
        tokio::spawn(dispatcher.sampler.clone().run(host.executor.instances(), assigned));
        let Host { executor, job_types, machine, .. } = host;
        let is_cell = {
            let link = link.clone();
            move || link.assignment().status.is_cell
        };
        tokio::spawn(Arc::clone(&machine.keeper).run(is_cell, dispatcher.drivers(), None));
        tokio::spawn(lease::follow(link.lease(), Arc::clone(&executor) as _));
        tokio::spawn(join::persist_servers(config.data.clone(), identity, link.servers()));
        tokio::spawn(forwarding::run(Arc::new(link.clone()), ForwardedFiles::of(&config.data)));
        follow_names(resolver, &link);
        tokio::spawn(watch_machine(machine, link.clone()));

        let tools = HostTools {
            link: Arc::new(link.clone()),
            executor: Arc::clone(&executor) as _,
            jobs: job_types,
            clock: Arc::new(SystemClock),
            cell: cell.clone(),
            alarm: Alarm::default(),
        };
        let actors = ActorThread::start(async || actors::host::run(tools).await);
        let actors = actors.map_err(ServerError::system("start the actors' thread"))?;
        watchdog_targets.send_replace(Some(WatchdogTargets {
            cluster: None,
            actors: actors.pulse(),
            data: config.data,
        }));
        let connection =
            tokio::spawn(connection.run(Arc::new(move |message| dispatcher.dispatch(None, message))));
        info!(incarnation = %link.incarnation(), "running as a worker");
        systemd.ready();

        let connection = AbortOnDropHandle::new(connection).fuse();
        let role = Worker { link: link.clone(), connection, executor: Arc::clone(&executor) };
        RunningNode { role, link: Arc::new(link), executor, guardian_end, actors, cell }
            .until_stopped(stop)
            .await
    }
}

fn lock(data: &Path) -> io::Result<File> {
    let directory = File::open(data)?;
    directory.try_lock().map_err(|error| match io::Error::from(error) {
        error if error.kind() == io::ErrorKind::WouldBlock => {
            io::Error::other("another process runs this worker")
        }
        error => error,
    })?;
    Ok(directory)
}

fn link_of(
    config: &Config,
    host: &Host,
    identity: &WorkerIdentity,
    address: &str,
    dialer: TlsDialer,
) -> (WorkerLink, Connection) {
    WorkerLink::new(WorkerParts {
        dialer: Arc::new(dialer),
        incarnation: Incarnation { node: identity.node, boot: identity.boot, nonce: SystemEntropy.u64() },
        disk: identity.disk,
        facts: NodeFacts {
            // A worker has no port for peers. Its host is only for people who look for the machine.
            peer_address: address.into(),
            http_address: "".into(),
            slots: config.slots,
            job_types: host.job_types.names().map(Into::into).collect(),
        },
        newest: versions::NEWEST,
        servers: identity.servers.clone(),
        seeds: [&*identity.seeds, &*config.settings.peer.members].concat(),
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
        timing: config.timing.clone(),
    })
}

/// Starts a task that keeps resolving the host names of all servers, so that the worker has recent addresses if DNS
/// fails.
fn follow_names(resolver: Resolver, link: &WorkerLink) {
    let servers = link.servers();
    let addresses =
        move || servers.borrow().iter().map(|server| (server.node, server.address.to_string())).collect();
    tokio::spawn(resolver.follow(WORKER_REFRESH, addresses));
}

/// Raises the alarm of this worker while one of its disks is nearly full, its address is gone, or DNS fails.
async fn watch_machine(machine: OwnMachine, link: WorkerLink) {
    let mut had_alarm = false;
    loop {
        let machine = machine.clone();
        let facts = spawn_blocking(move || machine.facts()).await.unwrap_or_default();
        let nearly_full_disk = facts.disks.iter().find(|disk| disk.is_nearly_full());
        let are_disks_unreadable = facts.disks.is_empty();
        let has_alarm = nearly_full_disk.is_some() || are_disks_unreadable || facts.lost_address.is_some();
        if has_alarm && !had_alarm {
            match &facts.lost_address {
                Some(address) => warn!(
                    address,
                    "this machine no longer has the address that it has announced: restart the node"
                ),
                None => warn!(
                    directory = nearly_full_disk.map(|disk| display(&disk.path)),
                    "the disk is nearly full, or cannot be read"
                ),
            }
        }
        // The resolver logs its own failures.
        link.set_alarm(has_alarm || !facts.unresolved_names.is_empty());
        had_alarm = has_alarm;
        sleep(DISK_POLL_EVERY).await;
    }
}

struct Worker {
    link: WorkerLink,
    connection: Fuse<AbortOnDropHandle<DisconnectReason>>,
    executor: Arc<HostExecutor>,
}

impl Role for Worker {
    async fn ended(&mut self) -> Result<ExitReason, ServerError> {
        match (&mut self.connection).await {
            Ok(DisconnectReason::Lost) => Ok(ExitReason::Lost),
            Ok(DisconnectReason::Revoked) => Ok(ExitReason::Removed),
            Ok(DisconnectReason::Refused { reason }) => Err(ServerError::WorkerRefused { reason }),
            Err(_panic) => Err(ServerError::Actors),
        }
    }

    fn keeps_instances(&self) -> bool {
        self.executor.is_service()
    }

    /// Waits for other nodes to take the work, and gives up once no server has been connected for
    /// [`RECONNECT_TIMEOUT`].
    async fn hand_over(&self, restarts: bool) {
        let mut is_connected = self.link.is_connected();
        let unreachable = async {
            while is_connected.wait_for(|connected| !connected).await.is_ok() {
                let reconnected = timeout(RECONNECT_TIMEOUT, is_connected.wait_for(|connected| *connected));
                if !matches!(reconnected.await, Ok(Ok(_))) {
                    break;
                }
            }
        };
        leave::as_worker(&self.link, restarts, unreachable).await;
    }

    async fn disconnect(&mut self) {
        self.connection = Fuse::terminated();
    }
}
