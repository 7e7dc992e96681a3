//! `capstan task show GUID`.

use capstan_client::spin_cycle::UtcTime;

use super::{about_task, state_of, suggest_logs};
use crate::{
    console::Console,
    failure::Failure,
    lrp::words,
    machines::CellNames,
    options::{CallOptions, Output},
    text::{
        escape,
        facts::{facts, or_dash},
        time::{machine, when},
    },
};

#[derive(Debug, clap::Args)]
pub struct Show {
    /// Guid of the task
    guid: String,
}

pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let task = client.task(&show.guid).await.map_err(about_task)?;
    if options.output == Output::Json {
        return Ok(console.json(&task)?);
    }
    let created = u64::try_from(task.created_at).ok().map(UtcTime::from_unix_nanos);
    let (state, shade) = state_of(&task);
    let names = CellNames::read(&client, [task.cell_id.as_str()]).await;
    let manifest = &task.manifest;
    let size = |mib: i64| if mib == 0 { "unlimited".to_owned() } else { format!("{mib} MiB") };
    console.line(facts([
        ("guid", escape::line(&manifest.task_guid)),
        ("domain", escape::line(&manifest.domain)),
        ("state", console.painted(shade, state)),
        ("why", or_dash(&task.failure_reason)),
        ("result", or_dash(&task.result)),
        ("cell", or_dash(&machine(&task.cell_id, names.get(&task.cell_id)))),
        ("created", created.map_or_else(|| "-".to_owned(), |created| when(created, (console.now)()))),
        words::root(&manifest.rootfs),
        ("memory", size(manifest.memory_mb)),
        ("disk", size(manifest.disk_mb)),
        ("annotation", or_dash(&manifest.annotation)),
    ]))?;
    suggest_logs(&task, console)
}
