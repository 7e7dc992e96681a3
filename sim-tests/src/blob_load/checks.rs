//! Compares the files of blobs with the committed state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_model::{
    blobs::BlobId,
    cluster::{members::Member, settings::Setting},
    ids::NodeId,
    machine::state::State,
    sometimes,
};
use capstan_node::net::blobs::DIRECTORY;
use capstan_raft_store::{engine::Disk, ports::Clock};
use tokio::time::{Instant, sleep};

use super::{Damaged, images, read, set};
use crate::{disk::SimDisk, net::Place, world::World};

/// Shorter than the time between two changes of members.
const POLL_EVERY: Duration = Duration::from_millis(400);
/// The time from the decision to remove a server to its commit. A copy that is lost meanwhile still counts.
const REMOVED_WITHIN: Duration = Duration::from_secs(2);
/// A healed cluster repairs or deletes all blobs within this time.
const SETTLED_WITHIN: Duration = Duration::from_secs(180);

/// Returns a copy of a node's blob disk with only the data that would survive a power cut.
fn disk_after_power_cut(world: &World, node: Place) -> Arc<dyn Disk> {
    let disk = SimDisk::new(0);
    disk.restore(world.machines.machine(node).blob_disk.copy());
    disk.handle()
}

/// Whether the disk has an intact copy of the blob.
fn has_intact_copy(disk: &dyn Disk, blob: BlobId) -> bool {
    disk.read(&format!("{DIRECTORY}/{blob}/data"), 0, usize::MAX)
        .is_ok_and(|content| BlobId::of(blob.request, &content) == blob)
}

fn blobs_held_by(state: &State, node: NodeId) -> impl Iterator<Item = BlobId> {
    state.blobs.iter().filter(move |(_, blob)| blob.holders.contains(&node)).map(|(id, _)| id)
}

pub(super) fn is_majority(voters: &BTreeSet<Place>, holds: impl Fn(Place) -> bool) -> bool {
    2 * voters.iter().filter(|voter| holds(**voter)).count() > voters.len()
}

/// Checks that a majority has a durable copy of a blob. Copies that the simulator has damaged count too. Call it
/// when an upload has succeeded, and its blob is still in use.
pub(super) fn check_majority(world: &World, damaged: &Damaged, blob: BlobId) {
    let oracle = &world.machines.oracle;
    let holds = |node: Place| {
        !world.machines.has_undamaged_data(node)
            || damaged.borrow().contains(&(node, blob))
            || has_intact_copy(&*disk_after_power_cut(world, node), blob)
    };
    if !oracle.voters().iter().any(|voters| is_majority(voters, holds)) {
        oracle.violated("an uploaded blob is durable on a majority", blob.to_string());
    }
}

/// Keeps checking that each holder of a blob has a durable copy, and that the leader removes a server only if a
/// majority of the voters holds its blobs.
pub(super) async fn watch(world: World, damaged: Damaged) {
    let oracle = &world.machines.oracle;
    let mut last_held_at = BTreeMap::<(Place, BlobId), Instant>::new();
    loop {
        let before = oracle.committed_state();
        let mut voter_sets = oracle.voters();
        sleep(POLL_EVERY).await;
        let state = oracle.committed_state();

        for node in world.serving() {
            let disk = disk_after_power_cut(&world, node);
            let is_missing =
                |blob: &BlobId| !damaged.borrow().contains(&(node, *blob)) && !has_intact_copy(&*disk, *blob);
            if let Some(blob) = blobs_held_by(&state, NodeId(node)).find(is_missing) {
                return oracle.violated(
                    "each holder of a blob has a durable copy",
                    format!("node {node} lacks {blob}"),
                );
            }
        }

        // A copy that was lost between the decision to remove a server and its commit still counts.
        for (id, blob) in state.blobs.iter() {
            for holder in &blob.holders {
                last_held_at.insert((holder.0, id), Instant::now());
            }
        }
        last_held_at.retain(|_, at| at.elapsed() < REMOVED_WITHIN);

        voter_sets.extend(oracle.voters());
        // A removal without the name of a caller counts as one by the leader.
        let has_left = |node: &NodeId| matches!(state.members.get(*node), Some(Member::Removed(removed)) if removed.by.is_empty());
        for node in before.members.present().map(|(node, _)| node).filter(has_left) {
            // `before` may be too old: the node may have reported the loss of a copy since the last poll.
            let mut states = (before.index()..state.index()).filter_map(|index| oracle.state_at(index));
            let last_as_member = states
                .rfind(|state| matches!(state.members.get(node), Some(Member::Present(_))))
                .unwrap_or_else(|| before.clone());
            for id in blobs_held_by(&last_as_member, node) {
                let Some(blob) = state.blobs.get(id) else { continue };
                sometimes!("a server with blobs leaves");
                let has_recent_copy =
                    |voter: Place| voter != node.0 && last_held_at.contains_key(&(voter, id));
                if blob.is_committed && !voter_sets.iter().any(|voters| is_majority(voters, has_recent_copy))
                {
                    let found = format!("node {node} has left {blob:?} to {voter_sets:?}");
                    return oracle.violated("a server leaves only blobs that a majority has", found);
                }
            }
        }
    }
}

/// Checks a healed cluster whose requests have ended. Every server must get every blob that is not lost. Then this
/// turns the retention off, and no row and no file may remain.
pub(crate) async fn settle(world: &World) {
    let machines = &world.machines;
    let servers = world.serving();
    let oracle = &machines.oracle;
    let is_any_server_missing = servers.len() < machines.net.nodes().len();
    if is_any_server_missing || !oracle.violations().is_empty() {
        return;
    }

    let start = Instant::now();
    while let Some((node, blob)) = find_missing_copy(world, &servers).await {
        if start.elapsed() > SETTLED_WITHIN {
            return oracle.violated(
                "every server of a healed cluster gets every blob",
                format!("node {node} lacks {blob}"),
            );
        }
        sleep(POLL_EVERY).await;
    }

    let start = Instant::now();
    loop {
        let blob_files_of =
            |node: &Place| machines.machine(*node).blob_disk.handle().list(DIRECTORY).unwrap_or_default();
        let state = oracle.committed_state();
        // A server that is removed meanwhile keeps its files.
        let servers = world.serving();
        let files = Vec::from_iter(servers.iter().flat_map(blob_files_of));
        if state.blobs.count() == 0 && files.is_empty() {
            return;
        }
        if start.elapsed() > SETTLED_WITHIN {
            return oracle
                .violated("expired blobs leave nothing", format!("{files:?} and {:?}", state.blobs));
        }

        // Log time that is ahead of the wall clocks moves only with entries.
        let is_time_ahead = state.log_time() > machines.machine(servers[0]).clock.wall();
        if !state.settings.artifact_age_max().is_zero() || is_time_ahead {
            set(world, servers[0], Setting::ArtifactDays(0)).await;
        }
        for (id, image) in state.blobs.images() {
            // An unfinished push would stay for an hour.
            if state.blobs.missing(image).next().is_some() {
                images::remove(world, servers[0], id).await;
            } else if state.settings.unused_image_age_max().as_secs() > 60 {
                set(world, servers[0], Setting::UnusedImageMinutes(1)).await;
            }
        }
        sleep(POLL_EVERY).await;
    }
}

/// Returns a server that lacks an intact copy of a blob, and that blob. It reads all copies, even after it has found
/// one, so that each server notices its damage.
async fn find_missing_copy(world: &World, servers: &[Place]) -> Option<(Place, BlobId)> {
    let state = world.machines.oracle.committed_state();
    let mut missing = None;
    for (id, blob) in state.blobs.iter().filter(|(_, blob)| !blob.holders.is_empty()) {
        for node in servers.iter().copied() {
            let is_holder = blob.holders.contains(&NodeId(node));
            let disk = world.machines.machine(node).blob_disk.handle();
            if !(is_holder && read(world, node, id).await && has_intact_copy(&*disk, id)) {
                missing = Some((node, id));
            }
        }
    }
    missing
}
