//! `capstan event`: past events of the whole cluster.

mod ls;
#[cfg(test)]
mod tests;

use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Subcommand)]
pub enum EventCommand {
    /// List past events, the newest first
    Ls(ls::Ls),
}

pub(crate) async fn run(
    command: EventCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        EventCommand::Ls(ls) => ls::run(ls, options, console).await,
    }
}
