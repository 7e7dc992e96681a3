//! `capstan status`: what runs, what fails and what needs attention, on one screen.
//!
//! `read` makes the API calls, `report` and `items` turn their responses into a report, and `screen` draws it.

mod items;
mod read;
mod report;
mod screen;
#[cfg(test)]
mod tests;

use self::report::Report;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
};

/// The exit codes, as `--help` shows them.
pub(crate) const EXIT_CODES: &str = "\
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
    if report.is_healthy() { Ok(()) } else { Err(Failure::Shown(Exit::Refused)) }
}
