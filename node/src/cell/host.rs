//! Instances and tasks as processes of this machine.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_guardian::{
    client::InstanceClient,
    protocol::instance::{InstanceId, KeptInstance, Resources},
};
use capstan_model::{
    lrp::{
        action::EnvVar,
        actual::{self, ActualKey, InstanceKey, NetInfo},
        cell::RootfsProviders,
        definition::Definition,
        isolation::{Isolation, Unlimited},
    },
    task::Task,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::runtime::Handle;

use super::{CellTools, Driven, Drivers, capacity};
use crate::{
    config::CellSettings,
    instance::{
        driver::Driver,
        environment::{Environment, Identity},
        host::{Folders, HostCell, HostDriver, Instance, Kept, output_name, task_output_name},
        monitor::check_permits,
        network::Networks,
        ports::{HostPorts, PortLease, PortMapping},
    },
};

/// A starting node removes older output.
const OUTPUT_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

struct HostDrivers {
    cell: Arc<HostCell>,
    ports: HostPorts,
    address: IpAddr,
    networks: Networks,
    /// The instances and tasks that the guardian has kept and that no driver continues yet, by guid.
    kept: Mutex<BTreeMap<u128, Allocation>>,
}

/// The parts of this machine that an instance or a task has for itself.
struct Allocation {
    ports: PortLease,
    /// Whether its processes have their own network.
    own_network: bool,
    /// The number of its last process, if the guardian has kept it.
    last_number: Option<u32>,
}

/// Makes a cell of this machine. `data` is the absolute data directory of the node, and `work` its work
/// directory if it has one. `unlimited` lists the limits that the guardian cannot enforce, and `kept` the
/// instances and tasks of earlier incarnations that it has kept. Removes the files of all others.
///
/// Call it on a thread of the runtime that may block.
///
/// # Errors
/// The files cannot be removed, the machine does not show its size, or the guardian is gone.
pub fn tools(
    config: &CellSettings,
    address: &str,
    data: &Path,
    work: Option<&Path>,
    host: InstanceClient,
    unlimited: Vec<Unlimited>,
    kept: Vec<KeptInstance>,
) -> io::Result<CellTools> {
    let in_data = Folders::of(data);
    let folders = work.map_or_else(|| in_data.clone(), |work| in_data.with_work_in(work));
    let kept = continuable(&host, &folders, kept)?;
    folders.clean_up(OUTPUT_AGE_MAX, &kept, |folder| host.remove(folder))?;
    if work.is_some() {
        // They are left from the time before the work was isolated.
        host.remove(&in_data.instances)?;
        host.remove(&in_data.downloads)?;
    }
    let capacity = capacity::detect(config, work.unwrap_or(data))?;
    let address = resolve(address)?;
    // Instances may listen on any address of the machine.
    let listened_on: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let networks = if config.netns { Networks::own(address) } else { Networks::Machine };
    let ports = HostPorts::new(listened_on, config.ports.clone());
    let place = |kept: Kept| {
        let Kept { id, ports: mappings, own_network, last_number, .. } = kept;
        (id.0, Allocation { ports: ports.retake(mappings), own_network, last_number: Some(last_number) })
    };
    let kept = Mutex::new(kept.into_iter().map(place).collect());
    let cell = Arc::new(HostCell::new(host, folders, config.allow_root, networks));
    let drivers = HostDrivers { cell, ports, address, networks, kept };
    let preloaded = config.rootfs.iter().map(|name| name.as_str().into()).collect();
    Ok(CellTools {
        zone: config.zone.as_str().into(),
        capacity,
        rootfs: RootfsProviders { preloaded, schemes: vec![] },
        isolation: Isolation { own_network: config.netns, unlimited },
        drivers: Arc::new(drivers),
        checks: check_permits(),
        shutdown: Default::default(),
    })
}

/// The kept instances and tasks that drivers can continue. Ends the others, such as those that began in
/// another directory before the work was isolated.
fn continuable(host: &InstanceClient, folders: &Folders, kept: Vec<KeptInstance>) -> io::Result<Vec<Kept>> {
    let mut continuable = Vec::new();
    let is_here = |kept: &Kept| kept.last_number == 0 || folders.instance(kept.id).exists();
    for kept in kept {
        if let Some(kept) = Kept::read(&kept).filter(is_here) {
            continuable.push(kept);
        } else {
            tracing::warn!(instance = %kept.id, "ending an instance that this node cannot continue");
            Handle::current().block_on(host.end(kept.id)).map_err(io::Error::other)?;
        }
    }
    Ok(continuable)
}

impl Drivers for HostDrivers {
    fn kept(&self) -> Vec<u128> {
        self.kept.lock().expect("no holder panics").keys().copied().collect()
    }

    fn end_kept(&self, guid: u128, within: Duration) -> BoxFuture<'static, ()> {
        let Some(place) = self.take_kept(guid) else { return ready(()).boxed() };
        let (cell, id) = (Arc::clone(&self.cell), InstanceId(guid));
        async move {
            tracing::info!(instance = %id, "ending an instance that the cluster has stopped or replaced");
            cell.stop(id, within).await;
            // Other instances may get its ports only after its end.
            drop(place);
        }
        .boxed()
    }

    fn instance(
        &self,
        key: &ActualKey,
        instance: InstanceKey,
        definition: &Definition,
    ) -> Result<Driven, String> {
        let id = InstanceId(instance.instance_guid);
        let place = self.place(id, &definition.ports)?;
        let net = self.net(place.ports.ports());
        let parts = Parts {
            output: output_name(key.guid.as_str(), key.index),
            identity: Some(Identity { guid: id.to_string(), index: key.index }),
            env: definition.env.clone(),
            resources: resources(definition.memory_mb, definition.cpu_weight),
            place,
        };
        Ok(Driven { driver: self.driver(id, parts), net: Arc::new(net) })
    }

    fn task(&self, task: &Task) -> Result<Arc<dyn Driver>, String> {
        let (id, definition) = (InstanceId(task.instance_guid()), &task.definition);
        let parts = Parts {
            output: task_output_name(task.guid.as_str()),
            identity: None,
            env: definition.env.clone(),
            resources: resources(definition.memory_mb, definition.cpu_weight),
            place: self.place(id, &[])?,
        };
        Ok(self.driver(id, parts))
    }

    fn leave(&self) -> BoxFuture<'static, ()> {
        let cell = Arc::clone(&self.cell);
        async move { cell.leave().await }.boxed()
    }
}

/// `host` is a name or an address.
fn resolve(host: &str) -> io::Result<IpAddr> {
    let wrapped =
        |error: io::Error| io::Error::new(error.kind(), format!("cell.address = \"{host}\": {error}"));
    let mut found = (host, 0).to_socket_addrs().map_err(wrapped)?;
    let unknown = || wrapped(io::ErrorKind::NotFound.into());
    found.next().map(|address| address.ip()).ok_or_else(unknown)
}

/// The parts that differ between instances and tasks.
struct Parts {
    output: PathBuf,
    identity: Option<Identity>,
    env: Vec<EnvVar>,
    resources: Resources,
    place: Allocation,
}

impl HostDrivers {
    fn take_kept(&self, guid: u128) -> Option<Allocation> {
        self.kept.lock().expect("no holder panics").remove(&guid)
    }

    /// The place that the guardian has kept for an instance or a task, or a new one with these ports.
    fn place(&self, id: InstanceId, ports: &[u16]) -> Result<Allocation, String> {
        if let Some(place) = self.take_kept(id.0) {
            return Ok(place);
        }
        let ports = self.ports.lease(ports).map_err(|error| error.to_string())?;
        Ok(Allocation { ports, own_network: self.networks != Networks::Machine, last_number: None })
    }

    fn driver(&self, id: InstanceId, parts: Parts) -> Arc<dyn Driver> {
        let Parts { output, identity, env, resources, place } = parts;
        let Allocation { ports, own_network, last_number } = place;
        let environment =
            Environment { identity, env, address: self.address, ports: ports.ports().to_vec(), own_network };
        let instance = Instance { id, output, environment, resources, ports, last_number };
        Arc::new(HostDriver::new(Arc::clone(&self.cell), instance))
    }

    fn net(&self, ports: &[PortMapping]) -> NetInfo {
        let shown =
            |port: &PortMapping| actual::PortMapping { container_port: port.container, host_port: port.host };
        NetInfo { address: self.address.to_string().into(), ports: ports.iter().map(shown).collect() }
    }
}

fn resources(memory_mb: u32, cpu_weight: u32) -> Resources {
    Resources { memory_bytes: u64::from(memory_mb) * 1024 * 1024, cpu_weight }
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
