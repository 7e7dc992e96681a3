//! `capstan task create FILE`.

use std::{path::PathBuf, time::Duration};

use capstan_client::{
    Client,
    receptor::{Task, TaskState},
};
use capstan_model::processes::{lrp::cell::assume_known, task::validate};
use serde_json::json;

use super::{state_of, suggest_logs, task_failure};
use crate::{
    console::Console,
    failure::{Exit, Failure, suggest_on},
    manifest::{Assignment, Manifest},
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Create {
    /// File with the task in YAML or JSON; `-` reads standard input
    file: PathBuf,
    /// Replace a field of the manifest, such as name=migrate-42 or env.LOG_LEVEL=debug; can be repeated
    #[arg(long, value_name = "PATH=VALUE")]
    set: Vec<Assignment>,
    /// Wait until the task ends; the exit code is 0 only if it has not failed
    #[arg(short, long)]
    wait: bool,
    /// Time limit of --wait
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    wait_max: Duration,
}

/// The pause between two polls of the task doubles from the first value to the second.
const REPOLL_MIN: Duration = Duration::from_millis(50);
const REPOLL_MAX: Duration = Duration::from_secs(1);

/// Creates a task from a manifest. With `--wait`, waits for its end and prints its result.
pub(super) async fn run(
    create: &Create,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let mut manifest = Manifest::open(&create.file, console)?;
    for assignment in &create.set {
        manifest.set(assignment)?;
    }
    let draft = manifest.read_task()?;
    if draft.task_guid.is_empty() {
        let message = format!("{}: the task has no name", manifest.place());
        return Err(Failure::new(Exit::Usage, message, "add name, or give one with --set name=NAME"));
    }

    // Validate the extra fields here, because Diego's API would ignore some of them in a task without an image.
    let mut checked = draft.base.clone();
    assume_known(&mut checked.cell);
    if !draft.extras.is_empty()
        && let Err(faults) = validate::extended_task(&checked, &draft.extras)
    {
        return Err(Failure::new(
            Exit::Refused,
            format!("{}: {faults}", manifest.place()),
            "correct the manifest",
        ));
    }

    let client = options.client()?;
    let guid = &draft.task_guid;
    client
        .create_extended_task(&draft)
        .await
        .map_err(suggest_on(409, format!("capstan task show {guid}")))?;
    if create.wait {
        let ended = tokio::time::timeout(create.wait_max, until_ended(&client, guid)).await;
        let result = ended.map_err(|_| {
            let message = format!("{guid} still runs after {}", humantime::format_duration(create.wait_max));
            Failure::new(Exit::Unknown, message, format!("capstan task show {guid}"))
        })?;
        return conclude(&result?, options, console);
    }
    options.output.print(&json!({ "task_guid": guid }), format!("created task {guid}"), console)?;
    options.output.suggest(&format!("capstan task show {guid}"), console)
}

/// Polls the task until it ends. Errors of an unavailable cluster do not end the wait.
pub(crate) async fn until_ended(client: &Client, guid: &str) -> Result<Task, Failure> {
    let mut pause = REPOLL_MIN;
    loop {
        match client.task(guid).await.map_err(|error| task_failure(error, guid)) {
            Ok(task) if matches!(task.state, TaskState::Completed | TaskState::Resolving) => return Ok(task),
            Ok(_) => {}
            Err(failure) if failure.is_unavailable() => {}
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(REPOLL_MAX);
    }
}

/// Prints the state and the result of an ended task. Fails if the task has failed.
fn conclude(task: &Task, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    match options.output {
        Output::Json => console.json(task)?,
        Output::Table => {
            let (name, shade) = state_of(task);
            let guid = escape::line(&task.manifest.task_guid);
            let state = console.painted(shade, name);
            let result = if task.failed { &task.failure_reason } else { &task.result };
            let result =
                if result.is_empty() { String::new() } else { format!(": {}", escape::line(result)) };
            console.line(format!("{guid} {state}{result}"))?;
            suggest_logs(task, console)?;
        }
    }
    if task.failed { Err(Failure::Shown(Exit::Refused)) } else { Ok(()) }
}
