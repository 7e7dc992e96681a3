//! Serves the HTTP API: on its address, and on loopback if that is another one. Starts the DNS server.
//!
//! A node that other machines can reach serves no caller before it knows the cluster's rules for callers. The
//! state of a new member is empty, and does not have them yet.

use std::{net::SocketAddr, time::Duration};

use capstan_api::{Api, server};
use capstan_raft_store::handle::{ClusterHandle, Consistency, View};
use tokio::{net::TcpListener, sync::watch, time::sleep};
use tracing::{debug, info};

use super::{error::ServerError, startup::bootstrap::Bootstrap, systemd::Systemd};
use crate::net::dns::{DnsServer, Lists};

/// The pause after a read that found no leader.
const RETRY_WAIT: Duration = Duration::from_millis(500);
/// The node divides its limit of connections by this, and gives one part to the listener on loopback.
const SHARE_OF_LOOPBACK: usize = 8;

/// The listeners of the API, and the DNS server.
pub(super) struct ApiListeners {
    pub(super) main: TcpListener,
    pub(super) loopback: Option<TcpListener>,
    pub(super) dns: Option<DnsServer>,
}

/// What a node waits for before it serves its HTTP API.
pub(super) enum ServeCondition {
    /// No condition.
    AtOnce,
    /// The bootstrap of the cluster is complete, so callers must authenticate.
    Founded(Box<Bootstrap>),
    /// The node knows the rules for callers.
    Informed {
        cluster: ClusterHandle,
        /// The address of the API, if callers there must authenticate.
        exposed: Option<SocketAddr>,
    },
}

impl ServeCondition {
    /// Waits until the node may serve callers.
    ///
    /// # Errors
    /// The node must not serve callers, or the bootstrap has failed.
    async fn wait(self) -> Result<(), ServerError> {
        match self {
            Self::AtOnce => Ok(()),
            Self::Founded(bootstrap) => bootstrap.complete().await,
            Self::Informed { cluster, exposed } => await_auth_policy(&cluster, exposed).await,
        }
    }
}

/// Waits until this node knows the rules for callers. Fails if the API is `exposed` and they require no authentication.
async fn await_auth_policy(cluster: &ClusterHandle, exposed: Option<SocketAddr>) -> Result<(), ServerError> {
    let requires_auth = |view: &View| view.state().auth.policy().required;
    let local_view = cluster.view();
    let is_bootstrapped = local_view.state().cluster.is_some();
    let may_serve_without_auth = exposed.is_none() && is_bootstrapped;
    if requires_auth(&local_view) || may_serve_without_auth {
        return Ok(());
    }
    drop(local_view);
    info!("waiting for the cluster's rules for callers before serving the HTTP API");
    loop {
        // The state of this node may be older than the rules.
        match (cluster.read(Consistency::Linearizable).await, exposed) {
            (Ok(view), Some(address)) if !requires_auth(&view) => {
                return Err(ServerError::Unguarded { address });
            }
            (Ok(_), _) => return Ok(()),
            (Err(error), _) => debug!(%error, "the rules for callers are not known yet"),
        }
        sleep(RETRY_WAIT).await;
    }
}

impl ApiListeners {
    /// Serves callers until `stop` turns true. The DNS server starts at once: it responds with a failure until
    /// this node knows the state of the cluster.
    ///
    /// # Errors
    /// The node must not serve callers. It has served none then.
    pub(super) async fn serve(
        self,
        api: Api,
        condition: ServeCondition,
        options: server::Options,
        mut stop: watch::Receiver<bool>,
        systemd: Systemd,
    ) -> Result<(), ServerError> {
        let Self { main, loopback, dns } = self;
        // The endpoint lists must be there before the cluster loses its leader, with or without DNS.
        let endpoints = api.endpoints();
        if let Some(dns) = dns {
            dns.serve(Lists::Own(endpoints)).map_err(ServerError::system("serve DNS"))?;
        }

        tokio::select! {
            waited = condition.wait() => waited?,
            _ = stop.wait_for(|stop| *stop) => return Ok(()),
        }
        info!("serving");
        systemd.ready();

        let Some(loopback) = loopback else {
            server::serve(main, api, options, stop).await;
            return Ok(());
        };
        let loopback_connections = options.connections_max / SHARE_OF_LOOPBACK;
        let for_main = server::Options {
            connections_max: options.connections_max - loopback_connections,
            ..options.clone()
        };
        let for_loopback = server::Options { connections_max: loopback_connections, ..options };
        tokio::join!(
            server::serve(main, api.clone(), for_main, stop.clone()),
            server::serve(loopback, api, for_loopback, stop),
        );
        Ok(())
    }
}
