//! `capstan spec revert VERSION`.

use super::{cluster, project::InProject};
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::version::short,
};

#[derive(Debug, clap::Args)]
pub struct Revert {
    /// Version to return to; at least its first four digits
    #[arg(value_name = "VERSION")]
    version: String,
    #[command(flatten)]
    scope: InProject,
    #[command(flatten)]
    consent: Consent,
}

/// Shows how an older version differs from the current specs, and returns to it after a confirmation.
pub(super) async fn run(
    revert: &Revert,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = revert.scope.client(options).await?;
    let target = cluster::version(&client, &revert.version).await?;
    let Some(current) = cluster::current(&client).await? else {
        return Err(Failure::new(Exit::NotFound, "the cluster has no specs yet", "capstan spec push DIR"));
    };
    let current_version = current.version.version;
    let target_version = target.version.version;
    if options.output == Output::Table {
        cluster::show_changes(
            &cluster::files(current.files),
            &cluster::files(target.files),
            options.output,
            console,
        )?;
    }
    let question = format!("Replace version {} by {}?", short(&current_version), short(&target_version));
    confirm::ask(&question, revert.consent, console)?;
    let pushed =
        client.revert_specs(&target_version, &current_version).await.map_err(cluster::change_failure)?;
    cluster::show_pushed(&pushed, options.output, console)
}
