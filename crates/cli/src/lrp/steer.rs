//! `capstan lrp promote`, `revert` and `restart`: changes of an update without a manifest.

use super::{
    settle::{update_failure, wait_and_show},
    wait::Wait,
};
use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Promote {
    #[command(flatten)]
    of: UpdateFlags,
}

#[derive(Debug, clap::Args)]
pub struct Revert {
    #[command(flatten)]
    of: UpdateFlags,
    /// Version to return to [default: the last one before this update that was complete]
    #[arg(long, value_name = "VERSION")]
    to: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub struct Restart {
    #[command(flatten)]
    of: UpdateFlags,
}

#[derive(Debug, clap::Args)]
struct UpdateFlags {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    /// Change nothing unless this is the target version of the LRP
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u32>,
    #[command(flatten)]
    wait: Wait,
}

pub(super) async fn promote(
    Promote { of: flags }: &Promote,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let applied = options.client()?.promote_lrp(&flags.guid, flags.if_version).await;
    let applied = applied.map_err(|error| update_failure(error, &flags.guid))?;
    wait_and_show(&applied, flags.wait, options, console).await
}

pub(super) async fn revert(
    Revert { of: flags, to }: &Revert,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let applied = options.client()?.revert_lrp(&flags.guid, *to, flags.if_version).await;
    let applied = applied.map_err(|error| update_failure(error, &flags.guid))?;
    wait_and_show(&applied, flags.wait, options, console).await
}

pub(super) async fn restart(
    Restart { of: flags }: &Restart,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let applied = options.client()?.restart_lrp(&flags.guid, flags.if_version).await;
    let applied = applied.map_err(|error| update_failure(error, &flags.guid))?;
    wait_and_show(&applied, flags.wait, options, console).await
}
