//! The doctor must find nothing wrong in a healed cluster at rest, except for choices of the simulator.

use std::time::Duration;

use bytes::Bytes;
use capstan_client::{
    cluster::ClusterStatus,
    doctor::{self, Finding, Problem},
    spin_cycle::UtcTime,
};
use capstan_model::sometimes;
use http::{Request, StatusCode};

use super::rest;
use crate::{probes, world::World};

const NAME: &str = "the doctor finds no problem in a healthy cluster";
/// A node responds from memory, so only the network takes time.
const PATIENCE: Duration = Duration::from_secs(5);

/// Examines a healed cluster as `capstan cluster doctor` does.
pub(super) async fn examine(world: &World) {
    if probes::excused(NAME, !rest::must_be_healthy(world)) {
        return;
    }
    let first = findings(world).await;
    if first.is_empty() {
        return;
    }
    tokio::time::sleep(doctor::LASTS_MIN).await;
    let found = doctor::lasting(&first, findings(world).await);
    if !found.is_empty() {
        let found = format!("{found:?}");
        world.machines.oracle.violated(NAME, found);
    }
}

/// The findings that the simulator does not cause on purpose.
async fn findings(world: &World) -> Vec<Finding> {
    let statuses = statuses(world).await;
    let now = UtcTime::from_unix_nanos(world.machines.oracle.committed_state().log_time().0);
    let mut found = doctor::findings(&statuses.iter().collect::<Vec<_>>(), now);
    found.retain(|finding| !is_on_purpose(world, finding.code));
    found
}

/// The status of each node that responds.
async fn statuses(world: &World) -> Vec<ClusterStatus> {
    let net = &world.machines.net;
    let mut statuses = Vec::new();
    for node in net.nodes() {
        let request = Request::get("/cluster/v1/status").body(Bytes::new()).expect("its parts are legal");
        if let Ok(answer) = net.http(node, request, PATIENCE).await
            && answer.status() == StatusCode::OK
        {
            statuses.push(serde_json::from_slice(answer.body()).expect("the status of a node"));
        }
    }
    sometimes!("the doctor examines a healthy cluster", statuses.len() == net.nodes().len());
    statuses
}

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
