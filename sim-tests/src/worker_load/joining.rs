//! Machines that join as workers, and the operator who removes and replaces them.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    cluster::{
        members::{Admit, InvitationId, JoinToken, MembersCommand},
        workers::{InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::{DiskId, NodeId},
    machine::{command::Command, versions},
};
use capstan_node::{config::worker_identity::WorkerIdentity, net::worker::admission::Application};
use capstan_raft_store::peer::JoinResult;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use tokio::{task::JoinSet, time::sleep};

use super::{AGAIN, work};
use crate::{
    console,
    net::{Endpoint, Place},
    world::World,
};

/// A machine asks this often with one token. Then it gets a new one, because log time may have jumped.
const ATTEMPTS_MAX: u32 = 6;
/// The shortest and the longest pause between two removals, in milliseconds.
const REMOVES_EVERY_MS: (u64, u64) = (4_000, 20_000);

/// Lets this many machines join at the same time, once the version of the cluster allows it.
pub(crate) async fn join_all(world: World, machines: u64, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut joining = JoinSet::new();
    for _ in 0..machines {
        joining.spawn_local(join(world.clone(), rng.random()));
    }
    joining.join_all().await;
}

/// Now and then removes a worker, and lets another machine join.
pub(super) async fn replace(world: World, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        sleep(Duration::from_millis(rng.random_range(REMOVES_EVERY_MS.0..REMOVES_EVERY_MS.1))).await;
        let Some(worker) = world.machines.workers().choose(&mut rng).copied() else { continue };
        if remove(&world, world.machines.net.any(&mut rng), worker, rng.random_bool(0.6)).await {
            join(world.clone(), rng.random()).await;
        }
    }
}

/// Drains a worker for ever, and may revoke its key. Returns whether that is known to be committed.
pub(super) async fn remove(world: &World, through: Place, worker: Place, revoke: bool) -> bool {
    let remove = WorkersCommand::Remove { node: NodeId(worker), revoke, lose_volumes: false };
    propose(world, through, Command::Workers(remove)).await
}

/// Proposes a command through a server. Returns whether it is known to be committed and accepted.
async fn propose(world: &World, through: Place, command: Command) -> bool {
    matches!(console::propose(world, through, command).await, Some(Ok(committed)) if committed.reply.is_ok())
}

/// Lets a new machine join, and starts it as a worker.
async fn join(world: World, seed: u64) {
    let machine = world.new_worker_machine();
    let mut rng = SmallRng::seed_from_u64(seed);
    let Endpoint { key, newest, .. } = machine.setup().endpoint;
    // Some machines have the same host name.
    let name: Arc<str> = format!("rack-{}", rng.random_range(0..12)).into();

    // Try each invitation a few times, and then get a new one, until the machine has joined.
    let (joined, seeds) = 'joined: loop {
        sleep(AGAIN).await;
        let Some(token) = invite(&world, &mut rng).await else { continue };
        if rng.random_bool(0.3) {
            join_as_server(&world, &mut rng, &token).await;
        }
        for _ in 0..ATTEMPTS_MAX {
            let invitation = token.id;
            let hash = token.hash();
            let name = Arc::clone(&name);
            let application = Application { invitation, hash, key, name, newest, known_as: None };
            let address = token.addresses.choose(&mut rng).expect("a world has servers");
            match world.machines.net.join_as_worker(address, application).await {
                Ok(joined) => break 'joined (joined, token.addresses),
                Err(_) => sleep(AGAIN).await,
            }
        }
    };

    let JoinResult { cluster, node, peers: servers, .. } = joined;
    machine.make_worker(WorkerIdentity {
        cluster,
        node,
        disk: DiskId(rng.random()),
        boot: 0,
        servers,
        seeds,
    });
    world.add(node.0, machine);
}

/// Invites one worker, and returns its token. `None` if the invitation is not known to be committed.
async fn invite(world: &World, rng: &mut SmallRng) -> Option<JoinToken> {
    let machines = &world.machines;
    if !machines.oracle.committed_state().allows(versions::V4) {
        return None;
    }
    let addresses =
        machines.net.nodes().map(|node| machines.machine(node).setup().endpoint.address.to_string());
    let id = InvitationId(rng.random());
    let secret = rng.random();
    let token = JoinToken { id, secret, addresses: addresses.collect(), is_worker: true };

    let (key, value) = work::label(rng);
    let terms =
        WorkerTerms { labels: [(key.into(), value.into())].into(), is_reserved: rng.random_bool(0.2) };
    let invite = InviteWorkers { id, hash: token.hash(), lifetime_secs: 600, uses: 1, terms };
    let command = Command::Workers(WorkersCommand::Invite(Box::new(invite)));
    propose(world, machines.net.any(rng), command).await.then_some(token)
}

/// Tries to join as a server with the token of a worker, and reports a violation if that succeeds. The machine would
/// then get all secrets.
async fn join_as_server(world: &World, rng: &mut SmallRng, token: &JoinToken) {
    let machines = &world.machines;
    let endpoint = world.new_machine().setup().endpoint;
    let address = token.addresses.choose(rng).expect("a world has servers");
    let is_joined = machines.net.join(token, address, &endpoint).await.is_ok();
    // Apply must refuse it too, if a server does not.
    let Endpoint { address, key, .. } = endpoint;
    let admit = Box::new(Admit { invitation: token.id, hash: token.hash(), key, address });
    if is_joined
        || propose(world, machines.net.any(rng), Command::Members(MembersCommand::Admit(admit))).await
    {
        machines.oracle.violated("the token of a worker admits no server", format!("{token:?}"));
    }
}
