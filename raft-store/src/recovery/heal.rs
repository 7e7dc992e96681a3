//! Opens a data directory whose state may be damaged.
//!
//! The log and the vote are sound, so the node can stay a member. It only needs a state that reaches its log.
//! If none of its own snapshots has one (`storage.rs`), it fetches the snapshot of another member before Raft
//! starts. The next opening installs that like any newer snapshot, and removes the damaged files after that.
//!
//! The node waits for as long as no member can help. But if only some rows of the archive are unreadable, it
//! waits for a minute and then runs without them: all members may have damaged disks, or be gone.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::{DiskId, Incarnation, NodeId},
    machine::{state::State, versions},
    sometimes,
};
use futures::future::{self, BoxFuture};
use tokio::time::Instant;

use crate::{
    cluster::{NodeEnvironment, Options, StartError},
    membership::known_peers::KnownPeers,
    peer::{
        Channel, FetchStep, Introduction, JoinRefusal, JoinRequest, JoinResult, PeerError, PeerIdentity,
        PeerRefusal, PeerReply, PeerRequest, PeerService, SnapshotStep, Transport, network::unexpected,
        progress,
    },
    runtime,
    storage::{
        self, LOG, OpenParameters, OpenStorage, RepairSnapshot,
        engine::{Disk, EngineKind, Health, LatchedDisk},
        failed, identity,
        snapshot::{Manifest, Snapshots},
    },
};

/// The pause between two rounds in which the node asks all members.
const EVERY: Duration = Duration::from_secs(1);
/// Rounds between two log lines while no member can help.
const ROUNDS_PER_LOG_LINE: u32 = 30;
/// The longest wait for a snapshot that the node can do without.
const OPTIONAL_PATIENCE: Duration = Duration::from_secs(60);

/// Opens the data directory, or creates a new one. Replaces damaged data.
pub(crate) async fn open(options: &Options, parts: &NodeEnvironment) -> Result<OpenStorage, StartError> {
    let opened = open_or_fetch_snapshot(options, parts).await?;
    if opened.was_damaged {
        tracing::warn!("the data directory was damaged, and is whole again: check the disk of this node");
    }
    Ok(opened)
}

/// Opens the data directory. If its state is damaged or lost, fetches the snapshot of another member and opens it
/// again. If no member sends one, accepts a damaged state that is still usable.
async fn open_or_fetch_snapshot(
    options: &Options,
    parts: &NodeEnvironment,
) -> Result<OpenStorage, StartError> {
    let disk = || Arc::clone(&parts.disk);
    let opening = OpenParameters {
        node: options.node,
        new_disk: DiskId(parts.entropy.u128()),
        newest: options.newest,
        fatal: Arc::clone(&parts.fatal),
    };
    let damage = match storage::open(disk(), opening.clone()).await {
        Ok(opened) => return Ok(opened),
        Err(error) => error,
    };
    // Programs of the first release send no snapshots on request.
    if options.newest <= versions::FIRST {
        return Err(damage.into());
    }
    let Some(repair) = damage.repair_snapshot() else { return Err(damage.into()) };
    #[cfg(feature = "simulation")]
    crate::witness::report(&crate::witness::StorageChange::DamageFound(&damage.to_string()));
    tracing::error!("{damage}: this node needs the snapshot of another member");
    if fetch(options, parts, repair).await? {
        return Ok(storage::open(disk(), opening).await?);
    }
    if repair.is_optional {
        sometimes!("a node runs on a state that is damaged in part");
        tracing::error!(
            "no member has replaced the state: this node starts, and stops again if somebody reads damaged rows"
        );
        return Ok(storage::open_damaged(disk(), opening).await?);
    }
    Err(StartError::Alone(damage))
}

/// Fetches the snapshot of another member, and keeps it. Returns `false` if there is no other member, or none
/// can help in time.
async fn fetch(
    options: &Options,
    parts: &NodeEnvironment,
    repair: RepairSnapshot,
) -> Result<bool, StartError> {
    let health = Health::new(Arc::clone(&parts.fatal));
    let disk: Arc<dyn Disk> = Arc::new(LatchedDisk::new(Arc::clone(&parts.disk), health.clone()));
    // Keeps the log open, because its lock also locks the data directory.
    let _log = disk.open_engine(LOG, EngineKind::Log).map_err(failed("open the log"))?;
    let snapshots = Snapshots::open(Arc::clone(&disk)).map_err(failed("open the snapshots"))?;
    let Some(healing_node) = HealingNode::new(options, parts, &disk)? else { return Ok(false) };
    let healing_node = Arc::new(healing_node);
    let is_alone = healing_node.peers.nodes().is_empty() && options.seeds.is_empty();
    if is_alone {
        return Ok(false);
    }
    let service = Arc::clone(&healing_node) as Arc<dyn PeerService>;
    let Some(transport) = parts.transport.before_serving(service) else { return Ok(false) };

    let begun = Instant::now();
    let mut round = 0_u32;
    loop {
        for seed in &options.seeds {
            if let Ok(members) = transport.members_at(seed).await {
                healing_node.peers.merge(&healing_node.state, members);
            }
        }
        let mut reasons = Vec::new();
        for node in healing_node.peers.nodes() {
            let member = Member { node, transport: &*transport, step_timeout: options.timing.snapshot_step };
            match member.fetch_snapshot(&snapshots, repair.index).await {
                Ok(()) => {
                    sometimes!("a damaged state is replaced by the snapshot of another node");
                    return Ok(true);
                }
                Err(reason) => reasons.push(format!("node {node}: {reason}")),
            }
            // After a failed write, the snapshot of another member would not help either.
            health.check().map_err(failed("store a snapshot"))?;
        }

        if let Some(reason) = healing_node.removal() {
            return Err(StartError::Removed { reason });
        }
        if repair.is_optional && begun.elapsed() >= OPTIONAL_PATIENCE {
            return Ok(false);
        }
        if round.is_multiple_of(ROUNDS_PER_LOG_LINE) {
            let reasons = reasons.join("; ");
            tracing::warn!(reasons, "waiting for a member that can replace the damaged state");
        }
        round = round.wrapping_add(1);
        tokio::time::sleep(EVERY).await;
    }
}

/// Another member, which may have a snapshot.
struct Member<'a> {
    node: NodeId,
    transport: &'a dyn Transport,
    /// The time limit for the response to one step.
    step_timeout: Duration,
}

impl Member<'_> {
    /// Fetches a snapshot with the log entry `index`, checks all of it, and keeps it. The error says why this
    /// member cannot help.
    async fn fetch_snapshot(&self, snapshots: &Snapshots, index: u64) -> Result<(), String> {
        let response = self.ask(FetchStep::Begin { index }).await?;
        let SnapshotStep::Begin { transfer, manifest } = response else { return Err(wrong_step_error()) };
        let content = Manifest::decode(&manifest).map_err(text)?;
        let last = content.last_log_id.index();
        if last < index {
            return Err(format!("its snapshot ends at entry {last}, before {index}"));
        }

        let bytes: u64 = content.files.iter().map(|file| file.len).sum();
        tracing::info!(member = self.node.0, index = last, bytes, "fetching a snapshot");
        let mut receiver = snapshots.receive(&manifest).map_err(text)?;
        for (file, len) in (0..).zip(content.files.iter().map(|file| file.len)) {
            let mut offset = 0;
            while offset < len {
                let chunk = self.ask(FetchStep::Chunk { transfer, file, offset }).await?;
                let SnapshotStep::Chunk { bytes, .. } = chunk else { return Err(wrong_step_error()) };
                if bytes.is_empty() {
                    return Err(format!("file {file} of its snapshot ends too early"));
                }
                receiver.chunk(file, offset, &bytes).map_err(text)?;
                offset += bytes.len() as u64;
            }
        }

        let snapshot = receiver.finish().await.map_err(text)?;
        let to_check = Arc::clone(&snapshot);
        runtime::spawn_blocking(move || to_check.check_all()).await.flatten().map_err(text)?;
        snapshots.adopt(&snapshot).map_err(text)
    }

    /// Asks the member for one step of a snapshot transfer. Retries the request for a chunk until it gets a response.
    async fn ask(&self, step: FetchStep) -> Result<SnapshotStep, String> {
        let request = PeerRequest::FetchSnapshot(step);
        let call = || self.transport.call(self.node, Channel::Snapshot, request.clone(), self.step_timeout);
        let response = match step {
            FetchStep::Begin { .. } => call().await,
            FetchStep::Chunk { .. } => progress::retry_until_response(self.step_timeout, call).await,
        };
        match response {
            Ok(PeerReply::FetchedSnapshot(response)) => response,
            Ok(other) => Err(unexpected(&other)),
            Err(PeerError::Unreachable { reason, .. } | PeerError::NoAnswer { reason, .. }) => Err(reason),
        }
    }
}

fn text(error: io::Error) -> String {
    error.to_string()
}

fn wrong_step_error() -> String {
    "it has responded to another step".to_owned()
}

/// This node, as other members see it while it fetches a snapshot. It refuses all their calls.
struct HealingNode {
    identity: PeerIdentity,
    peers: KnownPeers,
    /// Empty, because the real one is damaged.
    state: State,
    /// The reason that a member gave when it refused this node as removed.
    removal: Mutex<Option<String>>,
}

impl HealingNode {
    /// Reads the node's identity and its known peers from the disk. Returns `None` if the directory belongs to no node.
    fn new(
        options: &Options,
        parts: &NodeEnvironment,
        disk: &Arc<dyn Disk>,
    ) -> Result<Option<Self>, StartError> {
        let known = identity::identity_of(&**disk).map_err(failed("read the identity"))?;
        let Some(known) = known else { return Ok(None) };
        let peers = KnownPeers::open(Arc::clone(disk), options.node, &options.peers)
            .map_err(failed("read the list of peers"))?;
        let identity = PeerIdentity {
            cluster: known.cluster.or_else(|| peers.cluster()),
            node: known.node,
            disk: known.disk,
            // The next opening raises the boot count to this. Before that the node neither votes nor sends
            // heartbeats, so no member records this incarnation.
            incarnation: Incarnation { node: known.node, boot: known.boot + 1, nonce: parts.entropy.u64() },
            cluster_version: versions::FIRST,
        };
        Ok(Some(Self { identity, peers, state: State::default(), removal: Mutex::default() }))
    }

    fn removal(&self) -> Option<String> {
        self.removal.lock().expect("no holder of this lock panics").clone()
    }
}

impl PeerService for HealingNode {
    fn identity(&self) -> PeerIdentity {
        self.identity.clone()
    }

    /// Admits members with their known keys. Before the cluster has keys, it admits all known nodes.
    fn admit(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        let PeerIdentity { node, cluster, .. } = peer.identity;
        if peer.newest < versions::MEMBERS {
            return Err(PeerRefusal::OldDonor(node));
        }
        if cluster != self.identity.cluster {
            return Err(PeerRefusal::ForeignDonor(node));
        }
        let is_known = match self.peers.key_of(node) {
            Some(key) => peer.key == Some(key),
            None => !self.peers.have_keys() && self.peers.nodes().contains(&node),
        };
        if !is_known {
            return Err(PeerRefusal::UnknownDonor(node));
        }
        self.peers.remember(peer);
        Ok(())
    }

    fn report_removal(&self, from: KeyHash, reason: &str) {
        if self.peers.has_key(from) {
            *self.removal.lock().expect("no holder of this lock panics") = Some(reason.to_owned());
        }
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        self.peers.address_of(&self.state, node).map(|address| address.to_string())
    }

    fn allows_plain(&self) -> bool {
        !self.peers.have_keys()
    }

    fn invitation(&self, _id: InvitationId) -> Result<SecretHash, JoinRefusal> {
        Err(JoinRefusal::Passing(still_starting()))
    }

    fn join(&self, _request: JoinRequest) -> BoxFuture<'static, Result<JoinResult, JoinRefusal>> {
        Box::pin(future::ready(Err(JoinRefusal::Passing(still_starting()))))
    }

    fn handle(&self, _from: NodeId, _request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        Box::pin(future::ready(PeerReply::Failed(still_starting())))
    }
}

fn still_starting() -> String {
    "this node is replacing its damaged state".to_owned()
}
