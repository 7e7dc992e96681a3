//! `capstan auth` and `capstan audit`: the rules for callers, and their changes.

pub(crate) mod audit;
mod change;
mod issuers;
mod show;
#[cfg(test)]
mod tests;

use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum AuthCommand {
    /// Show the rules for callers, and your own name and roles
    Show,
    /// Require a token from every caller from now on
    Require,
    /// Change the rules for callers
    Set(change::Set),
    /// Replace the issuers at which people and CI jobs sign in
    Apply(issuers::Apply),
}

pub(crate) async fn run(
    command: AuthCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        AuthCommand::Show => show::run(options, console).await,
        AuthCommand::Require => change::require(options, console).await,
        AuthCommand::Apply(apply) => issuers::apply(&apply, options, console).await,
        AuthCommand::Set(set) => change::set(set, options, console).await,
    }
}
