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

pub(super) async fn run(
    revert: &Revert,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = revert.scope.client(options).await?;
    let to = cluster::version(&client, &revert.version).await?;
    let Some(current) = cluster::current(&client).await? else {
        return Err(Failure::new(Exit::NotFound, "the cluster has no specs yet", "capstan spec push DIR"));
    };
    let from = current.version.version;
    let to_version = to.version.version;
    if options.output == Output::Table {
        cluster::show_changes(
            &cluster::files(current.files),
            &cluster::files(to.files),
            options.output,
            console,
        )?;
    }
    let question = format!("Replace version {} by {}?", short(&from), short(&to_version));
    confirm::ask(&question, revert.consent, console)?;
    let pushed = client.revert_specs(&to_version, &from).await.map_err(cluster::change_failure)?;
    cluster::show_pushed(&pushed, options.output, console)
}
