//! `capstan token`: create and revoke tokens, which identify callers.

mod create;
mod ls;
mod revoke;
#[cfg(test)]
mod tests;

use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum TokenCommand {
    /// Create a token, and show its secret once
    Create(create::Create),
    /// List tokens, without their secrets
    Ls,
    /// Revoke a token on all nodes at once
    Revoke(revoke::Revoke),
}

pub(crate) async fn run(
    command: TokenCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(create) => create::run(create, options, console).await,
        TokenCommand::Ls => ls::run(options, console).await,
        TokenCommand::Revoke(revoke) => revoke::run(&revoke, options, console).await,
    }
}
