//! What only a machine itself can see: its disks, whether it still has its address, and failed lookups.

use std::{
    collections::BTreeMap,
    net::{IpAddr, UdpSocket},
    sync::{Arc, OnceLock},
    time::Duration,
};

use capstan_api::ports::RpcError;
use capstan_model::ids::NodeId;
use capstan_os::scarce_inodes;
use capstan_raft_store::peer::{PeerReply, Transport};
use capstan_types::cluster::{DiskUsage, MachineFacts};
use futures::future::join_all;

use crate::{
    config::directory,
    net::{
        calls::{DISK_USAGE, MACHINE_FACTS},
        resolver::Resolver,
    },
    work::disk::DiskKeeper,
};

const FACTS_CALL_MAX: Duration = Duration::from_secs(1);
const USAGE_CALL_MAX: Duration = Duration::from_secs(8);
/// A worker may send anything.
const REPLY_BYTES_MAX: usize = 16 * 1024;

/// Reports the facts that only this machine can see.
#[derive(Debug, Clone)]
pub struct OwnMachine {
    pub(crate) keeper: Arc<DiskKeeper>,
    pub(crate) resolver: Resolver,
    /// The address that the node has announced. It stays unset if that is a name, or the address of a NAT.
    address: Arc<OnceLock<IpAddr>>,
}

impl OwnMachine {
    pub(crate) fn new(keeper: DiskKeeper, resolver: Resolver) -> Self {
        Self { keeper: Arc::new(keeper), resolver, address: Arc::default() }
    }

    /// Remembers the announced address if this machine has it, or had it at an earlier start. [`Self::facts`] reports
    /// its loss.
    pub(crate) fn note_address(&self, host: &str) {
        let Some(address) = host.parse().ok().filter(|ip: &IpAddr| !ip.is_loopback()) else { return };
        let data = &self.keeper.data;
        let is_own = !is_on_no_interface(address);
        if is_own && let Err(error) = directory::note_own_address(data, host) {
            tracing::warn!(%error, "cannot store the address of this machine");
        }
        // A setting may still name the address that the machine had before a reboot.
        if is_own || directory::was_own_address(data, host) {
            self.address.get_or_init(|| address);
        }
    }

    pub(crate) fn facts(&self) -> MachineFacts {
        let mut facts = MachineFacts::default();
        facts.disks = self.keeper.disks();
        let paths = facts.disks.iter().map(|disk| &disk.path);
        facts.scarce_inodes =
            paths.filter_map(|path| Some((path.clone(), scarce_inodes(path.as_ref())?))).collect();
        facts.lost_address =
            self.address.get().filter(|address| is_on_no_interface(**address)).map(IpAddr::to_string);
        facts.unresolved_names = self.resolver.unresolved();
        facts
    }

    pub(super) async fn usage_reply(self) -> PeerReply {
        match self.keeper.usage().await {
            Ok(usage) => DISK_USAGE.reply_json(&usage),
            Err(error) => PeerReply::Failed(error.to_string()),
        }
    }
}

/// Whether no interface of this machine has the address.
fn is_on_no_interface(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

pub(super) async fn disk_usage(
    transport: Arc<dyn Transport>,
    node: NodeId,
) -> Result<Vec<DiskUsage>, RpcError> {
    decode(&DISK_USAGE.call(&*transport, node, &(), USAGE_CALL_MAX).await?).ok_or(RpcError::Undecodable)
}

/// The facts of the machines that respond, by name.
pub(crate) async fn facts_of(
    transport: &dyn Transport,
    machines: Vec<(String, NodeId)>,
) -> BTreeMap<String, MachineFacts> {
    let ask = |(name, node)| async move {
        let json = MACHINE_FACTS.call(transport, node, &(), FACTS_CALL_MAX).await.ok()?;
        Some((name, decode(&json)?))
    };
    join_all(machines.into_iter().map(ask)).await.into_iter().flatten().collect()
}

fn decode<T: serde::de::DeserializeOwned>(json: &[u8]) -> Option<T> {
    if json.len() > REPLY_BYTES_MAX {
        return None;
    }
    serde_json::from_slice(json).ok()
}
