//! `capstan variable`: named values that the cluster stores.

mod get;
mod ls;
mod put;
mod rm;
#[cfg(test)]
mod tests;

use capstan_client::{Precondition, ReadOptions};

use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum VariableCommand {
    /// Print the value of a variable, byte for byte
    Get(get::Get),
    /// Set a variable
    Put(put::Put),
    /// List variables by name
    Ls(ls::Ls),
    /// Delete a variable
    Rm(rm::Rm),
}

#[derive(Debug, Clone, Copy, clap::Args)]
struct Condition {
    /// Only if the variable has this revision, as `variable ls` shows it
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Freshness {
    /// Read the local state of the node that responds, which may be stale
    #[arg(long)]
    stale: bool,
    /// Wait until the node that responds has applied this log index
    #[arg(long, value_name = "INDEX")]
    at_least: Option<u64>,
}

impl From<Condition> for Precondition {
    fn from(condition: Condition) -> Self {
        condition.if_revision.map_or(Self::None, Self::Revision)
    }
}

impl From<Freshness> for ReadOptions {
    fn from(freshness: Freshness) -> Self {
        let consistency = if freshness.stale {
            capstan_client::Consistency::Stale
        } else {
            capstan_client::Consistency::Default
        };
        Self { consistency, at_least: freshness.at_least }
    }
}

pub(crate) async fn run(
    command: VariableCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        VariableCommand::Get(get) => get::run(get, options, console).await,
        VariableCommand::Put(put) => put::run(put, options, console).await,
        VariableCommand::Ls(ls) => ls::run(ls, options, console).await,
        VariableCommand::Rm(rm) => rm::run(rm, options, console).await,
    }
}
