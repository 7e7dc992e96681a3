//! `capstan request`: start, follow and control requests.

pub(crate) mod answer;
mod decide;
mod detail;
mod download;
mod export;
mod filters;
mod follow;
mod log;
mod ls;
mod outline;
mod output;
mod pause;
mod plan;
mod prompt;
mod retry;
mod running;
mod show;
mod start;
mod steps;
mod stop;
mod suggest;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_control;
mod wait;

use capstan_client::{CallError, Client, ReadOptions, cluster::RequestDetail, spin_cycle::State};
use capstan_model::ids::RequestId;

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::quoted,
};

#[derive(Debug, clap::Subcommand)]
pub enum RequestCommand {
    /// Start a request
    #[command(after_help = crate::EXIT_CODES)]
    Start(start::Start),
    /// List requests, newest first
    Ls(ls::Ls),
    /// Print requests with their jobs as lines of JSON, newest first
    #[command(after_help = crate::EXIT_CODES)]
    Export(export::Export),
    /// Show running jobs
    Running(running::RunningCommand),
    /// Show a request and its steps
    Show(show::Show),
    /// Show the output of the jobs of a request
    #[command(alias = "logs")]
    Log(log::Log),
    /// Download the artifacts of a request
    Download(download::Download),
    /// Wait until a request ends; the exit code is 0 only if it is complete
    #[command(after_help = crate::EXIT_CODES)]
    Wait(wait::Wait),
    /// Stop a request
    Stop(stop::Stop),
    /// Pause a request: no new jobs start, and running jobs continue
    Pause(pause::Pause),
    /// Continue a paused request
    Resume(pause::Pause),
    /// Approve a job that waits for approval
    Approve(decide::Decision),
    /// Reject a job that waits for approval; it fails and is not retried
    Reject(decide::Decision),
    /// Retry a finished request with the spec that it had: keep complete jobs and run the others
    #[command(after_help = crate::EXIT_CODES)]
    Retry(retry::Retry),
}

pub(crate) async fn run(
    command: RequestCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        RequestCommand::Start(start) => start::run(start, options, console).await,
        RequestCommand::Ls(ls) => ls::run(ls, options, console).await,
        RequestCommand::Export(export) => export::run(export, options, console).await,
        RequestCommand::Running(running) => running::run(running, options, console).await,
        RequestCommand::Show(show) => show::run(show, options, console).await,
        RequestCommand::Log(log) => log::run(log, options, console).await,
        RequestCommand::Download(download) => download::run(download, options, console).await,
        RequestCommand::Wait(wait) => wait::run(wait, options, console).await,
        RequestCommand::Stop(stop) => stop::run(stop, options, console).await,
        RequestCommand::Pause(pause) => pause::run(pause, true, options, console).await,
        RequestCommand::Resume(pause) => pause::run(pause, false, options, console).await,
        RequestCommand::Approve(decision) => decide::run(decision, true, options, console).await,
        RequestCommand::Reject(decision) => decide::run(decision, false, options, console).await,
        RequestCommand::Retry(retry) => retry::run(retry, options, console).await,
    }
}

/// Shows the output of a request's steps until it ends, then its result. Fails unless the request is complete.
///
/// A node at `temporary_address` ends with the command, so its artifacts are saved, and no next step is suggested.
pub(crate) async fn follow_to_end(
    client: &Client,
    id: &str,
    temporary_address: Option<&str>,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let flags = temporary_address.map(|address| format!(" --addr {address}")).unwrap_or_default();
    follow::run(&log::Log::for_capstan_run(id, flags), client, options.output, console).await?;
    let mut request = client.request(id, ReadOptions::default()).await?;
    if temporary_address.is_some() {
        download::save_all(client, id, console).await?;
    }
    if options.output == Output::Table {
        outline::use_outline_counts(client, &mut request).await?;
        let runs_single_command = request.kind.strip_prefix("run:") == Some(crate::run::COMMAND);
        if runs_single_command && let Some(machines) = outline::summarize_machines(client, id).await? {
            console.note(&crate::text::escape::line(&machines))?;
        }
        console.note(&wait::summary(&request, console))?;
        if request.state != State::Complete && temporary_address.is_none() {
            console.note(&format!("next: capstan request show {id}"))?;
        }
    }
    if request.state == State::Complete { Ok(()) } else { Err(Failure::Shown(Exit::Refused)) }
}

/// Prints that a new request has started, or why it is pending. With `wait`, then waits for its end.
pub(crate) async fn report_started(
    client: &Client,
    request: &RequestDetail,
    wait: bool,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let pending_reason = request.waits.as_ref().and_then(|wait| wait.turn((console.now)()));
    let line = pending_reason.map_or_else(
        || format!("started {} request {}", request.kind, request.id),
        |reason| format!("{} request {} {reason}", request.kind, request.id),
    );
    if wait {
        console.note(&line)?;
        return wait::until_ended(client, &request.id, options, console).await;
    }
    options.output.print(request, line, console)?;
    options.output.suggest(&format!("capstan request wait {}", request.id), console)
}

/// Adds a next step if the request does not exist. A name that is not an id may be a request type.
fn request_failure(id: &str) -> impl Fn(CallError) -> Failure {
    move |error| match error.status() {
        Some(404) if id.parse::<RequestId>().is_err() => {
            let next = format!("capstan request ls --type {} lists the ids of that request type", quoted(id));
            Failure::from(error).suggesting(next)
        }
        Some(404) => Failure::from(error).suggesting("capstan request ls lists the newest requests"),
        _ => error.into(),
    }
}
