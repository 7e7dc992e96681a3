//! `capstan task cancel NAME` and `capstan task rm NAME`.

use serde_json::json;

use super::task_failure;
use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Cancel {
    /// Name of the task
    #[arg(value_name = "NAME")]
    guid: String,
}

#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Name of the task
    #[arg(value_name = "NAME")]
    guid: String,
}

pub(super) async fn cancel(
    cancel: &Cancel,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let guid = &cancel.guid;
    options.client()?.cancel_task(guid).await.map_err(|error| {
        let has_ended = error.status() == Some(409);
        let next = format!("capstan task show {guid} shows how it ended");
        task_failure(error, guid).suggesting_if(has_ended, next)
    })?;
    options.output.print(&json!({ "task_guid": guid }), format!("cancelled {guid}"), console)
}

pub(super) async fn rm(rm: &Rm, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let guid = &rm.guid;
    options.client()?.delete_task(guid).await.map_err(|error| {
        let is_running = error.status() == Some(409);
        let next = format!("capstan task cancel {guid}, or wait until it ends");
        task_failure(error, guid).suggesting_if(is_running, next)
    })?;
    options.output.print(&json!({ "task_guid": guid }), format!("removed {guid}"), console)
}
