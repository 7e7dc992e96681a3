//! The host ports of a cell's instances.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    net::{IpAddr, SocketAddr, TcpListener},
    ops::RangeInclusive,
    os::unix::fs::FileExt,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use serde::{Deserialize, Serialize};

/// Leases the ports of a range, each to one instance at a time.
#[derive(Debug, Clone)]
pub struct HostPorts(Arc<Mutex<Pool>>);

#[derive(Debug)]
struct Pool {
    address: IpAddr,
    is_free: fn(SocketAddr) -> bool,
    range: RangeInclusive<u16>,
    taken: BTreeSet<u16>,
    /// The next port to try. So a returned port is used last, when old callers have stopped connecting to it.
    next: u16,
    /// Keeps `next` for the next incarnation. It is only a preference, so it is never synced.
    file: Option<File>,
}

/// The ports of one instance. Dropping this returns them.
#[derive(Debug)]
pub struct PortLease {
    pool: HostPorts,
    ports: Vec<PortMapping>,
}

/// A port of the definition, and the host port that callers use. The guardian stores it, so its fields never
/// change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortMapping {
    pub container: u16,
    pub host: u16,
}

/// The error when the cell has too few free host ports.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{wanted} host ports wanted; of {first} to {last} only {free} are free")]
pub struct NoPorts {
    pub wanted: usize,
    pub free: usize,
    pub first: u16,
    pub last: u16,
}

impl HostPorts {
    /// Leases the ports of `range` that are free on `address`; the unspecified address stands for all.
    pub fn new(address: IpAddr, range: RangeInclusive<u16>) -> Self {
        Self::with_port_probe(address, range, is_free)
    }

    /// Creates a pool of the ports in `range` that uses `is_free` to test whether a port is free, for example on a
    /// simulated machine.
    pub fn with_port_probe(
        address: IpAddr,
        range: RangeInclusive<u16>,
        is_free: fn(SocketAddr) -> bool,
    ) -> Self {
        let next = *range.start();
        Self(Arc::new(Mutex::new(Pool { address, is_free, range, taken: BTreeSet::new(), next, file: None })))
    }

    /// Stores the pool's position in the file at `path` from now on. If an earlier run has stored a position there,
    /// leasing continues from it.
    ///
    /// # Errors
    /// The file cannot be opened or created.
    pub fn resume(&self, path: &Path) -> io::Result<()> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut pool = self.pool();
        let mut bytes = [0; 2];
        let stored = file.read_exact_at(&mut bytes, 0).ok().map(|()| u16::from_be_bytes(bytes));
        pool.next = stored.filter(|port| pool.range.contains(port)).unwrap_or(pool.next);
        pool.file = Some(file);
        Ok(())
    }

    /// Leases a host port for each container port, in their order. Each was free a moment ago. The operator
    /// must keep the range out of the system's own, so that no other program takes it before the instance.
    ///
    /// # Errors
    /// Too few ports are free. None is leased then.
    pub fn lease(&self, container_ports: &[u16]) -> Result<PortLease, NoPorts> {
        let mut pool = self.pool();
        let mut host_ports = Vec::with_capacity(container_ports.len());
        // Tries each port of the range once.
        for _ in 0..pool.range.len() {
            if host_ports.len() == container_ports.len() {
                break;
            }
            if let Some(port) = pool.try_next_port() {
                host_ports.push(port);
            }
        }
        if host_ports.len() < container_ports.len() {
            let first = *pool.range.start();
            let last = *pool.range.end();
            return Err(NoPorts { wanted: container_ports.len(), free: host_ports.len(), first, last });
        }
        pool.taken.extend(&host_ports);
        if !host_ports.is_empty()
            && let Some(file) = &pool.file
        {
            // Saves the position in the range for `resume`. A full disk must not keep an instance from starting.
            let _ = file.write_all_at(&pool.next.to_be_bytes(), 0);
        }
        let pairs = container_ports.iter().zip(host_ports);
        let ports = pairs.map(|(container, host)| PortMapping { container: *container, host }).collect();
        Ok(PortLease { pool: self.clone(), ports })
    }

    /// Leases the ports that an instance of an earlier incarnation of the node still has.
    pub fn retake(&self, ports: Vec<PortMapping>) -> PortLease {
        self.pool().taken.extend(ports.iter().map(|mapping| mapping.host));
        PortLease { pool: self.clone(), ports }
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.0.lock().expect("no holder panics")
    }
}

impl Pool {
    /// Advances to the next port of the range, wrapping around. Returns the port that it has passed, if that is
    /// free.
    fn try_next_port(&mut self) -> Option<u16> {
        let port = self.next;
        self.next = if port == *self.range.end() { *self.range.start() } else { port + 1 };
        let is_free = !self.taken.contains(&port) && (self.is_free)(SocketAddr::new(self.address, port));
        is_free.then_some(port)
    }
}

/// Whether a program could listen there.
fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

impl PortLease {
    /// In the order of the container ports.
    pub fn ports(&self) -> &[PortMapping] {
        &self.ports
    }
}

impl Drop for PortLease {
    fn drop(&mut self) {
        let mut pool = self.pool.pool();
        for mapping in &self.ports {
            pool.taken.remove(&mapping.host);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 77));

    fn hosts(lease: &PortLease) -> Vec<u16> {
        lease.ports().iter().map(|mapping| mapping.host).collect()
    }

    #[test]
    fn a_port_is_given_to_one_instance_at_a_time() {
        let ports = HostPorts::new(ADDRESS, 20_100..=20_103);
        let first = ports.lease(&[8080, 22]).unwrap();
        assert_eq!(first.ports()[0], PortMapping { container: 8080, host: 20_100 });
        assert_eq!(hosts(&first), [20_100, 20_101]);
        let second = ports.lease(&[8080]).unwrap();
        assert_eq!(hosts(&second), [20_102]);
        drop(first);
        assert_eq!(hosts(&ports.lease(&[1]).unwrap()), [20_103], "a returned port comes last");
        let refused = ports.lease(&[1, 2, 3, 4]).unwrap_err();
        assert_eq!(refused.to_string(), "4 host ports wanted; of 20100 to 20103 only 3 are free");
        assert_eq!(ports.lease(&[1, 2, 3]).unwrap().ports().len(), 3);
        assert_eq!(hosts(&ports.lease(&[]).unwrap()), [0; 0]);
        drop(second);
    }

    #[test]
    fn ports_of_a_kept_instance_stay_its_own() {
        let ports = HostPorts::with_port_probe(ADDRESS, 20_110..=20_111, |_| true);
        let kept = vec![PortMapping { container: 8080, host: 20_110 }];
        let lease = ports.retake(kept.clone());
        assert_eq!(lease.ports(), kept);
        assert_eq!(hosts(&ports.lease(&[1]).unwrap()), [20_111]);
        assert_eq!(ports.lease(&[1, 2]).unwrap_err().free, 1);
        drop(lease);
        assert_eq!(ports.lease(&[1, 2]).unwrap().ports().len(), 2);
    }

    #[test]
    fn a_port_in_use_is_skipped() {
        let holder = TcpListener::bind((ADDRESS, 0)).unwrap();
        let held = holder.local_addr().unwrap().port();
        let ports = HostPorts::new(ADDRESS, held..=held);
        assert_eq!(ports.lease(&[1]).unwrap_err().free, 0);
        drop(holder);
        assert_eq!(hosts(&ports.lease(&[1]).unwrap()), [held]);
    }

    #[test]
    fn a_returned_port_comes_last_after_a_restart_too() {
        let directory = tempfile::tempdir().unwrap();
        let first_of = |range| {
            let ports = HostPorts::with_port_probe(ADDRESS, range, |_| true);
            ports.resume(&directory.path().join("next-port")).unwrap();
            hosts(&ports.lease(&[1]).unwrap())[0]
        };
        assert_eq!([10..=11, 10..=11, 10..=11, 20..=21].map(first_of), [10, 11, 10, 20]);
    }
}
