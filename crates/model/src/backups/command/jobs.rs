//! The start of jobs, and of their attempts.

use std::sync::Arc;

use capstan_types::cluster::{BackupJobKind, BackupSubject};

use super::RestoreOrder;
use crate::{
    auth::Caller,
    backups::{
        BackupRefusal, BackupsEvent, Repository, SubjectStatus,
        job::{ENDED_JOBS_KEPT, OPEN_JOBS_MAX, RepositoryJob, Restore},
        restore, subjects,
    },
    machine::{event::Event, rejection::Rejection, reply::CommandOutput, state::State},
};

type Started = Result<(CommandOutput, Vec<Event>), Rejection>;

/// Queues a backup, check, scan or prune, unless an identical open job can be reused. `backup` is the id prefix of the
/// backup to check. `by` is the caller, or `None` for the schedule.
pub(super) fn start(
    state: &State,
    kind: BackupJobKind,
    subject: &BackupSubject,
    backup: Option<&str>,
    by: Option<Arc<str>>,
) -> Started {
    let backups = &state.backups;
    backups.repository().ok_or(BackupRefusal::NoRepository)?;
    let is_scheduled = by.is_none();
    let mut events = Vec::new();
    let backup = match (kind, backup) {
        (BackupJobKind::Check, id) => Some(backups.choose(subject, id)?.id),
        (BackupJobKind::Backup, None) => {
            backups.enabled().ok_or(BackupRefusal::Disabled)?;
            if !is_scheduled && !subjects::all(state).contains_key(subject) {
                return Err(BackupRefusal::NoSuchSubject(subject.clone()).into());
            }
            if backups.status(subject).is_none() {
                let status = SubjectStatus { since: state.log_time(), ..SubjectStatus::default() };
                events.push(Event::Backups(BackupsEvent::Status {
                    subject: subject.clone(),
                    new_value: Some(Arc::new(status)),
                }));
            }
            None
        }
        (BackupJobKind::Scan | BackupJobKind::Prune, None) if *subject == BackupSubject::Cluster => None,
        _ => {
            let reason = "only a check takes a backup, a scan and a prune take no subject, and restores have their own route";
            return Err(BackupRefusal::invalid(reason).into());
        }
    };

    // Reuse an identical open job. A caller wants a backup that begins after its call, so only the schedule reuses a
    // job that is running already.
    let is_same = |job: &&RepositoryJob| (job.kind, &job.subject, job.backup) == (kind, subject, backup);
    if let Some(same) = backups.open_jobs().filter(is_same).find(|job| !job.is_running() || is_scheduled) {
        let job = RepositoryJob { by: same.by.clone().or(by), ..same.clone() };
        return Ok((CommandOutput::BackupJob { number: job.number }, vec![job.into_event()]));
    }

    let job = RepositoryJob { kind, subject: subject.clone(), backup, by, ..RepositoryJob::default() };
    add(state, job, events)
}

/// Plans a restore with the rights of its caller, interrupts the jobs that are in its way, and queues it.
pub(super) fn start_restore(state: &State, order: &RestoreOrder) -> Started {
    let caller = Caller { name: Arc::clone(&order.caller), roles: order.roles.clone().into() };
    let plan = restore::plan(state, &caller, &order.request)?;
    if let Some(node) = order.node.filter(|node| state.lrps.cell_on(*node).is_none()) {
        return Err(Rejection::NoSuchCell { node });
    }

    let restore = Restore {
        source: order.request.subject.clone(),
        node: order.node,
        only_lost: plan.only_lost,
        caller: Arc::clone(&order.caller),
        roles: order.roles.clone(),
        ..Restore::default()
    };

    // A restore waits neither for a prune nor for a backup of the data that it replaces.
    let is_preempted = |job: &&RepositoryJob| match job.kind {
        BackupJobKind::Prune => !mutant!("restore-begins-during-a-prune"),
        BackupJobKind::Backup => job.subject == plan.target,
        _ => false,
    };
    let events =
        state.backups.open_jobs().filter(is_preempted).map(|job| job.interrupted().into_event()).collect();

    let job = RepositoryJob {
        kind: BackupJobKind::Restore,
        subject: plan.target,
        backup: Some(plan.backup.id),
        by: Some(Arc::clone(&order.caller)),
        restore: Some(restore),
        ..RepositoryJob::default()
    };
    add(state, job, events)
}

/// Numbers and stores a new job, and drops the oldest ended ones beyond [`ENDED_JOBS_KEPT`].
fn add(state: &State, mut job: RepositoryJob, mut events: Vec<Event>) -> Started {
    let backups = &state.backups;
    let repository = backups.repository().ok_or(BackupRefusal::NoRepository)?;
    if backups.open_jobs().count() >= OPEN_JOBS_MAX {
        return Err(Rejection::too_many("backup jobs that have not ended", OPEN_JOBS_MAX));
    }
    job.number = repository.last_job + 1;
    job.at = state.log_time();
    let repository = Repository { last_job: job.number, ..repository.clone() };
    events.push(Event::Backups(BackupsEvent::Repository(Arc::new(repository))));
    for old in backups.jobs().rev().filter(|job| job.has_ended).skip(ENDED_JOBS_KEPT) {
        events.push(Event::Backups(BackupsEvent::Job { number: old.number, new_value: None }));
    }
    let output = CommandOutput::BackupJob { number: job.number };
    events.push(job.into_event());
    Ok((output, events))
}

/// Makes `attempt` the only attempt that may execute the job. Refuses if the job has ended or must wait, or if `term`
/// is not the current Raft term.
pub(super) fn claim(state: &State, number: u64, attempt: u128, term: u64) -> Result<Vec<Event>, Rejection> {
    let job = state.backups.job(number).filter(|job| !job.has_ended && term == state.term());
    let job = job.ok_or(BackupRefusal::StaleAttempt)?;
    if let Some(obstacle) = job.obstacle(state, state.log_time()) {
        return Err(BackupRefusal::Waiting(obstacle.into()).into());
    }
    sometimes!("an attempt continues a backup job that another one has begun", job.is_running());
    Ok(vec![RepositoryJob { attempt: Some(attempt), progress: None, ..job.clone() }.into_event()])
}
