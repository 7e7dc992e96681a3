//! Pushes the specs of this node's directory to a new cluster.

use std::time::Duration;

use capstan_model::{
    machine::{command::Command, rejection::Rejection},
    requests::spec_store::{PushSpecs, SpecFile},
    sometimes,
};
use capstan_raft_store::handle::{ClusterHandle, ProposeOptions};
use tokio::time::sleep;

/// The author of the first version.
const SEEDER: &str = "specs.directory";
/// The pause after an attempt that found no leader.
const RETRY_WAIT: Duration = Duration::from_millis(500);

/// Pushes these files, sorted by path, until the cluster has specs, from this node or another.
///
/// # Errors
/// The cluster refuses the files, and would refuse them again.
pub async fn seed(files: &[SpecFile], cluster: &ClusterHandle) -> Result<(), Rejection> {
    while cluster.view().state().specs.current().is_none() {
        let push =
            PushSpecs { files: files.to_vec(), expected: None, by: SEEDER.into(), ..Default::default() };
        let pushed = cluster.propose(Command::PushSpecs(push.into()), ProposeOptions::client()).await;
        match pushed.map(|committed| committed.reply) {
            Ok(Ok(_)) => tracing::info!("pushed the first request specs to the cluster"),
            Ok(Err(Rejection::OtherSpecs { .. })) => {
                sometimes!("another node was first to give the cluster its specs");
                return Ok(());
            }
            // This incarnation is over. The next one tries again.
            Ok(Err(Rejection::SessionOver { .. })) => return Ok(()),
            Ok(Err(rejection)) => return Err(rejection),
            Err(error) => {
                tracing::debug!(%error, "cannot push the first request specs yet");
                sleep(RETRY_WAIT).await;
            }
        }
    }
    Ok(())
}
