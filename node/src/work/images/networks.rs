//! One file for each network, with the names, tunnel ports and tokens of its members.
//!
//! Launchers read the files themselves, so calls continue while the node restarts. The node cannot
//! give a file to the work user. So every user may read the files, in a directory whose random name only the
//! node and the launchers know.

use std::{
    collections::BTreeMap,
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use capstan_container::request::{Instance, NetworkFile, TunnelPort};
use capstan_model::{
    placement::assignment::{Address, DesiredState, Networks},
    processes::lrp::network::{self, Host, Members, Peer},
    requests::placement::adoption::Adoption,
};
use capstan_os::DraftFile;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{net::link::Link, os::files::secret_directory};

/// The shortest time between two passes over all networks.
const PAUSE: Duration = Duration::from_millis(50);
/// The time until a failed write is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Writes one file for each container network, from which the launchers of containers learn its members.
#[derive(derive_more::Debug)]
#[debug("NetworkFiles {{ .. }}")]
pub(crate) struct NetworkFiles {
    directory: PathBuf,
    link: OnceLock<Arc<dyn Link>>,
    /// The content of the files that this incarnation has written.
    written: Arc<Mutex<Networks>>,
}

impl NetworkFiles {
    /// Keeps the directory of an earlier incarnation, whose containers may still run.
    pub(super) fn open(above: &Path) -> io::Result<Self> {
        Ok(Self { directory: secret_directory(above)?, link: OnceLock::new(), written: Arc::default() })
    }

    pub(crate) fn file(&self, network: &str) -> PathBuf {
        self.directory.join(network)
    }

    /// The address and the default host name of an instance, if the cluster has given it an address.
    pub(crate) fn identity(&self, instance_guid: u128) -> Option<(Ipv4Addr, String)> {
        let assignment = self.link.get()?.assignment();
        let given = assignment.instances.get(&instance_guid)?;
        let Address::Granted(address) = given.address else { return None };
        let sandbox = &assignment.programs.get(&given.program_key())?.definition.sandbox;
        Some((Ipv4Addr::from_bits(address), network::hostname(&given.key, sandbox)))
    }

    /// Keeps the files up to date until the node stops.
    pub(crate) async fn follow(&self, link: Arc<dyn Link>) {
        let mut changes = self.link.get_or_init(|| link).changes();
        loop {
            while !self.refresh().await {
                sleep(RETRY_AFTER).await;
            }
            sleep(PAUSE).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Brings the files up to date with the link. Returns `false` if a write has failed.
    pub(crate) async fn refresh(&self) -> bool {
        let Some(link) = self.link.get().cloned() else { return true };
        let (written, directory) = (Arc::clone(&self.written), self.directory.clone());
        let refreshed = spawn_blocking(move || {
            update(&mut written.lock().expect("no holder panics"), &directory, &*link)
        });
        let refreshed = refreshed.await.map_err(io::Error::other).flatten();
        if let Err(error) = &refreshed {
            tracing::warn!(%error, "cannot write the members of networks: containers may call old addresses");
        }
        refreshed.is_ok()
    }
}

fn update(written: &mut Networks, directory: &Path, link: &dyn Link) -> io::Result<()> {
    let assignment = link.assignment();
    // Until the cluster has admitted this incarnation, its state may be older than the files.
    if !assignment.standing.is_admitted {
        return Ok(());
    }
    let networks = link.networks();
    for (network, members) in &networks {
        if written.get(network) != Some(members) {
            // No network's name begins with a dot.
            let draft =
                DraftFile::create(directory.join(".new"), 0o644, &serde_json::to_vec(&file_of(members))?)?;
            draft.ignore_umask()?.rename(&directory.join(&**network))?;
            written.insert(Arc::clone(network), Arc::clone(members));
        }
    }
    // A worker's assignment lacks the networks of instances that stop, or that wait for the announcement of the cell.
    // The same holds for steps before their adoption.
    if assignment.standing.is_cell
        && assignment.standing.adoption != Some(Adoption::Required)
        && assignment.instances.values().all(|given| given.wish != DesiredState::End)
    {
        *written = networks;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if !written.contains_key(&*entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}

fn file_of(members: &Members) -> NetworkFile {
    let tunnel_port = |Peer { address, tunnel_port, .. }: &Peer| {
        Some(TunnelPort { address: address.parse().ok()?, port: tunnel_port.port, token: tunnel_port.token })
    };
    let mut instances = BTreeMap::new();
    for (name, peers) in members {
        for (host, tunnel_port) in peers.iter().filter_map(|peer| peer.host.as_deref().zip(tunnel_port(peer)))
        {
            let new = || {
                let Host { address, name: host, alias, is_serving, is_listed } = host.clone();
                Instance {
                    address: Ipv4Addr::from_bits(address),
                    tunnel_port,
                    names: Vec::new(),
                    host,
                    alias,
                    is_serving,
                    is_listed,
                }
            };
            instances.entry(host.address).or_insert_with(new).names.push(name.to_string());
        }
    }
    let serving =
        |peers: &[Peer]| peers.iter().filter(|peer| peer.is_serving()).filter_map(tunnel_port).collect();
    let names = members.iter().map(|(name, peers)| (name.to_string(), serving(peers)));
    NetworkFile::V1 { names: names.collect(), instances: instances.into_values().collect() }
}

#[cfg(test)]
mod tests {
    use capstan_api::ports::SecretError;
    use capstan_model::blobs::BlobError;
    use capstan_model::{
        ids::Incarnation,
        placement::assignment::{AssignedInstance, Assignment, HostReport, IncarnationStatus},
        processes::lrp::actual::ActualKey,
        secrets::SecretName,
    };
    use futures::future::BoxFuture;
    use tokio::sync::watch;

    use super::*;
    use crate::net::{
        blobs::{BlobCall, BlobReply},
        link::{LinkError, ReportOutcome},
    };

    struct Fixed(Assignment);

    impl Link for Fixed {
        fn assignment(&self) -> Arc<Assignment> {
            Arc::new(self.0.clone())
        }

        fn incarnation(&self) -> Incarnation {
            unreachable!()
        }

        fn changes(&self) -> watch::Receiver<u64> {
            unreachable!()
        }

        fn report(&self, _: HostReport) -> BoxFuture<'static, Result<ReportOutcome, LinkError>> {
            unreachable!()
        }

        fn blob(&self, _: BlobCall) -> BoxFuture<'static, Result<BlobReply, BlobError>> {
            unreachable!()
        }

        fn secret(&self, _: SecretName) -> BoxFuture<'static, Result<Vec<u8>, SecretError>> {
            unreachable!()
        }
    }

    #[test]
    fn a_file_stays_as_long_as_a_kept_or_stopping_container_may_read_it() {
        let directory = tempfile::tempdir().unwrap();
        let mut written = Networks::new();
        let mut has_file = |assignment: &Assignment| {
            update(&mut written, directory.path(), &Fixed(assignment.clone())).unwrap();
            directory.path().join("shop").exists()
        };
        let mut assignment = Assignment::default();
        assignment.networks.insert("shop".into(), Arc::default());
        assert!(!has_file(&assignment), "it is not admitted");
        assignment.standing = IncarnationStatus { is_admitted: true, ..IncarnationStatus::default() };
        assert!(has_file(&assignment));
        assignment.networks.clear();
        assert!(has_file(&assignment), "the cell is not announced");
        assignment.standing.is_cell = true;
        let key = ActualKey::new(&"web".parse().unwrap(), 0);
        let stopping = AssignedInstance {
            key,
            version: 1,
            wish: DesiredState::End,
            net: None,
            bindings: None,
            stop_ms: None,
            address: Address::None,
            tags_output: false,
            crash_count: None,
            upcoming: None,
        };
        assignment.instances.insert(1, Arc::new(stopping));
        assert!(has_file(&assignment), "an instance stops");
        assignment.instances.clear();
        assert!(!has_file(&assignment));
    }
}
