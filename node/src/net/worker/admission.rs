//! The server's part of a worker's join, after the machine has shown its key and the invitation's secret.

use std::sync::Arc;

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{InvitationId, KeyHash},
        workers::{AdmitWorker, WorkersCommand},
    },
    ids::NodeId,
    machine::{command::Command, reply::CommandOutput},
};
use capstan_raft_store::{
    handle::{ClusterHandle, Consistency, ProposeOptions},
    peer::{JoinRefusal, JoinResult},
};

/// A machine that asks to become a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    pub invitation: InvitationId,
    /// The hash of the invitation's secret.
    pub hash: SecretHash,
    pub key: KeyHash,
    pub name: Arc<str>,
    /// The newest cluster version that its binary knows.
    pub newest: u32,
    /// The id of a machine that has joined before. It only asks for the servers, and uses no invitation up.
    pub known_as: Option<NodeId>,
}

/// The hash of the secret of an invitation for workers.
///
/// # Errors
/// This server does not know the invitation.
pub fn invitation(cluster: &ClusterHandle, id: InvitationId) -> Result<SecretHash, JoinRefusal> {
    let view = cluster.view();
    let invitation = view.state().members.invitation(id).filter(|invitation| invitation.worker.is_some());
    invitation.map(|invitation| invitation.hash).ok_or_else(|| cluster.refuse_token())
}

/// Makes a machine a worker. Its key identifies it, so a repeat gets the same response.
///
/// # Errors
/// The cluster refuses the machine, or cannot decide at present.
pub async fn admit(cluster: &ClusterHandle, application: Application) -> Result<JoinResult, JoinRefusal> {
    let Application { invitation, hash, key, name, newest, known_as } = application;
    let node = match known_as {
        Some(node) => verify_known_worker(cluster, node, key).await?,
        None => {
            let admit = WorkersCommand::Admit(Box::new(AdmitWorker { invitation, hash, key, name, newest }));
            match cluster.propose(Command::Workers(admit), ProposeOptions::client()).await?.reply {
                Ok(CommandOutput::Admitted { node }) => node,
                Ok(_) => return Err(JoinRefusal::Lasting("bug: the admission has no node id".to_owned())),
                Err(rejection) => return Err(JoinRefusal::Lasting(rejection.to_string())),
            }
        }
    };
    let not_bootstrapped = || JoinRefusal::Passing("the cluster is not bootstrapped yet".to_owned());
    let id = cluster.cluster_id().ok_or_else(not_bootstrapped)?;
    Ok(JoinResult { cluster: id, node, peers: cluster.list_members(), learner: false })
}

/// Checks that `node` is a worker with this key.
async fn verify_known_worker(
    cluster: &ClusterHandle,
    node: NodeId,
    key: KeyHash,
) -> Result<NodeId, JoinRefusal> {
    // The refusal ends the worker, so it must not come from an old state.
    let view = cluster.read(Consistency::Linearizable).await;
    let view = view.map_err(|error| JoinRefusal::Passing(error.to_string()))?;
    match view.state().workers.get(node) {
        Some(worker) if worker.key == key && !worker.is_revoked => Ok(node),
        _ => Err(JoinRefusal::Lasting(format!("worker {node} was removed, or belongs to another cluster"))),
    }
}
