//! `capstan task show NAME`.

use capstan_client::{Client, EventQuery, ReadOptions, spin_cycle::UtcTime};

use super::{state_of, suggest_logs, task_failure};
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
    /// Name of the task
    #[arg(value_name = "NAME")]
    guid: String,
}

pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let mut task = client.task(&show.guid).await.map_err(|error| task_failure(error, &show.guid))?;
    if options.output == Output::Json {
        return Ok(console.json(&task)?);
    }
    let created = u64::try_from(task.created_at).ok().map(UtcTime::from_unix_nanos);
    if task.cell_id.is_empty() {
        task.cell_id = former_cell(&client, &show.guid, created).await.unwrap_or_default();
    }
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

/// Looks up the cell on which an ended task ran, because Diego's API omits it. Searches only one page of past events,
/// and returns `None` if the caller may not read them.
async fn former_cell(client: &Client, guid: &str, created: Option<UtcTime>) -> Option<String> {
    let query = EventQuery { kinds: vec!["task".to_owned()], since: created, ..EventQuery::default() };
    let events = client.past_events(&query, ReadOptions::default()).await.ok()?.events;
    let newest = events.iter().find(|event| event.data["task_guid"] == guid)?;
    newest.data["cell_id"].as_str().map(str::to_owned)
}
