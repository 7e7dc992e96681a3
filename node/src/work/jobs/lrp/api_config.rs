//! The addresses and credentials that `lrp/…` jobs use.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use capstan_client::{AddressError, Ca, Client, ClientOptions, InvalidToken};
use capstan_model::{
    auth::token::{Token, node_of_caller_name},
    cluster::members::KeyHash,
    ids::NodeId,
    machine::{state::State, versions},
};
use serde::{Deserialize, Serialize};

use super::order::LrpOrder;
use crate::config::{Config, Secret};

/// The HTTP addresses of the nodes, and a token, or the name and password for `/v1`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ApiClientConfig {
    /// As `host:port`; those of this node come first.
    pub addresses: Vec<String>,
    /// Identifies the cluster's certificate authority. With it, calls to other machines are encrypted.
    pub ca: Option<KeyHash>,
    /// Never replicated.
    pub token: Option<String>,
    pub username: Option<String>,
    /// Never replicated.
    pub password: Option<String>,
    /// The project to which a job narrows its calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Arc<str>>,
    /// Whether this node makes the token when the cluster requires one, so that jobs should wait for it.
    #[serde(skip)]
    pub makes_token: bool,
    /// Set once a job has waited for that token. All clones share it.
    #[serde(skip)]
    pub was_awaited: Arc<AtomicBool>,
}

/// The standard input of a job's process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Input {
    #[serde(rename = "surface")]
    pub(super) api_config: ApiClientConfig,
    pub(super) order: LrpOrder,
    /// The id of the job's request.
    pub(super) request: String,
    /// The id of the job. A node of 0.3.0 sends none.
    pub(super) job: Option<String>,
}

/// Why the API addresses or the token for `lrp/…` jobs are invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiClientConfigError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("jobs.token: {0}")]
    Token(#[from] InvalidToken),
}

impl ApiClientConfig {
    /// The addresses and credentials that the configuration has. `loopback` is a further address of this node
    /// on this machine.
    pub fn of(config: &Config, loopback: Option<SocketAddr>) -> Self {
        let own = loopback.into_iter().chain([reachable(config.http_listen)]);
        let others = config.voters.iter().filter(|voter| Some(voter.id) != config.node());
        let addresses = own.map(|own| own.to_string()).chain(others.map(|voter| voter.http.clone()));
        let credentials = config.receptor.credentials.as_ref();
        Self {
            addresses: addresses.collect(),
            ca: None,
            project: None,
            token: config.settings.jobs.token.clone().map(Secret::reveal),
            username: credentials.map(|credentials| credentials.username.clone()),
            password: credentials.map(|credentials| credentials.password.clone()),
            makes_token: config.settings.jobs.token.is_none(),
            was_awaited: Arc::default(),
        }
    }

    /// Adds the other nodes and the certificate authority from the state. `me` is this node.
    pub fn within(&self, state: &State, me: NodeId) -> Self {
        let mut addresses = self.addresses.clone();
        for (node, record) in &state.nodes {
            let address = record.http_address.to_string();
            if *node != me && !record.lost && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let ca = state.members.authority().map(|authority| authority.hash);
        Self { addresses, ca, ..self.clone() }
    }

    /// Whether jobs need a token of this node. The name and password are not enough outside `/v1`.
    pub fn needs_own_token(&self, state: &State) -> bool {
        self.makes_token && state.allows(versions::MEMBERS) && state.auth.policy().required
    }

    /// Whether this node has yet to make a token, or to replace one that has expired or that the cluster no longer
    /// has. If so, it also sets `was_awaited`.
    pub(crate) fn awaits_token(&self, state: &State) -> bool {
        let id_and_secret = self.token.as_ref().and_then(|token| token.split_once('.'));
        let id = id_and_secret.and_then(|(id, _secret)| id.parse().ok());
        let token = id.and_then(|id| state.auth.token(id));
        let lacks_valid_token = token.is_none_or(|token| token.is_expired(state.log_time()));
        let awaits = self.needs_own_token(state) && lacks_valid_token;
        self.was_awaited.fetch_or(awaits, Ordering::Relaxed);
        awaits
    }

    /// Builds an API client. It uses the token if there is one, and otherwise the name and password.
    pub(crate) fn client(&self) -> Result<Client, ApiClientConfigError> {
        let ca = self.ca.map(|ca| Ca::Hash(ca.to_string()));
        let options = ClientOptions { ca, ..ClientOptions::default() };
        let mut client = Client::with_options(self.addresses.clone(), options)?;
        if let Some(project) = &self.project {
            client = client.for_project(project);
        }
        Ok(match (&self.token, &self.username, &self.password) {
            (Some(token), ..) => client.with_token(token)?,
            (None, Some(username), Some(password)) => client.with_credentials(username, password),
            _ => client,
        })
    }
}

impl fmt::Debug for ApiClientConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = &self.addresses;
        let username = &self.username;
        f.debug_struct("Surface")
            .field("addresses", addresses)
            .field("username", username)
            .finish_non_exhaustive()
    }
}

/// The node that made this token for its own jobs; `None` if a caller made it.
pub(crate) fn node_of(token: &Token) -> Option<NodeId> {
    let is_self_made = token.caller == token.created_by;
    if is_self_made { node_of_caller_name(&token.caller) } else { None }
}

/// The address for calls to this node: loopback if it listens on all addresses.
fn reachable(listened: SocketAddr) -> SocketAddr {
    let ip = match listened.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listened.port())
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        auth::token::{SecretHash, TokenId, caller_of},
        cluster::nodes::NodeRecord,
        ids::{DiskId, Incarnation},
        time::Timestamp,
    };

    use super::*;

    #[test]
    fn a_node_that_listens_on_all_addresses_is_called_through_loopback() {
        let cases = [("0.0.0.0:8641", "127.0.0.1:8641"), ("[::]:1", "[::1]:1"), ("10.0.0.1:2", "10.0.0.1:2")];
        for (listened, called) in cases {
            assert_eq!(reachable(listened.parse().unwrap()).to_string(), called);
        }
    }

    #[test]
    fn the_nodes_of_the_state_follow_this_one() {
        let mut state = State::default();
        let joined = |node: u64, address: &str| NodeRecord {
            incarnation: Incarnation { node: NodeId(node), boot: 1, nonce: 7 },
            disk: DiskId(1),
            peer_address: "p".into(),
            http_address: address.into(),
            slots: 1,
            job_types: vec![],
            lost: node == 4,
            draining: false,
            leaving: false,
            state_bytes_max: None,
            is_impaired: false,
            lost_at: None,
            guardian: None,
        };
        for (node, address) in [(1, "a:1"), (2, "b:1"), (3, "c:1"), (4, "d:1")] {
            state.nodes.insert(NodeId(node), Arc::new(joined(node, address)));
        }
        let configured = ["127.0.0.1:1", "b:1"].map(str::to_owned).to_vec();
        let api_config = ApiClientConfig { addresses: configured, ..ApiClientConfig::default() };
        assert_eq!(api_config.within(&state, NodeId(1)).addresses, ["127.0.0.1:1", "b:1", "c:1"]);
    }

    #[test]
    fn a_token_for_jobs_names_its_node() {
        let token = |caller: &str, created_by: &str| Token {
            id: TokenId([1; 8]),
            caller: caller.into(),
            roles: Arc::from(vec!["read".into()]),
            hash: SecretHash([1; 32]),
            created_at: Timestamp::ZERO,
            created_by: created_by.into(),
            expires_at: None,
            issuer: None,
        };
        let name = caller_of(NodeId(12));
        assert_eq!(node_of(&token(&name, &name)), Some(NodeId(12)));
        assert_eq!(node_of(&token(&name, "ann")), None, "ann made it");
        assert_eq!(node_of(&token("ann", "ann")), None);
    }

    #[test]
    fn a_password_is_not_shown() {
        let api_config =
            ApiClientConfig { password: Some("secret".to_owned()), ..ApiClientConfig::default() };
        assert!(!format!("{api_config:?}").contains("secret"));
    }
}
