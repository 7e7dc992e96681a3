//! Clients that run LRPs, tasks and steps with images, volumes, pins and fixed ports. They update these LRPs,
//! and create, copy, move and remove the volumes.
//!
//! The invariants are `volumes_have_one_writer.rs`, `volumes_keep_their_data.rs`, `indexes_keep_their_past.rs`,
//! `jobs_find_images.rs` and `steps_get_their_resources.rs`,
//! and in `model` `pinned_stay.rs`. `endpoint_lists.rs` checks that fixed ports are listed.

pub mod directories;
pub(crate) mod manifests;
pub(crate) mod transfers;

use std::{sync::Arc, time::Duration};

use capstan_model::{
    ids::NodeId,
    machine::{command::Command, state::State, versions},
    processes::{
        lrp::cell::cell_id,
        volumes::{self, VolumeCommand, VolumeName},
    },
    requests::{job::JobPhase, request::LiveRequest},
};
use http::{Method, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::{directories::DirectoryChange, manifests::Kind};
use crate::{
    calls::{Answer, Call, Calls},
    console, endpoint_lists,
    net::Place,
    world::World,
};

const VOLUMES: [&str; 2] = ["data", "logs"];
/// The LRPs, each with its usual volume. Two share one.
const LRPS: [(&str, Kind, &str); 7] = [
    ("cache", Kind::LikeDocker, "logs"),
    ("db", Kind::Volume, "data"),
    ("archiver", Kind::Volume, "data"),
    ("queue", Kind::Volume, "logs"),
    ("proxy", Kind::FixedPort, "logs"),
    ("gateway", Kind::FixedPort, "logs"),
    ("agent", Kind::Cell, "logs"),
];
/// An operator waits this long for the users of a volume to stop.
const STOPS_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeLoad {
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// Whether node 2 runs no images, and all others also run them for jobs. Otherwise all cells take images,
    /// and no job has one.
    pub are_images_uneven: bool,
    /// Whether imports create the volumes.
    #[serde(default)]
    pub creates_by_import: bool,
}

impl VolumeLoad {
    /// Whether a node runs the containers of jobs. Damaged nodes are never a majority, so one always does.
    pub(crate) fn runs_jobs_in_images(self, node: Place) -> bool {
        self.are_images_uneven && node != 2
    }

    pub(crate) fn lacks_images(self, node: Place) -> bool {
        self.are_images_uneven && node == 2
    }
}

/// Whether a step waits for a volume that is gone, or for memory that instances may never free.
pub(crate) fn is_stuck(state: &State, live: &LiveRequest) -> bool {
    live.chain().places().filter(|job| live.job_at(*job).phase == JobPhase::Ready).any(|job| {
        let Some(needs) = live.policy.part(job).map(|part| &part.needs) else { return false };
        let mut cells = state.records().filter_map(|record| state.lrps.cell_of(record.incarnation));
        let is_any_cell_full = cells.any(|cell| {
            state.lrps.used(cell.incarnation).memory_mb + u64::from(needs.peak_mb())
                > u64::from(cell.capacity.memory_mb)
        });
        let needs_cell = needs.demand.as_ref().is_some_and(|demand| demand.needs_cell);
        needs_cell && (is_any_cell_full || state.why_no_host(needs).is_some())
    })
}

struct VolumeClient {
    world: World,
    calls: Calls,
    rng: SmallRng,
}

/// Runs one client, for as long as the faults last.
pub(crate) async fn operate(world: World, load: VolumeLoad, seed: u64) {
    let calls = Calls::new(Arc::clone(&world.machines.net), Arc::clone(&world.machines.oracle), "volumes");
    let mut client = VolumeClient { world, calls, rng: SmallRng::seed_from_u64(seed) };
    loop {
        sleep(client.rng.random_range(Duration::ZERO..=load.think_max)).await;
        if client.state().allows(versions::V4) {
            client.act(load).await;
        }
    }
}

/// Keeps an unused volume on each server, and tries to move it whenever its cell is unreachable.
pub(crate) async fn move_spares(world: World) {
    let machines = &world.machines;
    loop {
        sleep(POLL_INTERVAL).await;
        let state = machines.oracle.committed_state();
        let Some(leader) = machines.leader() else { continue };
        if !state.allows(versions::V4) {
            continue;
        }
        for node in machines.net.nodes().map(NodeId) {
            let name: VolumeName = format!("spare-{node}").parse().expect("it is a name");
            let is_reachable = state.lrps.cell_on(node).is_some_and(|cell| !cell.silent);
            let command = match state.volumes.get(name.as_str()) {
                None if is_reachable => VolumeCommand::Create { name, node },
                Some(volume) if volume.node == node && !is_reachable => {
                    VolumeCommand::Move { name, to: NodeId(leader) }
                }
                _ => continue,
            };
            console::propose(&world, leader, Command::Volume(command)).await;
        }
    }
}

impl VolumeClient {
    /// Picks an LRP, and makes one random call about it or its volume. The width of a range is its weight. A missing
    /// volume or LRP is created first.
    async fn act(&mut self, load: VolumeLoad) {
        let state = self.state();
        let (guid, kind, volume) = LRPS[self.rng.random_range(0..LRPS.len())];
        let lrp_path = format!("/cluster/v1/lrps/{guid}");
        if state.volumes.get(volume).is_none() {
            return self.create(volume, load).await;
        }

        match self.rng.random_range(0..45) {
            _ if state.lrps.desired(guid).is_none() => self.apply(guid, kind, volume).await,
            0..8 => self.apply(guid, kind, volume).await,
            8..10 => {
                let kind = [Kind::Volume, Kind::FixedPort, Kind::Cell][self.rng.random_range(0..3)];
                let volume = VOLUMES[self.rng.random_range(0..VOLUMES.len())];
                self.apply(guid, kind, volume).await;
            }
            10..12 => self.send(Method::POST, &format!("{lrp_path}/restart"), &Value::Null).await,
            12..14 => self.send(Method::POST, &format!("{lrp_path}/revert"), &Value::Null).await,
            14..16 => {
                self.send(Method::DELETE, &format!("/v1/actual_lrps/{guid}/index/0"), &Value::Null).await;
            }
            16 => self.remove(guid).await,
            17..20 => {
                let task = manifests::task(&mut self.rng, volume);
                self.send(Method::POST, "/v1/tasks", &task).await;
            }
            20..26 if load.are_images_uneven && state.requests.len() < 5 => {
                let run = manifests::run(&mut self.rng);
                self.send(Method::POST, "/cluster/v1/runs", &run).await;
            }
            26..29 => self.relocate(volume).await,
            29..31 => {
                self.stop_users_of(volume).await;
                self.send(Method::DELETE, &format!("/cluster/v1/volumes/{volume}"), &Value::Null).await;
            }
            31..34 => self.back_up(volume).await,
            34 => self.send(Method::GET, "/cluster/v1/volumes", &Value::Null).await,
            35..=38 if kind == Kind::FixedPort => self.poll_endpoints(guid).await,
            draw if draw >= 40 && state.allows(versions::V5) => self.transfer(volume).await,
            _ => self.send(Method::GET, &format!("{lrp_path}/explain"), &Value::Null).await,
        }
    }

    async fn create(&mut self, volume: &str, load: VolumeLoad) {
        let path = format!("/cluster/v1/volumes/{volume}");
        let cell = cell_id(self.any_node());
        if self.state().allows(versions::V5) && load.creates_by_import {
            let body = json!({ "kind": "create", "cell": cell, "ticket": self.rng.random::<u64>() });
            return self.send(Method::POST, &format!("{path}/transfer"), &body).await;
        }
        self.send(Method::PUT, &path, &json!({ "cell": cell })).await;
    }

    async fn apply(&mut self, guid: &str, kind: Kind, volume: &str) {
        let cell = cell_id(self.any_node());
        let is_unsupported = kind == Kind::LikeDocker && !self.state().allows(versions::V5);
        let kind = if is_unsupported { Kind::Cell } else { kind };
        let manifest = manifests::lrp(&mut self.rng, guid, kind, volume, &cell);
        self.send(Method::PUT, &format!("/cluster/v1/lrps/{guid}"), &manifest).await;
    }

    /// Starts a run that mounts the volume, and competes for the free memory of its cell. Sometimes also tries to move
    /// the volume meanwhile.
    async fn back_up(&mut self, volume: &str) {
        let state = self.state();
        let cell = state.volumes.get(volume).and_then(|volume| state.lrps.cell_on(volume.node));
        let Some(cell) = cell else { return };
        let has_many_live_requests = state.requests.len() >= 8;
        if has_many_live_requests {
            return;
        }
        let free_mb =
            u64::from(cell.capacity.memory_mb).saturating_sub(state.used(cell.incarnation).memory_mb);
        let run = manifests::backup(&mut self.rng, volume, free_mb);
        self.send(Method::POST, "/cluster/v1/runs", &run).await;
        if self.rng.random_bool(0.3) {
            self.relocate(volume).await;
        }
    }

    async fn poll_endpoints(&mut self, guid: &str) {
        let call = Call::new(Method::GET, format!("/cluster/v1/endpoints/{guid}"));
        if let Answer::Response(response) = self.calls.read(&mut self.rng, &call).await
            && response.status() != StatusCode::NOT_FOUND
        {
            endpoint_lists::check(&self.calls, guid, &response);
        }
    }

    async fn remove(&mut self, guid: &str) {
        self.send(Method::DELETE, &format!("/v1/desired_lrps/{guid}"), &Value::Null).await;
    }

    /// Removes the LRPs that mount a volume, and waits until they have stopped. Some operators forget that.
    async fn stop_users_of(&mut self, volume: &str) {
        let forgets = self.rng.random_bool(0.2);
        if forgets {
            return;
        }
        let name = volume.parse().expect("it is a name");
        let start = tokio::time::Instant::now();
        while start.elapsed() < STOPS_WITHIN {
            let users = volumes::users(&self.state(), &name);
            if users == volumes::Users::default() {
                return;
            }
            for guid in &users.lrps {
                self.remove(guid.as_str()).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Moves a volume. Some operators forget to copy its directory.
    async fn relocate(&mut self, volume: &str) {
        self.stop_users_of(volume).await;
        let Some(from) = self.state().volumes.get(volume).map(|volume| volume.node) else { return };
        let to = self.any_node();
        let directories = Arc::clone(&self.world.machines.directories);
        if directories.has(from.0, volume) && self.rng.random_bool(0.6) {
            directories.change(to.0, volume, DirectoryChange::Copied);
        }
        let body = json!({ "cell": cell_id(to) });
        self.send(Method::POST, &format!("/cluster/v1/volumes/{volume}/move"), &body).await;
    }

    /// Starts a transfer, and at once some work that needs the volume.
    async fn transfer(&mut self, volume: &str) {
        self.stop_users_of(volume).await;
        let kind = ["move", "move", "move", "import", "export", "live_export"][self.rng.random_range(0..6)];
        let state = self.state();
        let is_lost = state.volumes.get(volume).is_some_and(|volume| state.is_gone(volume.node));
        // A move needs a target cell. So does a volume whose node is gone, which is always imported.
        let cell = (is_lost || kind == "move").then(|| cell_id(self.any_node()));
        let kind = if is_lost { "import" } else { kind };
        let body = json!({ "kind": kind, "cell": cell, "ticket": self.rng.random::<u64>() });
        self.send(Method::POST, &format!("/cluster/v1/volumes/{volume}/transfer"), &body).await;
        if self.rng.random_bool(0.7) {
            self.apply("db", Kind::Volume, volume).await;
        } else {
            self.back_up(volume).await;
        }
    }

    fn any_node(&mut self) -> NodeId {
        NodeId(self.world.machines.any(&mut self.rng))
    }

    /// The newest state. Clients choose their calls by it, so that most calls have an effect.
    fn state(&self) -> State {
        self.world.machines.oracle.committed_state()
    }

    /// Sends a call once, and reports an unexpected error to the oracle. The call is valid, so only 404 and 409 are
    /// expected, if the state does not allow it.
    async fn send(&mut self, method: Method, path: &str, body: &Value) {
        let call = Call::new(method, path);
        let call = if body.is_null() { call } else { call.with_body(body.to_string()) };
        if let Answer::Response(response) = self.calls.read(&mut self.rng, &call).await
            && !response.status().is_success()
            && ![StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&response.status())
        {
            self.calls.misunderstood(&format!("{call:?}"), &response);
        }
    }
}
