//! The backups in a repository.

use super::{Finding, NextStep, Problem, seen::Observations};
use crate::{cluster::BackupHealth, words};

/// Reports failed and overdue backups, each with the node that blocks it, and servers without restic.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(health) = health(seen) {
        // `backup_findings` returns one finding for each problem, in the same order.
        for (subject, finding) in health.problems.keys().zip(backup_findings(health)) {
            let blocker = seen.blocker(&format!("backup/{subject}"));
            findings.push(finding.caused_by(blocker));
        }
    }
    findings.extend(without_restic(seen));
    findings
}

/// The findings about failed and overdue backups. A caller with only scoped roles gets these too.
pub fn backup_findings(health: &BackupHealth) -> impl Iterator<Item = Finding> {
    health.problems.iter().map(|(subject, problem)| {
        let text = format!("the backups of {} are not up to date", subject.described());
        Finding::new(Problem::OldBackup, text, &problem.message, &problem.next)
    })
}

pub(super) fn is_enabled(seen: &Observations<'_>) -> bool {
    health(seen).is_some_and(|health| health.enabled)
}

/// Returns the finding for a cluster without any backups; `None` if its version is too old for a repository.
pub(super) fn not_enabled(seen: &Observations<'_>) -> Option<Finding> {
    let evidence = match health(seen)? {
        BackupHealth { unprotected_count: 0, .. } => "backups are not enabled".to_owned(),
        health => format!("backups are not enabled, so {}", describe_unprotected(health)),
    };
    Some(Finding::new(Problem::NoBackups, "no node makes backups", evidence, enable_advice()))
}

/// Reports volumes without a backup. Backups in `backup.directory` do not count, because they contain only the cluster
/// state.
pub(super) fn unprotected_volumes(seen: &Observations<'_>) -> Option<Finding> {
    let health = health(seen)?;
    if health.unprotected_count == 0 || seen.is_dev_cluster() {
        return None;
    }
    let evidence = format!("backups to a repository are not enabled, so {}", describe_unprotected(health));
    Some(Finding::new(Problem::NoBackups, "the loss of a machine would lose data", evidence, enable_advice()))
}

/// Reports servers without restic. The leader runs it, and any server may become the leader.
fn without_restic(seen: &Observations<'_>) -> Option<Finding> {
    let lacks_it = |health: &BackupHealth| health.enabled && !health.has_restic;
    let servers = seen.diagnoses().filter(|(_, facts)| facts.repository.as_ref().is_some_and(lacks_it));
    let names = Vec::from_iter(servers.map(|(node, _)| format!("node {}", seen.best.name_of(node))));
    (!names.is_empty()).then(|| {
        let evidence = format!("the program restic is missing on {}", names.join(", "));
        let next = NextStep::run("apt install restic").after("on each of these servers");
        Finding::new(Problem::OldBackup, "backups will fail when another server leads", evidence, next)
    })
}

fn health<'a>(seen: &Observations<'a>) -> Option<&'a BackupHealth> {
    seen.best.diagnosis.as_ref()?.repository.as_ref()
}

fn describe_unprotected(health: &BackupHealth) -> String {
    let more = if health.unprotected_count > health.unprotected.len() as u64 { " and more" } else { "" };
    let count = words::count(health.unprotected_count, "volume");
    format!("there is no backup of {count}: {}{more}", health.unprotected.join(", "))
}

fn enable_advice() -> NextStep {
    NextStep::run("capstan backup enable --help").after("choose a repository, such as a bucket of S3")
}
