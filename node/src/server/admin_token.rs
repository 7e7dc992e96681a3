//! Creates admin tokens: the first one of a new cluster, and one for an operator who has lost all others.
//!
//! For the second, the operator puts the file [`WANTED`] into the data directory and restarts the node. The
//! node creates a token in the cluster, writes it to the file [`TOKEN`], which only the node's user can read,
//! and removes [`WANTED`]. Write access to the data directory already gives control of the node, so this
//! grants nothing new.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_api::GeneratedToken;
use capstan_model::{auth::CreateToken, machine::rejection::Rejection};
use capstan_raft_store::{handle::ClusterHandle, ports::Entropy};
use tokio::time::timeout;

use super::own_token;

/// The file that requests a token. Its content does not matter.
pub(crate) const WANTED: &str = "admin-token.wanted";
/// The file with the token, as callers send it.
pub(super) const TOKEN: &str = "admin-token";
/// The caller name of a requested token in lists and in the audit log.
const RECOVERED: &str = "recovered";
/// The caller name of the first token.
const FIRST: &str = "admin";

/// The API opens without the token after this time, because a cluster without a majority cannot create one.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Creates an admin token in the background, if the operator has requested one. The returned future waits for that,
/// for at most [`WAIT_MAX`]. The node awaits it before it serves, so that a command right after `systemctl start` can
/// use the token.
pub(super) fn start(
    data: PathBuf,
    cluster: ClusterHandle,
    entropy: Arc<dyn Entropy>,
) -> impl Future<Output = ()> {
    let making = tokio::spawn(make_if_wanted(data, cluster, entropy));
    async move { drop(timeout(WAIT_MAX, making).await) }
}

/// Creates a token if the file [`WANTED`] exists. If the cluster refuses, that file stays.
async fn make_if_wanted(data: PathBuf, cluster: ClusterHandle, entropy: Arc<dyn Entropy>) {
    if !data.join(WANTED).exists() {
        return;
    }
    let generated = GeneratedToken::generate(&*entropy);
    if let Err(error) = own_token::write(data.join(TOKEN), &generated).await {
        tracing::error!(%error, file = TOKEN, "cannot write the requested admin token");
        return;
    }
    // On success the request file is obsolete. After a refusal, the file with the useless token is.
    let obsolete_file = match create(&cluster, &generated, RECOVERED).await {
        Ok(()) => {
            tracing::warn!(token = %generated.id, file = TOKEN, "created the requested admin token");
            WANTED
        }
        Err(rejection) => {
            tracing::error!(%rejection, "the cluster refuses the requested admin token");
            TOKEN
        }
    };
    if let Err(error) = fs::remove_file(data.join(obsolete_file)) {
        tracing::error!(%error, file = obsolete_file, "cannot remove a file of the data directory: remove it yourself");
    }
}

/// Creates the first token of a new cluster. After a crash, this continues with the token in the file.
///
/// # Errors
/// The file cannot be written. The inner error is a refusal of the cluster.
pub(super) async fn make_first(
    data: &Path,
    cluster: &ClusterHandle,
    entropy: &dyn Entropy,
) -> io::Result<Result<(), Rejection>> {
    let path = data.join(TOKEN);
    let generated = match own_token::read(&path) {
        Some(written) => written,
        None => {
            let generated = GeneratedToken::generate(entropy);
            own_token::write(path, &generated).await?;
            generated
        }
    };
    Ok(create(cluster, &generated, FIRST).await)
}

async fn create(cluster: &ClusterHandle, generated: &GeneratedToken, caller: &str) -> Result<(), Rejection> {
    let token = own_token::create(cluster, |state| CreateToken {
        id: generated.id,
        caller: caller.into(),
        roles: state.auth.policy().admin_roles.clone(),
        hash: generated.hash(),
        created_by: format!("data directory of node {}", cluster.node_id()).into(),
        lifetime_secs: None,
    });
    token.await
}
