//! `capstan request retry ID [--arg k=v]... [--preview]`.

use capstan_client::{ReadOptions, cluster::RequestDetail};
use capstan_model::requests::{job::is_child, steps::FINALLY};
use serde_json::Value;

use super::{outline, plan, request_failure, wait};
use crate::{
    console::Console,
    failure::Failure,
    options::CallOptions,
    text::{arg, escape},
};

#[derive(Debug, clap::Args)]
pub struct Retry {
    /// Id of the finished request
    id: String,
    /// New value of an arg, NAME=TEXT or NAME:=JSON; the request is then built from the current specs
    #[arg(long = "arg", value_name = "ARG", value_parser = arg::parse)]
    args: Vec<(String, Value)>,
    /// Show which jobs would be kept and which would run, and start nothing
    #[arg(long, conflicts_with = "wait")]
    preview: bool,
    /// Wait until the new request ends; the exit code is 0 only if it is complete
    #[arg(short, long)]
    wait: bool,
}

/// Retries a finished request, or previews the retry. Warns first if the retry may repeat or undo work.
pub(super) async fn run(retry: Retry, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let args = arg::by_name(retry.args, console)?;
    // An error is ignored here, because the retry below then fails too, with a better message.
    let finished = client.request_detail(&retry.id, ReadOptions::default()).await;
    for warning in finished.iter().flat_map(warnings) {
        console.note(&escape::line(&format!("warning: {warning}")))?;
    }
    if retry.preview {
        let plan = client.preview_retry(&retry.id, args).await.map_err(request_failure(&retry.id))?;
        return plan::print(&plan, options, console);
    }

    let request = client.retry_request(&retry.id, args).await.map_err(request_failure(&retry.id))?;
    // The retry has started, so its id must be shown even if no node responds now.
    let counts = outline::count_kept_jobs(&client, &request).await.ok();
    // A group that runs again finds its kept steps only when it starts. `finally` keeps none.
    let is_kept_count_final =
        request.jobs.iter().all(|job| job.kept || !is_child(&job.kind) || job.name == FINALLY);
    let counts = match counts {
        Some((kept, total)) if is_kept_count_final => format!(": {kept} of {total} jobs kept"),
        _ => String::new(),
    };
    let summary = format!("{} retries {}{counts}", request.id, retry.id);
    if retry.wait {
        console.note(&summary)?;
        return wait::until_ended(&client, &request.id, options, console).await;
    }
    options.output.print(&request, summary, console)?;
    options.output.suggest(&format!("capstan request wait {}", request.id), console)
}

/// Returns the warnings to show before a request is retried: it was retried already, or a later run has taken its
/// place.
fn warnings(finished: &RequestDetail) -> impl Iterator<Item = String> {
    let id = &finished.id;
    let retried = finished.retried_by.last().map(|earlier| {
        format!("{earlier} has already retried {id}; another retry repeats the jobs that completed there")
    });
    let superseded = finished.superseded_by.as_ref().filter(|later| !finished.retried_by.contains(later));
    let superseded = superseded.map(|later| {
        let done = if finished.state == "FAIL" { "has succeeded" } else { "has superseded it" };
        format!("the later run {later} {done}; a retry of {id} may undo its work")
    });
    retried.into_iter().chain(superseded)
}
