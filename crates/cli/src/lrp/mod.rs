//! `capstan lrp`: create, change and show long-running processes.

pub(crate) mod apply;
mod desire;
mod diff;
mod events;
mod explain;
mod history;
mod instances;
mod kill;
pub(crate) mod logs;
mod ls;
mod manifest_flags;
pub(crate) mod progress;
mod rebalance;
mod rm;
pub(crate) mod settle;
mod show;
mod steer;
#[cfg(test)]
mod tests;
mod update;
pub(crate) mod wait;
pub(crate) mod words;

use capstan_client::CallError;

use crate::{
    console::Console,
    failure::{Failure, with_not_found_message},
    options::CallOptions,
};

#[derive(Debug, clap::Subcommand)]
pub enum LrpCommand {
    /// Create LRPs, or update them to new versions, and wait until all their instances have them
    #[command(after_help = crate::EXIT_CODES)]
    Apply(apply::Apply),
    /// Show the effect that `apply` would have, and change nothing
    Plan(apply::Plan),
    /// Continue an update after its canaries, and wait for its end
    Promote(steer::Promote),
    /// Return to an earlier version, and wait until all instances have it
    Revert(steer::Revert),
    /// Do a rolling restart of all instances, and wait until it ends
    Restart(steer::Restart),
    /// List the versions of an LRP
    History(history::History),
    /// Show the differences between two versions of an LRP
    Diff(diff::Diff),
    /// List LRPs with their running instances
    Ls(ls::Ls),
    /// Show an LRP and its instances
    Show(show::Show),
    /// Change the number of instances, and wait until they run
    Scale(update::Scale),
    /// Change instances, routes or annotation of an LRP, and wait for a new number of instances
    Update(update::UpdateArgs),
    /// Stop one instance; another takes its place
    Kill(kill::Kill),
    /// Remove an LRP, and wait until its instances have stopped
    Rm(rm::Rm),
    /// Show the output of an instance
    Logs(logs::Logs),
    /// Follow the events of LRPs
    Events(events::Events),
    /// Explain where the instances of an LRP are, or why they have no node
    Explain(explain::Explain),
    /// Spread instances over the nodes again without downtime, and wait until they have moved
    Rebalance(rebalance::Rebalance),
    /// Create an LRP through Diego's API, without versions; prefer `apply`
    #[command(after_help = crate::EXIT_CODES)]
    Desire(desire::DesireArgs),
}

pub(crate) async fn run(
    command: LrpCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        LrpCommand::Desire(args) => desire::run(&args, options, console).await,
        LrpCommand::Apply(args) => apply::apply(&args, options, console).await,
        LrpCommand::Plan(args) => apply::plan(&args, options, console).await,
        LrpCommand::Promote(args) => steer::promote(&args, options, console).await,
        LrpCommand::Revert(args) => steer::revert(&args, options, console).await,
        LrpCommand::Restart(args) => steer::restart(&args, options, console).await,
        LrpCommand::History(args) => history::run(&args, options, console).await,
        LrpCommand::Diff(args) => diff::run(&args, options, console).await,
        LrpCommand::Ls(ls) => ls::run(&ls, options, console).await,
        LrpCommand::Show(show) => show::run(&show, options, console).await,
        LrpCommand::Scale(scale) => update::scale(&scale, options, console).await,
        LrpCommand::Update(args) => update::update(&args, options, console).await,
        LrpCommand::Kill(kill) => kill::run(&kill, options, console).await,
        LrpCommand::Rm(rm) => rm::run(&rm, options, console).await,
        LrpCommand::Logs(logs) => logs::run(&logs, options, console).await,
        LrpCommand::Events(events) => events::run(&events, options, console).await,
        LrpCommand::Rebalance(args) => rebalance::run(&args, options, console).await,
        LrpCommand::Explain(explain) => explain::run(&explain, options, console).await,
    }
}

/// As [`lrp_failure`], for a call of Diego's API.
fn desired_lrp_failure(guid: &str) -> impl FnOnce(CallError) -> Failure {
    move |error| lrp_failure(with_not_found_message(error, format!("there is no LRP {guid}")))
}

fn lrp_failure(error: CallError) -> Failure {
    let missing = error.is_not_found();
    Failure::from(error).suggesting_if(missing, "capstan lrp ls lists the LRPs")
}
