//! `capstan cluster`: the state, the certificate authority and the version of the cluster, its release after
//! a restore, and support bundles.

mod answers;
mod bundle;
mod ca;
pub(crate) mod doctor;
mod finalize;
mod network;
mod release;
mod status;
#[cfg(test)]
mod tests;
pub(crate) mod view;

use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum ClusterCommand {
    /// Show the Raft state of each server; for the health of the cluster, use capstan status
    Status,
    /// Explain the cluster's problems in capstan status, with their evidence; exits with 0 only if there is none
    Doctor,
    /// List the ports, processes and instances whose traffic is unencrypted or unfiltered
    Network,
    /// Print the certificates that clients of the cluster trust
    Ca(ca::Ca),
    /// Change to the next cluster version now; no node can go back to its old binary afterwards
    Finalize(finalize::Finalize),
    /// Allow a cluster that was restored from a backup to start running work
    Release(release::Release),
    /// Write a file for support, with the state and the log of every node, and without secrets
    Bundle(bundle::Bundle),
}

pub(crate) async fn run(
    command: ClusterCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status => status::run(options, console).await,
        ClusterCommand::Doctor => doctor::run(options, console).await,
        ClusterCommand::Network => network::run(options, console).await,
        ClusterCommand::Ca(ca) => ca::run(&ca, options, console).await,
        ClusterCommand::Finalize(finalize) => finalize::run(&finalize, options, console).await,
        ClusterCommand::Release(args) => release::run(&args, options, console).await,
        ClusterCommand::Bundle(bundle) => bundle::run(&bundle, options, console).await,
    }
}
