//! The doctor must find nothing wrong in a healed cluster at rest, except for choices of the simulator and
//! what faults have left. It must find the latter.

use std::time::Duration;

use bytes::Bytes;
use capstan_client::{
    cluster::ClusterStatus,
    doctor::{self, Finding, Problem},
    spin_cycle::UtcTime,
};
use capstan_model::{
    ingress::PROXY,
    machine::state::State,
    processes::{
        lrp::{
            actual::{ActualRecord, InstancePhase},
            guid::ProcessGuid,
            network_policy::has_own_network,
        },
        volumes::instance,
    },
    sometimes,
    time::Timestamp,
};
use http::{Request, StatusCode};

use super::rest;
use crate::{
    probes,
    world::{EPOCH_NS, World},
};

const NAME: &str = "the doctor finds no problem in a healthy cluster";
/// A node responds from memory, so only the network takes time.
const PATIENCE: Duration = Duration::from_secs(5);
/// The offset from which the doctor reports log time, less the age of the last entry.
const AHEAD_MIN: Duration = Duration::from_secs(50);

/// Examines a healed cluster as `capstan cluster doctor` does.
pub(super) async fn examine(world: &World) {
    if probes::excused(NAME, !rest::must_be_healthy(world)) {
        return;
    }
    let first_findings = findings(world).await;
    if first_findings.is_empty() {
        return;
    }
    // Only a finding that a second examination confirms counts.
    tokio::time::sleep(doctor::LASTS_MIN).await;
    let found = doctor::lasting(&first_findings, findings(world).await);
    if !found.is_empty() {
        let found = format!("{found:?}");
        world.machines.oracle.violated(NAME, found);
    }
}

/// Runs the doctor, and returns the findings that the simulator has not caused. Also reports a violation if the doctor
/// misses a problem that faults have left.
async fn findings(world: &World) -> Vec<Finding> {
    let statuses = statuses(world).await;
    let now = UtcTime::from_unix_nanos(world.machines.oracle.committed_state().log_time().0);
    let mut found = doctor::findings(&statuses.iter().collect::<Vec<_>>(), now);
    if !statuses.is_empty() {
        // The doctor must report a wrong clock only if the offset is well above its threshold.
        for problem in left_by_faults(world, 2 * AHEAD_MIN) {
            if found.iter().all(|finding| finding.code != problem) {
                world.machines.oracle.violated(NAME, format!("it misses {problem:?}, and finds {found:?}"));
            }
        }
    }
    found.retain(|finding| !is_on_purpose(world, finding.code) && !is_true_after_faults(world, finding));
    found
}

/// The status of each node that responds.
async fn statuses(world: &World) -> Vec<ClusterStatus> {
    let net = &world.machines.net;
    let mut statuses = Vec::new();
    for node in net.nodes() {
        let request = Request::get("/cluster/v1/status").body(Bytes::new()).expect("its parts are legal");
        if let Ok(response) = net.http(node, request, PATIENCE).await
            && response.status() == StatusCode::OK
        {
            statuses.push(serde_json::from_slice(response.body()).expect("the status of a node"));
        }
    }
    sometimes!("the doctor examines a healthy cluster", statuses.len() == net.nodes().len());
    statuses
}

/// Whether the committed state confirms a finding about something that healing does not undo.
fn is_true_after_faults(world: &World, finding: &Finding) -> bool {
    let state = world.machines.oracle.committed_state();
    // Some LRPs crash, or need more than a cell has.
    if let Some(guid) = &finding.outage_of {
        let groups = state.lrps.desired(guid).into_iter().flat_map(|lrp| state.lrps.groups_of(&lrp.guid));
        return groups.flat_map(|(_, group)| group.records()).all(|(_, actual)| !actual.is_serving());
    }
    // A scenario that is cut short may leave a volume on a node that it has removed.
    let has_lost_volume = state.volumes.iter().any(|(_, volume)| state.is_gone(volume.node));
    if finding.code == Problem::LostVolume && has_lost_volume {
        return true;
    }
    // It may also leave a volume on a node that it has replaced.
    let mut moves = on_replaced_nodes(&state).map(|volume| format!("capstan volume move {volume} "));
    if moves.any(|command| finding.next.starts_with(&command)) {
        return true;
    }
    // It may leave the ingress enabled, and the cleaner removes the LRP that it had in place of the proxy.
    let lacks_proxy = state.certificates.config().is_some() && state.lrps.desired(PROXY).is_none();
    if lacks_proxy && finding.evidence == format!("there is no LRP {PROXY}") {
        return true;
    }
    // An instance of version 6 has no filter until an operator restarts it.
    let mut restarts = without_filter(&state).map(|guid| format!("capstan lrp restart {guid}"));
    if restarts.any(|restart| finding.next_step.command == Some(restart)) {
        return true;
    }
    left_by_faults(world, AHEAD_MIN).any(|problem| problem == finding.code)
}

/// The names of the volumes on nodes that have a replacement.
fn on_replaced_nodes(state: &State) -> impl Iterator<Item = &str> {
    let is_replaced = |node| state.members.present().any(|(_, heir)| heir.replaces == Some(node));
    state.volumes.iter().filter(move |(_, volume)| is_replaced(volume.node)).map(|(name, _)| name.as_str())
}

/// The LRPs with a container that has started without a filter.
fn without_filter(state: &State) -> impl Iterator<Item = &ProcessGuid> {
    let lacks_filter = |actual: &ActualRecord| match &actual.phase {
        InstancePhase::Running { net, .. } => !net.has_filter,
        _ => false,
    };
    let containers = state
        .lrps
        .all_desired()
        .filter(|lrp| has_own_network(&lrp.definition.rootfs, &lrp.definition.sandbox));
    containers.map(|lrp| &lrp.guid).filter(move |guid| {
        let mut records = state.lrps.groups_of(guid).flat_map(|(_, group)| group.records());
        records.any(|(_, actual)| lacks_filter(actual))
    })
}

/// Returns the problems of the cluster that faults have left, and that the doctor must report. The clock counts as
/// wrong if log time is at least `ahead_min` ahead of the true time.
fn left_by_faults(world: &World, ahead_min: Duration) -> impl Iterator<Item = Problem> {
    let state = world.machines.oracle.committed_state();
    // Log time stays ahead if most clocks were ahead at once. `log_time_is_true.rs` checks that a single wrong clock
    // cannot move it.
    let true_time = Timestamp(EPOCH_NS).after(world.machines.start.elapsed());
    let is_ahead = state.log_time().since(true_time) >= ahead_min;
    // An instance with a volume of its own has moved away from a lost node.
    let has_left_data = state.volumes.iter().any(|(name, volume)| {
        let is_wanted = instance::owner(name.as_str()).is_some_and(|key| state.lrps.is_desired(&key));
        volume.was_left && !volume.is_removing && is_wanted
    });
    let mut problems = Vec::new();
    if is_ahead {
        problems.push(Problem::WrongClock);
    }
    if has_left_data {
        problems.push(Problem::LostVolume);
    }
    problems.into_iter()
}

/// Whether the simulator itself causes this problem, so that the doctor may report it in a healthy cluster.
fn is_on_purpose(world: &World, problem: Problem) -> bool {
    match problem {
        // Only some clusters require tokens, and no node makes backups by itself.
        Problem::AuthOff | Problem::NoBackups => true,
        // Clients create tokens with any roles, also in clusters that began with an older version.
        Problem::MonitoringReadsRequests => true,
        // Some LRPs need more than a cell has.
        Problem::UnplacedInstances => true,
        // Outages and long requests make schedules miss starts.
        Problem::MissedSchedule => true,
        // The average still includes the slow fsyncs of a fault.
        Problem::SlowDisk => true,
        // Operators may have made learners of the other nodes.
        Problem::TooFewVoters | Problem::OneZone => world.are_members_changing(),
        _ => false,
    }
}
