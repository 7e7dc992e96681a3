//! Instances and tasks as processes of this machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs},
    ops::{Range, RangeInclusive},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, Weak},
    time::{Duration, Instant},
};

use capstan_api::ports::ResolveError;
use capstan_container::{AddressRange, request::Bind};
use capstan_guardian::{
    client::InstanceClient,
    output::Bounds,
    protocol::instance::{InstanceId, KeptInstance, Resources},
};
use capstan_model::processes::{
    lrp::{
        action::EnvVar,
        actual::{self, ActualKey, InstanceKey, NetInfo},
        cell::{CellNetwork, RootfsProviders},
        definition::Definition,
        isolation::{Isolation, Limit, Unlimited},
        network_policy::has_own_network,
        publish::Publish,
        sandbox::Mount,
    },
    task::Task,
};
use capstan_raft_store::ports::Entropy;
use capstan_types::IMAGE_SCHEME;
use futures::future::{BoxFuture, FutureExt, ready};
use nix::ifaddrs::getifaddrs;
use tokio::{runtime::Handle, task::spawn_blocking, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{CellTools, DrivenUnit, Drivers, ImageUse, capacity, contents::UnitDefinition};
use crate::{
    config::CellSettings,
    net::link::Link,
    os::entropy::SystemEntropy,
    work::{
        images::{ImageQuery, Images},
        instance::{
            driver::{Crash, Driver, DriverError, ExecProcess, RunningProcess},
            environment::{Environment, Identity},
            monitor::check_permits,
            network::{self, Networks},
            ports::{HostPorts, PortLease, PortMapping},
            processes::{
                CellDirectories, HostCell, HostDriver, Instance, PrivateLease, PrivateNeeds, PrivatePorts,
                ResumableInstance, Volumes, output_name, task_output_name,
            },
            stop::StopRules,
        },
    },
};

/// An index that has not started an instance by then has probably been given up.
const HELD_FOR_MAX: Duration = Duration::from_secs(60 * 60);

/// The images that each index may need soon, with the time since which they are held.
type HeldImages = BTreeMap<(ActualKey, ImageUse), (Vec<String>, Instant)>;

struct HostDrivers {
    cell: Arc<HostCell>,
    ports: HostPorts,
    /// `cell.ports`.
    port_range: RangeInclusive<u16>,
    /// Set by [`Drivers::serve_containers`].
    link: OnceLock<Arc<dyn Link>>,
    address: IpAddr,
    networks: Networks,
    /// `cell.devices`.
    devices: Vec<PathBuf>,
    limits_cpu: bool,
    /// The kept instances that 0.3.0 has started. Their data may be in their own files.
    irreplaceable: BTreeSet<u128>,
    held: Mutex<HeldImages>,
    /// The instances and tasks that the guardian has kept and that no driver continues yet, by guid.
    kept: Mutex<BTreeMap<u128, Allocation>>,
    /// The drivers by guid, for `capstan exec`.
    drivers: Mutex<BTreeMap<u128, Weak<HostDriver>>>,
}

/// The parts of this machine that an instance or a task has for itself.
struct Allocation {
    ports: PortLease,
    private: PrivateLease,
    /// Whether its host processes have their own network.
    own_network: bool,
    /// The number of its last process, if the guardian has kept it.
    last_number: Option<u32>,
    /// The rules with which a kept instance has started.
    stop_rules: Option<StopRules>,
    crash: Option<Crash>,
}

/// The machine of a cell.
#[derive(Debug)]
pub struct CellMachine {
    /// The host at which callers reach instances.
    pub address: String,
    /// The absolute data directory of the node.
    pub data: PathBuf,
    /// Its work directory, if work is isolated.
    pub work: Option<PathBuf>,
    pub guardian: InstanceClient,
    /// The limits that the guardian cannot enforce.
    pub unlimited: Vec<Unlimited>,
    pub volumes: Volumes,
    pub images: Option<Arc<Images>>,
}

/// Builds the tools with which this machine runs as a cell. `kept` has the instances and tasks of earlier
/// incarnations that the guardian has kept. Removes the files of all others.
///
/// Call it on a thread of the runtime that may block.
///
/// # Errors
/// The files cannot be removed, the machine does not show its size, or the guardian is gone.
pub fn tools(config: &CellSettings, machine: CellMachine, kept: Vec<KeptInstance>) -> io::Result<CellTools> {
    let CellMachine { address, data, work, guardian, unlimited, volumes, images } = machine;
    let in_data = CellDirectories::of(&data);
    let directories = work.as_ref().map_or_else(|| in_data.clone(), |work| in_data.with_work_in(work));
    let address = resolve(&address)?;
    let networks = if config.netns { Networks::own(address) } else { Networks::Machine };
    let schemes = if images.is_some() { vec![IMAGE_SCHEME.into()] } else { Vec::new() };
    let cell =
        HostCell::new(guardian.clone(), directories.clone(), config.allow_root, networks, volumes, images);

    let kept = continuable(&guardian, &directories, kept)?;
    let remove = |directory: &Path| Handle::current().block_on(cell.remove(directory.to_owned()));
    directories.clean_up(Bounds::default().age_max, &kept, remove)?;
    if work.is_some() {
        // They are left from the time before the work was isolated.
        guardian.remove(&in_data.instances)?;
        guardian.remove(&in_data.downloads)?;
    }
    let capacity = capacity::detect(config, work.as_ref().unwrap_or(&data))?;

    // Instances may listen on any address of the machine.
    let listen_ip: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let ports = HostPorts::new(listen_ip, config.ports.clone());
    if let Err(error) = ports.resume(&data.join("next-port")) {
        tracing::warn!(%error, "cannot open the file next-port: instances may get recently used ports");
    }
    let restore_allocation = |kept: ResumableInstance| {
        let allocation = Allocation {
            ports: ports.retake(kept.ports),
            private: PrivateLease::retake(&ports, kept.private),
            own_network: kept.own_network,
            last_number: Some(kept.last_number),
            stop_rules: kept.stop_rules,
            crash: kept.crash,
        };
        (kept.id.0, allocation)
    };
    let irreplaceable = kept.iter().filter(|kept| kept.is_irreplaceable()).map(|kept| kept.id.0).collect();
    let kept = Mutex::new(kept.into_iter().map(restore_allocation).collect());

    let devices = config.devices.clone();
    let limits_cpu = unlimited.iter().all(|unenforced| unenforced.limit != Limit::Cpu);
    let drivers = HostDrivers {
        cell: Arc::new(cell),
        ports,
        port_range: config.ports.clone(),
        link: OnceLock::new(),
        address,
        networks,
        devices,
        limits_cpu,
        kept,
        irreplaceable,
        held: Mutex::default(),
        drivers: Mutex::default(),
    };
    let preloaded = config.rootfs.iter().map(|name| name.as_str().into()).collect();
    Ok(CellTools {
        zone: config.zone.as_str().into(),
        capacity,
        rootfs: RootfsProviders { preloaded, schemes },
        isolation: Isolation { own_network: config.netns, unlimited },
        drivers: Arc::new(drivers),
        transfers: None,
        readers: None,
        captures: Default::default(),
        pauses: Default::default(),
        checks: check_permits(),
        shutdown: Default::default(),
    })
}

/// The kept instances and tasks that drivers can continue. Ends the others, such as those that began in
/// another directory before the work was isolated.
fn continuable(
    guardian: &InstanceClient,
    directories: &CellDirectories,
    kept: Vec<KeptInstance>,
) -> io::Result<Vec<ResumableInstance>> {
    let mut continuable = Vec::new();
    let has_its_directory = |kept: &ResumableInstance| {
        let has_started_no_process = kept.last_number == 0;
        has_started_no_process || directories.instance(kept.id).exists()
    };
    for kept in kept {
        if let Some(kept) = ResumableInstance::read(&kept).filter(has_its_directory) {
            continuable.push(kept);
        } else {
            tracing::warn!(instance = %kept.id, "ending an instance that this node cannot continue");
            Handle::current().block_on(guardian.end(kept.id)).map_err(io::Error::other)?;
        }
    }
    Ok(continuable)
}

impl Drivers for HostDrivers {
    fn kept(&self) -> Vec<u128> {
        self.kept.lock().expect("no holder panics").keys().copied().collect()
    }

    fn kept_crash(&self, guid: u128) -> Option<Crash> {
        self.kept.lock().expect("no holder panics").get(&guid)?.crash.clone()
    }

    /// Stops a kept unit, and then releases its ports. One with ports first keeps serving for `after`. It has
    /// `within` from SIGTERM to SIGKILL. The stop rules with which it started override both times.
    fn end_kept(&self, guid: u128, after: Duration, within: Duration) -> BoxFuture<'static, ()> {
        let Some(allocation) = self.take_kept(guid) else { return ready(()).boxed() };
        let StopRules { after, within } = allocation.stop_rules.unwrap_or(StopRules { after, within });
        let cell = Arc::clone(&self.cell);
        let id = InstanceId(guid);
        async move {
            tracing::info!(instance = %id, "ending an instance that the cluster has stopped or replaced");
            if !allocation.ports.ports().is_empty() {
                sleep(after).await;
            }
            cell.stop(id, within).await;
            // Other instances may get its ports only after its end.
            drop(allocation);
        }
        .boxed()
    }

    /// Allocates the ports of an instance, or takes over those of a kept one, and returns its driver and its
    /// addresses. Starts no process.
    fn instance(
        &self,
        key: &ActualKey,
        instance: InstanceKey,
        definition: &Definition,
        has_tls: bool,
    ) -> Result<DrivenUnit, DriverError> {
        let id = InstanceId(instance.instance_guid);
        let is_container = has_own_network(&definition.rootfs, &definition.sandbox);
        let needs = PrivateNeeds {
            is_member: definition.sandbox.network.is_some(),
            has_tcp_port: is_container && definition.has_endpoints(),
            has_tls,
            has_filter: is_container && has_tls && !self.uses_slirp(),
        };
        let allocation = self.allocate(id, &definition.ports, needs)?;
        let PrivatePorts { tunnel, proxy, has_filter } = allocation.private.ports.clone();

        let parts = Parts {
            work: UnitDefinition::of_instance(key, definition),
            output: output_name(key.guid.as_str(), key.index),
            identity: Some(Identity { guid: id.to_string(), index: key.index }),
            env: definition.env.clone(),
            resources: resources(definition.memory_mb, definition.cpu_weight),
            allocation,
        };
        let instance = self.build_instance(id, parts)?;
        self.held().remove(&(key.clone(), ImageUse::NextStart));

        let to_record =
            |port: &PortMapping| actual::PortMapping { container_port: port.container, host_port: port.host };
        let ports = instance.environment.ports.iter().map(to_record).collect();
        let address = self.address.to_string().into();
        let net =
            NetInfo { address, ports, tunnel_port: tunnel, is_idle: false, proxy_port: proxy, has_filter };
        Ok(DrivenUnit { driver: self.driver(instance), net: Arc::new(net) })
    }

    fn task(&self, task: &Task) -> Result<Arc<dyn Driver>, DriverError> {
        let id = InstanceId(task.instance_guid());
        let definition = &task.definition;
        let parts = Parts {
            work: UnitDefinition::of_task(task),
            output: task_output_name(task.guid.as_str()),
            identity: None,
            env: definition.env.clone(),
            resources: resources(definition.memory_mb, definition.cpu_weight),
            allocation: self.allocate(id, &[], PrivateNeeds::default())?,
        };
        Ok(self.driver(self.build_instance(id, parts)?))
    }

    fn renew(&self, guid: u128, _ended: Arc<dyn Driver>) -> Arc<dyn Driver> {
        self.register(guid, self.find(guid).expect("the caller holds the last driver").renewed())
    }

    /// Pulls the images of the next `version` and checks its host paths and devices, through a temporary instance
    /// without ports or limits. Holds the images for the next start.
    fn prepare(
        &self,
        key: &ActualKey,
        version: u32,
        definition: &Definition,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<(), DriverError>> {
        let id = InstanceId(SystemEntropy.u128());
        let instance = self.allocate(id, &[], PrivateNeeds::default()).and_then(|allocation| {
            let work = UnitDefinition::of_instance(key, definition).without_ports();
            let output = output_name(key.guid.as_str(), key.index);
            let env = Vec::new();
            let resources = resources(0, 0);
            self.build_instance(id, Parts { work, output, identity: None, env, resources, allocation })
        });
        if let Ok(instance) = &instance {
            self.hold(key, ImageUse::NextStart, instance.contents.images());
        }
        let cell = Arc::clone(&self.cell);
        let source = Arc::clone(&definition.log_source);
        async move { HostDriver::new(cell, instance?).rehearse(version, &source, stop).await }.boxed()
    }

    fn has_volume(&self, name: &str) -> BoxFuture<'static, Result<bool, DriverError>> {
        let cell = Arc::clone(&self.cell);
        let name = name.to_owned();
        async move { cell.volumes.exists(&name).await }.boxed()
    }

    fn bind(&self, mount: Mount) -> BoxFuture<'static, Result<Bind, DriverError>> {
        let cell = Arc::clone(&self.cell);
        let may_be_missing = false;
        let bind = move || cell.volumes.bind(&mount, may_be_missing);
        async move { spawn_blocking(bind).await.map_err(io::Error::other)? }.boxed()
    }

    fn create_volume(&self, name: &str) -> BoxFuture<'static, Result<(), DriverError>> {
        let cell = Arc::clone(&self.cell);
        let name = name.to_owned();
        async move { cell.volumes.create(&name).await }.boxed()
    }

    fn delete_volume(&self, name: &str) -> BoxFuture<'static, Result<(), DriverError>> {
        let cell = Arc::clone(&self.cell);
        let name = name.to_owned();
        async move { cell.volumes.delete(&name, cell.images.as_deref()).await }.boxed()
    }

    fn resolve_image(
        &self,
        query: ImageQuery,
        image: String,
    ) -> BoxFuture<'static, Result<String, ResolveError>> {
        let images = self.cell.images.clone();
        async move { images.ok_or(ResolveError::NoCell)?.resolve(query, image).await }.boxed()
    }

    fn evict(&self, directory: &Path, reason: &str) -> bool {
        let may_evict = |guid: &u128| {
            self.cell.directories.instance(InstanceId(*guid)) == directory
                && !self.irreplaceable.contains(guid)
        };
        let guid = self.drivers().keys().copied().find(may_evict);
        guid.and_then(|guid| self.find(guid)).is_some_and(|driver| driver.evict(reason))
    }

    /// Returns the directory and the `disk_mb` of each running unit that has this limit, if the policy of its project
    /// enforces it.
    fn disk_limits(&self) -> Vec<(PathBuf, u32)> {
        let running = Vec::from_iter(
            self.drivers().iter().filter_map(|(guid, driver)| Some((*guid, driver.upgrade()?))),
        );
        let mut limited = running.into_iter().filter(|(_, driver)| driver.contents.disk_mb > 0).peekable();
        if limited.peek().is_none() {
            return Vec::new();
        }
        let policy = self.link.get().and_then(|link| link.network_policy()).unwrap_or_default();
        let is_enforced = |name: &str| {
            let scope = policy.units.get(name).and_then(|unit| policy.scopes.get(&unit.project));
            scope.is_some_and(|scope| scope.enforces_diego_fields)
        };
        let enforced = limited.filter(|(_, driver)| is_enforced(&driver.contents.name));
        enforced
            .map(|(guid, driver)| (self.cell.directories.instance(InstanceId(guid)), driver.contents.disk_mb))
            .collect()
    }

    /// Returns the IPv4 addresses of this machine except loopback, its range of ports, and how its containers are
    /// networked.
    fn network(&self) -> CellNetwork {
        let interface_addresses = getifaddrs()
            .into_iter()
            .flatten()
            .filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()));
        // Behind a NAT, no device has the address that callers use.
        let advertised = if let IpAddr::V4(address) = self.address { Some(address) } else { None };
        let addresses = interface_addresses.chain(advertised).filter(|address| !address.is_loopback());
        CellNetwork {
            addresses: BTreeSet::from_iter(addresses.map(Ipv4Addr::to_bits)).into_iter().collect(),
            ports: self.port_range.clone().into_inner(),
            uses_slirp: self.uses_slirp(),
            has_plain_guests: self
                .cell
                .images
                .as_ref()
                .is_some_and(|images| images.networks.has_plain_guests()),
        }
    }

    fn hold_images(&self, key: &ActualKey, guid: u128, purpose: ImageUse) {
        if let Some(driver) = self.find(guid) {
            self.hold(key, purpose, driver.contents.images());
        }
    }

    fn needed_images(&self) -> Vec<String> {
        let mut needed: Vec<_> = self.held().values().flat_map(|(images, _)| images.clone()).collect();
        let drivers = self.drivers();
        needed.extend(drivers.values().filter_map(Weak::upgrade).flat_map(|driver| driver.contents.images()));
        needed
    }

    fn expire_output(&self, age_max: Duration) -> io::Result<()> {
        // Kept units have no driver yet, so their output would count as that of ended ones.
        if !self.kept().is_empty() {
            return Ok(());
        }
        let running: Vec<_> =
            self.drivers().values().filter_map(|driver| Some(driver.upgrade()?.output.clone())).collect();
        self.cell.directories.expire_output(age_max, running.iter().map(PathBuf::as_path))
    }

    fn address_pool(&self) -> Range<u32> {
        self.range().of_instances()
    }

    fn serve_containers(&self, link: Arc<dyn Link>) -> BoxFuture<'static, ()> {
        self.link.get_or_init(|| Arc::clone(&link));
        let Some(images) = self.cell.images.clone() else { return ready(()).boxed() };
        async move {
            tokio::join!(images.networks.follow(Arc::clone(&link)), images.socket.serve(&*link));
        }
        .boxed()
    }

    fn exec(
        &self,
        guid: u128,
        process: ExecProcess,
    ) -> BoxFuture<'static, Result<RunningProcess, DriverError>> {
        let driver = self.find(guid);
        async move { driver.ok_or(DriverError::NotOnCell)?.exec(process).await }.boxed()
    }

    fn leave(&self) -> BoxFuture<'static, ()> {
        let cell = Arc::clone(&self.cell);
        async move { cell.leave().await }.boxed()
    }
}

/// The first IP address of `host`, which is a name or an address.
fn resolve(host: &str) -> io::Result<IpAddr> {
    let wrapped =
        |error: io::Error| io::Error::new(error.kind(), format!("cell.address = \"{host}\": {error}"));
    let mut found = (host, 0).to_socket_addrs().map_err(wrapped)?;
    let unknown = || wrapped(io::ErrorKind::NotFound.into());
    found.next().map(|address| address.ip()).ok_or_else(unknown)
}

/// The parts that differ between instances and tasks.
struct Parts<'a> {
    work: UnitDefinition<'a>,
    output: PathBuf,
    identity: Option<Identity>,
    env: Vec<EnvVar>,
    resources: Resources,
    allocation: Allocation,
}

impl HostDrivers {
    fn range(&self) -> AddressRange {
        self.cell.images.as_ref().map(|images| images.range).unwrap_or_default()
    }

    fn uses_slirp(&self) -> bool {
        self.cell.images.as_ref().is_some_and(|images| images.uses_slirp)
    }

    /// Locks the images that are held for instances which may start soon, after dropping empty and expired entries.
    fn held(&self) -> MutexGuard<'_, HeldImages> {
        let mut held = self.held.lock().expect("no holder panics");
        held.retain(|_, (images, since)| !images.is_empty() && since.elapsed() < HELD_FOR_MAX);
        held
    }

    fn hold(&self, key: &ActualKey, purpose: ImageUse, images: Vec<String>) {
        self.held().insert((key.clone(), purpose), (images, Instant::now()));
    }

    fn drivers(&self) -> MutexGuard<'_, BTreeMap<u128, Weak<HostDriver>>> {
        self.drivers.lock().expect("no holder panics")
    }

    fn take_kept(&self, guid: u128) -> Option<Allocation> {
        self.kept.lock().expect("no holder panics").remove(&guid)
    }

    /// Returns the ports and the network of an instance or a task. If the guardian has kept it across a restart of
    /// the node, it gets its earlier allocation. Otherwise this leases new host ports for `ports` and `needs`.
    fn allocate(
        &self,
        id: InstanceId,
        ports: &[u16],
        needs: PrivateNeeds,
    ) -> Result<Allocation, DriverError> {
        if let Some(allocation) = self.take_kept(id.0) {
            return Ok(allocation);
        }
        Ok(Allocation {
            private: PrivateLease::new(&self.ports, needs)?,
            ports: self.ports.lease(ports)?,
            own_network: self.networks != Networks::Machine,
            last_number: None,
            stop_rules: None,
            crash: None,
        })
    }

    /// Assembles the contents, environment and resources of an instance or a task, for a container or a host process.
    /// Fails if a new container asks for a device that `cell.devices` does not allow, or if a host process in its own
    /// network publishes ports.
    fn build_instance(&self, id: InstanceId, parts: Parts<'_>) -> Result<Instance, DriverError> {
        let Parts { work, output, identity, env, mut resources, allocation } = parts;
        let Allocation { ports, private, own_network, last_number, .. } = allocation;
        let mut contents = work.contents(self.address)?;
        let mut environment =
            Environment { identity, env, address: self.address, ports: ports.ports().to_vec(), inside: None };

        match &mut contents.container {
            Some(container) => {
                let is_kept = last_number.is_some();
                let is_refused = |device: &&String| !is_kept && !self.devices.contains(&device.into());
                if let Some(device) = container.extras.devices.values().find(is_refused) {
                    return Err(DriverError::DeviceForbidden(device.clone()));
                }
                // If the guardian cannot enforce the CPU limit, it stays in `extras`, and the launcher warns about it.
                if self.limits_cpu {
                    resources.cpu_millis = std::mem::take(&mut container.extras.cpu_millis);
                }
                container.private = Some(private);
                environment.inside = contents.sockets.is_empty().then(|| self.range().common());
            }
            None if !own_network => bind_fixed_ports(&mut environment, work.publish),
            None if work.publish.is_empty() => environment.inside = Some(network::ADDRESS),
            None => return Err(DriverError::PublishNeedsImage),
        }
        Ok(Instance {
            id,
            output,
            environment,
            resources,
            contents: Arc::new(contents),
            ports: Arc::new(ports),
            last_number,
        })
    }

    fn driver(&self, instance: Instance) -> Arc<dyn Driver> {
        self.register(instance.id.0, HostDriver::new(Arc::clone(&self.cell), instance))
    }

    fn find(&self, guid: u128) -> Option<Arc<HostDriver>> {
        self.drivers().get(&guid).and_then(Weak::upgrade)
    }

    fn register(&self, guid: u128, driver: HostDriver) -> Arc<dyn Driver> {
        let driver = Arc::new(driver);
        let mut drivers = self.drivers();
        drivers.retain(|_, driver| driver.strong_count() > 0);
        drivers.insert(guid, Arc::downgrade(&driver));
        driver
    }
}

/// Adjusts the environment of a host process, which binds its published ports itself: a port that it publishes for
/// TCP is its own host port. Without any port mappings, `PORT` is the first published port.
fn bind_fixed_ports(environment: &mut Environment, publish: &[Publish]) {
    for mapping in &mut environment.ports {
        if publish.iter().any(|fixed| fixed.port == mapping.container && !fixed.is_udp) {
            mapping.host = mapping.container;
        }
    }
    if environment.ports.is_empty()
        && let Some(first) = publish.first()
    {
        environment.env.insert(0, EnvVar { name: "PORT".into(), value: first.port.to_string().into() });
    }
}

fn resources(memory_mb: u32, cpu_weight: u32) -> Resources {
    Resources { memory_bytes: u64::from(memory_mb) * 1024 * 1024, cpu_weight, cpu_millis: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_an_ip_address_or_a_host_name() {
        assert_eq!(resolve("10.0.0.7").unwrap(), Ipv4Addr::new(10, 0, 0, 7));
        assert_eq!(resolve("::1").unwrap(), Ipv6Addr::LOCALHOST);
        assert!(resolve("localhost").unwrap().is_loopback());
        let error = resolve("no such host").unwrap_err().to_string();
        assert!(error.starts_with("cell.address = \"no such host\": "), "{error}");
    }
}
