//! `capstan backup run`, `check`, `prune` and `cancel`, and the wait for a job of the leader.

use std::time::Duration;

use capstan_client::{
    Client,
    cluster::{BackupFailure, BackupJob, BackupJobKind, BackupJobStart, BackupSubject},
};
use capstan_compose::{Event, Observer};
use futures::StreamExt;
use tokio::time::sleep;

use crate::{
    compose::Reporter,
    console::Console,
    failure::{self, Exit, Failure},
    options::{CallOptions, Output},
    text::escape,
};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub struct Run {
    /// cluster, stack/NAME or volume/NAME [default: all]
    #[arg(value_name = "SUBJECT")]
    subjects: Vec<BackupSubject>,
}

#[derive(Debug, clap::Args)]
pub struct Check {
    /// cluster, stack/NAME or volume/NAME [default: all]
    subject: Option<BackupSubject>,
    /// Id of the backup [default: the newest]
    backup: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct Cancel {
    /// Number of the job, as `capstan backup ls` shows it
    job: u64,
}

pub(super) async fn back_up(args: Run, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let mut subjects = args.subjects;
    if subjects.is_empty() {
        let active = client.backups().await?.subjects.into_iter().filter(|summary| summary.active);
        subjects = active.map(|summary| summary.subject).collect();
    }
    let starts = subjects.into_iter().map(|subject| job_request(BackupJobKind::Backup, subject));
    run_all(starts.collect(), &client, options.output, console).await
}

pub(super) async fn check(args: Check, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let subjects = match args.subject {
        Some(subject) => vec![subject],
        None => {
            let with_backups =
                client.backups().await?.subjects.into_iter().filter(|summary| summary.count > 0);
            with_backups.map(|summary| summary.subject).collect()
        }
    };
    let starts = subjects.into_iter().map(|subject| {
        let mut start = job_request(BackupJobKind::Check, subject);
        start.backup.clone_from(&args.backup);
        start
    });
    run_all(starts.collect(), &client, options.output, console).await
}

/// Runs a scan or a prune.
pub(super) async fn maintain(
    kind: BackupJobKind,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    run_all(vec![job_request(kind, BackupSubject::Cluster)], &options.client()?, options.output, console)
        .await
}

pub(super) async fn cancel(
    args: &Cancel,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    client.cancel_backup_job(args.job).await?;
    let job = wait_for_end(args.job, &client, &mut Reporter::new(console)).await?;
    options.output.print(&job, format!("job {} has ended", job.number), console)
}

pub(super) fn job_request(kind: BackupJobKind, subject: BackupSubject) -> BackupJobStart {
    let mut start = BackupJobStart::default();
    start.kind = kind;
    start.subject = subject;
    start
}

/// Runs the jobs one after the other, and shows their logs. Fails at the end if any of them has failed.
async fn run_all(
    starts: Vec<BackupJobStart>,
    client: &Client,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    if starts.is_empty() {
        return Err(Failure::new(
            Exit::NotFound,
            "there is no such stack, volume or backup",
            "capstan backup ls",
        ));
    }
    // A job that fails does not keep the others from running.
    let mut jobs = Vec::new();
    for start in &starts {
        let job = client.start_backup_job(start).await?;
        jobs.push(follow(job.number, client, console).await?);
    }
    if output == Output::Json {
        console.json(&jobs)?;
    }
    conclude(&jobs, console)
}

/// Shows the failure of each job that has one. Fails with the exit code of the last of them.
pub(super) fn conclude(jobs: &[BackupJob], console: &mut Console) -> Result<(), Failure> {
    let mut result = Ok(());
    for failure in jobs.iter().filter_map(failure_of) {
        let exit = failure::conclude(Err(failure), console);
        result = Err(Failure::Shown(exit));
    }
    result
}

pub(super) fn failure_of(job: &BackupJob) -> Option<Failure> {
    let BackupFailure { message, next, .. } = job.failure.as_ref()?;
    let text = format!("the {} of {} has failed: {message}", job.kind.name(), job.subject.described());
    Some(Failure::new(Exit::Refused, escape::line(&text), escape::line(next)))
}

/// Shows the log of a job until it has ended. A signal cancels the job, and a second one ends the wait.
pub(super) async fn follow(
    number: u64,
    client: &Client,
    console: &mut Console,
) -> Result<BackupJob, Failure> {
    let reporter = &mut Reporter::new(console);
    let mut signals = reporter.signals();
    let interrupted = async {
        signals.next().await;
        // Ignore a refusal: a restore that has replaced data cannot be cancelled, and ends soon.
        let _ = client.cancel_backup_job(number).await;
        signals.next().await;
        let text = format!("the wait for job {number} was interrupted");
        Err(Failure::new(Exit::Unknown, text, "capstan backup ls shows whether it still runs"))
    };
    let ended = tokio::select! {
        ended = wait_for_end(number, client, reporter) => ended,
        failure = interrupted => failure,
    };
    reporter.event(Event::Idle);
    ended
}

/// Polls a job and reports its progress until it has ended. Keeps polling while the cluster is unavailable.
async fn wait_for_end(
    number: u64,
    client: &Client,
    reporter: &mut Reporter<'_>,
) -> Result<BackupJob, Failure> {
    let mut shown_lines = 0;
    loop {
        match client.backup_job(number).await {
            Err(error) if error.is_unavailable() => reporter.event(Event::Unreachable),
            Err(error) => return Err(error.into()),
            Ok(job) => {
                show(&job, shown_lines, reporter);
                shown_lines = shown_lines.max(job.line_count);
                if job.ended {
                    return Ok(job);
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reports the log lines of a job after the first `shown_lines`, what it waits for, and its progress.
fn show(job: &BackupJob, shown_lines: u64, reporter: &mut Reporter<'_>) {
    // A response has only the end of the log.
    let first_line = job.line_count.saturating_sub(job.lines.len() as u64);
    for (_, line) in (first_line..).zip(&job.lines).filter(|(index, _)| *index >= shown_lines) {
        reporter.event(line.clone().into());
    }
    if let Some(reason) = &job.waiting {
        reporter.event(Event::Waiting(format!("waiting: {reason}")));
    }
    if let Some(progress) = &job.progress {
        let total = progress.total.max(progress.bytes);
        reporter.event(Event::Transfer { name: escape::line(&progress.part), bytes: progress.bytes, total });
    }
}
