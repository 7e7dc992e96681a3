//! `capstan node`: list, add, drain and remove nodes.

mod drain;
mod invite;
mod lead;
mod ls;
mod remove;
#[cfg(test)]
mod tests;

use capstan_client::CallError;

use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum NodeCommand {
    /// List the nodes, and why some do not vote
    Ls,
    /// Print the command with which a new machine joins the cluster
    Invite(invite::Invite),
    /// Withdraw an invitation
    Withdraw(invite::Withdraw),
    /// Take a node out of service: it hands over its work and takes no new work, even after a restart
    Drain(drain::Drain),
    /// Put a drained node back into service
    Undrain(drain::Undrain),
    /// Remove a node for ever, after it has handed over its work and its vote
    Remove(remove::Remove),
    /// Make a node the leader
    Lead(lead::Lead),
}

pub(crate) async fn run(
    command: NodeCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        NodeCommand::Ls => ls::run(options, console).await,
        NodeCommand::Invite(invite) => invite::invite(&invite, options, console).await,
        NodeCommand::Withdraw(withdraw) => invite::withdraw(&withdraw, options, console).await,
        NodeCommand::Drain(drain) => drain::drain(&drain, options, console).await,
        NodeCommand::Undrain(undrain) => drain::undrain(&undrain, options, console).await,
        NodeCommand::Remove(remove) => remove::run(&remove, options, console).await,
        NodeCommand::Lead(lead) => lead::run(&lead, options, console).await,
    }
}

/// A failure with a next step that fits calls about nodes.
fn about_node(error: CallError) -> Failure {
    let next = match (error.code(), error.status()) {
        // The called node runs an older program.
        (Some("no_such_route"), _) => None,
        (Some("too_few_voters"), _) => Some("add a machine first: capstan node invite"),
        (Some("node_active"), _) => Some("stop the node, or leave out --lost so that it hands over its work"),
        (Some("members_changed" | "not_fit"), _) => Some("capstan node ls lists the nodes as they are now"),
        (_, Some(404)) => Some("capstan cluster status lists the nodes"),
        _ => None,
    };
    let failure = Failure::from(error);
    if let Some(next) = next { failure.suggesting(next) } else { failure }
}
