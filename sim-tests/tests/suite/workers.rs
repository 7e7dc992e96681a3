//! What the failures of servers and networks must leave untouched on workers.

use std::time::Duration;

use bytes::Bytes;
use capstan_model::ids::NodeId;
use capstan_node::net::{link::Link, worker::connection::DisconnectReason};
use capstan_sim_tests::{
    disk::Loss,
    net::Rule,
    plan::Plan,
    run::{Report, run_with},
    worker_load::WorkerLoad,
    world::World,
};
use http::{Method, Request, header::CONTENT_TYPE};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::scenarios::{assert_well, quiet, until};

/// Runs a scenario once each of these workers runs an instance and a job of two minutes. It must end none of the
/// instances, and make the cluster start no other.
fn with_busy_workers(machines: u64, scenario: impl AsyncFnOnce(&World)) -> Report {
    let plan = Plan { workers: WorkerLoad { machines, ..WorkerLoad::default() }, ..quiet(31) };
    let report = run_with(&plan, |world, _| async move {
        timeout(Duration::from_secs(30), give_work(&world, machines as usize))
            .await
            .expect("all workers get work");
        let before = world.machines.instances.running();
        scenario(&world).await;
        assert_eq!(world.machines.instances.running(), before);
    });
    assert_well(&report);
    report
}

async fn give_work(world: &World, workers: usize) {
    let machines = &world.machines;
    until(|| machines.oracle.committed_state().lrps.cells().count() == 3 + workers).await;
    for worker in machines.workers() {
        let labels = json!({ "labels": { "pool": "main" } });
        send(world, Method::PATCH, &format!("/cluster/v1/nodes/{worker}/labels"), labels).await;
    }
    let lrp = json!({
        "process_guid": "shop",
        "domain": "apps",
        "rootfs": "preloaded:sim",
        "action": { "run": { "path": "serve", "user": "app" } },
        "instances": workers,
        "where": { "pool": "main" },
    });
    send(world, Method::PUT, "/cluster/v1/lrps/shop", lrp).await;
    let text = "steps: {long: {run: [work, '120000', '0'], everywhere: {pool: main}, parallel: 100}}";
    let run = json!({ "spec": "own.yaml", "files": [{ "path": "own.yaml", "text": text }] });
    send(world, Method::POST, "/cluster/v1/runs", run).await;
    until(|| machines.instances.running().len() == workers && machines.processes.running().len() == workers)
        .await;
}

async fn send(world: &World, method: Method, path: &str, body: Value) {
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
    let request = request.body(Bytes::from(body.to_string())).expect("its parts are legal");
    let response =
        world.machines.net.http(1, request, Duration::from_secs(5)).await.expect("node 1 responds");
    assert!(response.status().is_success(), "{response:?}");
}

#[test]
fn the_loss_of_each_server_in_turn_ends_nothing_on_workers() {
    let report = with_busy_workers(6, async |world| {
        let jobs = world.machines.processes.running();
        for server in world.machines.net.nodes() {
            world.machines.strike(server, Loss::Power);
            sleep(Duration::from_secs(25)).await;
            world.boot(server);
            sleep(Duration::from_secs(5)).await;
        }
        assert_eq!(world.machines.processes.running(), jobs);
    });
    assert_eq!(report.tally.lost, 3, "{report}");
    assert!(report.tally.taken_over > 0, "{report}");
}

#[test]
fn workers_that_are_all_cut_off_for_two_minutes_keep_their_instances() {
    let report = with_busy_workers(12, async |world| {
        let machines = &world.machines;
        let cut =
            |worker| machines.net.nodes().flat_map(move |it| [Rule::Cut(worker, it), Rule::Cut(it, worker)]);
        machines.net.begin(1, machines.workers().into_iter().flat_map(cut).collect());
        sleep(Duration::from_secs(25)).await;
        assert_eq!(machines.processes.running(), [], "jobs end with their lease");
        sleep(Duration::from_secs(95)).await;
        machines.net.end(1);
        sleep(Duration::from_secs(40)).await;
    });
    assert_eq!(report.tally.lost, 0, "{report}");
}

#[test]
fn the_copy_of_a_connected_worker_is_refused() {
    with_busy_workers(1, async |world| {
        let machines = &world.machines;
        let worker = world.machines.workers()[0];
        let jobs = machines.processes.running();
        let original = machines.link(worker).map(|link| link.incarnation());
        let ended = timeout(Duration::from_secs(60), world.run_copy(worker)).await;
        assert!(matches!(ended, Ok(DisconnectReason::Refused { .. })), "{ended:?}");
        let recorded =
            machines.oracle.committed_state().record(NodeId(worker)).map(|record| record.incarnation);
        assert_eq!((machines.processes.running(), recorded), (jobs, original));
    });
}
