//! Workers, as the leader knows them from their heartbeats, and clusters that should grow by workers.

use super::{Finding, NextStep, Problem, list, seen::Observations};
use crate::cluster::{WorkerCount, WorkerHealth};

/// The share of the limit of servers from which the doctor warns.
const SERVERS_PERCENT: u64 = 80;

pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let Some(facts) = &seen.best.diagnosis else { return Vec::new() };
    let of_workers = facts.workers.iter().flat_map(|health| worker_findings(health, seen.best.workers));
    // A worker that has named the cause of its alarm has a finding of its own.
    let are_explained = facts.workers.as_ref().is_some_and(|WorkerHealth { alarmed, .. }| {
        let explained = alarmed.names.iter().filter(|name| facts.machines.contains_key(*name));
        explained.count() as u64 == alarmed.count
    });
    let of_workers = of_workers.filter(|finding| finding.code != Problem::WorkerAlarm || !are_explained);
    let of_servers = facts.servers_max.and_then(|max| many_servers(seen.best.members.len() as u64, max));
    of_workers.chain(of_servers).collect()
}

/// Returns a finding for each kind of problem that workers have. `all` is the number of workers in the cluster.
fn worker_findings(health: &WorkerHealth, all: u64) -> impl Iterator<Item = Finding> {
    let finding = |code, workers: &WorkerCount, [one, many]: [&str; 2], next: NextStep| {
        let WorkerCount { count, names } = workers;
        let problem = format!("{count} of {all} workers {}", if *count == 1 { one } else { many });
        let more = count.saturating_sub(names.len() as u64);
        let named = if more == 0 { list(names) } else { format!("{} and {more} more", names.join(", ")) };
        let facts = names.iter().map(|name| format!("worker {name} {one}"));
        (*count > 0).then(|| Finding {
            nodes: names.clone(),
            ..Finding::new(code, problem, named, next).with_facts(facts)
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
