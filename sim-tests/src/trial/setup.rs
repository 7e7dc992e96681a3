//! Creates the cluster of a run: that of the scenarios, with the machines, secrets and volumes of a layout.

use std::time::Duration;

use capstan_model::{ids::NodeId, machine::versions::NEWEST};
use http::Method;
use serde_json::{Map, Value, json};
use tokio::time::{sleep, timeout};

use super::{
    api::ApiCall,
    layout::{ClusterLayout, MachineLabels},
};
use crate::{
    backup_load::BackupLoad,
    lrps::CellLoad,
    net::Place,
    plan::{Area, Plan},
    volume_load::VolumeLoad,
    worker_load,
    world::World,
};

/// The server that gets the calls of the setup.
const SERVER: Place = 1;
/// Large, so that only absurd demands find no room.
const CELLS: CellLoad = CellLoad { zones: 1, memory_mb: 64 * 1_024, disk_mb: 1_024 * 1_024, containers: 100 };
/// The value of every secret. Some specs use a secret as a URL.
const SECRET_VALUE: &str = "https://stand-in.invalid/secret";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);

/// Three servers with the default timing, as the packages install them.
pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = Area::Scenarios.plan(seed);
    plan.lrps.cells = CELLS;
    plan.volumes = VolumeLoad::default();
    plan.backups = BackupLoad::default();
    plan
}

/// Joins and labels the machines of a layout, and creates its secrets and volumes. The error is the reason why the
/// cluster has rejected a part of it.
pub(super) async fn create_cluster(world: &World, layout: &ClusterLayout, seed: u64) -> Result<(), String> {
    let joining = timeout(JOIN_TIME_MAX, join_machines(world, layout.workers.len(), seed));
    joining.await.map_err(|_| "its machines do not join in time".to_owned())?;
    label_machines(world, layout).await?;
    for name in &layout.secrets {
        let path = format!("/cluster/v1/secrets/{}", name.replace('/', "%2F"));
        ApiCall::new(Method::PUT, path).with_body(&SECRET_VALUE).send(world, SERVER).await?;
    }
    for (name, selector) in &layout.volumes {
        let state = world.machines.oracle.committed_state();
        let node = state.matching(selector).last().unwrap_or(NodeId(SERVER));
        let body = json!({ "cell": state.name(node) });
        ApiCall::new(Method::PUT, format!("/cluster/v1/volumes/{name}"))
            .with_body(&body)
            .send(world, SERVER)
            .await?;
    }
    Ok(())
}

/// Joins this many workers, and waits until every machine has a cell and the cluster has the newest version.
async fn join_machines(world: &World, workers: usize, seed: u64) {
    worker_load::join_all(world.clone(), workers as u64, seed).await;
    loop {
        let state = world.machines.oracle.committed_state();
        let has_all_cells = state.lrps.cells().count() == world.machines.all().len();
        if has_all_cells && state.allows(NEWEST) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Gives the servers their labels, and each worker its name and labels from the layout.
async fn label_machines(world: &World, layout: &ClusterLayout) -> Result<(), String> {
    if !layout.server_labels.is_empty() {
        for server in world.machines.net.nodes() {
            patch_labels(world, server, json!({ "labels": layout.server_labels })).await?;
        }
    }
    for (worker, (name, labels)) in world.machines.workers().into_iter().zip(&layout.workers) {
        let changes = label_changes(world, worker, labels);
        patch_labels(world, worker, json!({ "name": name, "reserved": false, "labels": changes })).await?;
        world.machines.oracle.tell(format!("node {worker} is the worker {name}"));
    }
    Ok(())
}

/// The patch that gives a worker exactly the wanted labels. It removes the random one with which the worker has joined.
fn label_changes(world: &World, worker: Place, wanted: &MachineLabels) -> Map<String, Value> {
    let state = world.machines.oracle.committed_state();
    let present = state.labels.get(NodeId(worker)).into_iter().flat_map(|labels| labels.values.keys());
    let mut changes: Map<String, Value> = present.map(|key| (key.to_string(), Value::Null)).collect();
    changes.extend(wanted.iter().map(|(key, value)| (key.clone(), Value::from(value.as_str()))));
    changes
}

async fn patch_labels(world: &World, node: Place, body: Value) -> Result<(), String> {
    let patch = ApiCall::new(Method::PATCH, format!("/cluster/v1/nodes/{node}/labels")).with_body(&body);
    patch.send(world, SERVER).await.map(drop)
}
