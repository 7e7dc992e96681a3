//! Clients that run random files in the steps format, pushed and ad hoc.
//!
//! The invariants are `children_follow_parents.rs`, `finally_runs_once.rs`, `steps_see_their_inputs.rs` and
//! `workspaces_stay.rs`.

mod file;
pub(crate) mod reference;

use std::sync::Arc;

use capstan_model::{
    cluster::settings::Setting,
    ids::RequestId,
    machine::{command::Command, versions},
    requests::command::{CreateRequest, CreateWithTerms, StartChild, TryId},
};
use http::Method;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IteratorRandom};
use serde_json::json;

use crate::{calls::Call, console, pipelines::PipelineClient};

/// The request types of the pushed files. Each may start those before it.
const PUSHED: [&str; 3] = ["part", "whole", "outer"];

/// Generates the path and the YAML of a steps file for each request type in `PUSHED`. Each may start the types before
/// it.
pub(crate) fn files(specs_seed: u64) -> Vec<(String, String)> {
    let mut rng = SmallRng::seed_from_u64(specs_seed);
    let is_v5 = false;
    let file = |(position, name)| (format!("{name}.yaml"), file::draw(&mut rng, &PUSHED[..position], is_v5));
    PUSHED.iter().enumerate().map(file).collect()
}

/// Starts a random pushed or ad hoc request, or proposes a child twice. Before that it may stop a request with an
/// adopted process, and change the retention of artifacts.
pub(crate) async fn act(client: &mut PipelineClient) {
    if let Some(root) = with_adopted_try(client)
        && client.rng.random_bool(0.3)
    {
        client.send(&Call::new(Method::PUT, format!("/api/v1/requests/{root}/stop"))).await;
    }
    change_retention(client).await;

    let args = json!({ "flag": client.rng.random_bool(0.7) });
    match client.rng.random_range(0..14) {
        10.. if client.state().allows(versions::V5) => {
            let files = [json!({ "path": "own.yaml", "text": reference::generate(&mut client.rng) })];
            client.start("/cluster/v1/runs", &json!({ "spec": "own.yaml", "files": files })).await;
        }
        0 => start_child_again(client).await,
        1..3 => {
            let kind = PUSHED[client.rng.random_range(0..PUSHED.len())];
            client.start("/api/v1/requests", &json!({ "type": kind, "args": args })).await;
        }
        _ => {
            let is_v5 = client.state().allows(versions::V5);
            let text = match client.rng.random_range(0..8) {
                0 if is_v5 => file::IDLE.to_owned(),
                1..3 if is_v5 => file::long(&mut client.rng),
                _ => file::draw(&mut client.rng, &PUSHED[..1], is_v5),
            };
            let files = [json!({ "path": "own.yaml", "text": text })];
            client
                .start("/cluster/v1/runs", &json!({ "spec": "own.yaml", "files": files, "args": args }))
                .await;
        }
    }
}

/// Sets `artifact_days` to 0 while a live retry has an original request with artifacts, and to 7 otherwise. The
/// retry needs those artifacts, so the cluster must keep them even then.
async fn change_retention(client: &mut PipelineClient) {
    let state = client.state();
    let is_retried = |request| {
        let mut originals = state.requests.iter().filter_map(|live| live.policy.retry_of.as_ref());
        originals.any(|original| original.request == request)
    };
    let wants_zero_days = state.blobs.iter().any(|(_, blob)| blob.requests.iter().copied().any(is_retried));
    if wants_zero_days != state.settings.artifact_age_max().is_zero() {
        let days = if wants_zero_days { 0 } else { 7 };
        let setting = Setting::ArtifactDays(days);
        let node = client.shared.calls.any_node(&mut client.rng);
        console::propose(&client.shared.world, node, Command::SetSetting(setting)).await;
    }
}

/// Finds a running process that one incarnation of a node has started and a later one has adopted. Returns the root of
/// its request.
fn with_adopted_try(client: &PipelineClient) -> Option<RequestId> {
    let state = client.state();
    client.shared.world.machines.processes.running().into_iter().find_map(|process| {
        let live = state.requests.get(&process.key.request)?;
        let host = live.host(live.chain().place(process.key.job)?)?;
        let is_adopted = host.incarnation != process.incarnation;
        is_adopted.then(|| live.root())
    })
}

/// Proposes a second child for a try, as an owner would that has built it twice. No fault makes an owner do
/// that, because its repeats have the id of the first child.
async fn start_child_again(client: &mut PipelineClient) {
    let state = client.state();
    let children = state.requests.iter().filter(|live| live.policy.retry_of.is_none());
    let children = children.filter_map(|live| Some((live, live.policy.parent?)));
    let Some((child, parent)) = children.choose(&mut client.rng) else { return };
    let Some(progress) = state.requests.get(&parent.request).map(|live| &live.progress) else { return };
    let Some(incarnation) = progress.owner else { return };

    let request = parent.request;
    let job = parent.job_id;
    let try_no = parent.try_no;
    let epoch = progress.epoch;
    let create = Arc::new(CreateRequest { id: RequestId(client.rng.random()), ..(*child.created).clone() });
    let start = StartChild {
        id: TryId { request, job, try_no, epoch, incarnation },
        child: CreateWithTerms { create, policy: Arc::clone(&child.policy), data: Arc::default() },
    };
    let node = client.shared.calls.any_node(&mut client.rng);
    console::propose(&client.shared.world, node, Command::StartChild(Box::new(start))).await;
}
