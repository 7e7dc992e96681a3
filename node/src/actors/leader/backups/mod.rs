//! Starts the jobs of the backups when they are due, and executes them (ADR 77).
//!
//! Each job runs in [`attempt`]s, as a release does. After a failover a backup begins again, and a restore continues at
//! its stage.
//!
//! | job | module |
//! |---|---|
//! | backup | `save`, and `capture` for its volumes |
//! | restore | `restore`, and `stage` for its volumes |
//! | check, scan, prune | `maintenance` |
//!
//! `parts` streams to and from the repository, `session` to and from a cell, and `images` to and from the blob store.

mod attempt;
mod capture;
mod failure;
mod images;
mod maintenance;
mod parts;
mod restore;
mod save;
mod session;
mod stage;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_api::ports::{ExecSessions, Repositories, VolumeCaptures};
use capstan_model::{
    backups::{command::BackupsCommand, schedule},
    machine::command::Command,
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;

use super::proposals;
use crate::actors::Tools;

/// Finding the due jobs reads all LRPs and volumes, and no job is urgent to the second.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(2);

/// What the leader needs for backups, beside its [`Tools`].
#[derive(Clone)]
pub struct BackupTools {
    pub repositories: Arc<dyn Repositories>,
    pub captures: Arc<dyn VolumeCaptures>,
    pub sessions: Arc<dyn ExecSessions>,
}

/// Starts the backup jobs that are due and executes all backup jobs, for one term of leadership.
pub(super) async fn run(term: u64, tools: Tools) {
    tokio::select! {
        biased;
        () = execute_jobs(term, &tools) => {}
        () = start_due_jobs(&tools) => {}
    }
}

async fn start_due_jobs(tools: &Tools) {
    loop {
        sleep(SCHEDULE_INTERVAL).await;
        let due = {
            let view = tools.cluster.view();
            schedule::due(view.state(), tools.clock.wall().max(view.state().log_time()))
        };
        let start = |(kind, subject)| {
            Command::Backups(Box::new(BackupsCommand::Start { kind, subject, backup: None, by: None }))
        };
        let commands = due.into_iter().map(start).collect();
        proposals::commit(&tools.cluster, commands, "a scheduled job of the backups").await;
    }
}

/// Runs all open jobs concurrently, each of them once. Returns when the store has stopped.
async fn execute_jobs(term: u64, tools: &Tools) {
    let mut applied = tools.cluster.watch();
    let mut running_numbers = BTreeSet::new();
    let mut running_jobs = FuturesUnordered::new();
    loop {
        for job in tools.cluster.view().state().backups.open_jobs() {
            if running_numbers.insert(job.number) {
                running_jobs.push(attempt::run_job(job.number, term, tools));
            }
        }
        tokio::select! {
            biased;
            Some(number) = running_jobs.next() => drop(running_numbers.remove(&number)),
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}
