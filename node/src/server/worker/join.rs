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

/// Reads the worker's identity from the data directory, or joins the cluster to get one. Increments its boot counter
/// and stores it. Returns it with the host at which other machines reach this one. Call it while the data directory
/// is locked.
pub(super) async fn identify(
    config: &Config,
    dialer: &TlsDialer,
) -> Result<(WorkerIdentity, String), ServerError> {
    let data_error = ServerError::data(&config.data);
    let stored_identity = WorkerIdentity::read(&config.data).map_err(data_error)?;
    let (mut identity, host) = match (stored_identity, &config.start) {
        (Some(mut identity), _) => {
            if let Some(token) = &config.invitation {
                find_servers(config, dialer, token, &mut identity).await?;
            }
            (identity, config.host.clone())
        }
        (None, Start::Join(token)) => {
            let (identity, host) = join(config, dialer, token).await?;
            // This comes before the identity, because a worker that has an identity does not join again.
            directory::note_advertised_host(&config.data, &host).map_err(data_error)?;
            (identity, Some(host))
        }
        (None, _) => return Err(data_error(io::Error::other("it was emptied while this worker started"))),
    };
    let host =
        host.ok_or_else(|| data_error(io::Error::other("another process has joined in it just now")))?;

    identity.boot += 1;
    // A full disk must not look like a configuration error, after which a supervisor gives up.
    identity.write(&config.data).map_err(ServerError::system("store the identity of this worker"))?;
    directory::remove(&config.data, JOIN_WANTED).map_err(data_error)?;
    Ok((identity, host))
}

/// Joins the cluster with `token`. Returns the new identity and the host to advertise: the configured one, or else
/// the local address of the connection.
async fn join(
    config: &Config,
    dialer: &TlsDialer,
    token: &JoinToken,
) -> Result<(WorkerIdentity, String), JoinError> {
    let name = config.name();
    let (joined, local_address) = until_admitted(async || dialer.join(token, &name).await).await?;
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
    Ok((identity, config.host.clone().unwrap_or_else(|| local_address.to_string())))
}

/// Asks the issuer of `token` for the current servers, and updates `identity`, for a worker that has joined before.
/// That helps after a restore, or if all known servers were replaced. The token may also be left over from the first
/// start, so it is not an error if nobody responds.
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
    let first_response = select_ok(token.addresses.iter().map(|address| ask(address.clone()).boxed_local()));
    let outcome = timeout(ISSUER_TIMEOUT, first_response)
        .await
        .unwrap_or_else(|_late| Err("no response in time".to_owned()));

    match outcome.map(|(response, _still_pending)| response) {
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
    while let Ok(newest) = servers.wait_for(|list| *list != identity.servers).await.map(|list| list.clone()) {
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
