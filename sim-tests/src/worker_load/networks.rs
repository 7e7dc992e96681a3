//! A client with containers in a network. Once the cluster has version 7, it gives them rules, changes the settings for
//! those, and restarts the containers that began without TLS.
//!
//! `invariants/networks_are_private.rs` and `assignments_are_true.rs` check the outcome.

use std::time::Duration;

use capstan_model::{machine::versions, processes::lrp::network_policy::MappedPorts};
use http::Method;
use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};

use super::placing::PlacingClient;
use crate::world::World;

const LRPS: [&str; 3] = ["member-a", "member-b", "member-c"];

/// Runs the client, for as long as the faults last.
pub(super) async fn operate(world: World, think_max: Duration, seed: u64) {
    let mut client = PlacingClient::new(world, seed);
    loop {
        let allows_rules = client.think(think_max).await.allows(versions::V7);
        let rng = &mut client.rng;
        let guid = LRPS[rng.random_range(0..LRPS.len())];
        let (method, path, body) = match rng.random_range(0..10) {
            0..2 if allows_rules => {
                (Method::PUT, "settings/mapped_ports".to_owned(), json!(MappedPorts::NAMES.choose(rng)))
            }
            2 if allows_rules => {
                (Method::PUT, "settings/diego_fields".to_owned(), json!(["ignore", "enforce"].choose(rng)))
            }
            3..5 if allows_rules => (Method::POST, format!("lrps/{guid}/restart"), Value::Null),
            5 => (Method::GET, "network".to_owned(), Value::Null),
            _ => (Method::PUT, format!("lrps/{guid}"), member(rng, guid, allows_rules)),
        };
        client.send(method, &format!("/cluster/v1/{path}"), &body).await;
    }
}

/// Generates the manifest of a container in the network `private`, sometimes with egress rules. `allows_rules` says
/// whether the version of the cluster has the field `egress`.
fn member(rng: &mut SmallRng, guid: &str, allows_rules: bool) -> Value {
    let mut manifest = json!({
        "process_guid": guid,
        "domain": "apps",
        "instances": rng.random_range(1..=3),
        "rootfs": "docker:///present",
        "container": { "entrypoint": ["serve"] },
        "network": { "name": "private" },
        "ports": [8080],
        "stop": { "after": "100ms", "within": "3s" },
        "update": { "healthy_for": "500ms", "within": "20s" },
    });
    match rng.random_range(0..4) {
        0 if allows_rules => manifest["egress"] = json!(["10.0.0.0/8:5432"]),
        1 => manifest["egress_rules"] = json!([{ "protocol": "all", "destinations": ["10.0.0.0/8"] }]),
        _ => {}
    }
    manifest
}
