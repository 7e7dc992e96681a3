//! Planted problems and healthy clusters.

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Value, json};

use super::*;
use crate::cluster::{
    AlarmStatus, BackupStatus, BlobStoreStatus, CertificateStatus, Diagnosis, DiskSpace, DrainedNode,
    HostCertificate, ImagePull, MemberRole, NextVersion, Role, StateBudget, Waiting, WorkerCount,
    WorkerHealth,
};

const NOW: &str = "2026-11-20T14:17:00Z";
const GIB: u64 = 1 << 30;

fn at(text: &str) -> UtcTime {
    UtcTime::parse(text).unwrap()
}

/// The status of one of `count` nodes, the first of which leads. All of them are well, and other machines can
/// reach them.
fn status(id: u64, count: u64) -> ClusterStatus {
    let leads = id == 1;
    let node = |node: u64| {
        let (seen, skew) = if leads { (json!(node * 100), json!(3)) } else { (Value::Null, Value::Null) };
        json!({
            "id": node, "address": format!("10.0.0.1{node}:8741"), "http": format!("10.0.0.1{node}:8641"),
            "incarnation": 3, "last_seen_ms": seen, "clock_skew_ms": skew, "zone": "a",
        })
    };
    let member = |node: u64| {
        json!({
            "id": node, "address": "a:1", "role": "any", "votes": true, "no_vote_reason": null,
        })
    };
    let voters: Vec<u64> = (1..=count).collect();
    let status = json!({
        "cluster_id": "5f1d", "node_id": id, "leader_id": 1, "term": 4,
        "state": if leads { "leader" } else { "follower" },
        "last_log": 9, "committed": 9, "applied": 9, "snapshot": 0, "voters": voters, "learners": [],
        "nodes": voters.iter().map(|id| node(*id)).collect::<Vec<_>>(),
        "members": voters.iter().map(|id| member(*id)).collect::<Vec<_>>(),
        "ready": true, "version": 2,
    });
    let diagnosis = Diagnosis {
        led: true,
        auth_required: true,
        disk: Some(DiskSpace {
            path: "/var/lib/capstan".to_owned(),
            free_bytes: 40 * GIB,
            total_bytes: 100 * GIB,
            reserve_bytes: GIB,
            full_in_hours: Some(900),
        }),
        fsync_ms: Some(2),
        workers: leads.then(WorkerHealth::default),
        servers_max: Some(65),
        state_budget: Some(StateBudget {
            used_bytes: 79 * GIB,
            budget_bytes: 100 * GIB,
            node: 2,
            parts: [("variables".to_owned(), 79 * GIB)].into(),
            remedy: Some("delete variables".to_owned()),
        }),
        backups: Some(BackupStatus {
            directory: "/srv/backup".to_owned(),
            every_seconds: 3_600,
            newest_at: Some(at("2026-11-20T13:30:00Z")),
            problem: None,
        }),
        ..Diagnosis::default()
    };
    ClusterStatus { diagnosis: Some(diagnosis), ..serde_json::from_value(status).unwrap() }
}

fn healthy(count: u64) -> Vec<ClusterStatus> {
    (1..=count).map(|id| status(id, count)).collect()
}

fn facts(status: &mut ClusterStatus) -> &mut Diagnosis {
    status.diagnosis.as_mut().unwrap()
}

fn found(statuses: &[ClusterStatus]) -> Vec<Finding> {
    findings(&statuses.iter().collect::<Vec<_>>(), at(NOW))
}

/// What the leader knows about its 10,000 workers.
fn workers(all: &mut [ClusterStatus]) -> &mut WorkerHealth {
    all[0].workers = 10_000;
    facts(&mut all[0]).workers.as_mut().unwrap()
}

fn some_workers(count: u64) -> WorkerCount {
    WorkerCount { count, names: (1..=count.min(10)).map(|number| format!("w{number}")).collect() }
}

/// Changes the nodes of a healthy cluster of three.
type Plant = fn(&mut Vec<ClusterStatus>);

/// A problem, its kind, and a part of the command that fixes it.
const PLANTED: &[(Plant, Problem, &str)] = &[
    (
        |all| {
            // It still names the leader that is gone.
            all.drain(..2);
            facts(&mut all[0]).led = false;
        },
        Problem::NoMajority,
        "run on each: sudo -u capstan capstan recover --plan",
    ),
    (
        |all| {
            for status in all {
                facts(status).led = false;
                status.state = Role::Follower;
            }
        },
        Problem::NoLeader,
        "open the peer port (8741)",
    ),
    (
        |all| {
            let host = "a.example.com".to_owned();
            let error = Some("NXDOMAIN".to_owned());
            facts(&mut all[0]).failing_certificates =
                vec![HostCertificate { host, error, ..HostCertificate::default() }];
        },
        Problem::CertificateExpires,
        "capstan ingress retry a.example.com",
    ),
    (|all| workers(all).brake = true, Problem::WorkerBrake, "the peer port (8741)"),
    (|all| workers(all).unreachable = some_workers(1), Problem::UnreachableWorkers, "--state unreachable"),
    (|all| workers(all).alarmed = some_workers(2), Problem::WorkerAlarm, "journalctl -u capstan"),
    (|all| workers(all).other_binary = some_workers(70), Problem::WorkerBinary, "then on the workers"),
    (|all| facts(&mut all[0]).servers_max = Some(3), Problem::ManyServers, "capstan node invite --worker"),
    (
        |all| {
            let reason = "no machine matches role=bd".to_owned();
            facts(&mut all[0]).unmatched_requests =
                Some(Waiting { count: 1, example: "r".to_owned(), reason });
        },
        Problem::UnmatchedJobs,
        "capstan node ls",
    ),
    // Its other nodes were removed.
    (|all| *all = healthy(1), Problem::TooFewVoters, "capstan node invite --uses 2"),
    (|all| *all = healthy(2), Problem::TooFewVoters, "capstan node invite, "),
    (|all| *all = healthy(4), Problem::EvenVoters, "capstan node invite, "),
    (
        |all| {
            let mut learner = all[0].nodes[2].clone();
            learner.id = 4;
            learner.zone = Some("b".to_owned());
            all[0].nodes.push(learner);
            all.push(status(4, 3));
        },
        Problem::OneZone,
        "capstan node invite --replaces 2",
    ),
    (
        |all| {
            all.pop();
            all[0].nodes[2].last_seen_ms = Some(240_000);
            all[0].nodes[2].lost = true;
        },
        Problem::SilentNode,
        "start node 3; if its disk is lost: capstan node invite --replaces 3",
    ),
    (
        |all| {
            all.pop();
            all[0].nodes[2].last_seen_ms = Some(240_000);
            all[0].version = Some(1);
            all[0].members.clear();
            all[0].next_version = next_version(&[3], &[]);
        },
        Problem::SilentNode,
        "capstan cluster finalize --without 3, and then capstan node invite",
    ),
    (
        |all| {
            all.pop();
            all[0].nodes[2].last_seen_ms = None;
            all[0].members[2].role = MemberRole::Leaving;
        },
        Problem::SilentNode,
        "capstan node remove 3 --lost",
    ),
    (
        |all| all[0].nodes[1].last_seen_ms = Some(9_000),
        Problem::SilentNode,
        "open the peer port (8741) between node 2 and the others",
    ),
    (
        |all| all[0].members[2].replication_error = Some("its log ends at entry 4 of 9".to_owned()),
        Problem::SilentNode,
        "large packets (MTU) reach a:1; if its data directory is a copy: capstan node invite --replaces 3",
    ),
    // It has joined with an address that the leader cannot reach.
    (
        |all| {
            let mut member = all[0].members[2].clone();
            member.id = 4;
            member.replication_error = Some("connection refused".to_owned());
            all[0].members.push(member);
        },
        Problem::SilentNode,
        "to give it up: capstan node remove 4 --lost",
    ),
    // One node responds, and the leader hears the others.
    (|all| all.truncate(1), Problem::UncheckedNode, "on node 2: capstan cluster doctor"),
    (|all| drop(all.drain(..1)), Problem::UncheckedNode, "on node 1: capstan cluster doctor"),
    // The others may make backups.
    (
        |all| {
            all.drain(..2);
            facts(&mut all[0]).backups = None;
        },
        Problem::UncheckedNode,
        "on node 1: capstan cluster doctor",
    ),
    // Another node has begun to lead since.
    (
        |all| (all[0].nodes[1].last_seen_ms, all[0].nodes[1].lost) = (None, true),
        Problem::SilentNode,
        "open the peer port (8741) between node 2 and the others",
    ),
    (
        |all| {
            let member = &mut all[0].members[2];
            member.votes = false;
            member.is_blocked = true;
            member.no_vote_reason = Some("it does not have the whole log yet".to_owned());
        },
        Problem::BlockedVoter,
        "capstan node invite --replaces 3",
    ),
    (
        |all| all[0].nodes[1].clock_skew_ms = Some(-3_200),
        Problem::WrongClock,
        "on node 2: timedatectl set-ntp true",
    ),
    (
        |all| facts(&mut all[0]).disk.as_mut().unwrap().free_bytes = GIB / 2,
        Problem::DiskFills,
        "on node 1, find what fills the disk: du ",
    ),
    (
        |all| facts(&mut all[1]).disk.as_mut().unwrap().full_in_hours = Some(50),
        Problem::DiskFills,
        "on node 2, find what fills the disk: du ",
    ),
    (
        |all| {
            facts(&mut all[2]).fsync_ms = Some(7_000);
            all[0].nodes[2].last_seen_ms = Some(9_000);
        },
        Problem::SlowDisk,
        "check the storage of node 3",
    ),
    (|all| facts(&mut all[2]).fsync_ms = Some(640), Problem::SlowDisk, "capstan node invite --replaces 3"),
    (
        |all| facts(&mut all[0]).state_budget.as_mut().unwrap().used_bytes = 80 * GIB,
        Problem::StateNearlyFull,
        "delete variables, or give node 2 more memory",
    ),
    (
        |all| facts(&mut all[0]).unconfined_tokens = 1,
        Problem::MonitoringReadsRequests,
        "capstan auth set --confine-monitoring true",
    ),
    (
        |all| facts(&mut all[0]).misspelt_tokens = vec!["k7 (deploy@shpo)".to_owned()],
        Problem::MonitoringReadsRequests,
        "capstan token revoke k7",
    ),
    (|all| facts(&mut all[1]).diverged = true, Problem::StateDiffers, "capstan node invite --replaces 2"),
    (
        |all| all.iter_mut().for_each(|status| facts(status).bugs = 1),
        Problem::Bug,
        "capstan cluster bundle support.tar.gz",
    ),
    (|all| all[0].next_version = next_version(&[], &[2]), Problem::VersionHeld, "capstan cluster finalize"),
    (
        |all| all[0].next_version = next_version(&[3], &[]),
        Problem::VersionBlocked,
        "install the new binary on node 3",
    ),
    (
        |all| facts(&mut all[1]).plain_http = vec!["10.0.0.99".to_owned()],
        Problem::PlainHttp,
        "capstan settings set plain_http loopback",
    ),
    (
        |all| {
            let file = "/etc/capstan/tls.pem".to_owned();
            let expires_at = at("2026-11-23T00:00:00Z");
            facts(&mut all[1]).certificate = Some(CertificateStatus { file, expires_at });
        },
        Problem::CertificateExpires,
        "on node 2, put a new certificate into /etc/capstan/tls.pem",
    ),
    (
        |all| facts(&mut all[1]).work_is_admin = true,
        Problem::WorkIsAdmin,
        "on node 2, as root: capstan isolate",
    ),
    (|all| facts(&mut all[0]).auth_required = false, Problem::AuthOff, "capstan auth require"),
    (
        |all| all.iter_mut().for_each(|status| facts(status).backups = None),
        Problem::NoBackups,
        "set backup.directory on a node",
    ),
    (
        |all| facts(&mut all[2]).backups.as_mut().unwrap().newest_at = Some(at("2026-11-20T11:00:00Z")),
        Problem::OldBackup,
        "give node 3 room and access to /srv/backup",
    ),
    (
        |all| {
            for status in all {
                let drained = [1, 2, 3].map(|id| DrainedNode { id, since: at("2026-11-01T00:00:00Z") });
                let facts = facts(status);
                facts.held = true;
                facts.drained = drained.to_vec();
                facts.waiting_requests = Some(waiting("dc09okv27dee2uaoehqg", "no node takes work"));
            }
        },
        Problem::NotReleased,
        "capstan cluster release",
    ),
    (
        |all| {
            // The leader has started an hour ago.
            facts(&mut all[0]).drained = vec![DrainedNode { id: 2, since: at("2026-11-20T13:00:00Z") }];
            facts(&mut all[2]).drained = vec![DrainedNode { id: 2, since: at("2026-11-18T13:00:00Z") }];
        },
        Problem::Drained,
        "capstan node undrain 2",
    ),
    (
        |all| {
            let reason = "no node that takes work has the job type pack";
            facts(&mut all[0]).waiting_requests = Some(waiting("dc09okv27dee2uaoehqg", reason));
        },
        Problem::WaitingRequests,
        "add the job type",
    ),
    (
        |all| {
            facts(&mut all[0]).unplaced_instances = Some(waiting("hello", "insufficient resources: memory"));
        },
        Problem::UnplacedInstances,
        "capstan lrp explain hello",
    ),
    (
        |all| facts(&mut all[0]).missed_schedules = Some(waiting("backup/nightly", "there is no arg 'dir'")),
        Problem::MissedSchedule,
        "capstan trigger run backup/nightly",
    ),
    (
        |all| facts(&mut all[0]).imageless_instances = Some(waiting("db", "no cell runs images")),
        Problem::UnplacedInstances,
        "set cell.images = true",
    ),
    (
        |all| facts(&mut all[0]).stranded_lrps = Some(waiting("db", "cell-2 is drained")),
        Problem::StrandedLrp,
        "capstan lrp explain db",
    ),
    (
        |all| facts(&mut all[0]).blobs = Some(BlobStoreStatus { used_bytes: 8 * GIB, ..blob_store() }),
        Problem::DiskFills,
        "capstan settings set blob_quota_mb 16384",
    ),
    (
        |all| facts(&mut all[0]).blobs = Some(BlobStoreStatus { count: 80, ..blob_store() }),
        Problem::DiskFills,
        "artifact_days",
    ),
    (
        |all| facts(&mut all[0]).blobs = Some(BlobStoreStatus { underreplicated: 1, ..blob_store() }),
        Problem::Alarm,
        "free disk space",
    ),
    (
        |all| facts(&mut all[0]).blobs = Some(BlobStoreStatus { lost: 1, ..blob_store() }),
        Problem::Alarm,
        "copy the directory blobs",
    ),
    (
        |all| {
            let lost_images = vec!["images.capstan/web".to_owned()];
            facts(&mut all[0]).blobs =
                Some(BlobStoreStatus { lost: 3, lost_of_images: 3, lost_images, ..blob_store() });
        },
        Problem::Alarm,
        "push each again",
    ),
    (
        |all| facts(&mut all[0]).lost_volumes = Some(waiting("data", "it was on cell-4")),
        Problem::LostVolume,
        "capstan volume move data --node",
    ),
    (
        |all| facts(&mut all[2]).pulls = vec![pull("2026-11-20T14:10:00Z", Some("connection refused"))],
        Problem::PullFails,
        "free disk space of node 3",
    ),
    (
        |all| facts(&mut all[2]).alarms = vec![alarm(Problem::Alarm, "the cluster refused the specs")],
        Problem::Alarm,
        "journalctl -u capstan on node 3",
    ),
];

fn blob_store() -> BlobStoreStatus {
    BlobStoreStatus {
        used_bytes: 7 * GIB,
        quota_bytes: 10 * GIB,
        count: 79,
        count_max: 100,
        ..Default::default()
    }
}

fn alarm(code: Problem, text: &str) -> AlarmStatus {
    AlarmStatus { code, text: text.to_owned() }
}

fn waiting(example: &str, reason: &str) -> Waiting {
    Waiting { count: 2, example: example.to_owned(), reason: reason.to_owned() }
}

fn pull(since: &str, error: Option<&str>) -> ImagePull {
    let image = "postgres:16".to_owned();
    let error = error.map(str::to_owned);
    ImagePull { image, since: at(since), progress: String::new(), error }
}

fn next_version(missing: &[u64], held_by: &[u64]) -> Option<NextVersion> {
    Some(NextVersion { to: 3, at: None, missing: missing.to_vec(), held_by: held_by.to_vec() })
}

#[test]
fn each_planted_problem_is_found_alone_and_with_its_command() {
    for (plant, code, next) in PLANTED {
        let mut all = healthy(3);
        plant(&mut all);
        let found = found(&all);
        let codes: Vec<Problem> = found.iter().map(|finding| finding.code).collect();
        assert_eq!(codes, [*code], "{found:#?}");
        assert!(found[0].next.contains(next), "{code:?}: {}", found[0].next);
    }
}

#[test]
fn one_of_several_is_called_an_example() {
    for (count, evidence) in [(1, "db: cell-2 is down"), (3, "for example db: cell-2 is down")] {
        let mut all = healthy(3);
        facts(&mut all[0]).stranded_lrps = Some(Waiting { count, ..waiting("db", "cell-2 is down") });
        assert_eq!(found(&all)[0].evidence, evidence);
    }
}

#[test]
fn healthy_clusters_cause_no_findings() {
    for count in [3, 5, 7] {
        assert_eq!(found(&healthy(count)), vec![], "{count} voters");
    }
    let changes: &[(&str, Plant)] = &[
        ("nodes of the first release", |all| {
            for status in all {
                status.diagnosis = None;
                status.version = None;
                status.members = vec![];
            }
        }),
        ("a leader has begun to lead just now", |all| all[0].nodes[1].last_seen_ms = None),
        ("an upgrade becomes final by itself", |all| {
            let at = Some(at("2026-11-21T00:00:00Z"));
            all[0].next_version = next_version(&[], &[]).map(|next| NextVersion { at, ..next });
        }),
        ("a node is drained for an hour of maintenance", |all| {
            facts(&mut all[0]).drained = vec![DrainedNode { id: 2, since: at("2026-11-20T13:00:00Z") }];
        }),
        ("one pull is slow, and another has just failed", |all| {
            let failed = pull("2026-11-20T14:16:00Z", Some("too many requests"));
            facts(&mut all[1]).pulls = vec![pull("2026-11-20T13:00:00Z", None), failed];
        }),
        ("voters in several zones, and a learner", |all| {
            all[0].nodes[1].zone = Some("b".to_owned());
            let mut learner = all[0].nodes[2].clone();
            learner.id = 4;
            all[0].nodes.push(learner);
            all[0].learners = vec![4];
            all.push(status(4, 3));
        }),
        ("a single node, as its operator founded it", |all| {
            *all = healthy(1);
            facts(&mut all[0]).one_voter_is_enough = true;
        }),
        ("only one node makes backups", |all| {
            for status in &mut all[1..] {
                facts(status).backups = None;
            }
        }),
        ("a development cluster of four on a busy machine, without tokens and backups", |all| {
            *all = healthy(4);
            for status in all {
                for node in &mut status.nodes {
                    node.http = format!("127.0.0.1:864{}", node.id);
                }
                facts(status).auth_required = false;
                facts(status).backups = None;
                facts(status).fsync_ms = Some(900);
                facts(status).work_is_admin = true;
                facts(status).disk.as_mut().unwrap().full_in_hours = Some(9);
            }
        }),
    ];
    for (what, change) in changes {
        let mut all = healthy(3);
        change(&mut all);
        assert_eq!(found(&all), vec![], "{what}");
    }
    assert_eq!(found(&[]), vec![]);
}

#[test]
fn a_node_that_fails_between_two_polls_is_a_lasting_problem() {
    let mut all = healthy(3);
    all.pop();
    let first = found(&all);
    all[0].nodes[2].last_seen_ms = Some(6_000);
    let codes: Vec<Problem> = lasting(&first, found(&all)).iter().map(|finding| finding.code).collect();
    assert_eq!((first[0].code, codes), (Problem::UncheckedNode, vec![Problem::SilentNode]));
}

#[test]
fn a_finding_has_the_names_of_its_servers() {
    let mut all = healthy(3);
    all.truncate(1);
    all[0].nodes[1].name = Some("db-7".to_owned());
    assert_eq!(found(&all)[0].problem, "nodes db-7 and 3 could not be checked");
    all[0].nodes[1].clock_skew_ms = Some(5_000);
    let problem = found(&all).swap_remove(1).problem;
    assert!(problem.starts_with("the clock of node db-7 is "), "{problem}");
}

#[test]
fn a_finding_names_ten_workers_and_counts_the_others() {
    let cases = [
        (1, "1 of 10000 workers is unreachable", "w1"),
        (3, "3 of 10000 workers are unreachable", "w1, w2 and w3"),
        (900, "900 of 10000 workers are unreachable", "w1, w2, w3, w4, w5, w6, w7, w8, w9, w10 and 890 more"),
    ];
    for (count, problem, evidence) in cases {
        let mut all = healthy(3);
        workers(&mut all).unreachable = some_workers(count);
        let found = found(&all);
        assert_eq!((&*found[0].problem, &*found[0].evidence), (problem, evidence));
    }
}

#[test]
fn an_alarm_with_its_own_finding_is_named_once() {
    let mut all = healthy(3);
    let problem = "the newest backup in /srv/backup is 3h old: the disk is full";
    facts(&mut all[0]).backups.as_mut().unwrap().problem = Some(problem.to_owned());
    facts(&mut all[0]).auth_required = false;
    facts(&mut all[0]).alarms = vec![alarm(Problem::OldBackup, problem)];
    facts(&mut all[1]).alarms = vec![alarm(Problem::AuthOff, "anybody may call")];
    let found = found(&all);
    let codes: Vec<Problem> = found.iter().map(|finding| finding.code).collect();
    assert_eq!(codes, [Problem::AuthOff, Problem::OldBackup], "{found:#?}");
    assert_eq!(found[1].evidence, problem);
}

#[test]
fn an_alarm_is_named_if_nothing_else_shows_its_problem() {
    let mut all = healthy(3);
    facts(&mut all[1]).alarms = vec![alarm(Problem::AuthOff, "anybody may call")];
    // Nodes of the first release send only the strings of their alarms.
    all[2].diagnosis = None;
    all[2].alarms = vec!["the checksum differs".to_owned()];
    let named: Vec<String> = found(&all).into_iter().map(|finding| finding.problem).collect();
    assert_eq!(named, ["anybody may call", "the checksum differs"]);
}

#[test]
fn a_lost_node_may_be_the_one_that_makes_backups() {
    let mut all = [status(1, 3), status(2, 3)];
    for status in &mut all {
        facts(status).backups = None;
        status.nodes[2].lost = true;
    }
    assert!(found(&all).iter().all(|finding| finding.code != Problem::NoBackups));
}

#[test]
fn an_outage_comes_first_and_other_findings_name_their_machine() {
    let mut all = [status(1, 3), status(2, 3), status(3, 3)];
    for status in &mut all {
        facts(status).time_ahead_seconds = Some(7_200);
    }
    let disk = json!({ "path": "/work", "free_bytes": 1, "total_bytes": 100, "reserve_bytes": 5 });
    let news: Diagnosis = serde_json::from_value(json!({
        "outages": [{ "process_guid": "shop-web", "sites": ["shop.test"] }],
        "machines": { "w1": { "disks": [disk], "lost_address": "10.0.0.14" } },
        "workers": { "alarmed": { "count": 1, "names": ["w1"] } },
        "unenforced_memory": { "count": 1, "example": "w1", "reason": "no controller" },
    }))
    .unwrap();
    let Diagnosis { outages, machines, workers, unenforced_memory, .. } = news;
    *facts(&mut all[0]) =
        Diagnosis { outages, machines, workers, unenforced_memory, ..facts(&mut all[0]).clone() };
    let starts = [
        "shop.test is down",
        "the disk of node w1 is full",
        "the time of the cluster is 2 h",
        "node w1 no longer has the address 10.0.0.14",
        "node w1 cannot enforce",
    ];
    let found = found(&all);
    assert!(
        found.len() == starts.len()
            && found.iter().zip(starts).all(|(it, start)| it.problem.starts_with(start)),
        "{found:#?}"
    );
}

#[test]
fn a_lack_of_inodes_is_not_told_in_bytes() {
    let mut all = [status(1, 3), status(2, 3), status(3, 3)];
    let disk = facts(&mut all[1]).disk.as_mut().unwrap();
    disk.free_bytes = 0;
    let machines = json!({ "2": { "scarce_inodes": { &disk.path: 7 } } });
    facts(&mut all[1]).machines = serde_json::from_value(machines).unwrap();
    let [finding] = &found(&all)[..] else { panic!("{:#?}", found(&all)) };
    assert!(
        finding.evidence.contains("7 inodes are free") && finding.next.contains("--inodes"),
        "{finding:?}"
    );
}

/// Each alert has the label `problem` with the code of the finding that explains it.
#[test]
fn the_alerts_follow_the_findings() {
    let alerts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/monitoring/alerts.yaml");
    let alerts = fs::read_to_string(alerts).unwrap();
    let labels: BTreeSet<&str> =
        alerts.lines().filter_map(|line| line.trim().strip_prefix("problem: ")).collect();
    let code = |problem: &Problem| serde_json::to_value(problem).unwrap().as_str().unwrap().to_owned();
    let known: BTreeSet<String> = PLANTED.iter().map(|(_, problem, _)| code(problem)).collect();
    let known: BTreeSet<&str> = known.iter().map(String::as_str).collect();
    let without_alert: Vec<&str> = known.difference(&labels).copied().collect();
    // No metric has the zones, a blocked voter shows as a missing one, and Prometheus scrapes every node.
    assert_eq!(without_alert, ["blocked_voter", "one_zone", "unchecked_node"]);
    assert_eq!(labels.difference(&known).collect::<Vec<_>>(), Vec::<&&str>::new());
}

/// Lets a server of a cluster of three fail to resolve the name of another one.
fn fail_lookup(all: &mut [ClusterStatus], from: usize, to: u64, is_remembered: bool) {
    let name = json!({ "node": to, "host": format!("server{to}"), "error": "refused", "is_remembered": is_remembered });
    let machines = json!({ from.to_string(): { "unresolved_names": [name] } });
    facts(&mut all[from - 1]).machines = serde_json::from_value(machines).unwrap();
}

fn connect_all(all: &mut [ClusterStatus]) {
    for status in all {
        let others = (1..=3).filter(|peer| *peer != status.node_id).collect();
        facts(status).connected_peers = others;
    }
}

#[test]
fn a_port_is_blamed_only_without_a_connection_and_with_working_dns() {
    let symptoms: [Plant; 4] = [
        |all| all[0].members[2].replication_error = Some("its log ends at entry 4 of 9".to_owned()),
        |all| all[0].nodes[2].last_seen_ms = Some(9_000),
        |all| {
            all[0].nodes[2].last_seen_ms = Some(9_000);
            all.truncate(2);
        },
        |all| {
            for status in all {
                facts(status).led = false;
                status.state = Role::Follower;
            }
        },
    ];
    let blames_port = |advice: &str| advice.contains("peer port") || advice.contains("firewall");
    for symptom in symptoms {
        let advice = |cause: Plant| {
            let mut all = healthy(3);
            cause(&mut all);
            symptom(&mut all);
            found(&all).remove(0).next
        };
        let closed = advice(|_| {});
        assert!(blames_port(&closed), "{closed}");
        let slow = advice(|all| connect_all(all));
        assert!(slow.contains("packet loss") && !blames_port(&slow), "{slow}");
        let unresolved = advice(|all| fail_lookup(all, 1, 3, false));
        assert!(unresolved.contains("getent hosts server3") && !blames_port(&unresolved), "{unresolved}");
    }
}

#[test]
fn a_disk_that_hangs_explains_a_missing_leader() {
    let mut all = healthy(3);
    all.remove(0);
    connect_all(&mut all);
    for status in &mut all {
        facts(status).led = false;
    }
    facts(&mut all[1]).fsync_ms = Some(7_000);
    assert_eq!(found(&all)[0].next, "check the storage of node 3");
}

#[test]
fn a_node_that_only_dials_out_has_a_closed_port() {
    let mut all = healthy(3);
    connect_all(&mut all);
    facts(&mut all[0]).connected_peers = vec![2];
    all[0].nodes[2].last_seen_ms = Some(9_000);
    assert!(found(&all)[0].next.starts_with("open the peer port"), "{:#?}", found(&all));
}

#[test]
fn failed_lookups_are_one_finding_while_remembered_addresses_work() {
    let mut all = healthy(3);
    fail_lookup(&mut all, 1, 2, true);
    fail_lookup(&mut all, 2, 3, true);
    let [finding] = &found(&all)[..] else { panic!("{:#?}", found(&all)) };
    assert_eq!(finding.problem, "DNS fails: nodes 1 and 2 cannot resolve server2 and server3");
    assert!(finding.evidence.starts_with("refused; the last known addresses are in use"), "{finding:?}");
}

#[test]
fn the_third_lost_term_is_a_finding_that_names_the_timing_settings() {
    let mut all = healthy(3);
    facts(&mut all[1]).lost_terms = 2;
    assert_eq!(found(&all), []);
    facts(&mut all[2]).lost_terms = 1;
    let [finding] = &found(&all)[..] else { panic!("{:#?}", found(&all)) };
    assert!(finding.evidence.contains("nodes 2 and 3 lost the leadership 3 times"), "{finding:?}");
    assert!(finding.next.contains("timing.election_max"), "{finding:?}");
}

#[test]
fn the_consequences_of_a_lost_node_stand_below_it() {
    let mut leader = status(1, 3);
    leader.nodes[2].lost = true;
    let down = leader.name_of(3);
    let facts = leader.diagnosis.as_mut().unwrap();
    let outage = |guid: &str| serde_json::from_value(json!({ "process_guid": guid })).unwrap();
    facts.outages = vec![outage("db"), outage("crashes")];
    facts.stranded_lrps = Some(Waiting { count: 1, example: "db".to_owned(), reason: String::new() });
    facts.dead_proxies.insert(down.clone(), "10.0.0.13".to_owned());
    facts.blocked.insert("lrp/db".to_owned(), down);

    let flat = findings(&[&leader, &status(2, 3)], at(NOW));
    assert_eq!(flat.len(), 5, "programs still get each finding: {flat:?}");
    let folded = fold(flat);
    let shown = Vec::from_iter(folded.iter().map(|it| (it.code, it.consequences.len())));
    assert_eq!(shown, [(Problem::SilentNode, 3), (Problem::Alarm, 0)]);
    assert_eq!(folded[0].blocked_lrps, ["db"]);
}

#[test]
fn a_disk_gains_a_fact_only_when_it_gets_worse() {
    let facts_with = |free_bytes: u64, hours: u64| {
        let mut leader = status(1, 3);
        let disk = leader.diagnosis.as_mut().unwrap().disk.as_mut().unwrap();
        disk.free_bytes = free_bytes;
        disk.full_in_hours = Some(hours);
        findings(&[&leader, &status(2, 3), &status(3, 3)], at(NOW)).remove(0).facts
    };
    let fills = facts_with(9 * GIB, 50);
    let nearly_full = facts_with(GIB + 1, 1);
    let full = facts_with(0, 0);
    assert_eq!(fills, facts_with(5 * GIB, 20));
    assert!(nearly_full.starts_with(&fills) && full.starts_with(&nearly_full));
    assert_eq!([fills.len(), nearly_full.len(), full.len()], [1, 2, 3]);
}
