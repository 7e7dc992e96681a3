//! Clients that store and read blobs through any server, while disks fill, fail and rot, and an operator changes
//! quota and retention. Steps with artifacts are in `steps_load`.
//!
//! `checks` compares the disks with the state. The invariant of the log is `blobs_are_kept.rs`.

mod checks;
mod faults;
pub(crate) mod images;

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    blobs::{BlobError, BlobId},
    cluster::settings::Setting,
    ids::RequestId,
    machine::{command::Command, versions},
    requests::request::LiveRequest,
    sometimes,
};
use capstan_node::net::{
    blobs::{self, BlobCall},
    link::{Link, blob_caller},
};
use futures::TryStreamExt;
use http::Method;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::{task::JoinSet, time::Instant};

pub(crate) use self::checks::settle;
use crate::{calls::Call, console, net::Place, pipelines::Pipelines, plan::Plan, world::World};

/// So small blobs have several chunks.
pub(crate) const CHUNK_BYTES: u64 = 64;
/// With few different contents, a request uploads some of them again.
const CONTENTS: u64 = 40;

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlobLoad {
    pub clients: u64,
    #[serde(default)]
    pub images: bool,
}

/// The copies that the simulator has damaged.
type Damaged = Rc<RefCell<BTreeSet<(Place, BlobId)>>>;

/// Spawns the clients of blobs and images that the plan asks for, their faults, and the check of the holders.
pub(crate) fn operate(operators: &mut JoinSet<()>, world: &World, plan: &Plan, seed: u64) {
    let damaged = Damaged::default();
    let mut rng = SmallRng::seed_from_u64(seed);
    for _ in 0..plan.blobs.clients {
        operators.spawn_local(run_client(world.clone(), Rc::clone(&damaged), rng.random()));
        if !plan.is_faultless() {
            operators.spawn_local(faults::inject_faults(world.clone(), Rc::clone(&damaged), rng.random()));
        }
    }
    if plan.blobs.clients > 0 {
        if plan.members.is_on() && !plan.is_faultless() {
            operators.spawn_local(faults::delete_redundant_copies(
                world.clone(),
                Rc::clone(&damaged),
                rng.random(),
            ));
        }
        if plan.blobs.images {
            operators.spawn_local(images::run_client(world.clone(), Rc::clone(&damaged), rng.random()));
        }
        operators.spawn_local(checks::watch(world.clone(), damaged));
    }
}

/// Keeps making random calls: starts a request that can own blobs, changes retention or quota, or reads or uploads a
/// blob.
async fn run_client(world: World, damaged: Damaged, seed: u64) {
    let mut client = Pipelines::idle(world.clone()).client(seed);
    loop {
        tokio::time::sleep(Duration::from_millis(client.rng.random_range(0..700))).await;
        let state = client.state();
        let live_requests: Vec<RequestId> = state.requests.iter().map(LiveRequest::id).collect();
        let known_blobs: Vec<BlobId> = state.blobs.iter().map(|(id, _)| id).collect();
        let rng = &mut client.rng;
        let server = world.machines.net.any(rng);
        match (rng.random_range(0..24), live_requests.choose(rng), known_blobs.choose(rng)) {
            // Older cluster versions have no blobs.
            _ if !state.allows(versions::V5) => {}
            (0, ..) | (_, None, _) => {
                let text = format!("steps: {{only: {{sleep: {}s}}}}", rng.random_range(2..20));
                let files = [json!({ "path": "own.yaml", "text": text })];
                let body = json!({ "spec": "own.yaml", "files": files }).to_string();
                client.send(&Call::new(Method::POST, "/cluster/v1/runs").with_body(body)).await;
            }
            (1, ..) => set(&world, server, Setting::ArtifactDays(rng.random_range(0..5))).await,
            (2..4, ..) => set(&world, server, Setting::BlobQuotaMb(rng.random_range(0..5))).await,
            (4, _, Some(blob)) => read_on_workers(&world, *blob).await,
            (5..13, _, Some(blob)) => _ = read(&world, server, *blob).await,
            (_, Some(request), _) => {
                put(&world, server, *request, rng.random_range(0..CONTENTS), &damaged).await;
            }
        }
    }
}

async fn set(world: &World, server: Place, setting: Setting) {
    console::propose(world, server, Command::SetSetting(setting)).await;
}

/// Uploads the content with this number. Checks that a success is durable on a majority, and that a full disk
/// is reported only if no majority has room.
async fn put(world: &World, server: Place, request: RequestId, number: u64, damaged: &Damaged) {
    let Some(link) = world.machines.machine(server).server_link().clone() else { return };
    let content: Bytes = (0..8 + number * 8).map(|at| (at ^ number) as u8).collect();
    let voters = world.machines.oracle.voters();
    let start = Instant::now();
    let with_room_before = faults::servers_with_room(world);
    let stored =
        console::at(world, server, move |_| blobs::put(blob_caller(link), request, Arc::new(content))).await;
    sometimes!("a blob is stored", matches!(stored, Some(Ok(_))));
    match stored {
        // The checks are skipped if the voters may have changed during the upload.
        _ if world.are_members_changing() || voters != world.machines.oracle.voters() => {}
        // The blob is in use only while its request lives.
        Some(Ok(blob)) if world.machines.oracle.committed_state().requests.get(&request).is_some() => {
            checks::check_majority(world, damaged, blob);
        }
        // A disk stays full for longer than this upload took, so one with room before and after it had room
        // throughout.
        Some(Err(error @ BlobError::DiskFull { .. })) if start.elapsed() < faults::FULL_FOR.start => {
            let with_room_after = faults::servers_with_room(world);
            let had_room = |node: Place| with_room_before.contains(&node) && with_room_after.contains(&node);
            if voters.iter().any(|voters| checks::is_majority(voters, had_room)) {
                world.machines.oracle.violated("an upload needs room only on a majority", error.to_string());
            }
        }
        _ => {}
    }
}

/// Reads a blob through a server, and checks its content. Returns whether it arrived intact.
async fn read(world: &World, server: Place, blob: BlobId) -> bool {
    let Some(link) = world.machines.machine(server).server_link().clone() else { return false };
    let chunks =
        console::at(world, server, move |_| blobs::get(blob_caller(link), blob).try_collect::<Vec<Bytes>>())
            .await;
    match chunks {
        Some(Ok(chunks)) if BlobId::of(blob.request, &chunks.concat()) == blob => return true,
        Some(read @ (Ok(_) | Err(BlobError::Mismatch))) => {
            let found = format!("{blob} through node {server}: {read:?}");
            world.machines.oracle.violated("no server sends a damaged chunk", found);
        }
        Some(Err(_)) | None => {}
    }
    false
}

/// Checks that a worker cannot read the blob, because no step has it as an input.
async fn read_on_workers(world: &World, blob: BlobId) {
    let machines = &world.machines;
    let Some(link) = machines.workers().into_iter().find_map(|worker| machines.link(worker)) else { return };
    let reply = link.blob(BlobCall::Read { blob, offset: 0 }).await;
    sometimes!("a gateway refuses a foreign blob", reply == Err(BlobError::NotAssigned));
    if reply.is_ok() {
        machines.oracle.violated(
            "a worker gets only the blobs of its tries",
            format!("{} read {blob}", link.incarnation()),
        );
    }
}
