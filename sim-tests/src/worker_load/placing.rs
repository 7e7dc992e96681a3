//! Clients that place work by labels, change these labels, and call workers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    ids::NodeId,
    machine::{state::State, versions},
    sometimes,
};
use capstan_raft_store::peer::{Channel, Opaque, PeerReply, PeerRequest};
use http::{Method, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::work;
use crate::{
    calls::{Answer, Call, Calls},
    net::Place,
    world::World,
};

/// Clients start nothing while this many requests are live, children included. So all of them end in time.
const LIVE_MAX: usize = 16;
/// A server waits this long for the reply of a worker.
const PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct PlacingClient {
    world: World,
    calls: Calls,
    pub(super) rng: SmallRng,
}

/// Runs one client, for as long as the faults last.
pub(super) async fn operate(world: World, think_max: Duration, seed: u64) {
    let mut client = PlacingClient::new(world, seed);
    loop {
        let state = client.think(think_max).await;
        if state.allows(versions::V4) {
            client.act(&state).await;
        }
    }
}

impl PlacingClient {
    pub(super) fn new(world: World, seed: u64) -> Self {
        let calls =
            Calls::new(Arc::clone(&world.machines.net), Arc::clone(&world.machines.oracle), "placing");
        Self { world, calls, rng: SmallRng::seed_from_u64(seed) }
    }

    /// Returns the committed state after a pause.
    pub(super) async fn think(&mut self, most: Duration) -> State {
        sleep(self.rng.random_range(Duration::ZERO..=most)).await;
        self.world.machines.oracle.committed_state()
    }

    /// Makes one random call. The width of a range is its weight. While too many requests are live, a draw that would
    /// start one stops one instead.
    async fn act(&mut self, state: &State) {
        let machine = self.world.machines.any(&mut self.rng);
        let (guid, is_system) = work::LRPS[self.rng.random_range(0..work::LRPS.len())];
        match self.rng.random_range(0..40) {
            0..6 if state.requests.len() < LIVE_MAX => {
                let request = work::request(&mut self.rng, &state.name(NodeId(machine)));
                self.send(Method::POST, "/api/v1/requests", &request).await;
            }
            0..14 if state.requests.len() < LIVE_MAX => {
                let run = work::run(&mut self.rng, &state.name(NodeId(machine)));
                self.send(Method::POST, "/cluster/v1/runs", &run).await;
            }
            0..16 => {
                let roots: Vec<_> = state.requests.iter().filter(|live| work::is_own(live)).collect();
                if let Some(live) = roots.choose(&mut self.rng) {
                    self.send(Method::PUT, &format!("/api/v1/requests/{}/stop", live.id()), &Value::Null)
                        .await;
                }
            }
            16..22 => {
                let manifest = work::lrp(&mut self.rng, guid, is_system);
                self.send(Method::PUT, &format!("/cluster/v1/lrps/{guid}"), &manifest).await;
            }
            22 => self.send(Method::DELETE, &format!("/v1/desired_lrps/{guid}"), &Value::Null).await,
            23..25 => {
                self.send(Method::POST, "/cluster/v1/rebalance", &json!({ "process_guid": guid })).await;
            }
            25..31 => {
                let task = work::task(&mut self.rng);
                self.send(Method::POST, "/v1/tasks", &task).await;
            }
            31..36 => self.label(machine).await,
            36..38 => self.call_worker(machine),
            _ => {
                let paths = ["machines".to_owned(), "cells".to_owned(), format!("lrps/{guid}/explain")];
                let path = format!("/cluster/v1/{}", paths[self.rng.random_range(0..paths.len())]);
                self.send(Method::GET, &path, &Value::Null).await;
            }
        }
    }

    /// Sets or removes a label, or reserves a worker.
    async fn label(&mut self, machine: Place) {
        let (key, value) = work::label(&mut self.rng);
        let change = match self.rng.random_range(0..6) {
            0 if self.world.machines.is_worker(machine) => json!({ "reserved": self.rng.random_bool(0.5) }),
            1 => json!({ "labels": { key: null } }),
            _ => json!({ "labels": { key: value } }),
        };
        self.send(Method::PATCH, &format!("/cluster/v1/nodes/{machine}/labels"), &change).await;
    }

    /// Makes a random server call a worker, as it does for output, and checks that a reply has the id of that worker
    /// and echoes the content. Does nothing if the machine is not a worker.
    fn call_worker(&mut self, worker: Place) {
        let machines = &self.world.machines;
        let server = self.calls.any_node(&mut self.rng);
        let Some(transport) = machines.net.transport_to_workers(server) else { return };
        if !machines.is_worker(worker) {
            return;
        }

        let content = Bytes::from(self.rng.random::<u64>().to_string());
        let oracle = Arc::clone(&machines.oracle);
        let call_and_check = async move {
            let call = PeerRequest::Application(Opaque { number: 0, content: content.clone() });
            match transport.call(NodeId(worker), Channel::Forward, call, PATIENCE).await {
                Ok(PeerReply::Application(reply))
                    if u64::from(reply.number) == worker && reply.content == content =>
                {
                    sometimes!("a server calls a worker");
                }
                Ok(PeerReply::Failed(_)) | Err(_) => {}
                Ok(reply) => {
                    let found =
                        format!("node {server} called node {worker} with {content:?}, and got {reply:?}");
                    oracle.violated("a call to a worker gets the reply of that worker", found);
                }
            }
        };
        machines.net.give(server, Box::new(move || Box::pin(call_and_check)));
    }

    /// Sends a call once, with a string body as plain text. The call is valid, so it reports any error to the oracle,
    /// except those with which the state may refuse it.
    pub(super) async fn send(&mut self, method: Method, path: &str, body: &Value) {
        let call = Call::new(method, path);
        let call = match body {
            Value::Null => call,
            Value::String(text) => call.with_body(text.clone()),
            json => call.with_body(json.to_string()),
        };
        let Answer::Response(response) = self.calls.read(&mut self.rng, &call).await else { return };

        let text = String::from_utf8_lossy(response.body());
        let is_expected_refusal = match response.status() {
            // Only some runs have `placed.yaml` in their specs.
            StatusCode::BAD_REQUEST => ["everywhere: ", "no request type", "cannot find specs"]
                .iter()
                .any(|message| text.contains(message)),
            status => [StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&status),
        };
        if !response.status().is_success() && !is_expected_refusal {
            self.calls.misunderstood(&format!("{call:?}"), &response);
        }
    }
}
