//! Opens the data directory and starts Raft on it.

use std::{process, sync::Arc};

use capstan_model::machine::versions;
use capstan_raft_store::{
    cluster::{self, NodeEnvironment, Options, StartError, StartedCluster},
    engine::{Disk, RocksDisk},
    peer::{KnownPeer, NodeFacts},
    ports::FatalSink,
};
use tracing::{error, warn};

use super::{descriptors::Shares, joining::Member, space::RequiredSpace};
use crate::{
    config::Config,
    net::{peer::PeerNet, tls::NodeKey},
    os::{clock::SystemClock, entropy::SystemEntropy},
    server::{
        error::{EXIT_STORAGE, ServerError},
        shutdown::signals::Stop,
    },
    work::{disk::DiskKeeper, jobs::JobTypes},
};

/// The parts of a node that its store needs.
#[derive(Clone, Copy)]
pub(crate) struct StoreInputs<'a> {
    pub(crate) config: &'a Config,
    pub(crate) member: &'a Member,
    pub(crate) key: &'a NodeKey,
    pub(crate) job_types: &'a JobTypes,
    pub(crate) net: &'a PeerNet,
}

/// Waits for disk space, and opens the store. If the disk fills up during that, tries again with twice the required
/// space. `None` if the node is stopped meanwhile.
pub(super) async fn open_once_there_is_room(
    inputs: StoreInputs<'_>,
    shares: Shares,
    keeper: &DiskKeeper,
    stop: &mut Stop,
) -> Result<Option<StartedCluster>, ServerError> {
    let mut required_space = RequiredSpace::RESERVE;
    loop {
        let disk = data_directory(inputs.config, shares)?;
        if stop.unless_requested(required_space.wait_for(|| disk.space(), keeper)).await.is_none() {
            return Ok(None);
        }
        match open_unless_stopped(inputs, disk, stop).await {
            Err(ServerError::Store { source, .. }) if source.is_disk_full() => {
                warn!(error = %source, "the disk has too little space for opening the store");
                required_space = required_space.doubled();
            }
            opened => return opened,
        }
    }
}

/// As [`open`]. `None` if the node is stopped meanwhile: it may wait for a member that replaces damaged data.
pub(super) async fn open_unless_stopped(
    inputs: StoreInputs<'_>,
    disk: RocksDisk,
    stop: &mut Stop,
) -> Result<Option<StartedCluster>, ServerError> {
    stop.unless_requested(open(inputs, disk)).await.transpose()
}

pub(super) fn data_directory(config: &Config, shares: Shares) -> Result<RocksDisk, ServerError> {
    let disk = RocksDisk::open(&config.data).map_err(ServerError::data(&config.data))?;
    Ok(disk.with_tables_max(shares.tables))
}

/// Opens the store and starts Raft. The node does not listen to its peers yet.
async fn open(inputs: StoreInputs<'_>, disk: RocksDisk) -> Result<StartedCluster, ServerError> {
    let StoreInputs { config, member, key, job_types, net } = inputs;
    let configured = |(node, address): (_, String)| KnownPeer { node, key: None, address: address.into() };
    let options = Options {
        node: member.node,
        voters: config.founders(),
        facts: NodeFacts {
            peer_address: config.peer_address(&member.host).into(),
            http_address: config.http_address(&member.host).into(),
            slots: config.slots,
            job_types: job_types.names().map(Into::into).collect(),
        },
        timing: config.timing.clone(),
        key: key.hash(),
        newest: versions::NEWEST,
        peers: config.peers().into_iter().map(configured).collect(),
        seeds: config.seeds.clone(),
    };
    let parts = NodeEnvironment {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
        disk: Arc::new(disk),
        transport: Arc::new(net.clone()),
        fatal: Arc::new(ExitOnFatal),
    };
    cluster::start(options, parts).await.map_err(|error| match error {
        StartError::Removed { reason } => ServerError::Refused { reason },
        source => ServerError::Store { path: config.data.clone(), source },
    })
}

/// Ends the process at once, since a node with failed storage must not respond to any call.
struct ExitOnFatal;

impl FatalSink for ExitOnFatal {
    fn fatal(&self, reason: &str) {
        error!("stopping at once: {reason}");
        process::exit(i32::from(EXIT_STORAGE));
    }
}
