//! `capstan spec`: check request specs on this machine, and push them to a cluster.

mod clear_caches;
mod cluster;
mod diff;
mod graph;
pub(crate) mod lint;
mod ls;
pub(crate) mod project;
mod push;
mod revert;
mod schema;
mod show;
#[cfg(test)]
mod tests;

use std::{io, path::Path};

use capstan_formats::spec::{JobTypes, lint};
use capstan_model::requests::spec::{Finding, Specs};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
    ports::SpecTools,
    text::{escape, quoted_path},
};

#[derive(Debug, clap::Subcommand)]
pub enum SpecCommand {
    /// Check all specs below a directory; the exit code is 0 only if a node would accept them
    Lint(lint::Lint),
    /// Show the jobs of a request without starting it
    ///
    /// The command calls the `create` of job types as a node does, but without the time limit of three
    /// seconds for a request.
    Graph(graph::Graph),
    /// Check the specs of a directory, and replace the cluster's specs with them after confirmation
    Push(push::Push),
    /// List the versions of the cluster's specs, newest first
    Ls(ls::Ls),
    /// Show a version of the cluster's specs, or a file of it
    Show(show::Show),
    /// Compare a directory, or a version, with the cluster's specs
    Diff(diff::Diff),
    /// Return to an older version of the cluster's specs
    Revert(revert::Revert),
    /// Clear the caches of a request type on all machines, so that its next steps begin with empty ones
    ClearCaches {
        /// Type of the request
        #[arg(value_name = "TYPE")]
        request_type: String,
    },
    /// Print a JSON Schema for editors
    Schema(schema::Schema),
}

pub(crate) async fn run(
    command: SpecCommand,
    options: &CallOptions,
    tools: &dyn SpecTools,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        SpecCommand::Lint(lint) => lint::run(&lint, options.output, tools, console).await,
        SpecCommand::Graph(graph) => graph::run(graph, options.output, tools, console).await,
        SpecCommand::Push(push) => push::run(&push, options, tools, console).await,
        SpecCommand::Ls(ls) => ls::run(&ls, options, console).await,
        SpecCommand::Show(show) => show::run(&show, options, console).await,
        SpecCommand::Diff(diff) => diff::run(&diff, options, tools, console).await,
        SpecCommand::ClearCaches { request_type } => clear_caches::run(request_type, options, console).await,
        SpecCommand::Schema(schema) => schema::run(schema, tools, console),
        SpecCommand::Revert(revert) => revert::run(&revert, options, console).await,
    }
}

/// Loads specs. The error has the first problem; `capstan spec lint` lists all.
fn load(directory: &Path, tools: &dyn SpecTools) -> Result<Specs, Failure> {
    let files = tools.read(directory)?.files;
    lint(files, &JobTypes::default()).into_specs().map_err(|findings| {
        let first = findings.iter().find(|finding| finding.is_error());
        let first = first.map_or_else(String::new, |finding: &Finding| format!(": {finding}"));
        Failure::new(
            Exit::Refused,
            format!("the specs have errors{first}"),
            format!("capstan spec lint {}", quoted_path(directory)),
        )
    })
}

/// Names the files that were not read, because one may hold specs under a wrong name.
fn note_ignored_files(files: &[String], console: &mut Console) -> io::Result<()> {
    const SHOWN_MAX: usize = 10;
    if files.is_empty() {
        return Ok(());
    }
    let shown: Vec<_> = files.iter().take(SHOWN_MAX).map(|file| escape::line(file)).collect();
    let more = match files.len() - shown.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    console.note(&format!("ignored, since specs are *.yaml or *.yml: {}{more}", shown.join(", ")))
}
