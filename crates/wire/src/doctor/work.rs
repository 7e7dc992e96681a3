//! Backups, and work that waits.

use std::time::Duration;

use super::{Finding, NextStep, Problem, containers, repository, seen::Observations};
use crate::{
    cluster::{BackupStatus, Waiting},
    input::search::quoted,
    words,
};

/// A node may be drained for some hours of maintenance.
const DRAINED_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The greatest age of the newest backup, in intervals between backups. Beyond it, two attempts have failed.
const INTERVALS_MAX: u32 = 2;

pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let waiting = if is_held(seen) {
        vec![not_released()]
    } else {
        [waiting_work(seen), containers::find(seen)].concat()
    };
    [backups(seen), repository::find(seen), waiting].concat()
}

/// Reports that no node makes backups, or else the backups that are out of date and the volumes that have none.
fn backups(seen: &Observations<'_>) -> Vec<Finding> {
    let makes_backups =
        seen.diagnoses().any(|(_, facts)| facts.backups.is_some()) || repository::is_enabled(seen);
    // A node that did not respond may make backups.
    let all_answered = seen.best.nodes.iter().all(|node| seen.has_responded(node.id));
    let has_all_facts = seen.diagnoses().next().is_some() && all_answered;
    if has_all_facts && !makes_backups && !seen.is_dev_cluster() {
        if let Some(finding) = repository::not_enabled(seen) {
            return vec![finding];
        }
        // The cluster version is too old for a repository, so advise `backup.directory`.
        return vec![Finding::new(
            Problem::NoBackups,
            "no node makes backups",
            "backup.directory is set on none of the nodes that responded",
            NextStep::run("capstan backup save capstan.backup")
                .after("set backup.directory on a node, and restart it; for a single backup"),
        )];
    }

    let backup_statuses = seen.diagnoses().filter_map(|(node, facts)| Some((node, facts.backups.as_ref()?)));
    let out_of_date = backup_statuses.filter_map(|(node, backups)| old_backup(node, backups, seen));
    out_of_date.chain(repository::unprotected_volumes(seen)).collect()
}

/// Reports a node whose newest backup is older than [`INTERVALS_MAX`] intervals, or that has an alarm about its
/// backups.
fn old_backup(node: u64, backups: &BackupStatus, seen: &Observations<'_>) -> Option<Finding> {
    let BackupStatus { directory, every_seconds, newest_at, problem } = backups;
    let age_max = Duration::from_secs(*every_seconds) * INTERVALS_MAX;
    let is_old = newest_at.is_some_and(|at| words::between(at, seen.now).is_some_and(|age| age > age_max));
    if !is_old && problem.is_none() {
        return None;
    }
    let newest = newest_at.map_or_else(|| "there is none yet".to_owned(), |at| words::when(at, seen.now));
    let node = seen.best.name_of(node);
    let text = format!("the backups of node {node} are not up to date");
    let evidence = problem.clone().unwrap_or_else(|| format!("the newest one in {directory}: {newest}"));
    let next = NextStep::run("capstan backup save capstan.backup").after(format!(
        "give node {node} room and access to {directory}: it tries again within a minute; for a \
             backup elsewhere"
    ));
    Some(Finding::new(Problem::OldBackup, text, evidence, next).on_node(&node))
}

fn is_held(seen: &Observations<'_>) -> bool {
    seen.best.diagnosis.as_ref().is_some_and(|facts| facts.held)
}

fn not_released() -> Finding {
    Finding::new(
        Problem::NotReleased,
        "the cluster was restored from a backup, and runs nothing yet",
        "all nodes are drained until somebody releases the cluster",
        NextStep::run("capstan cluster release").after(
            "stop requests that must not run again (capstan request ls --state pending,suspended); \
             then",
        ),
    )
}

/// Reports nodes that have been drained for long, requests, jobs and instances that no node takes, and schedules that
/// have missed a start.
fn waiting_work(seen: &Observations<'_>) -> Vec<Finding> {
    let drained = long_drained_nodes(seen);
    let Some(facts) = &seen.best.diagnosis else { return drained.collect() };
    let requests = facts.waiting_requests.as_ref().map(|waiting| {
        let next = match facts.drained.first() {
            Some(node) => NextStep::run(format!("capstan node undrain {}", seen.best.name_of(node.id))),
            None => "capstan node ls shows the nodes that take work; add the job type to one of them".into(),
        };
        let problem = format!(
            "{} for a node that can run them",
            count_phrase(waiting, "request waits", "requests wait")
        );
        Finding::new(Problem::WaitingRequests, problem, example_reason(waiting), next)
    });
    let instances = facts.unplaced_instances.as_ref().map(|waiting| {
        let problem = format!("{} no node", count_phrase(waiting, "instance finds", "instances find"));
        let next = NextStep::run(format!("capstan lrp explain {}", waiting.example));
        Finding::new(Problem::UnplacedInstances, problem, example_reason(waiting), next)
            .caused_by(seen.blocker_of_all(waiting))
    });
    let schedules = facts.missed_schedules.as_ref().map(|missed| {
        let problem =
            format!("{} a start", count_phrase(missed, "schedule has missed", "schedules have missed"));
        let next = NextStep::run(format!("capstan trigger run {}", quoted(&missed.example)))
            .after("fix the cause, then wait for the next start or run");
        Finding::new(Problem::MissedSchedule, problem, example_reason(missed), next)
    });
    let unmatched = facts.unmatched_requests.as_ref().map(|waiting| {
        let problem = format!(
            "{} jobs that no available machine can run",
            count_phrase(waiting, "request has", "requests have")
        );
        let next = NextStep::run("capstan node ls")
            .after("start, undrain or label a machine, or the jobs fail after ten minutes; for the labels");
        Finding::new(Problem::UnmatchedJobs, problem, example_reason(waiting), next)
    });
    drained.chain(requests).chain(unmatched).chain(instances).chain(schedules).collect()
}

/// Reports the operations that cannot finish until an operator acts.
pub(super) fn waits_for_operator(seen: &Observations<'_>) -> impl Iterator<Item = Finding> {
    let waits = seen.best.diagnosis.iter().flat_map(|facts| &facts.waits);
    waits.filter(|wait| wait.needs_operator).map(|wait| {
        let next = NextStep::run(&wait.next);
        Finding::new(
            Problem::Alarm,
            wait.sentence(),
            "only an operator moves data, after stopping the work that uses it",
            next,
        )
    })
}

fn long_drained_nodes(seen: &Observations<'_>) -> impl Iterator<Item = Finding> {
    let drained_nodes = seen.best.diagnosis.iter().flat_map(|facts| &facts.drained);
    drained_nodes.filter_map(move |node| {
        // A node that restarted during the drain reports a later `since`, so take the earliest of all nodes.
        let known =
            seen.diagnoses().flat_map(|(_, facts)| &facts.drained).filter(|known| known.id == node.id);
        let since = known.map(|known| known.since).min()?;
        let is_long = words::between(since, seen.now).is_some_and(|time| time > DRAINED_MAX);
        is_long.then(|| {
            Finding::new(
                Problem::Drained,
                format!("{} takes no work", seen.node_names(&[node.id])),
                format!("it has been drained since {}", words::when(since, seen.now)),
                NextStep::run(format!("capstan node undrain {}", seen.best.name_of(node.id))),
            )
        })
    })
}

pub(super) fn count_phrase(waiting: &Waiting, one: &str, many: &str) -> String {
    let count = waiting.count;
    if count == 1 { format!("1 {one}") } else { format!("{count} {many}") }
}

pub(super) fn example_reason(waiting: &Waiting) -> String {
    let one_of = if waiting.count > 1 { "for example " } else { "" };
    format!("{one_of}{}: {}", waiting.example, waiting.reason)
}
