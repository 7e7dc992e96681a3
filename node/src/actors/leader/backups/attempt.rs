//! The attempts of one job. Each claims the job, reports its log and its progress, and ends when it loses its claim.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_api::ports::Repository;
use capstan_compose::{ConsentReply, Event, Observer};
use capstan_model::{
    auth::{Author, Credential},
    backups::{
        RepositoryAccess,
        command::{AttemptReport, BackupsCommand, JobOutcome},
        job::{RepositoryJob, RestoreStage},
    },
    ids::ClusterId,
    machine::{command::Command, rejection::Rejection, state::State},
};
use capstan_raft_store::{
    handle::{Consistency, ProposeOptions},
    runtime,
};
use capstan_types::cluster::{BackupJobKind, BackupProgress, ReleaseLine, ReleaseLineKind};
use futures::FutureExt;
use tokio::time::{Instant, sleep};

use super::{BackupTools, failure::JobError, maintenance, restore, save};
use crate::actors::Tools;

/// The longest time from a new line to its report, and from a cancellation to the end of the attempt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Each report is an entry of the log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const SCHEDULED_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Each attempt of a backup may pause services again.
const BACKUP_ATTEMPTS_MAX: u32 = 3;
const ATTEMPTS_MAX: u32 = 20;
/// After its commit, a restore that gives up leaves its services stopped.
const COMMITTED_ATTEMPTS_MAX: u32 = 200;
const LINE_CHARS_MAX: usize = 500;

/// One attempt of a job. Cheap to clone.
#[derive(Clone)]
pub(super) struct Attempt {
    pub(super) tools: Tools,
    pub(super) ports: BackupTools,
    pub(super) id: u128,
    /// As it was at the claim.
    pub(super) job: Arc<RepositoryJob>,
    pub(super) cluster: ClusterId,
    pub(super) repository: Arc<dyn Repository>,
    pub(super) journal: Journal,
}

/// Collects the log and the progress of an attempt between two reports. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<JournalContent>>);

#[derive(Default)]
struct JournalContent {
    lines: Vec<ReleaseLine>,
    last_line: Option<ReleaseLine>,
    progress: Option<BackupProgress>,
}

/// Claims a job and runs attempts until it has ended. Then returns its number.
pub(super) async fn run_job(number: u64, term: u64, tools: &Tools) -> u64 {
    let mut failures = 0;
    loop {
        let (job, is_blocked) = {
            let view = tools.cluster.view();
            let Some(job) = view.state().backups.job(number).filter(|job| !job.has_ended) else {
                return number;
            };
            (job.clone(), is_blocked(view.state(), job, tools))
        };
        let attempts_max = match job.stage() {
            Some(RestoreStage::Committed) => COMMITTED_ATTEMPTS_MAX,
            _ if job.failure.is_some() => COMMITTED_ATTEMPTS_MAX,
            _ if job.kind == BackupJobKind::Backup => BACKUP_ATTEMPTS_MAX,
            _ => ATTEMPTS_MAX,
        };
        let id = tools.entropy.u128();
        let claim = BackupsCommand::Claim { job: number, attempt: id, term };
        let is_claimed = !is_blocked && commit(tools, claim).await.is_ok();
        if !is_claimed {
            sleep(POLL_INTERVAL * 2).await;
            continue;
        }
        let is_last_attempt = failures + 1 >= attempts_max;
        if let Err(error) = run(id, tools, is_last_attempt).await {
            tracing::info!(job = number, ?error, "a job of the backups continues after an error");
            failures += 1;
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Whether the job must wait, because this node is not ready or the job has an obstacle. Log time advances only with
/// entries, so a lock also counts as expired if the wall clock says so.
fn is_blocked(state: &State, job: &RepositoryJob, tools: &Tools) -> bool {
    let is_ready = tools.api.get().is_some() && tools.backups.get().is_some();
    !is_ready || job.obstacle(state, tools.clock.wall().max(state.log_time())).is_some()
}

/// Runs one attempt at a backup job, and reports its log and its outcome. A transient error is returned for a retry
/// instead, unless `is_last` is set. Stops early if the attempt loses its claim on the job.
async fn run(id: u128, tools: &Tools, is_last: bool) -> Result<(), JobError> {
    let journal = Journal::default();
    let work = async { Attempt::new(id, tools, journal.clone()).await?.execute().await };
    let result = tokio::select! {
        biased;
        () = report_while_claimed(id, tools, &journal) => return Ok(()),
        result = Box::pin(work) => result,
    };
    if let Err(JobError::Transient(failure)) = &result
        && !is_last
    {
        journal.warn(format!("{}; trying again", failure.message));
    }
    let lines = journal.take_lines();
    if !lines.is_empty() {
        commit(tools, BackupsCommand::report(id, AttemptReport::Progress { lines, progress: None })).await?;
    }
    let outcome = match result {
        Err(error @ JobError::Transient(_)) if !is_last => return Err(error),
        Err(error) => error.into_outcome(),
        Ok(outcome) => outcome,
    };
    if let JobOutcome::Failed(failure) | JobOutcome::Damaged(failure) = &outcome {
        tracing::warn!(reason = failure.message, "a job of the backups has failed");
    }
    commit(tools, BackupsCommand::report(id, AttemptReport::End(outcome))).await
}

/// Proposes the log lines and the progress in the journal periodically. Returns when the attempt `id` has lost its job.
async fn report_while_claimed(id: u128, tools: &Tools, journal: &Journal) {
    let mut reported_at = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(job) = tools.cluster.view().state().backups.job_of(id).cloned() else { return };
        let is_manual = job.by.is_some();
        let interval = if is_manual { PROGRESS_INTERVAL } else { SCHEDULED_PROGRESS_INTERVAL };
        let progress = journal.content().progress.clone();
        let is_due = reported_at.elapsed() >= interval;
        // A user waits for the lines of a manual job. Those of a scheduled one can wait for the interval.
        let lines = if is_due || is_manual { journal.take_lines() } else { Vec::new() };
        let is_progress_due = is_due && progress != job.progress;
        if !lines.is_empty() || is_progress_due {
            reported_at = Instant::now();
            // A failed report only loses log lines, so the job continues.
            let _ =
                commit(tools, BackupsCommand::report(id, AttemptReport::Progress { lines, progress })).await;
        }
    }
}

async fn propose(tools: &Tools, command: BackupsCommand) -> Result<Result<(), Rejection>, JobError> {
    let proposed =
        tools.cluster.propose(Command::Backups(Box::new(command)), ProposeOptions::progress()).await;
    proposed
        .map(|committed| committed.reply.map(drop))
        .map_err(|error| JobError::transient(error.to_string()))
}

async fn commit(tools: &Tools, command: BackupsCommand) -> Result<(), JobError> {
    propose(tools, command).await?.map_err(|rejection| refused(tools, &rejection))
}

pub(super) fn refused(tools: &Tools, rejection: &Rejection) -> JobError {
    let message = rejection.message(&tools.cluster.view().state().names());
    match rejection {
        Rejection::NoSuchCell { .. } => JobError::transient(message),
        _ => JobError::failed(message, "remove the cause, and run the command again"),
    }
}

impl Attempt {
    async fn new(id: u128, tools: &Tools, journal: Journal) -> Result<Self, JobError> {
        let state = tools.cluster.view().state().clone();
        let (Some(job), Some(cluster), Some(ports)) =
            (state.backups.job_of(id), state.cluster, tools.backups.get())
        else {
            return Err(JobError::transient("the job has lost its claim"));
        };
        let stored = tools.secret_keys.decrypt(&state, &RepositoryAccess::secret_name()).await;
        let access = stored
            .map_err(|error| error.to_string())
            .and_then(|json| serde_json::from_slice(&json).map_err(|error| error.to_string()));
        let access = access.map_err(|reason| {
            JobError::failed(
                format!("cannot read the password of the repository: {reason}"),
                "capstan backup enable REPOSITORY",
            )
        })?;
        tracing::info!(job = job.number, kind = job.kind.name(), subject = %job.subject, "executing a job of the backups");
        Ok(Self {
            tools: tools.clone(),
            ports: ports.clone(),
            id,
            job: Arc::new(job.clone()),
            cluster: cluster.id,
            repository: ports.repositories.open(access),
            journal,
        })
    }

    async fn execute(self) -> Result<JobOutcome, JobError> {
        match self.job.kind {
            BackupJobKind::Backup => spawn_on_runtime(async move { save::run(&self).await }).await,
            BackupJobKind::Restore => restore::run(&self).await.map(|()| JobOutcome::Succeeded),
            _ => spawn_on_runtime(async move { maintenance::run(&self).await })
                .await
                .map(|()| JobOutcome::Succeeded),
        }
    }

    /// This node's newest state.
    pub(super) fn state(&self) -> State {
        self.tools.cluster.view().state().clone()
    }

    /// Reads the state linearizably, and fails unless this attempt still holds the claim on its job.
    pub(super) async fn confirmed_state(&self) -> Result<State, JobError> {
        let view = self.tools.cluster.read(Consistency::Linearizable).await;
        let state = view.map_err(|error| JobError::transient(error.to_string()))?.state().clone();
        if state.backups.job_of(self.id).is_none() {
            return Err(JobError::transient("the job has lost its claim"));
        }
        Ok(state)
    }

    pub(super) async fn report(&self, report: AttemptReport) -> Result<(), JobError> {
        commit(&self.tools, BackupsCommand::report(self.id, report)).await
    }

    /// As [`Self::report`], for a caller that acts on a refusal.
    pub(super) async fn propose(&self, report: AttemptReport) -> Result<Result<(), Rejection>, JobError> {
        propose(&self.tools, BackupsCommand::report(self.id, report)).await
    }

    /// The owner of its sessions. No HTTP request from outside has this credential.
    pub(super) fn author(&self) -> Author {
        Author { name: "".into(), credential: Credential::Release(self.id), acl: None, project: None }
    }
}

/// Runs work that copies and hashes much data on the runtime of the node, so that it does not delay the other actors.
/// Dropping the future ends the work.
pub(super) fn spawn_on_runtime<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> {
    let (remote, handle) = work.boxed().remote_handle();
    runtime::spawn(remote);
    handle
}

impl Journal {
    fn content(&self) -> MutexGuard<'_, JournalContent> {
        self.0.lock().expect("no holder panics")
    }

    fn take_lines(&self) -> Vec<ReleaseLine> {
        mem::take(&mut self.content().lines)
    }

    /// Adds a line to the log, unless it equals the previous one: a poll may repeat its line.
    fn write(&self, mut line: ReleaseLine) {
        line.text = line.text.chars().take(LINE_CHARS_MAX).collect();
        let mut content = self.content();
        let previous = content.last_line.replace(line.clone());
        if previous.as_ref() != Some(&line) {
            content.lines.push(line);
        }
    }

    pub(super) fn status(&self, text: impl Into<String>) {
        self.write(ReleaseLine::new(ReleaseLineKind::Status, text.into()));
    }

    pub(super) fn warn(&self, text: impl Into<String>) {
        self.write(ReleaseLine::new(ReleaseLineKind::Warning, text.into()));
    }

    pub(super) fn show_progress(&self, part: &str, bytes: u64, total: u64) {
        let mut content = self.content();
        let progress = content.progress.get_or_insert_default();
        part.clone_into(&mut progress.part);
        progress.bytes = bytes;
        progress.total = total;
    }

    pub(super) fn end_progress(&self) {
        self.content().progress = None;
    }
}

impl Observer for Journal {
    fn event(&mut self, event: Event) {
        if let Some(line) = event.into_release_line() {
            self.write(line);
        }
    }

    /// Always consents. The caller has agreed that the stack returns to its backup, and none of its present data is
    /// deleted.
    fn ask(&mut self, _question: &str) -> ConsentReply {
        ConsentReply::Yes
    }
}
