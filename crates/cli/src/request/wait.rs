//! `capstan request wait ID`: follows a request until it ends.

use std::{borrow::Cow, time::Duration};

use capstan_client::{
    Client, ReadOptions,
    spin_cycle::{JobLogEntry, Request, State},
    words::service_output::is_in_summary,
};
use capstan_model::requests::job::is_child;
use indicatif::ProgressBar;
use tokio::time::Instant;

use super::{outline, request_failure, steps::Steps};
use crate::{
    console::{Console, shade_of},
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::{
        bar::bar,
        escape,
        time::{between, duration},
    },
};

#[derive(Debug, clap::Args)]
pub struct Wait {
    /// Id of the request
    id: String,
}

/// The pause between two polls of the request doubles from the first value to the second.
const REPOLL_MIN: Duration = Duration::from_millis(50);
const REPOLL_MAX: Duration = Duration::from_secs(1);

/// The status of a job that waits for a person.
const WAITS_FOR_PERSON: [&str; 2] = ["(paused)", "(waiting for approval)"];

/// The most lines of a failed job's output. The last ones are shown. They must have room for the whole error of a
/// failed deploy, which quotes ten lines of its instance.
const OUTPUT_LINES_MAX: usize = 20;

pub(super) async fn run(wait: Wait, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    until_ended(&options.client()?, &wait.id, options, console).await
}

/// Shows the progress of a request until it ends, then its result.
pub(super) async fn until_ended(
    client: &Client,
    id: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let mut progress = Progress::new(console);
    let ended = follow(client, id, &mut progress, console).await;
    progress.clear();
    let mut request = ended?;
    let complete = request.state == State::Complete;
    if options.output == Output::Json {
        request.job_chain = None;
        console.json(&request)?;
    } else {
        // The outcome is known, so the exit code must not depend on this call.
        let _ = outline::use_outline_counts(client, &mut request).await;
        console.line(summary(&request, console))?;
        if !complete {
            note_failed_jobs(client, id, console).await?;
        }
    }
    if complete { Ok(()) } else { Err(Failure::Shown(Exit::Refused)) }
}

/// Prints the failed jobs of a request to standard error, and suggests the command that shows all output.
async fn note_failed_jobs(client: &Client, id: &str, console: &mut Console) -> Result<(), Failure> {
    let log = client.request_log(id, ReadOptions::default()).await?;
    // The outline adds the items to the names of steps in lists, as in `test[eu]`.
    let mut steps = Steps::default();
    if log.iter().any(|entry| is_child(&entry.kind))
        && let Ok(Some(outline)) = outline::steps(client, id).await
    {
        steps.add_outline(&outline.items, "");
    }
    for line in failed_jobs(&log, &steps) {
        console.note(&escape::indented(&line))?;
    }
    Ok(console.note(&format!("next: capstan request log {id}"))?)
}

/// Polls the request until it ends. After the first response, errors of an unavailable cluster do not end
/// the wait, because they may come from a failover.
async fn follow(
    client: &Client,
    id: &str,
    progress: &mut Progress,
    console: &mut Console,
) -> Result<Request, Failure> {
    let mut pause = REPOLL_MIN;
    let mut has_responded = false;
    let mut cached_counts = None;
    loop {
        match poll(client, id, &mut cached_counts).await {
            Ok(polled) if polled.request.state.is_final() => return Ok(polled.request),
            Ok(polled) => {
                has_responded = true;
                progress.show(&polled, console)?;
            }
            Err(failure) if has_responded && failure.is_unavailable() => {
                progress.show_no_response(console)?;
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(REPOLL_MAX);
    }
}

/// A request at the last poll.
struct PolledRequest {
    request: Request,
    /// The status of a job that waits for a person.
    waits_for: Option<&'static str>,
}

/// The job counts of a request's outline, which stay valid until more jobs of its chain finish.
#[derive(Clone, Copy)]
struct OutlineCounts {
    finished_in_chain: u64,
    finished_jobs: u64,
    total_jobs: u64,
}

/// Reads the request, without its chain while it runs: the chain may have ten thousand jobs. Its job counts are
/// those of the outline, which is read again only when `cached_counts` is out of date.
async fn poll(
    client: &Client,
    id: &str,
    cached_counts: &mut Option<OutlineCounts>,
) -> Result<PolledRequest, Failure> {
    let mut running = client.running(Some(id), ReadOptions::default()).await?;
    if let Some(mut request) = running.requests.remove(id) {
        let finished_in_chain = request.finished_jobs;
        match *cached_counts {
            Some(cached) if cached.finished_in_chain == finished_in_chain => {
                request.finished_jobs = cached.finished_jobs;
                request.total_jobs = cached.total_jobs;
            }
            _ => outline::use_outline_counts(client, &mut request).await?,
        }
        *cached_counts = Some(OutlineCounts {
            finished_in_chain,
            finished_jobs: request.finished_jobs,
            total_jobs: request.total_jobs,
        });
        let has_job_with_status = |status: &&str| running.jobs.iter().any(|job| job.status == **status);
        return Ok(PolledRequest {
            request,
            waits_for: WAITS_FOR_PERSON.into_iter().find(has_job_with_status),
        });
    }

    // The request does not run, so it is pending or has ended.
    let mut request = client.request(id, ReadOptions::default()).await.map_err(request_failure(id))?;
    if !request.state.is_final() {
        outline::use_outline_counts(client, &mut request).await?;
    }
    Ok(PolledRequest { request, waits_for: None })
}

/// Shows a bar on a terminal, and otherwise a line for each change.
struct Progress {
    bar: Option<ProgressBar>,
    started: Instant,
    shown: Option<(State, u64, Option<&'static str>)>,
    is_unreachable: bool,
}

impl Progress {
    fn new(console: &Console) -> Self {
        let bar = bar(console, "jobs");
        Self { bar, started: Instant::now(), shown: None, is_unreachable: false }
    }

    fn show(
        &mut self,
        PolledRequest { request, waits_for }: &PolledRequest,
        console: &mut Console,
    ) -> Result<(), Failure> {
        self.is_unreachable = false;
        let state = waits_for.map_or(Cow::Borrowed(request.state.name()), |waits_for| {
            Cow::Owned(format!("{} {waits_for}", request.state))
        });
        if let Some(bar) = &self.bar {
            bar.set_length(request.total_jobs);
            bar.set_position(request.finished_jobs);
            bar.set_message(state.into_owned());
            return Ok(());
        }
        let current = Some((request.state, request.finished_jobs, *waits_for));
        if self.shown == current {
            return Ok(());
        }
        self.shown = current;
        let elapsed = duration(self.started.elapsed());
        let line = format!("{state}, {} of {} jobs, {elapsed}", request.finished_jobs, request.total_jobs);
        Ok(console.note(&line)?)
    }

    fn show_no_response(&mut self, console: &mut Console) -> Result<(), Failure> {
        if let Some(bar) = &self.bar {
            bar.set_message("no response");
            return Ok(());
        }
        if !self.is_unreachable {
            self.is_unreachable = true;
            console.note("no node responds; still waiting")?;
        }
        Ok(())
    }

    fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

pub(super) fn summary(request: &Request, console: &Console) -> String {
    let took = request.started_at.zip(request.finished_at).and_then(|(start, end)| between(start, end));
    let took = took.map_or(Cow::Borrowed("never ran"), |took| Cow::Owned(duration(took)));
    let state = console.painted(shade_of(request.state), request.state.name());
    let id = escape::line(&request.id);
    let done = request.finished_jobs;
    let total = request.total_jobs;
    format!("{id} {state}, {done} of {total} jobs, {took}")
}

/// A line for each job whose last try failed, with the reason, and the end of its standard error.
fn failed_jobs(log: &[JobLogEntry], steps: &Steps) -> Vec<String> {
    let is_last_try = |entry: &JobLogEntry| {
        log.iter().filter(|other| other.job_id == entry.job_id).all(|other| other.try_no <= entry.try_no)
    };
    let mut failed: Vec<_> =
        log.iter().filter(|entry| entry.state == State::Fail && is_last_try(entry)).collect();
    // A group only repeats the errors of its steps.
    if failed.iter().any(|entry| !is_child(&entry.kind)) {
        failed.retain(|entry| !is_child(&entry.kind));
    }
    let mut summary = Vec::new();
    for entry in failed {
        let why = if entry.error.is_empty() { format!("exit {}", entry.exit) } else { entry.error.clone() };
        let name = steps.name(&entry.job_id, &entry.name);
        summary.push(format!("job {name} ({}) failed in try {}: {why}", entry.job_id, entry.try_no));
        // Do not show the error twice if standard error ends with it.
        let trimmed = entry.stderr.trim_end();
        let before_error = trimmed.strip_suffix(&format!("\n{why}"));
        let stderr = if trimmed == why { "" } else { before_error.unwrap_or(&entry.stderr) };
        let lines: Vec<&str> = stderr.lines().filter(|line| is_in_summary(line)).collect();
        let tail = &lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..];
        summary.extend(tail.iter().map(|line| format!("  {line}")));
    }
    summary
}
