//! Gives a worker its identity: that of its data directory, or a new one from the cluster.

use std::{
    io::{self, Write},
    path::PathBuf,
};

use capstan_model::{cluster::members::JoinToken, ids::DiskId};
use capstan_raft_store::{peer::KnownPeer, ports::Entropy};
use futures::future::{FutureExt, select_ok};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};
use tracing::{info, warn};

use crate::{
    config::{
        Config, Start,
        directory::{self, JOIN_WANTED},
        worker_identity::WorkerIdentity,
    },
    net::peer::{join::JoinError, workers::TlsDialer},
    os::entropy::SystemEntropy,
    server::{
        error::ServerError,
        startup::joining::{ISSUER_TIMEOUT, until_admitted},
    },
};

/// Returns the identity of a new incarnation, and the host at which other machines reach this one. The identity
/// is durable by then. Call it while the data directory is locked.
pub(super) async fn identify(
    config: &Config,
    dialer: &TlsDialer,
) -> Result<(WorkerIdentity, String), ServerError> {
    let in_data = ServerError::data(&config.data);
    let known = WorkerIdentity::read(&config.data).map_err(in_data)?;
    let (mut identity, host) = match (known, &config.start) {
        (Some(mut identity), _) => {
            if let Some(token) = &config.invitation {
                find_servers(config, dialer, token, &mut identity).await?;
            }
            (identity, config.host.clone())
        }
        (None, Start::Join(token)) => {
            let (identity, host) = join(config, dialer, token).await?;
            // This comes before the identity, because a worker that has an identity does not join again.
            directory::note_advertised_host(&config.data, &host).map_err(in_data)?;
            (identity, Some(host))
        }
        (None, _) => return Err(in_data(io::Error::other("it was emptied while this worker started"))),
    };
    let host = host.ok_or_else(|| in_data(io::Error::other("another process has joined in it just now")))?;
    identity.boot += 1;
    // A full disk is not a reason for a supervisor to give up.
    identity.write(&config.data).map_err(ServerError::system("store the identity of this worker"))?;
    directory::remove(&config.data, JOIN_WANTED).map_err(in_data)?;
    Ok((identity, host))
}

async fn join(
    config: &Config,
    dialer: &TlsDialer,
    token: &JoinToken,
) -> Result<(WorkerIdentity, String), JoinError> {
    let name = config.name();
    let (joined, local) = until_admitted(async || dialer.join(token, &name).await).await?;
    // Standard output may be closed; the worker starts all the same.
    let _ = writeln!(io::stdout(), "joined cluster {} as worker {}", joined.cluster.short(), joined.node);
    let identity = WorkerIdentity {
        cluster: joined.cluster,
        node: joined.node,
        disk: DiskId(SystemEntropy.u128()),
        boot: 0,
        servers: joined.peers,
        seeds: token.addresses.clone(),
    };
    Ok((identity, config.host.clone().unwrap_or_else(|| local.to_string())))
}

/// Uses the token of a worker that has joined before. The token may be left over from its first start. Or it
/// introduces the servers, after all that the worker knew were replaced, or the cluster was restored.
///
/// # Errors
/// The cluster that issued the token does not have this worker.
async fn find_servers(
    config: &Config,
    dialer: &TlsDialer,
    token: &JoinToken,
    identity: &mut WorkerIdentity,
) -> Result<(), ServerError> {
    let node = identity.node;
    let owner =
        format!("{} belongs to worker {node} of cluster {}", config.data.display(), identity.cluster.short());
    // A refusal is a response too, and must not wait for the other addresses.
    let ask = async |address: String| match dialer.find_servers(address, token, node).await {
        Err(error @ JoinError::NoAnswer { .. }) => Err(error.to_string()),
        response => Ok(response),
    };
    let asked = select_ok(token.addresses.iter().map(|address| ask(address.clone()).boxed_local()));
    let asked =
        timeout(ISSUER_TIMEOUT, asked).await.unwrap_or_else(|_late| Err("no response in time".to_owned()));
    match asked.map(|(response, _)| response) {
        Ok(Ok(joined)) => {
            info!("not joining again: {owner}");
            identity.cluster = joined.cluster;
            identity.servers = joined.peers;
            identity.seeds.clone_from(&token.addresses);
        }
        Ok(Err(JoinError::Refused { address, reason })) => {
            return Err(ServerError::OtherCluster { owner, address, reason });
        }
        Ok(Err(error)) => return Err(error.into()),
        Err(reason) => info!(reason, "not using the join token: {owner}"),
    }
    Ok(())
}

/// Stores each new list of servers, so that the next start finds the cluster.
pub(super) async fn persist_servers(
    data: PathBuf,
    mut identity: WorkerIdentity,
    mut servers: watch::Receiver<Vec<KnownPeer>>,
) {
    while let Ok(newest) = servers.wait_for(|it| *it != identity.servers).await.map(|it| it.clone()) {
        identity.servers = newest;
        let identity = identity.clone();
        let data = data.clone();
        if let Err(error) =
            spawn_blocking(move || identity.write(&data)).await.map_err(io::Error::other).flatten()
        {
            warn!(%error, "cannot store the list of servers: the next start may need a join token");
        }
    }
}
