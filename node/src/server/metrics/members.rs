//! The metrics of the members, and of this node among them. The alerts in `deploy/monitoring` use them.

use std::collections::BTreeSet;

use capstan_api::{
    blob_store, host_certificates, is_certificate_failing, lost_volumes, metrics::Metric, ports::NodeHealth,
    stranded_lrps,
};
use capstan_client::cluster::WorkerHealth;
use capstan_model::{
    backups::view,
    cluster::members::SERVERS_MAX,
    machine::{budget::StatePart, state::State},
    requests::request::RequestState,
    time::Timestamp,
};
use capstan_raft_store::{
    handle::{ClusterHandle, RaftStatus, Role},
    ports::Clock,
};

use crate::{os::clock::SystemClock, server::health::Health};

const VERSION: Metric = Metric::gauge("capstan_cluster_version", &[], "Version of the cluster");
const HELD: Metric =
    Metric::gauge("capstan_cluster_held", &[], "1 while a restored cluster waits for its release, else 0");
const AUTH: Metric = Metric::gauge("capstan_auth_required", &[], "1 if every API call needs a token, else 0");
const MEMBERS: Metric = Metric::gauge("capstan_members", &["role"], "Members of the cluster: voter, learner");
const NODES: Metric = Metric::gauge("capstan_nodes", &["state"], "Servers: up, draining, lost");
const SERVERS: Metric = Metric::gauge("capstan_servers_max", &[], "Most servers that the cluster admits");
const WORKERS: Metric = Metric::gauge("capstan_workers", &[], "Workers of the cluster");
const UNMATCHED: Metric =
    Metric::gauge("capstan_requests_unmatched", &[], "Requests with jobs that no available machine can run");
const WAITING: Metric =
    Metric::gauge("capstan_requests_waiting", &[], "Requests that wait for a node that can run them");
const MISSED: Metric = Metric::gauge(
    "capstan_schedules_missed",
    &[],
    "Schedules that have missed a start, and have started no request since",
);
const STRANDED: Metric = Metric::gauge(
    "capstan_lrps_stranded",
    &[],
    "LRPs that are pinned to a node that is unreachable, lost or drained",
);
const CERTIFICATES_FAILING: Metric = Metric::gauge(
    "capstan_ingress_certificates_failing",
    &[],
    "Hosts that get no certificate, or whose own one expires within 14 days",
);
const CERTIFICATE_EXPIRES: Metric = Metric::gauge(
    "capstan_ingress_certificate_expires_seconds",
    &[],
    "Unix time at which the first certificate of a host expires; 0 without any",
);
const LOST_VOLUMES: Metric = Metric::gauge("capstan_volumes_lost", &[], "Volumes whose node was removed");
const BACKUP_SUBJECTS: Metric = Metric::gauge(
    "capstan_backup_subjects",
    &["state"],
    "Stacks, volumes and the cluster itself, by their backups in the repository: ok, problem; 0 while those are disabled",
);
const BLOBS: Metric =
    Metric::gauge("capstan_blobs", &["copies"], "Blobs by their copies: enough, too_few, none");
const BLOB_BYTES: Metric =
    Metric::gauge("capstan_blob_bytes", &[], "Size of all blobs, with running uploads");
const BLOB_QUOTA: Metric =
    Metric::gauge("capstan_blob_quota_bytes", &[], "Size from which the blob store refuses uploads");
const BLOCKERS: Metric = Metric::gauge(
    "capstan_version_blockers",
    &["reason"],
    "Nodes that keep the cluster from its next version: unsupported, held",
);
const STATE: Metric =
    Metric::gauge("capstan_state_bytes", &["part"], "Estimated memory of each part of the cluster state");
const BUDGET: Metric = Metric::gauge(
    "capstan_state_budget_bytes",
    &[],
    "Size of the state from which the cluster refuses growth; absent before cluster version 4",
);
const UNCONFINED: Metric = Metric::gauge(
    "capstan_unconfined_tokens",
    &[],
    "Tokens with only the roles metrics and endpoints that may read and start requests",
);

/// The same on every node.
pub(super) const OF_CLUSTER: &[Metric] = &[
    VERSION,
    HELD,
    AUTH,
    MEMBERS,
    NODES,
    SERVERS,
    WORKERS,
    UNMATCHED,
    WAITING,
    MISSED,
    STRANDED,
    CERTIFICATES_FAILING,
    CERTIFICATE_EXPIRES,
    LOST_VOLUMES,
    BACKUP_SUBJECTS,
    BLOBS,
    BLOB_BYTES,
    BLOB_QUOTA,
    BLOCKERS,
    STATE,
    BUDGET,
    UNCONFINED,
];

const IS_LEADER: Metric = Metric::gauge("capstan_raft_is_leader", &[], "1 if this node leads, else 0");
const IS_VOTER: Metric = Metric::gauge("capstan_raft_is_voter", &[], "1 if this node votes, else 0");
const TERM: Metric = Metric::gauge("capstan_raft_term", &[], "Raft term of this node");
const LAST_LOG: Metric = Metric::gauge("capstan_raft_last_log", &[], "Last entry in the log of this node");
const APPLIED: Metric = Metric::gauge("capstan_raft_applied", &[], "Last entry that this node has applied");
const LAG: Metric =
    Metric::gauge("capstan_peer_lag_entries", &["peer"], "Entries that a peer of this leader lacks, else 0");
const STALLED: Metric = Metric::gauge(
    "capstan_peer_stalled",
    &["peer"],
    "1 if a peer of this leader has lacked a committed entry for seconds, else 0",
);
const SKEW: Metric = Metric::gauge(
    "capstan_clock_skew_seconds",
    &[],
    "Difference between the clock of this node and the median of the voters",
);
const DISK_FREE: Metric =
    Metric::gauge("capstan_disk_free_bytes", &[], "Free space on the file system with the data of this node");
const DISK_SIZE: Metric =
    Metric::gauge("capstan_disk_size_bytes", &[], "Size of the file system with the data of this node");
const DIFFERS: Metric = Metric::gauge(
    "capstan_state_differs",
    &[],
    "1 if the state of this node differs from that of the majority, else 0",
);
const BUGS: Metric =
    Metric::counter("capstan_bugs_total", &[], "Commands that have failed at this node because of a bug");
const WORK_IS_ADMIN: Metric = Metric::gauge(
    "capstan_work_is_admin",
    &[],
    "1 if jobs, tasks or instances can read the keys of this node, else 0",
);
const ALARMS: Metric = Metric::gauge("capstan_alarms", &[], "Alarms of this node, as its status has them");
const PULLS_FAILING: Metric =
    Metric::gauge("capstan_image_pulls_failing", &[], "Running pulls of images that had a failed attempt");

const CONNECTIONS: Metric =
    Metric::gauge("capstan_worker_connections", &[], "Workers that are connected to this server");
const UNHEALTHY: Metric = Metric::gauge(
    "capstan_workers_unhealthy",
    &["reason"],
    "Workers with a problem if this node leads, else 0: unreachable, alarm, other_binary",
);
const BRAKE: Metric = Metric::gauge(
    "capstan_workers_brake",
    &[],
    "1 if this node leads and moves no work because most workers are unreachable, else 0",
);

pub(super) const OF_NODE: &[Metric] = &[
    CONNECTIONS,
    UNHEALTHY,
    BRAKE,
    PULLS_FAILING,
    IS_LEADER,
    IS_VOTER,
    TERM,
    LAST_LOG,
    APPLIED,
    LAG,
    STALLED,
    SKEW,
    DISK_FREE,
    DISK_SIZE,
    DIFFERS,
    BUGS,
    ALARMS,
    WORK_IS_ADMIN,
];

/// Sets the gauges that describe the whole cluster: settings, members, waiting work, certificates, storage, and the
/// nodes that block an upgrade.
pub(super) fn sample_cluster(state: &State, cluster: &ClusterHandle, raft: &RaftStatus) {
    let set_flag = |metric: Metric, holds: bool| metric.as_gauge(&[]).set(f64::from(u8::from(holds)));
    VERSION.as_gauge(&[]).set(f64::from(state.version()));
    set_flag(HELD, state.is_held());
    set_flag(AUTH, state.auth.policy().required);
    UNCONFINED.as_gauge(&[]).set(state.auth.unconfined_tokens().count() as f64);
    for part in StatePart::ALL {
        STATE.as_gauge(&[part.name()]).set(state.usage().of(part) as f64);
    }
    if let Some(budget) = state.budget() {
        BUDGET.as_gauge(&[]).set(budget.bytes as f64);
    }

    for (role, count) in [("voter", raft.voters.len()), ("learner", raft.learners.len())] {
        MEMBERS.as_gauge(&[role]).set(count as f64);
    }
    let mut up = 0_u32;
    let mut draining = 0_u32;
    let mut lost = 0_u32;
    for (_, record) in state.nodes.iter().filter(|(node, _)| !state.is_gone(**node)) {
        let count = match &**record {
            record if record.lost => &mut lost,
            record if record.is_available() => &mut up,
            _ => &mut draining,
        };
        *count += 1;
    }
    for (state, count) in [("up", up), ("draining", draining), ("lost", lost)] {
        NODES.as_gauge(&[state]).set(f64::from(count));
    }
    SERVERS.as_gauge(&[]).set(SERVERS_MAX as f64);
    WORKERS.as_gauge(&[]).set(state.workers.len() as f64);

    let unmatched: BTreeSet<_> = state.unmatched_parts().map(|(request, _)| request).collect();
    UNMATCHED.as_gauge(&[]).set(unmatched.len() as f64);
    let unowned_states = [RequestState::Pending, RequestState::Suspended];
    let unowned = unowned_states.into_iter().flat_map(|request_state| state.requests.in_state(request_state));
    WAITING.as_gauge(&[]).set(unowned.filter(|live| live.may_begin()).count() as f64);
    MISSED.as_gauge(&[]).set(state.triggers.missing().count() as f64);
    STRANDED.as_gauge(&[]).set(stranded_lrps(state).len() as f64);

    let certificates = host_certificates(state);
    let now = SystemClock.wall();
    let failing = certificates.iter().filter(|certificate| is_certificate_failing(certificate, now));
    CERTIFICATES_FAILING.as_gauge(&[]).set(failing.count() as f64);
    let first_expiry = certificates.iter().filter_map(|certificate| certificate.expires_at).min();
    CERTIFICATE_EXPIRES.as_gauge(&[]).set(first_expiry.map_or(0.0, |end| end.unix_nanos() as f64 / 1e9));

    LOST_VOLUMES.as_gauge(&[]).set(lost_volumes(state).count() as f64);
    sample_backups(state, now);
    let blobs = blob_store(state, &raft.voters);
    let enough = blobs.count - blobs.underreplicated - blobs.lost;
    for (copies, count) in [("enough", enough), ("too_few", blobs.underreplicated), ("none", blobs.lost)] {
        BLOBS.as_gauge(&[copies]).set(count as f64);
    }
    BLOB_BYTES.as_gauge(&[]).set(blobs.used_bytes as f64);
    BLOB_QUOTA.as_gauge(&[]).set(blobs.quota_bytes as f64);

    let upgrade = cluster.upgrade().filter(|upgrade| upgrade.to > state.version());
    let unsupported = upgrade.as_ref().map_or(0, |upgrade| upgrade.missing.len());
    let held = upgrade.as_ref().map_or(0, |upgrade| upgrade.held_by.len());
    for (reason, count) in [("unsupported", unsupported), ("held", held)] {
        BLOCKERS.as_gauge(&[reason]).set(count as f64);
    }
}

fn sample_backups(state: &State, now: Timestamp) {
    let overview = state.backups.enabled().map(|_| view::overview(state, |_| true, now));
    let active = || overview.iter().flat_map(|overview| &overview.subjects).filter(|summary| summary.active);
    let with_problem = active().filter(|summary| summary.problem.is_some()).count();
    BACKUP_SUBJECTS.as_gauge(&["problem"]).set(with_problem as f64);
    BACKUP_SUBJECTS.as_gauge(&["ok"]).set((active().count() - with_problem) as f64);
}

/// Sets the metrics of this node: its Raft status, the lag of its peers, its machine, and its workers.
pub(super) fn sample_node(state: &State, cluster: &ClusterHandle, raft: &RaftStatus, health: &Health) {
    IS_LEADER.as_gauge(&[]).set(f64::from(u8::from(raft.role == Role::Leader)));
    IS_VOTER.as_gauge(&[]).set(f64::from(u8::from(raft.voters.contains(&raft.node_id))));
    TERM.as_gauge(&[]).set(raft.term as f64);
    LAST_LOG.as_gauge(&[]).set(raft.last_log as f64);
    APPLIED.as_gauge(&[]).set(raft.applied as f64);

    let lags = cluster.peer_lags();
    let stalled = cluster.stalled_peers();
    // All nodes that ever joined, since a gauge keeps its last value.
    let present = state.members.present().map(|(peer, _)| peer);
    let peers =
        state.nodes.keys().copied().chain(present).chain(state.members.removed().map(|(peer, _)| peer));
    for peer in peers.filter(|peer| *peer != raft.node_id) {
        let lag = lags.get(&peer).copied().unwrap_or(0);
        LAG.as_gauge(&[&peer.to_string()]).set(lag as f64);
        STALLED.as_gauge(&[&peer.to_string()]).set(f64::from(u8::from(stalled.contains_key(&peer))));
    }

    if let Some(skew_ms) = raft.clock_skew_ms {
        SKEW.as_gauge(&[]).set(skew_ms as f64 / 1e3);
    }
    if let Ok(space) = cluster.space() {
        DISK_FREE.as_gauge(&[]).set(space.free as f64);
        DISK_SIZE.as_gauge(&[]).set(space.total as f64);
    }
    let differs = !cluster.readiness().state_agrees;
    DIFFERS.as_gauge(&[]).set(f64::from(u8::from(differs)));
    BUGS.as_counter(&[]).absolute(raft.bugs);
    let machine = health.machine();
    WORK_IS_ADMIN.as_gauge(&[]).set(f64::from(u8::from(machine.work_is_admin)));
    PULLS_FAILING.as_gauge(&[]).set(machine.pulls.iter().filter(|pull| pull.error.is_some()).count() as f64);
    ALARMS.as_gauge(&[]).set(health.alarms().len() as f64);

    CONNECTIONS.as_gauge(&[]).set(health.gateway.connections() as f64);
    let WorkerHealth { unreachable, alarmed, other_binary, brake } = machine.workers.unwrap_or_default();
    for (reason, workers) in
        [("unreachable", unreachable), ("alarm", alarmed), ("other_binary", other_binary)]
    {
        UNHEALTHY.as_gauge(&[reason]).set(workers.count as f64);
    }
    BRAKE.as_gauge(&[]).set(f64::from(u8::from(brake)));
}
