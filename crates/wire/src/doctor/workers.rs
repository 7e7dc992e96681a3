//! Workers, as the leader knows them from their heartbeats, and clusters that should grow by workers.

use super::{Finding, NextStep, Problem, list, seen::Observations};
use crate::cluster::{WorkerCount, WorkerHealth};

/// The share of the limit of servers from which the doctor warns.
const SERVERS_PERCENT: u64 = 80;

/// Reports the problems of workers, and a cluster that is near its limit of servers.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let Some(facts) = &seen.best.diagnosis else { return Vec::new() };
    let worker_problems = facts.workers.iter().flat_map(|health| worker_findings(health, seen.best.workers));
    // A worker that has named the cause of its alarm has a finding of its own.
    let all_alarms_explained = facts.workers.as_ref().is_some_and(|WorkerHealth { alarmed, .. }| {
        let explained = alarmed.names.iter().filter(|name| facts.machines.contains_key(*name));
        explained.count() as u64 == alarmed.count
    });
    let worker_problems =
        worker_problems.filter(|finding| finding.code != Problem::WorkerAlarm || !all_alarms_explained);
    let server_limit = facts.servers_max.and_then(|max| many_servers(seen.best.members.len() as u64, max));
    worker_problems.chain(server_limit).collect()
}

/// Returns a finding for each kind of problem that workers have. `total_workers` counts the whole cluster.
fn worker_findings(health: &WorkerHealth, total_workers: u64) -> impl Iterator<Item = Finding> {
    let finding = |code, workers: &WorkerCount, [singular, plural]: [&str; 2], next: NextStep| {
        let WorkerCount { count, names } = workers;
        let problem =
            format!("{count} of {total_workers} workers {}", if *count == 1 { singular } else { plural });
        let unnamed = count.saturating_sub(names.len() as u64);
        let evidence =
            if unnamed == 0 { list(names) } else { format!("{} and {unnamed} more", names.join(", ")) };
        let facts = names.iter().map(|name| format!("worker {name} {singular}"));
        (*count > 0).then(|| Finding {
            nodes: names.clone(),
            ..Finding::new(code, problem, evidence, next).with_facts(facts)
        })
    };
    let brake = health.brake.then(|| {
        Finding::new(
            Problem::WorkerBrake,
            "most workers are unreachable, so the leader moves no work away from them",
            "it suspects the network, and waits for five minutes at most",
            "check that workers reach the peer port (8741) of the servers",
        )
    });
    let findings = [
        brake,
        finding(
            Problem::UnreachableWorkers,
            &health.unreachable,
            ["is unreachable", "are unreachable"],
            NextStep::run("capstan node ls --state unreachable --state lost")
                .after("start them, or remove those that are gone with capstan node remove; for a list"),
        ),
        finding(
            Problem::WorkerAlarm,
            &health.alarmed,
            ["has an alarm", "have an alarm"],
            "journalctl -u capstan on these machines has the reason".into(),
        ),
        finding(
            Problem::WorkerBinary,
            &health.other_binary,
            ["runs another binary than the leader", "run another binary than the leader"],
            "install the same release on all servers, then on the workers".into(),
        ),
    ];
    findings.into_iter().flatten()
}

fn many_servers(servers: u64, max: u64) -> Option<Finding> {
    let is_near_limit = servers * 100 >= max.saturating_mul(SERVERS_PERCENT);
    is_near_limit.then(|| {
        Finding::new(
            Problem::ManyServers,
            format!("the cluster has {servers} servers, and admits at most {max}"),
            "each server stores the whole log and all secrets; three or five are enough",
            NextStep::run("capstan node invite --worker").after("add further machines as workers"),
        )
    })
}
