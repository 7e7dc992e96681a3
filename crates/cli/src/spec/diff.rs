//! `capstan spec diff`.

use std::path::PathBuf;

use capstan_formats::spec::SpecFile;

use super::{
    cluster::{self, Files},
    project::InProject,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    ports::SpecTools,
    text::quoted_path,
};

#[derive(Debug, clap::Args)]
pub struct Diff {
    /// Directory with specs, to see the changes that a push would make
    #[arg(value_name = "DIR", required_unless_present = "to")]
    directory: Option<PathBuf>,
    /// Older version
    #[arg(long, value_name = "VERSION", default_value = cluster::CURRENT)]
    from: String,
    /// Newer version, instead of a directory
    #[arg(long, value_name = "VERSION", conflicts_with = "directory")]
    to: Option<String>,
    #[command(flatten)]
    scope: InProject,
}

/// Prints the differences between a version of the cluster's specs, and another version or a directory.
pub(super) async fn run(
    diff: &Diff,
    options: &CallOptions,
    tools: &dyn SpecTools,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = diff.scope.client(options).await?;
    // Before the first push, the current version counts as empty.
    let from = if diff.from == cluster::CURRENT {
        cluster::current(&client).await?.map(|content| content.files).unwrap_or_default()
    } else {
        cluster::version(&client, &diff.from).await?.files
    };
    let to: Files = match (&diff.to, &diff.directory) {
        (Some(to), _) => cluster::files(cluster::version(&client, to).await?.files),
        (None, Some(directory)) => {
            let read = tools.read(directory)?.files;
            let require_readable = |(path, text): SpecFile| match text {
                Ok(text) => Ok((path, text)),
                Err(reason) => Err(Failure::new(
                    Exit::Refused,
                    format!("{path}: {reason}"),
                    format!("capstan spec lint {}", quoted_path(directory)),
                )),
            };
            read.into_iter().map(require_readable).collect::<Result<_, _>>()?
        }
        (None, None) => unreachable!("the command line has one of them"),
    };
    let from = cluster::files(from);
    cluster::show_changes(&from, &to, options.output, console)?;
    if from == to && options.output == Output::Table {
        console.note("no difference")?;
    }
    Ok(())
}
