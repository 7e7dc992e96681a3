//! `capstan node`: list, add, label, drain and remove nodes.

mod drain;
mod invite;
mod label;
mod lead;
mod ls;
mod remove;
mod show;
#[cfg(test)]
mod tests;

use capstan_client::{CallError, Client, cluster::Machine};

use crate::{console::Console, failure::Failure, machines::MachineFilter, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum NodeCommand {
    /// List servers and workers with their labels, and why some servers do not vote
    Ls(MachineFilter),
    /// Show a node and its disk usage
    Show(show::Show),
    /// Print the command with which a new machine joins the cluster
    Invite(invite::Invite),
    /// Withdraw an invitation
    Withdraw(invite::Withdraw),
    /// Take a node out of service: it hands over its work and takes no new work, even after a restart
    Drain(drain::Drain),
    /// Put a drained node back into service
    Undrain(drain::Undrain),
    /// Remove a node permanently, after it has handed over its work and its vote
    Remove(remove::Remove),
    /// Make a node the leader
    Lead(lead::LeadCommand),
    /// Change the labels or the name of a node, or reserve a worker
    Label(label::Label),
}

pub(crate) async fn run(
    command: NodeCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        NodeCommand::Ls(filter) => ls::run(&filter, options, console).await,
        NodeCommand::Show(show) => show::run(&show, options, console).await,
        NodeCommand::Invite(invite) => invite::invite(&invite, options, console).await,
        NodeCommand::Withdraw(withdraw) => invite::withdraw(&withdraw, options, console).await,
        NodeCommand::Drain(drain) => drain::drain(&drain, options, console).await,
        NodeCommand::Undrain(undrain) => drain::undrain(&undrain, options, console).await,
        NodeCommand::Remove(remove) => remove::run(&remove, options, console).await,
        NodeCommand::Label(label) => label::run(&label, options, console).await,
        NodeCommand::Lead(lead) => lead::run(&lead, options, console).await,
    }
}

/// A machine as it is now; `None` if it was removed, or if the called node is too old to show machines.
pub(crate) async fn machine(client: &Client, node: u64) -> Result<Option<Machine>, Failure> {
    match client.machine(&node.to_string()).await {
        Ok(machine) => Ok(Some(machine)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// A failure with a next step that fits API calls about nodes.
fn node_failure(error: CallError) -> Failure {
    let next = match (error.code(), error.status()) {
        // The called node runs an older program.
        (Some("no_such_route"), _) => return error.into(),
        (Some("too_few_voters"), _) => "add a machine first: capstan node invite",
        (Some("too_many_servers"), _) => "capstan node invite --worker",
        (Some("not_a_worker"), _) => "leave out --now, or stop the node and use --lost",
        (Some("name_taken"), _) => "capstan node ls lists the names",
        (Some("node_active"), _) => "stop the node, or leave out --lost so that it hands over its work",
        (Some("members_changed" | "not_fit"), _) => "capstan node ls lists the nodes as they are now",
        (_, Some(404)) => "capstan cluster status lists the nodes",
        _ => return error.into(),
    };
    Failure::from(error).suggesting(next)
}
