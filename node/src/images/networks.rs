//! One file for each network, with the names, doors and tickets of its members.
//!
//! A launcher reads the file for each connection, so calls continue while the node restarts. The node cannot
//! give a file to the work user. So every user may read the files, in a directory whose random name only the
//! node and the launchers know.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use capstan_container::request::{Door, NetworkFile};
use capstan_model::lrp::{
    Lrps,
    network::{Peer, members},
};
use capstan_raft_store::{handle::ClusterHandle, ports::Entropy};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{entropy::SystemEntropy, instance::host::make_unlisted};

/// The shortest time between two passes over all LRPs.
const PAUSE: Duration = Duration::from_millis(50);
/// The time until a failed write is repeated, if the state does not change.
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct NetworkFiles {
    directory: PathBuf,
    cluster: OnceLock<ClusterHandle>,
    written: Arc<Mutex<Written>>,
}

#[derive(Debug, Default)]
struct Written {
    /// The LRPs that the files show; `None` before the first complete pass.
    lrps: Option<Lrps>,
    files: BTreeMap<Arc<str>, NetworkFile>,
}

impl NetworkFiles {
    /// Keeps the directory of an earlier incarnation, whose containers may still run.
    pub(super) fn open(above: &Path) -> io::Result<Self> {
        make_unlisted(above)?;
        let directory = match fs::read_dir(above)?.next() {
            Some(entry) => entry?.path(),
            None => above.join(format!("{:032x}", SystemEntropy.u128())),
        };
        make_unlisted(&directory)?;
        Ok(Self { directory, cluster: OnceLock::new(), written: Arc::default() })
    }

    pub(super) fn file(&self, network: &str) -> PathBuf {
        self.directory.join(network)
    }

    /// Keeps the files up to date until the node stops.
    pub(crate) async fn follow(&self, cluster: ClusterHandle) {
        let mut applied = self.cluster.get_or_init(|| cluster).watch();
        loop {
            self.refresh().await;
            sleep(PAUSE).await;
            if let Ok(Err(_closed)) = timeout(RETRY_AFTER, applied.changed()).await {
                return;
            }
        }
    }

    /// Brings the files up to date with the newest state.
    pub(crate) async fn refresh(&self) {
        let Some(cluster) = self.cluster.get().cloned() else { return };
        let (written, directory) = (Arc::clone(&self.written), self.directory.clone());
        let refreshed = spawn_blocking(move || {
            let mut written = written.lock().expect("no holder panics");
            let (view, me) = (cluster.view(), cluster.incarnation());
            // Until the cluster has admitted this incarnation, its state may be older than the files.
            let is_current = view.state().nodes.get(&me.node).is_some_and(|node| node.incarnation == me);
            if is_current { written.update(&directory, &view.state().lrps) } else { Ok(()) }
        });
        if let Err(error) = refreshed.await.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "cannot write the members of networks: containers may call old addresses");
        }
    }
}

impl Written {
    fn update(&mut self, directory: &Path, lrps: &Lrps) -> io::Result<()> {
        if self.lrps.as_ref().is_some_and(|shown| lrps.is_unchanged(shown)) {
            return Ok(());
        }
        let networks = lrps.all_desired().filter_map(|desired| desired.definition.sandbox.network.as_ref());
        let networks: BTreeSet<&Arc<str>> = networks.map(|network| &network.name).collect();
        self.files.retain(|network, _| networks.contains(network));
        for network in networks {
            let file = file_of(lrps, network);
            if self.files.get(network) != Some(&file) {
                // No network's name begins with a dot.
                let new = directory.join(".new");
                fs::write(&new, serde_json::to_vec(&file)?)?;
                fs::set_permissions(&new, Permissions::from_mode(0o644))?;
                fs::rename(new, directory.join(&**network))?;
                self.files.insert(Arc::clone(network), file);
            }
        }
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if !self.files.contains_key(&*entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path())?;
            }
        }
        self.lrps = Some(lrps.clone());
        Ok(())
    }
}

fn file_of(lrps: &Lrps, network: &str) -> NetworkFile {
    let door = |Peer { address, door }| {
        Some(Door { address: address.parse().ok()?, port: door.port, ticket: door.ticket })
    };
    let names = members(lrps, network).into_iter();
    let names = names.map(|(name, peers)| (name.to_string(), peers.into_iter().filter_map(door).collect()));
    NetworkFile::V1 { names: names.collect() }
}
