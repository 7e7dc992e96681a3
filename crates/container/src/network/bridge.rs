//! Joins the instances of one network on one cell by a bridge, so that their packets need no launcher.
//!
//! A bridge has a network namespace of its own, which each of its launchers holds open. So it ends with the last of
//! them. A veth pair needs rights on both sides, so these launchers share one user namespace. They find each other by
//! files: each holds a lock on one that has its [`Entry`].

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, BufReader},
    os::{
        fd::{AsRawFd, RawFd},
        unix::fs::DirBuilderExt,
    },
    path::{Path, PathBuf},
    process,
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    unistd::Pid,
};
use serde::{Deserialize, Serialize};

use super::{
    MTU,
    inside::{TUN, in_thread},
    routes::PeerId,
    rules::ip,
};
use crate::{
    failure::{Context, report},
    request::Launch,
    userns,
};

/// Launchers of different releases read it, so it may only gain optional fields.
#[derive(Serialize, Deserialize)]
struct Entry {
    pid: u32,
    /// The descriptors of the namespaces, by the files of their networks.
    bridges: BTreeMap<PathBuf, RawFd>,
}

/// For each network of a container, an open handle of the network namespace that has its Linux bridge.
#[derive(Default)]
pub(crate) struct Bridges {
    pub(crate) namespaces: Vec<File>,
    _lock: Option<File>,
}

impl Bridges {
    /// Moves this process into the user namespace of the cell's other launchers with bridges, or into a new one. Opens
    /// or creates the bridge of each network, and publishes an [`Entry`]. The process must have only one thread.
    pub(crate) fn enter(launch: &Launch) -> io::Result<Self> {
        let Neighbours { dir, networks } = Neighbours::of(launch);
        let Some(id) = bridge_member_id(launch) else {
            return userns::enter_launcher_namespace().map(|()| Self::default());
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let dir_lock = File::open(&dir)?;
        dir_lock.lock()?;

        // Collect the namespaces of running launchers, and delete the entries of those that have ended.
        let mut user_namespace = None;
        let mut existing = BTreeMap::new();
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            match open_namespaces(&path, &networks) {
                Some((its_user_namespace, bridges)) => {
                    user_namespace = Some(its_user_namespace);
                    existing.extend(bridges);
                }
                None => drop(fs::remove_file(path)),
            }
        }
        match user_namespace {
            Some(user_namespace) => setns(user_namespace, CloneFlags::CLONE_NEWUSER)
                .cannot("join the user namespace of other containers")?,
            None => userns::enter_launcher_namespace()?,
        }

        let namespace = |network| match existing.remove(network) {
            Some(namespace) => Ok(namespace),
            None => in_thread(create_namespace),
        };
        let namespaces = networks.iter().map(namespace).collect::<io::Result<Vec<_>>>()?;
        let bridges = networks.into_iter().zip(namespaces.iter().map(AsRawFd::as_raw_fd)).collect();
        fs::write(dir.join(mac(id)), serde_json::to_vec(&Entry { pid: process::id(), bridges })?)?;
        // The lock tells other launchers that this one is alive.
        let lock = File::open(dir.join(mac(id)))?;
        lock.lock()?;
        Ok(Self { namespaces, _lock: Some(lock) })
    }
}

/// The user namespace of another launcher, and its bridges of these networks. `None` if it has ended.
fn open_namespaces(path: &Path, networks: &[PathBuf]) -> Option<(File, Vec<(PathBuf, File)>)> {
    let Entry { pid, mut bridges } = read(path)?;
    bridges.retain(|network, _| networks.contains(network));
    let is_alive = || File::open(path).is_ok_and(|file| file.try_lock().is_err());
    // Another process may get its pid at any time, so check its lock before and after each open.
    let open = |name: &str| {
        if !is_alive() {
            return None;
        }
        let file = File::open(format!("/proc/{pid}/{name}")).ok()?;
        is_alive().then_some(file)
    };
    let user_namespace = open("ns/user")?;
    let mut namespaces = Vec::new();
    for (network, fd) in bridges {
        namespaces.push((network, open(&format!("fd/{fd}"))?));
    }
    Some((user_namespace, namespaces))
}

fn read(path: &Path) -> Option<Entry> {
    serde_json::from_reader(BufReader::new(File::open(path).ok()?)).ok()
}

fn create_namespace() -> io::Result<File> {
    unshare(CloneFlags::CLONE_NEWNET).cannot("create a network namespace")?;
    // If this fails, `Neighbours::join` reports it.
    let _ =
        ip(&[format!("link add name members mtu {MTU} up type bridge mcast_snooping 0")], "create a bridge");
    File::open("/proc/thread-self/ns/net")
}

/// Tells the second stage of a launcher which containers share a Linux bridge with its own.
pub(super) struct Neighbours {
    dir: PathBuf,
    /// The files of the networks whose bridges the container joins.
    pub(super) networks: Vec<PathBuf>,
}

impl Neighbours {
    pub(super) fn of(launch: &Launch) -> Self {
        let networks = match &launch.network {
            Some(membership) if bridge_member_id(launch).is_some() => membership.files().cloned().collect(),
            _ => Vec::new(),
        };
        Self { dir: launch.store.dir.join("bridges"), networks }
    }

    /// Connects the container to the bridge in each of `namespaces` with a veth [`device`]. If that fails, it warns,
    /// and all packets go through tunnels.
    pub(super) fn join(launch: &Launch, container: Pid, namespaces: &[File]) -> Self {
        let mut neighbours = Self::of(launch);
        let Some(mac) = bridge_member_id(launch).map(mac) else { return neighbours };
        let add_veth_pair = |(number, namespace)| {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            let peer = format!("name {} mtu {MTU} address {mac} netns {container}", device(number));
            ip(&[format!("link add mtu {MTU} master members up type veth peer {peer}")], "join a bridge")
        };
        if let Err(error) = in_thread(|| namespaces.iter().enumerate().try_for_each(add_veth_pair)) {
            report(format_args!("warning: calls within this node are slower: {error}"));
            drop(fs::remove_file(neighbours.dir.join(mac)));
            neighbours.networks.clear();
        }
        neighbours
    }

    /// The number of a network whose bridge leads to a container.
    pub(super) fn bridge_to(&self, id: PeerId) -> Option<usize> {
        let entry = read(&self.dir.join(mac(id)))?;
        self.networks.iter().position(|network| entry.bridges.contains_key(network))
    }
}

/// Only instances with a unique address join bridges.
fn bridge_member_id(launch: &Launch) -> Option<PeerId> {
    let membership = launch.network.as_ref()?;
    match (membership.address, &membership.tunnel_port) {
        (Some(_), Some(tunnel_port)) => Some(PeerId::of(tunnel_port)),
        _ => None,
    }
}

pub(super) fn device(number: usize) -> String {
    format!("{TUN}{number}")
}

pub(super) fn mac(PeerId([a, b, c, d, e]): PeerId) -> String {
    format!("02:{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}")
}
