//! A client that pushes images with shared layers, names them in requests, and removes them. The other clients read
//! their blobs, and the faults strike them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    blobs::{BlobCommand, BlobError, ImageId},
    cluster::settings::Setting,
    ids::hex,
    machine::{command::Command, sha256, versions},
    sometimes,
};
use capstan_node::net::{
    blobs::{self, BlobCall, BlobSource, ImageFiles},
    link::{Link, blob_caller},
};
use http::Method;
use rand::{RngExt, seq::IteratorRandom};
use serde_json::json;

use super::{Damaged, checks, set};
use crate::{calls::Call, console, net::Place, pipelines::Pipelines, world::World};

/// No request names the images with this name.
const UNUSED: &str = "unused";

/// Keeps making random calls: changes the retention of images, or removes, uses or pushes an image.
pub(super) async fn run_client(world: World, damaged: Damaged, seed: u64) {
    let mut client = Pipelines::idle(world.clone()).client(seed);
    loop {
        tokio::time::sleep(Duration::from_millis(client.rng.random_range(0..700))).await;
        let state = client.state();
        let rng = &mut client.rng;
        let server = world.machines.net.any(rng);
        match (rng.random_range(0..10), state.blobs.images().map(|(id, _)| id).choose(rng)) {
            // Older cluster versions have no images.
            _ if !state.allows(versions::V5) => {}
            (0, _) => set(&world, server, Setting::UnusedImageMinutes(rng.random_range(1..3))).await,
            (1..4, Some(image)) => remove(&world, server, image).await,
            (4..7, Some(image)) if &*image.name == UNUSED => use_on_worker(&world, image).await,
            (4..7, Some(image)) => {
                let text = format!("env: {{IMAGE: '{image}'}}\nsteps: {{only: {{sleep: 15s}}}}");
                let body = json!({ "spec": "own.yaml", "files": [{ "path": "own.yaml", "text": text }] });
                client.send(&Call::new(Method::POST, "/cluster/v1/runs").with_body(body.to_string())).await;
            }
            _ => {
                let name = if rng.random_ratio(1, 3) { UNUSED } else { "web" };
                push(&world, server, name, rng.random_range(1..4), &damaged).await;
            }
        }
    }
}

pub(super) async fn remove(world: &World, server: Place, image: &ImageId) {
    console::propose(world, server, Command::Blobs(BlobCommand::RemoveImage(image.clone()))).await;
}

/// Builds the files of an image: manifest, config and two layers. All images have the same base layer.
pub(crate) fn files(name: &str, version: u8) -> ImageFiles {
    let mut files = BTreeMap::<String, Bytes>::new();
    let config = json!({ "os": "linux", "architecture": "amd64", "author": name }).to_string();
    let config = add_file(&mut files, config.into_bytes());
    let base = add_file(&mut files, vec![0; 200]);
    let top = add_file(&mut files, vec![version; 100]);
    files.insert(
        "manifest.json".into(),
        json!({ "config": config, "layers": [base, top] }).to_string().into(),
    );
    Arc::new(move |file: &str| Ok(Arc::new(files[file].clone()) as Arc<dyn BlobSource>))
}

/// Adds a file under its SHA-256 hash, and returns its descriptor for the image manifest.
fn add_file(files: &mut BTreeMap<String, Bytes>, content: Vec<u8>) -> serde_json::Value {
    let file = hex(sha256::of(&content));
    let size = content.len();
    files.insert(file.clone(), content.into());
    json!({ "digest": format!("sha256:{file}"), "size": size })
}

/// Pushes an image through a server, and checks that its new blobs are durable on a majority.
async fn push(world: &World, server: Place, name: &'static str, version: u8, damaged: &Damaged) {
    let Some(link) = world.machines.machine(server).server_link().clone() else { return };
    let oracle = &world.machines.oracle;
    let blobs_before = oracle.committed_state().blobs;
    let voters_before = oracle.voters();
    let pushed =
        console::at(world, server, move |_| blobs::put_image(blob_caller(link), name, files(name, version)));
    let Some(Ok(id)) = pushed.await else { return };
    sometimes!("an image is pushed");

    let blobs_after = oracle.committed_state().blobs;
    // The check is skipped if the voters may have changed during the push.
    if let Ok(image) = blobs_after.image(&id)
        && !world.are_members_changing()
        && voters_before == oracle.voters()
    {
        for blob in image.blobs.iter().filter(|blob| blobs_before.get(**blob).is_none()) {
            checks::check_majority(world, damaged, *blob);
        }
    }
}

/// Checks that a worker can neither read nor push an image that no request uses.
async fn use_on_worker(world: &World, image: &ImageId) {
    let machines = &world.machines;
    let sha256 = image.sha256;
    let Some(link) = machines.workers().into_iter().find_map(|worker| machines.link(worker)) else { return };
    let read = BlobCall::ReadImage { image: image.clone(), sha256, offset: 0 };
    for call in [read, BlobCall::PutImage { image: image.clone(), sha256, offset: 0, chunk: Bytes::new() }] {
        let reply = link.blob(call).await;
        sometimes!("a gateway refuses a foreign image", reply == Err(BlobError::NotAssigned));
        if reply.is_ok() {
            let found = format!("{} used {image}", link.incarnation());
            machines.oracle.violated("a worker gets only the blobs of its tries", found);
        }
    }
}
