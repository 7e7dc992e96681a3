//! Drives instances and tasks on a simulated cell, over the node's connection to its guardian.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use capstan_container::request::{Bind, BindSource};
use capstan_model::processes::{
    lrp::{
        action::{Download, EnvVar, Upload},
        actual::{ActualKey, InstanceKey, NetInfo, PortMapping, TunnelPort},
        bindings::Bindings,
        cell::CellNetwork,
        definition::Definition,
        network_policy::has_own_network,
        sandbox::{Mount, MountOrigin, Sandbox},
        version::Health,
    },
    task::Task,
};
use capstan_node::work::{
    cell::{DrivenUnit, Drivers},
    executor::GuardianGone,
    instance::{
        actions::Scope,
        driver::{
            Driver, DriverError, FetchedArchive, OpenError, OutputEvent, Process, ProcessEnd, ProcessNo,
            RunningProcess, Secrets, Signal, StepId, Stream, UploadError,
        },
        ports::{self, HostPorts, PortLease},
    },
    launch::SecretValues,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::{sync::oneshot, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    HasTls, images, launcher,
    line::{Line, Message, Order},
    units::UnitStart,
};
use crate::{
    instances::Unit,
    net::Place,
    volume_load::{
        directories::{DirectoryChange, VolumeDirectories},
        transfers::SimTransfers,
    },
};

/// The ports that a machine hands out, more than its instances need.
const PORTS: std::ops::RangeInclusive<u16> = 61_000..=61_199;

/// The time to find, create or delete the directory of a volume.
const DIRECTORY_TIME: Duration = Duration::from_millis(5);

/// Creates the drivers for one incarnation of a node.
pub(crate) struct SimDrivers {
    node: Place,
    line: Line,
    ports: HostPorts,
    directories: Arc<VolumeDirectories>,
    /// The instances and tasks of earlier incarnations that no driver continues yet, by guid.
    kept: Mutex<BTreeMap<u128, Held>>,
    has_tls: HasTls,
}

/// The parts of an instance that outlive its node.
struct Held {
    ports: PortLease,
    last_number: u32,
}

/// The driver of one instance or task.
struct SimDriver {
    unit: Unit,
    guid: u128,
    line: Line,
    /// Returned when the driver is dropped.
    ports: PortLease,
    last_number: AtomicU32,
    contents: Contents,
    secrets: OnceLock<SecretValues>,
}

/// The parts of a definition that a driver needs.
struct Contents {
    rootfs: Arc<str>,
    /// The command of the image.
    entrypoint: Vec<String>,
    /// The variables and mounts of all its processes, as words.
    options: Vec<String>,
    bindings: Option<Arc<Bindings>>,
}

impl Contents {
    fn new(rootfs: &Arc<str>, env: &[EnvVar], sandbox: &Sandbox, bindings: Option<Arc<Bindings>>) -> Self {
        let entrypoint = sandbox.container.as_ref().and_then(|container| container.entrypoint.clone());
        let mounts = sandbox.volumes.iter().map(|mount| launcher::mount(&mount.path, mount.read_only));
        let options = env.iter().map(env_assignment).chain(mounts).collect();
        Self { rootfs: Arc::clone(rootfs), options, entrypoint: entrypoint.unwrap_or_default(), bindings }
    }
}

impl SimDrivers {
    pub(super) fn new(node: Place, line: Line, directories: Arc<VolumeDirectories>, has_tls: HasTls) -> Self {
        // No other program listens on a simulated machine.
        let ports = HostPorts::with_port_probe(Ipv4Addr::UNSPECIFIED.into(), PORTS, |_| true);
        Self { node, line, ports, directories, kept: Mutex::default(), has_tls }
    }

    /// Takes over the instances and tasks that the guardian has kept. Call it after the incarnation has
    /// begun.
    pub(crate) async fn take_over(&self) -> Result<(), GuardianGone> {
        for kept in self.line.ask(Message::Kept).await? {
            let mappings =
                kept.ports.into_iter().map(|(container, host)| ports::PortMapping { container, host });
            let ports = self.ports.retake(mappings.collect());
            self.held().insert(kept.guid, Held { ports, last_number: kept.last_number });
        }
        Ok(())
    }

    /// Creates the driver of an instance or a task. One that the guardian has kept over a restart gets its host ports
    /// back, and a new one leases free ports.
    fn driver(
        &self,
        unit: Unit,
        guid: u128,
        container_ports: &[u16],
        contents: Contents,
    ) -> Result<Arc<SimDriver>, DriverError> {
        let held = match self.held().remove(&guid) {
            Some(held) => held,
            None => {
                let ports = self.ports.lease(container_ports)?;
                Held { ports, last_number: 0 }
            }
        };
        let ports = held.ports;
        let last_number = AtomicU32::new(held.last_number);
        Ok(Arc::new(SimDriver {
            unit,
            guid,
            line: self.line.clone(),
            ports,
            last_number,
            contents,
            secrets: OnceLock::new(),
        }))
    }

    pub(crate) fn transfers(&self) -> SimTransfers {
        SimTransfers { node: self.node, directories: Arc::clone(&self.directories) }
    }

    fn change_volume(
        &self,
        name: &str,
        change: DirectoryChange,
    ) -> BoxFuture<'static, Result<(), DriverError>> {
        let directories = Arc::clone(&self.directories);
        let node = self.node;
        let name = name.to_owned();
        sleep(DIRECTORY_TIME).map(move |()| directories.change(node, &name, change)).map(Ok).boxed()
    }

    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, u8::try_from(self.node).unwrap_or(u8::MAX))
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<u128, Held>> {
        self.kept.lock().expect("nothing panics while holding it")
    }
}

impl Drivers for SimDrivers {
    fn kept(&self) -> Vec<u128> {
        self.held().keys().copied().collect()
    }

    fn end_kept(&self, guid: u128, _after: Duration, _within: Duration) -> BoxFuture<'static, ()> {
        let Some(held) = self.held().remove(&guid) else { return ready(()).boxed() };
        let ended = self.line.ask(|gone| Message::Unit(guid, Order::End(gone)));
        async move {
            // Without a guardian no process is left either.
            let _ = ended.await;
            // From now on other instances may get its ports.
            drop(held);
        }
        .boxed()
    }

    /// Creates the driver of an instance, and the addresses at which it is reachable.
    fn instance(
        &self,
        key: &ActualKey,
        instance: InstanceKey,
        definition: &Definition,
        has_tls: bool,
    ) -> Result<DrivenUnit, DriverError> {
        // An instance keeps the TLS mode with which it began, also after a restart of its node.
        let mut tls_by_guid = self.has_tls.lock().expect("nothing panics while holding it");
        let has_tls = *tls_by_guid.entry(instance.instance_guid).or_insert(has_tls);
        let unit = Unit::Instance { key: key.clone(), instance };
        let contents =
            Contents::new(&definition.rootfs, &definition.env, &definition.sandbox, definition.bindings());
        let driver = self.driver(unit, instance.instance_guid, &definition.ports, contents)?;

        let mappings = driver
            .ports
            .ports()
            .iter()
            .map(|port| PortMapping { container_port: port.container, host_port: port.host });
        let tunnel_port = definition.sandbox.network.as_ref().map(|_| TunnelPort {
            port: 1,
            token: instance.instance_guid.to_be_bytes(),
            secret: has_tls.then_some([7; 32]),
        });
        let net = NetInfo {
            address: self.address().to_string().into(),
            ports: mappings.collect(),
            tunnel_port,
            has_filter: has_tls && has_own_network(&definition.rootfs, &definition.sandbox),
            ..NetInfo::default()
        };
        Ok(DrivenUnit { driver, net: Arc::new(net) })
    }

    fn network(&self) -> CellNetwork {
        CellNetwork {
            addresses: vec![self.address().to_bits()],
            ports: PORTS.into_inner(),
            ..CellNetwork::default()
        }
    }

    /// Small, so that instances compete for its addresses.
    fn address_pool(&self) -> Range<u32> {
        0x0a00_00ff..0x0a00_0110
    }

    fn task(&self, task: &Task) -> Result<Arc<dyn Driver>, DriverError> {
        let unit = Unit::Task { guid: task.guid.clone(), created_at: task.created_at };
        let definition = &task.definition;
        let contents =
            Contents::new(&definition.rootfs, &definition.env, &definition.sandbox, definition.bindings());
        Ok(self.driver(unit, task.instance_guid(), &[], contents)?)
    }

    fn prepare(
        &self,
        key: &ActualKey,
        version: u32,
        definition: &Definition,
        _: CancellationToken,
    ) -> BoxFuture<'static, Result<(), DriverError>> {
        let rootfs = Arc::clone(&definition.rootfs);
        // No instance exists yet, so version and index take the place of its guid, which seeds the pull.
        let seed = u128::from(version) << 32 | u128::from(key.index);
        async move { images::pull(&rootfs, seed).await }.boxed()
    }

    fn has_volume(&self, name: &str) -> BoxFuture<'static, Result<bool, DriverError>> {
        let directories = Arc::clone(&self.directories);
        let node = self.node;
        let name = name.to_owned();
        sleep(DIRECTORY_TIME).map(move |()| Ok(directories.has(node, &name))).boxed()
    }

    fn bind(
        &self,
        Mount { source, path, read_only }: Mount,
    ) -> BoxFuture<'static, Result<Bind, DriverError>> {
        let source = match source {
            MountOrigin::Volume(name) => BindSource::Volume(name.as_str().into()),
            MountOrigin::Host(path) => BindSource::Host(path.to_string().into()),
        };
        let bind = Bind { source, path: path.to_string(), read_only };
        sleep(DIRECTORY_TIME).map(move |()| Ok(bind)).boxed()
    }

    fn create_volume(&self, name: &str) -> BoxFuture<'static, Result<(), DriverError>> {
        self.change_volume(name, DirectoryChange::Created)
    }

    fn delete_volume(&self, name: &str) -> BoxFuture<'static, Result<(), DriverError>> {
        self.change_volume(name, DirectoryChange::Deleted)
    }
}

impl SimDriver {
    /// Describes a process's user, directory, environment, mounts and secrets as strings, for the invariants to check.
    fn options(&self, process: &Process) -> Arc<[String]> {
        let mut options = vec![format!("user={} dir={}", process.user, process.dir)];
        options.extend(process.env.iter().map(env_assignment).chain(self.contents.options.clone()));
        if let Some(secrets) = self.secrets.get() {
            options.extend(secrets.variables.iter().map(|(name, value)| format!("{name}={value}")));
            options.extend(launcher::secret_files(secrets));
        }
        options.into()
    }

    fn order(&self, order: Order) {
        self.line.tell(Message::Unit(self.guid, order));
    }

    fn ask<T: Send + 'static>(
        &self,
        order: impl FnOnce(oneshot::Sender<T>) -> Order,
    ) -> BoxFuture<'static, Result<T, GuardianGone>> {
        let guid = self.guid;
        self.line.ask(|response| Message::Unit(guid, order(response)))
    }
}

impl Driver for SimDriver {
    fn open(&self, secrets: Secrets) -> BoxFuture<'_, Result<(), OpenError>> {
        self.secrets.get_or_init(|| secrets.for_launcher().unwrap_or_default());
        let ports = self.ports.ports().iter().map(|port| (port.container, port.host)).collect();
        self.order(Order::Open(self.unit.clone(), ports, self.contents.bindings.clone()));
        ready(Ok(())).boxed()
    }

    fn prepare<'a>(&'a self, _: &'a Scope) -> BoxFuture<'a, Result<Option<Health>, DriverError>> {
        // If the instance has already started a process, its image has been pulled.
        if self.last_number.load(Ordering::Relaxed) > 0 {
            return ready(Ok(None)).boxed();
        }
        images::pull(&self.contents.rootfs, self.guid).map(|pulled| pulled.map(|()| None)).boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        // Without a guardian no process is left either.
        self.ask(Order::End).map(drop).boxed()
    }

    /// Asks the guardian to start the process under the next number. A process without a path runs the entrypoint of
    /// the image.
    fn start(&self, mut process: Process) -> BoxFuture<'_, Result<RunningProcess, DriverError>> {
        if let ("", [program, args @ ..]) = (&*process.path, &self.contents.entrypoint[..]) {
            process.path = program.as_str().into();
            process.args = args.iter().map(|arg| arg.as_str().into()).collect();
        }
        let number = ProcessNo(self.last_number.fetch_add(1, Ordering::Relaxed) + 1);
        let (end, ended) = oneshot::channel();
        let start = Box::new(UnitStart { options: self.options(&process), number, process, end });
        let start_result = self.ask(|response| Order::Start(start, response));
        async move {
            let started = start_result.await.map_err(|_| DriverError::Process(guardian_gone()))?;
            let is_executed = started?;
            let executed = ready(is_executed).boxed();
            let end = ended.map(|end| end.unwrap_or_else(|_| ProcessEnd::Failed(guardian_gone()))).boxed();
            Ok(RunningProcess { process: number, executed, end })
        }
        .boxed()
    }

    fn signal(&self, process: ProcessNo, signal: Signal) {
        self.order(Order::Signal(process, signal));
    }

    fn fetch<'a>(
        &'a self,
        _: &'a Download,
        _: &'a Scope,
    ) -> BoxFuture<'a, Result<FetchedArchive, DriverError>> {
        ready(Err(DriverError::Process("nothing can be fetched".to_owned()))).boxed()
    }

    fn unpack<'a>(
        &'a self,
        _: FetchedArchive,
        _: &'a Download,
        _: &'a Scope,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        ready(Err(DriverError::Process("nothing was fetched".to_owned()))).boxed()
    }

    fn upload<'a>(&'a self, _: &'a Upload, _: &'a Scope) -> BoxFuture<'a, Result<u64, UploadError>> {
        ready(Err(UploadError::NoFile)).boxed()
    }

    /// The simulator leaves out the output of instances.
    fn say(&self, _: &str, _: Stream, _: &str, _: Option<StepId>, _: Option<OutputEvent>) {}

    fn since(&self, step: StepId) -> BoxFuture<'_, Duration> {
        self.ask(|response| Order::Since(step.0, response)).map(Result::unwrap_or_default).boxed()
    }

    /// Ignores the port and the path of the check: a program is healthy if it accepts connections.
    fn check<'a>(&'a self, _: &'a Health) -> BoxFuture<'a, Result<(), DriverError>> {
        let listens = self.ask(Order::Check);
        async move {
            match listens.await {
                Ok(true) => Ok(()),
                Ok(false) => Err(DriverError::Process("connection refused".to_owned())),
                Err(_) => Err(DriverError::Process(guardian_gone())),
            }
        }
        .boxed()
    }
}

fn env_assignment(variable: &EnvVar) -> String {
    format!("{}={}", variable.name, variable.value)
}

fn guardian_gone() -> String {
    "the guardian is gone".to_owned()
}
