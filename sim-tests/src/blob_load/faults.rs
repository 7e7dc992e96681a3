//! Faults of the files of blobs. They have a simulated disk of their own, because a node outlives its failures.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use capstan_model::{blobs::BlobId, ids::NodeId, sometimes};
use capstan_node::net::blobs::DIRECTORY;
use rand::{
    RngExt, SeedableRng,
    rngs::SmallRng,
    seq::{IndexedRandom, IteratorRandom},
};
use tokio::time::{Instant, sleep, timeout};

use super::Damaged;
use crate::{
    disk::{Loss, Once},
    net::Place,
    world::World,
};

/// A little more than the reserve of a disk.
const NEARLY_FULL_BYTES: u64 = (1 << 30) + 1_000;
pub(super) const FULL_FOR: Range<Duration> = Duration::from_secs(2)..Duration::from_secs(25);
/// The most blobs that are reduced to one copy at a time.
const THINNED_MAX: usize = 12;

/// Keeps injecting random faults: flips or deletes a copy, cuts the power, fails an operation, or fills a disk.
pub(super) async fn inject_faults(world: World, damaged: Damaged, seed: u64) {
    let machines = &world.machines;
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        sleep(Duration::from_millis(rng.random_range(500..5_000))).await;
        let node = machines.net.any(&mut rng);
        let state = machines.oracle.committed_state();
        let disk = &machines.machine(node).blob_disk;
        let held = state.blobs.iter().filter(|(_, blob)| blob.holders.contains(&NodeId(node)));
        let held: Vec<BlobId> = held.map(|(id, _)| id).collect();
        match (rng.random_range(0..10), held.choose(&mut rng)) {
            (0..2, Some(blob)) => {
                damaged.borrow_mut().insert((node, *blob));
                disk.flip_below(&format!("{DIRECTORY}/{blob}"), &mut rng);
            }
            (2, Some(blob)) => delete(&world, &damaged, node, *blob),
            (3..5, _) => _ = timeout(Duration::from_secs(3), cut_power_after_copy(&world)).await,
            (5..7, _) => disk.fail_next([Once::Read, Once::Write, Once::Sync][rng.random_range(0..3)]),
            _ => {
                disk.set_room(Some(NEARLY_FULL_BYTES));
                sleep(rng.random_range(FULL_FOR)).await;
                if disk.handle().space().is_ok_and(|space| space.free < NEARLY_FULL_BYTES) {
                    machines.oracle.violated("blobs leave room for the log", format!("not on node {node}"));
                }
                disk.set_room(None);
            }
        }
    }
}

/// The servers whose disks for blobs are not full, and have not failed.
pub(super) fn servers_with_room(world: &World) -> Vec<Place> {
    let has_room = |node: &Place| {
        let disk = &world.machines.machine(*node).blob_disk;
        !disk.has_failed() && disk.handle().space().is_ok_and(|space| space.free > NEARLY_FULL_BYTES)
    };
    world.serving().into_iter().filter(has_room).collect()
}

/// Waits for a new upload, and cuts the power of the first other server that has copied it before its commit. That
/// server counts as a holder, and may restart with a state that lacks the blob.
async fn cut_power_after_copy(world: &World) {
    let machines = &world.machines;
    let mut uploaders = BTreeMap::new();
    let earlier = machines.oracle.committed_state().blobs;
    loop {
        sleep(Duration::from_millis(2)).await;
        let blobs = machines.oracle.committed_state().blobs;
        let new_uploads = blobs.iter().filter(|(id, blob)| !blob.is_committed && earlier.get(*id).is_none());
        for (blob, _) in new_uploads {
            for node in world.serving() {
                let has_copy = machines
                    .machine(node)
                    .blob_disk
                    .handle()
                    .exists(&format!("{DIRECTORY}/{blob}"))
                    .unwrap_or(false);
                if !has_copy {
                    continue;
                }
                // The first node that is seen with the blob counts as its uploader.
                let uploader = *uploaders.entry(blob).or_insert(node);
                if node != uploader && machines.handle(node).is_some() {
                    sometimes!("a server loses its power between a copy and its commit");
                    return machines.crash_and_restart(node, Loss::Power);
                }
            }
        }
    }
}

/// Keeps deleting all copies but one of some blobs, so that a server that leaves has a last copy.
pub(super) async fn delete_redundant_copies(world: World, damaged: Damaged, seed: u64) {
    let machines = &world.machines;
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        sleep(Duration::from_secs(rng.random_range(5..15))).await;
        let start = Instant::now();
        let mut sole_holders = BTreeMap::<BlobId, NodeId>::new();
        while start.elapsed() < Duration::from_secs(40) {
            let blobs = machines.oracle.committed_state().blobs;
            sole_holders.retain(|blob, _| blobs.stored(*blob).is_ok());
            if sole_holders.len() < THINNED_MAX
                && let Some((id, blob)) = blobs.iter().choose(&mut rng)
                && let Some(sole_holder) = blob.holders.iter().choose(&mut rng)
            {
                sole_holders.entry(id).or_insert(*sole_holder);
            }
            for (blob, sole_holder) in &sole_holders {
                for node in machines.net.nodes().filter(|node| *node != sole_holder.0) {
                    delete(&world, &damaged, node, *blob);
                }
            }
            sleep(Duration::from_millis(400)).await;
        }
    }
}

fn delete(world: &World, damaged: &Damaged, node: Place, blob: BlobId) {
    damaged.borrow_mut().insert((node, blob));
    _ = world.machines.machine(node).blob_disk.handle().remove_dir_all(&format!("{DIRECTORY}/{blob}"));
}
