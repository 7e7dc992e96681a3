//! `capstan status`: what runs, what fails and what needs attention, on one screen.
//!
//! `read` makes the API calls, `report` and `items` turn their responses into a report, and `screen` draws it.

mod items;
mod read;
mod report;
mod screen;
#[cfg(test)]
mod tests;

use self::report::{Part, Report};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
};

/// The related commands and the exit codes, as `--help` shows them.
pub(crate) const EXIT_CODES: &str = "\
Start here. Two commands go further:
  capstan cluster doctor  shows the evidence for each problem of the cluster
  capstan cluster status  shows the Raft state of each server

Exit codes:
  0  everything was checked, and nothing needs attention
  1  something needs attention, or could not be checked
  2  the command line is wrong
  4  no node responded";

#[derive(Debug, clap::Args)]
pub struct Status {}

pub(crate) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let now = (console.now)();
    let report = Report::of(read::all(options, now).await?, now)?;
    options.output.print(&report, screen::render(&report, console), console)?;
    if let Some(next) = further_command(&report) {
        options.output.suggest(next, console)?;
    }
    if report.is_healthy() { Ok(()) } else { Err(Failure::Shown(Exit::Refused)) }
}

fn further_command(report: &Report) -> Option<&'static str> {
    let lacks_server = report.cluster.as_ref().is_some_and(|machines| machines.responding < machines.servers);
    if lacks_server {
        return Some("capstan cluster doctor shows the evidence, and capstan cluster status each server");
    }
    let is_of_cluster = report.attention.iter().any(|item| item.part == Part::Cluster);
    if is_of_cluster { Some("capstan cluster doctor shows the evidence") } else { None }
}
