//! The ports, directories and files of a development cluster.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Command,
};

use capstan_container::{PROGRAM, request::ImageRequest};
use capstan_os::DraftFile;
use capstan_raft_store::ports::Entropy;
use nix::fcntl::{Flock, FlockArg};

use super::{
    DevError,
    settings::UserSettings,
    workers::{WORKERS_MAX, WorkerLayout},
};
use crate::{
    config::{VOTERS_MAX, directory},
    os::entropy::SystemEntropy,
};

/// Added to an HTTP port for the port of the same node for peers.
const PEER_PORTS_AFTER: u16 = 100;
/// The configuration file in the directory of a server or a worker.
pub(super) const CONFIG: &str = "capstan.toml";
/// Also marks the directory of a cluster.
const LOCK: &str = "dev.lock";

/// The directories and addresses of all machines in a `capstan dev` cluster.
#[derive(Debug)]
pub(super) struct ClusterLayout {
    /// Has a directory for each node; absolute.
    pub(super) directory: PathBuf,
    /// In order of their ids, from 1.
    pub(super) nodes: Vec<NodeLayout>,
    pub(super) workers: Vec<WorkerLayout>,
    /// Whether the directory already had a cluster.
    pub(super) is_restart: bool,
    /// Keeps a second supervisor out of the directory.
    _lock: Flock<File>,
}

/// The addresses and the directory of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeLayout {
    pub(super) id: usize,
    pub(super) http: SocketAddr,
    pub(super) peer: SocketAddr,
    /// Has the data and the configuration file.
    pub(super) directory: PathBuf,
}

impl NodeLayout {
    pub(super) fn url(&self) -> String {
        format!("http://{}", self.http)
    }

    /// Whether the cluster has removed this node.
    pub(super) fn is_removed(&self) -> bool {
        directory::is_removed(&self.directory)
    }
}

impl ClusterLayout {
    /// Plans a cluster in `directory`, or finds the one that is there. Writes only a lock.
    ///
    /// # Errors
    /// The cluster there has another size or is running, or a directory cannot be used.
    pub(super) fn plan(directory: &Path, nodes: usize, base_port: u16) -> Result<Self, DevError> {
        if !(1..=VOTERS_MAX).contains(&nodes) {
            return Err(DevError::NodeCount { nodes });
        }
        fs::create_dir_all(directory).map_err(|source| file_error(directory, source))?;
        let directory = directory.canonicalize().map_err(|source| file_error(directory, source))?;
        let lock = lock(&directory)?;
        let existing_nodes = (1..=VOTERS_MAX).filter(|id| directory.join(format!("n{id}")).is_dir()).count();
        let is_restart = existing_nodes != 0;
        if is_restart && existing_nodes != nodes {
            return Err(DevError::OtherSize { directory, found: existing_nodes, wanted: nodes });
        }
        let nodes = node_layouts(&directory, nodes, base_port)?;
        Ok(Self { nodes, workers: Vec::new(), is_restart, directory, _lock: lock })
    }

    /// Checks that all ports are free.
    pub(super) fn check_ports(&self) -> Result<(), DevError> {
        for place in &self.nodes {
            for address in [place.http, place.peer] {
                TcpListener::bind(address).map_err(|source| DevError::Port {
                    node: place.id,
                    address,
                    source,
                })?;
            }
        }
        Ok(())
    }

    /// Creates the directories of the nodes, and writes their configuration files.
    pub(super) fn write_configs(&self, given: &UserSettings) -> Result<(), DevError> {
        let peer_secret = format!("{:032x}", SystemEntropy.u128());
        let server_configs = self
            .nodes
            .iter()
            .map(|machine| (&machine.directory, given.text_for(machine, self, &peer_secret)));
        let worker_configs =
            self.workers.iter().map(|machine| (&machine.directory, given.text_for_worker(machine, self)));
        for (directory, text) in server_configs.chain(worker_configs) {
            fs::create_dir_all(directory).map_err(|source| file_error(directory, source))?;
            let path = directory.join(CONFIG);
            // The file may have passwords.
            write_atomically(&path, text.as_bytes(), 0o600).map_err(|source| file_error(&path, source))?;
        }
        Ok(())
    }
}

/// Deletes a stopped cluster. Other files in `directory` stay, because `--data .` is possible.
pub(super) fn delete(directory: &Path) -> Result<(), DevError> {
    if !directory.join(LOCK).exists() {
        return Err(DevError::NoCluster { directory: directory.to_owned() });
    }
    let _lock = lock(directory)?;
    let servers = (1..=VOTERS_MAX).map(|id| format!("n{id}"));
    for name in servers.chain((1..=WORKERS_MAX).map(|number| format!("w{number}"))) {
        for path in [directory.join(format!("{name}-volumes")), directory.join(&name)] {
            remove_tree(&path).map_err(|source| file_error(&path, source))?;
        }
    }
    fs::remove_file(directory.join(LOCK)).map_err(|source| file_error(directory, source))?;
    // This fails if other files are left.
    let _ = fs::remove_dir(directory);
    Ok(())
}

/// Removes a directory tree. If that fails, tries again with the helper process for images. Succeeds if `path` is not
/// a directory.
fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if path.is_dir() => {
            // The files of images and volumes belong to subordinate ids.
            let removal = ImageRequest::Remove { dir: path.to_owned() }.invocation();
            let status = Command::new(PROGRAM).args(removal.args).envs(removal.env).status()?;
            if status.success() { Ok(()) } else { Err(error) }
        }
        _ => Ok(()),
    }
}

fn file_error(path: &Path, source: io::Error) -> DevError {
    DevError::File { path: path.to_owned(), source }
}

/// Gives each server its directory and its two loopback ports, counted from `base_port`. Fails if a port would be 0 or
/// above 65535.
fn node_layouts(directory: &Path, nodes: usize, base_port: u16) -> Result<Vec<NodeLayout>, DevError> {
    let address = |id: usize, port_shift: u16| {
        let offset = u16::try_from(id - 1).ok()?.checked_add(port_shift)?;
        Some(SocketAddr::from((Ipv4Addr::LOCALHOST, base_port.checked_add(offset)?)))
    };
    (1..=nodes)
        .map(|id| {
            if base_port == 0 {
                return None;
            }
            let http = address(id, 0)?;
            let peer = address(id, PEER_PORTS_AFTER)?;
            Some(NodeLayout { id, http, peer, directory: directory.join(format!("n{id}")) })
        })
        .collect::<Option<_>>()
        .ok_or(DevError::BasePort { base_port })
}

fn lock(directory: &Path) -> Result<Flock<File>, DevError> {
    let path = directory.join(LOCK);
    let file = File::options().create(true).write(true).truncate(false).open(&path);
    let file = file.map_err(|source| file_error(&path, source))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock)
        .map_err(|(_, _)| DevError::Running { directory: directory.to_owned() })
}

/// Replaces a file in one step, so that readers never see a part. `mode` is for a new file.
pub(super) fn write_atomically(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    DraftFile::create(path.with_file_name(name), mode, content)?.rename(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(directory: &Path, nodes: usize) -> Result<ClusterLayout, DevError> {
        let layout = ClusterLayout::plan(directory, nodes, 8641)?;
        layout.write_configs(&UserSettings::default())?;
        Ok(layout)
    }

    #[test]
    fn nodes_have_ports_in_a_row() {
        let directory = tempfile::tempdir().unwrap();
        let layout = plan(directory.path(), 3).unwrap();
        assert!(!layout.is_restart);
        let last = &layout.nodes[2];
        assert_eq!(
            (last.http.port(), last.peer.port(), last.url()),
            (8643, 8743, "http://127.0.0.1:8643".to_owned())
        );
    }

    #[test]
    fn a_cluster_of_another_size_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        drop(plan(directory.path(), 3).unwrap());
        assert!(plan(directory.path(), 3).unwrap().is_restart);
        let error = plan(directory.path(), 5).unwrap_err();
        assert!(matches!(error, DevError::OtherSize { found: 3, wanted: 5, .. }), "{error}");
    }

    #[test]
    fn a_running_cluster_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let _running = plan(directory.path(), 1).unwrap();
        let error = plan(directory.path(), 1).unwrap_err();
        assert!(matches!(error, DevError::Running { .. }), "{error}");
    }

    #[test]
    fn only_the_files_of_a_stopped_cluster_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["n1-volumes", "w2", "notes"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        assert!(matches!(delete(directory.path()), Err(DevError::NoCluster { .. })));
        let running = plan(directory.path(), 3).unwrap();
        assert!(matches!(delete(directory.path()), Err(DevError::Running { .. })));
        drop(running);
        delete(directory.path()).unwrap();
        let left: Vec<_> =
            fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(left, [directory.path().join("notes")]);
    }

    #[test]
    fn sizes_and_ports_have_bounds() {
        let directory = tempfile::tempdir().unwrap();
        for nodes in [0, 8] {
            assert!(matches!(plan(directory.path(), nodes), Err(DevError::NodeCount { .. })));
        }
        for port in [0, 65_436, 65_535] {
            let refused = ClusterLayout::plan(directory.path(), 1, port);
            assert!(matches!(refused, Err(DevError::BasePort { .. })), "{port}");
        }
    }

    #[test]
    fn a_taken_port_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let layout = ClusterLayout::plan(directory.path(), 1, port);
        // The system may hand out a port so high that the peers' ports do not fit.
        let Ok(layout) = layout else { return };
        let error = layout.check_ports().unwrap_err().to_string();
        assert!(error.contains(&format!("port {port} ")), "{error}");
    }
}
