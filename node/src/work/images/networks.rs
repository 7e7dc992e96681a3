//! One file for each network, with the names, tunnel ports and secrets of its members, and one with the network policy.
//!
//! Launchers read the files themselves, so calls continue while the node restarts. The node cannot
//! give a file to the work user. So every user may read the files, in a directory whose random name only the
//! node and the launchers know.

use std::{
    collections::BTreeMap,
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use capstan_container::request::{Instance, NetworkFile, TunnelPort};
use capstan_model::{
    placement::assignment::{Address, DesiredState, Networks},
    processes::lrp::{
        actual,
        network::{self, Host, Members, Peer},
        network_policy::NetworkPolicy,
    },
    requests::placement::adoption::Adoption,
};
use capstan_os::DraftFile;
use tokio::{task::spawn_blocking, time::sleep};

use super::plain_guests::PlainGuests;
use crate::{net::link::Link, os::files::secret_directory};

/// The shortest time between two passes over all networks.
const PAUSE: Duration = Duration::from_millis(50);
/// The time until a failed write is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// No network's name begins with a dot.
const POLICY: &str = ".policy";
const PLAIN_GUESTS: &str = ".plain-guests";

/// Writes one file for each container network, from which the launchers of containers learn its members.
#[derive(derive_more::Debug)]
#[debug("NetworkFiles {{ .. }}")]
pub(crate) struct NetworkFiles {
    directory: PathBuf,
    link: OnceLock<Arc<dyn Link>>,
    written: Arc<Mutex<WrittenFiles>>,
    /// Readable without waiting for a write.
    has_plain_guests: AtomicBool,
}

/// The content of the files that this incarnation has written.
struct WrittenFiles {
    networks: Networks,
    policy: Option<Arc<NetworkPolicy>>,
    plain_guests: PlainGuests,
}

impl WrittenFiles {
    fn new(directory: &Path, is_new_node: bool) -> Self {
        let plain_guests = PlainGuests::open(directory.join(PLAIN_GUESTS), is_new_node);
        Self { networks: Networks::new(), policy: None, plain_guests }
    }
}

impl NetworkFiles {
    /// Opens the secret directory below `above` that holds the network files. It reuses the directory of an earlier
    /// incarnation, whose containers may still run.
    pub(super) fn open(above: &Path) -> io::Result<Self> {
        let is_new_node = !above.exists();
        let directory = secret_directory(above)?;
        let written = WrittenFiles::new(&directory, is_new_node);
        let has_plain_guests = written.plain_guests.may_exist().into();
        Ok(Self { directory, link: OnceLock::new(), written: Arc::new(written.into()), has_plain_guests })
    }

    pub(super) fn policy_file(&self) -> PathBuf {
        self.directory.join(POLICY)
    }

    pub(crate) fn has_plain_guests(&self) -> bool {
        self.has_plain_guests.load(Ordering::Relaxed)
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
            while self.refresh().await.is_err() {
                sleep(RETRY_AFTER).await;
            }
            sleep(PAUSE).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Brings the files up to date for a container that is about to start. Programs such as nginx resolve names only
    /// at their start.
    ///
    /// # Errors
    /// The files cannot be written, and the network policy has restrictions that the container would miss. Without
    /// restrictions, a failed write is ignored.
    pub(crate) async fn prepare_start(&self) -> io::Result<()> {
        let Err(error) = self.refresh().await else { return Ok(()) };
        let policy = self.link.get().and_then(|link| link.network_policy()).unwrap_or_default();
        let may_have_diego_rules = true;
        let may_need_filter = policy.scopes.values().any(|scope| scope.restricts(may_have_diego_rules));
        if may_need_filter {
            return Err(io::Error::new(error.kind(), format!("cannot write the network policy: {error}")));
        }
        Ok(())
    }

    /// Rewrites the outdated files on a blocking thread, and updates `has_plain_guests`. Logs a failure. Does nothing
    /// before [`Self::follow`] has set the link.
    async fn refresh(&self) -> io::Result<()> {
        let Some(link) = self.link.get().cloned() else { return Ok(()) };
        let written = Arc::clone(&self.written);
        let directory = self.directory.clone();
        let refreshed = spawn_blocking(move || {
            let mut written = written.lock().expect("no holder panics");
            update(&mut written, &directory, &*link).map(|()| written.plain_guests.may_exist())
        });
        let has_plain_guests = refreshed.await.map_err(io::Error::other).flatten().inspect_err(|error| {
            tracing::warn!(%error, "cannot write the files of networks: containers may follow old addresses and rules");
        })?;
        self.has_plain_guests.store(has_plain_guests, Ordering::Relaxed);
        Ok(())
    }
}

/// Writes the files whose content has changed, and removes those of networks that the node no longer has.
fn update(written: &mut WrittenFiles, directory: &Path, link: &dyn Link) -> io::Result<()> {
    let assignment = link.assignment();
    // Until the cluster has admitted this incarnation, its state may be older than the files.
    if !assignment.status.is_admitted {
        return Ok(());
    }

    let replace_file = |name: &str, json: Vec<u8>| {
        DraftFile::create(directory.join(".new"), 0o644, &json)?.ignore_umask()?.rename(&directory.join(name))
    };
    if let Some(policy) = link.network_policy().filter(|policy| written.policy.as_ref() != Some(policy)) {
        replace_file(POLICY, serde_json::to_vec(&policy)?)?;
        written.policy = Some(policy);
    }
    let networks = link.networks();
    for (network, members) in &networks {
        if written.networks.get(network) != Some(members) {
            replace_file(network, serde_json::to_vec(&network_file(members))?)?;
            written.networks.insert(Arc::clone(network), Arc::clone(members));
        }
    }

    // Removes no files while the assignment may lack networks that are still in use. On a worker, it lacks those of
    // instances until the cell has announced itself, those of steps until their adoption, and those of instances
    // that are stopping.
    if !assignment.status.is_cell || assignment.status.adoption == Some(Adoption::Required) {
        return Ok(());
    }
    written.plain_guests.update(&assignment)?;
    let has_stopping_instance =
        assignment.instances.values().any(|instance| instance.desired == DesiredState::End);
    if !has_stopping_instance {
        written.networks = networks;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_in_use = written.networks.contains_key(&*name) || [POLICY, PLAIN_GUESTS].contains(&&*name);
            if !is_in_use {
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}

/// Builds the file of a network: the tunnel ports that serve each name, and each instance with all its names.
fn network_file(members: &Members) -> NetworkFile {
    let tunnel_port_of = |Peer { address, tunnel_port, .. }: &Peer| {
        let actual::TunnelPort { port, token, secret } = *tunnel_port;
        Some(TunnelPort { address: address.parse().ok()?, port, token, secret })
    };

    let mut instances = BTreeMap::new();
    for (name, peers) in members {
        for peer in peers {
            let Some(host) = peer.host.as_deref() else { continue };
            let Some(tunnel_port) = tunnel_port_of(peer) else { continue };
            let new_instance = || {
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
            instances.entry(host.address).or_insert_with(new_instance).names.push(name.to_string());
        }
    }

    let serving_ports =
        |peers: &[Peer]| peers.iter().filter(|peer| peer.is_serving()).filter_map(tunnel_port_of).collect();
    let names = members.iter().map(|(name, peers)| (name.to_string(), serving_ports(peers)));
    NetworkFile::V1 { names: names.collect(), instances: instances.into_values().collect() }
}

#[cfg(test)]
mod tests {
    use capstan_api::ports::SecretError;
    use capstan_model::{
        blobs::BlobError,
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
        let mut written = WrittenFiles::new(directory.path(), true);
        let mut has_file = |assignment: &Assignment| {
            update(&mut written, directory.path(), &Fixed(assignment.clone())).unwrap();
            directory.path().join("shop").exists()
        };
        let mut assignment = Assignment::default();
        assignment.networks.insert("shop".into(), Arc::default());
        assert!(!has_file(&assignment), "it is not admitted");
        assignment.status = IncarnationStatus { is_admitted: true, ..IncarnationStatus::default() };
        assert!(has_file(&assignment));
        assignment.networks.clear();
        assert!(has_file(&assignment), "the cell is not announced");
        assignment.status.is_cell = true;
        let key = ActualKey::new(&"web".parse().unwrap(), 0);
        let stopping = AssignedInstance {
            key,
            version: 1,
            desired: DesiredState::End,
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
