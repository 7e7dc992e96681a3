//! `capstan approval`: the jobs of all requests that wait for approval.

mod ls;
#[cfg(test)]
mod tests;

use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum ApprovalCommand {
    /// List the jobs that wait for approval, the oldest first
    Ls,
}

pub(crate) async fn run(
    command: ApprovalCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        ApprovalCommand::Ls => ls::run(options, console).await,
    }
}
