//! Completes the bootstrap of a cluster by this node alone: members with keys, an admin token, and rules for
//! callers.
//!
//! Each step can be repeated, and the file `founding` stays until all are done. So the next start completes a
//! bootstrap that a crash has interrupted.

use std::{
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_client::input::search::quoted;
use capstan_model::{
    auth::{AuthCommand, PolicyChange},
    cluster::members::{InvitationId, Invite, JoinToken, KeyHash, MembersCommand},
    ids::ClusterId,
    machine::{command::Command, rejection::Rejection, versions},
};
use capstan_raft_store::{handle::ClusterHandle, ports::Entropy};

use crate::{
    config::{
        advertised::host_of,
        directory::{self, FOUNDING},
    },
    server::{admin_token, error::ServerError, own_token::commit},
};

/// The number of machines that can join with the printed command. With the bootstrap node, they are the most voters
/// that a cluster can have.
const INVITED: u32 = 6;
const INVITED_SECS: u64 = 24 * 3_600;

/// Completes the bootstrap of a new cluster on its first node: members, an admin token, and authentication.
pub(crate) struct Bootstrap {
    pub(crate) data: PathBuf,
    /// `host:port` of this node for its peers.
    pub(crate) peer_address: String,
    /// `host:port` of its HTTP API.
    pub(crate) http_address: String,
    pub(crate) cluster: ClusterHandle,
    pub(crate) entropy: Arc<dyn Entropy>,
}

/// The text for the operator.
struct BootstrapNotice<'a> {
    cluster: ClusterId,
    authority: KeyHash,
    data: &'a Path,
    peer_address: &'a str,
    http_address: &'a str,
    /// Only for a terminal, because a log must not hold a secret.
    invitation: Option<JoinToken>,
}

impl Bootstrap {
    /// Creates the first admin token, makes the cluster require authentication, removes the bootstrap marker, and
    /// prints the next steps. The node must serve no callers until this returns.
    pub(crate) async fn complete(self) -> Result<(), ServerError> {
        let (cluster, authority) = self.await_members_version().await;
        let data_error = ServerError::data(&self.data);
        let created =
            admin_token::make_first(&self.data, &self.cluster, &*self.entropy).await.map_err(data_error)?;
        created?;
        let require_auth = PolicyChange { required: Some(true), ..PolicyChange::default() };
        commit(&self.cluster, |_| Command::Auth(AuthCommand::ChangePolicy(require_auth.clone()))).await?;

        // The invitation is a secret, which must not end up in a log.
        let invitation = if io::stdout().is_terminal() { Some(self.invite().await?) } else { None };
        directory::remove(&self.data, FOUNDING).map_err(data_error)?;
        let notice = BootstrapNotice {
            cluster,
            authority,
            data: &self.data,
            peer_address: &self.peer_address,
            http_address: &self.http_address,
            invitation,
        };
        // Standard output may be closed; the node runs all the same.
        let _ = io::stdout().write_all(notice.text().as_bytes());
        Ok(())
    }

    /// Waits until the steward has raised the cluster to the version with members.
    async fn await_members_version(&self) -> (ClusterId, KeyHash) {
        let mut applied = self.cluster.watch();
        loop {
            let view = self.cluster.view();
            let state = view.state();
            if state.version() >= versions::MEMBERS
                && let (Some(cluster), Some(authority)) = (state.cluster, state.members.authority())
            {
                return (cluster.id, authority.hash);
            }
            drop(view);
            if applied.changed().await.is_err() {
                // The store has stopped, and the node is about to.
                std::future::pending::<()>().await;
            }
        }
    }

    async fn invite(&self) -> Result<JoinToken, Rejection> {
        let token = JoinToken {
            id: InvitationId(self.entropy.u64().to_be_bytes()),
            secret: self.entropy.u128().to_be_bytes(),
            addresses: vec![self.peer_address.clone()],
            is_worker: false,
        };
        let invite = Invite {
            id: token.id,
            hash: token.hash(),
            lifetime_secs: INVITED_SECS,
            uses: INVITED,
            learner: false,
            replaces: None,
        };
        let invited = commit(&self.cluster, |_| Command::Members(MembersCommand::Invite(invite.clone())));
        match invited.await {
            // An earlier attempt with an unknown outcome had succeeded.
            Ok(_) | Err(Rejection::TokenExists { .. }) => Ok(token),
            Err(rejection) => Err(rejection),
        }
    }
}

impl BootstrapNotice<'_> {
    fn text(&self) -> String {
        let Self { cluster, authority, data, peer_address, http_address, invitation } = self;
        let host = host_of(peer_address).unwrap_or_else(|| (*peer_address).to_owned());
        let port = http_address.rsplit_once(':').map_or("", |(_, port)| port);
        let token = data.join(admin_token::TOKEN);
        let next = match invitation {
            Some(invitation) => format!(
                "next: run this on each further machine within a day:\n  \
                 capstan server --join {invitation} --data {}\n",
                quoted(&data.to_string_lossy())
            ),
            None => "next: run capstan node invite, and the command that it prints on each further machine\n"
                .to_owned(),
        };
        format!(
            "bootstrapped cluster {} as node 1 at {host}\n\
             API          https://{http_address}; on this machine also http://127.0.0.1:{port}\n\
             ADMIN TOKEN  {}\n\
             CA           {authority}\n\
             LOGIN        capstan login https://{http_address} --ca-fingerprint {authority}\n\
             next: if you used --bootstrap, leave it out from now on\n\
             {next}",
            cluster.short(),
            token.display()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_terminal_gets_the_join_token() {
        let token = JoinToken {
            id: InvitationId([1; 8]),
            secret: [2; 16],
            addresses: vec!["10.0.0.11:8741".to_owned()],
            is_worker: false,
        };
        let founded = |invitation: Option<JoinToken>| BootstrapNotice {
            cluster: ClusterId(0x4c53_2f13 << 96),
            authority: KeyHash([0x9f; 32]),
            data: Path::new("/var/lib/capstan"),
            peer_address: "10.0.0.11:8741",
            http_address: "10.0.0.11:8641",
            invitation,
        };
        let head = format!(
            "bootstrapped cluster 4c532f13 as node 1 at 10.0.0.11
API          https://10.0.0.11:8641; on this machine also http://127.0.0.1:8641
ADMIN TOKEN  /var/lib/capstan/admin-token
CA           sha256:{0}
LOGIN        capstan login https://10.0.0.11:8641 --ca-fingerprint sha256:{0}
next: if you used --bootstrap, leave it out from now on
",
            "9f".repeat(32)
        );
        let with = format!(
            "{head}next: run this on each further machine within a day:\n  \
             capstan server --join {token} --data /var/lib/capstan\n"
        );
        assert_eq!(founded(Some(token)).text(), with);
        let without =
            "next: run capstan node invite, and the command that it prints on each further machine\n";
        assert_eq!(founded(None).text(), format!("{head}{without}"));
    }
}
