//! Faults of the files of blobs. They have a simulated disk of their own, because a node outlives its failures.

use std::time::Duration;

use capstan_model::{blobs::BlobId, ids::NodeId};
use capstan_node::net::blobs::FOLDER;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use tokio::time::sleep;

use super::Damaged;
use crate::{
    disk::{Loss, Once},
    world::World,
};

/// A little more than the reserve of a disk.
const NEARLY_FULL_BYTES: u64 = (1 << 30) + 1_000;

pub(super) async fn strike(world: World, damaged: Damaged, seed: u64) {
    let (machines, mut rng) = (&world.machines, SmallRng::seed_from_u64(seed));
    loop {
        sleep(Duration::from_millis(rng.random_range(500..5_000))).await;
        let (node, state) = (machines.net.any(&mut rng), machines.oracle.committed_state());
        let disk = &machines.machine(node).blob_disk;
        let held = state.blobs.iter().filter(|(_, blob)| blob.holders.contains(&NodeId(node)));
        let held: Vec<BlobId> = held.map(|(id, _)| id).collect();
        match (rng.random_range(0..10), held.choose(&mut rng)) {
            (0..3, Some(blob)) => {
                damaged.borrow_mut().insert(*blob);
                disk.flip_below(&format!("{FOLDER}/{blob}"), &mut rng);
            }
            (3, Some(blob)) => {
                damaged.borrow_mut().insert(*blob);
                _ = disk.handle().remove_dir_all(&format!("{FOLDER}/{blob}"));
            }
            (4, Some(_)) if machines.is_sound(node) && machines.handle(node).is_some() => {
                machines.begin_again(node, Loss::Power);
            }
            (5..7, _) => disk.fail_next([Once::Read, Once::Write, Once::Sync][rng.random_range(0..3)]),
            _ => {
                disk.set_room(Some(NEARLY_FULL_BYTES));
                sleep(Duration::from_secs(rng.random_range(2..25))).await;
                if disk.handle().space().is_ok_and(|space| space.free < NEARLY_FULL_BYTES) {
                    machines.oracle.violated("blobs leave room for the log", format!("not on node {node}"));
                }
                disk.set_room(None);
            }
        }
    }
}
