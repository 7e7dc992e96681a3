//! A machine that joins the cluster, and the mishaps of that moment.

use std::time::Duration;

use capstan_model::{cluster::members::JoinToken, ids::DiskId, sometimes};
use capstan_raft_store::{identity, peer::JoinResult};
use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};

use crate::{
    disk::Loss,
    net::{Endpoint, NotJoined},
    world::{Machine, World},
};

/// A machine asks at most this often. Then its operator gives up.
const ATTEMPTS_MAX: u32 = 12;
/// The pause between two attempts.
const RETRY_WAIT: Duration = Duration::from_millis(500);

/// Something that happens to a machine after the cluster has admitted it, and before it knows its own id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mishap {
    /// It loses its power at once.
    PowerLoss,
    /// Its disk has only this much room, in bytes, while it notes its id.
    DiskFull(u64),
    /// It gets a new disk, and with it a new key.
    Wiped,
}

/// Lets a new machine join, and starts it as a node. Returns whether it has joined.
pub(crate) async fn join(world: &World, rng: &mut SmallRng, token: &JoinToken, mishap_odds: f64) -> bool {
    let machine = world.new_machine();
    for _ in 0..ATTEMPTS_MAX {
        if let Some(joined) = request_join(world, rng, token, &machine.setup().endpoint).await {
            let mishap = rng.random_bool(mishap_odds).then(|| random_mishap(rng));
            if adopt(&machine, rng, &joined, mishap) {
                world.add(joined.node.0, machine);
                return true;
            }
        }
        tokio::time::sleep(RETRY_WAIT).await;
    }
    false
}

/// A new machine tries a token that is used up or withdrawn. The cluster must refuse it.
pub(super) async fn join_with_invalid_token(world: &World, rng: &mut SmallRng, token: &JoinToken) {
    let machine = world.new_machine();
    if let Some(joined) = request_join(world, rng, token, &machine.setup().endpoint).await {
        let found = format!("node {} joined with {token:?}", joined.node);
        world.machines.oracle.violated("a token that is used up or withdrawn admits nobody", found);
    }
}

/// A removed node asks to join again. No member may admit it.
pub(super) async fn join_removed(world: &World, token: &JoinToken, removed: &Endpoint) {
    for address in &token.addresses {
        if let Ok(joined) = world.machines.net.join(token, address, removed).await {
            let found = format!("{:?} was admitted again as node {}", removed.key, joined.node);
            return world.machines.oracle.violated("a removed node never joins again", found);
        }
    }
}

fn random_mishap(rng: &mut SmallRng) -> Mishap {
    match rng.random_range(0..4) {
        0 => Mishap::PowerLoss,
        1 | 2 => Mishap::DiskFull(1 << rng.random_range(3..10)),
        _ => Mishap::Wiped,
    }
}

/// Asks one of the members in the token.
async fn request_join(
    world: &World,
    rng: &mut SmallRng,
    token: &JoinToken,
    machine: &Endpoint,
) -> Option<JoinResult> {
    let address = token.addresses.choose(rng)?;
    match world.machines.net.join(token, address, machine).await {
        Ok(joined) => Some(joined),
        Err(NotJoined::Refused(reason)) => {
            tracing::debug!(reason, "a member refuses a machine");
            None
        }
        Err(NotJoined::Unanswered) => None,
    }
}

/// Notes the id of a new node on its disk. Returns whether the machine can start as this node. Otherwise it
/// has to ask again.
fn adopt(machine: &Machine, rng: &mut SmallRng, joined: &JoinResult, mishap: Option<Mishap>) -> bool {
    let new_disk = DiskId(rng.random());
    match mishap {
        None => {}
        Some(Mishap::PowerLoss) => {
            sometimes!("a machine loses its power before it knows its node id");
            machine.disk.crash(Loss::Power);
            return false;
        }
        Some(Mishap::DiskFull(room)) => machine.disk.set_room(Some(room)),
        Some(Mishap::Wiped) => {
            sometimes!("a machine loses its disk before it knows its node id");
            machine.wipe(rng);
            return false;
        }
    }
    let is_adopted = identity::adopt(&*machine.disk.handle(), joined, new_disk).is_ok();
    machine.disk.set_room(None);
    if is_adopted {
        return true;
    }

    // The write has failed. Cut the power, and see whether the identity has reached the disk anyway.
    machine.disk.crash(Loss::Power);
    let found = identity::identity_of(&*machine.disk.handle());
    sometimes!("a machine loses its power while it notes its node id");
    // The identity is written last. With it, the directory belongs to the node.
    found.is_ok_and(|found| found.is_some_and(|identity| identity.node == joined.node))
}
