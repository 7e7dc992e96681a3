//! `capstan task`: create, show and cancel tasks, which run once.

pub(crate) mod create;
mod end;
mod logs;
mod ls;
mod show;
#[cfg(test)]
mod tests;

use capstan_client::{
    CallError,
    input::search::quoted,
    receptor::{Task, TaskState},
};

use crate::{
    console::{Console, Shade},
    failure::{Failure, with_not_found_message},
    options::CallOptions,
};

#[derive(Debug, clap::Subcommand)]
pub enum TaskCommand {
    /// Create a task
    #[command(after_help = crate::EXIT_CODES)]
    Create(create::Create),
    /// List tasks
    Ls(ls::Ls),
    /// Show a task
    Show(show::Show),
    /// Print the output of a task
    Logs(logs::Logs),
    /// Cancel a task
    Cancel(end::Cancel),
    /// Delete a task that has ended
    Rm(end::Rm),
}

pub(crate) async fn run(
    command: TaskCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        TaskCommand::Create(create) => create::run(&create, options, console).await,
        TaskCommand::Ls(ls) => ls::run(&ls, options, console).await,
        TaskCommand::Show(show) => show::run(&show, options, console).await,
        TaskCommand::Logs(logs) => logs::run(&logs, options, console).await,
        TaskCommand::Cancel(cancel) => end::cancel(&cancel, options, console).await,
        TaskCommand::Rm(rm) => end::rm(&rm, options, console).await,
    }
}

fn task_failure(error: CallError, guid: &str) -> Failure {
    let missing = error.is_not_found();
    let error = with_not_found_message(error, format!("there is no task {guid}"));
    Failure::from(error).suggesting_if(missing, "capstan task ls lists the tasks")
}

/// Names the command that shows why a task has failed on its cell.
fn suggest_logs(task: &Task, console: &mut Console) -> Result<(), Failure> {
    if task.failed && !task.cell_id.is_empty() {
        console.note(&format!("next: capstan task logs {}", quoted(&task.manifest.task_guid)))?;
    }
    Ok(())
}

fn state_of(task: &Task) -> (&'static str, Shade) {
    match task.state {
        TaskState::Pending => ("PENDING", Shade::Plain),
        TaskState::Running => ("RUNNING", Shade::Busy),
        TaskState::Completed | TaskState::Resolving if task.failed => ("FAILED", Shade::Bad),
        TaskState::Completed => ("COMPLETED", Shade::Good),
        TaskState::Resolving => ("RESOLVING", Shade::Good),
        TaskState::Invalid => ("INVALID", Shade::Plain),
    }
}
