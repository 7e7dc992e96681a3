//! Servers that are far apart, or behind a slow link. A majority that can talk accepts writes, and each of its members
//! catches up in about the time that its link needs.

use std::{cell::Cell, rc::Rc, time::Duration};

use capstan_model::machine::command::{Command, WriteCondition};
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeOptions},
    peer::Channel,
};
use capstan_sim_tests::{
    disk::Loss,
    net::{Place, Rule},
    plan::Plan,
    run::run_with,
    world::World,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::{Instant, sleep, timeout};

use crate::scenarios::{assert_well, leader, quiet, until};

const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(250);
/// The size of one variable.
const VALUE_BYTES: usize = 60_000;
/// 1 Mbit/s. One append then takes longer than its deadline.
const BYTES_PER_SECOND: u64 = 125_000;
/// The variables that a server misses.
const MISSED: usize = 100;
/// The time that the link needs for them.
const TRANSFER: Duration = Duration::from_secs((MISSED * VALUE_BYTES) as u64 / BYTES_PER_SECOND);

/// Runs a scenario on a cluster that is ready, and checks that it reached its end.
fn run(plan: &Plan, scenario: impl AsyncFnOnce(&World) + 'static) {
    let has_ended = Rc::new(Cell::new(false));
    let ends = Rc::clone(&has_ended);
    let report = run_with(&Plan { safety: SECOND, ..plan.clone() }, |world: World, _| async move {
        until(|| servers(&world).iter().all(|node| is_ready(&world, *node))).await;
        scenario(&world).await;
        ends.set(true);
    });
    assert_well(&report);
    assert!(has_ended.get(), "{report}");
}

fn servers(world: &World) -> Vec<Place> {
    world.machines.net.nodes().collect()
}

fn followers(world: &World, leader: Place) -> Vec<Place> {
    world.machines.net.nodes().filter(|node| *node != leader).collect()
}

fn handle(world: &World, node: Place) -> ClusterHandle {
    world.machines.handle(node).expect("it is up")
}

fn is_ready(world: &World, node: Place) -> bool {
    world.machines.handle(node).is_some_and(|handle| handle.readiness().is_ready())
}

/// Returns whether the write was committed.
async fn put(node: &ClusterHandle, number: usize, bytes: usize) -> bool {
    let name = format!("v{number}").parse().expect("a valid name");
    // Snapshots are compressed.
    let mut value = vec![0; bytes];
    SmallRng::seed_from_u64(number as u64).fill(&mut value[..]);
    let command = Command::PutVariable { name, value: value.into(), condition: WriteCondition::Any };
    node.propose(command, ProposeOptions::client()).await.is_ok_and(|committed| committed.reply.is_ok())
}

/// Lets a follower miss many variables. Returns the leader and the follower.
async fn miss_variables(world: &World) -> (Place, Place) {
    let leads = leader(world).await;
    let away = followers(world, leads)[0];
    world.machines.strike(away, Loss::Power);
    for number in 0..MISSED {
        assert!(put(&handle(world, leads), number, VALUE_BYTES).await);
    }
    (leads, away)
}

fn boot_behind_slow_link(world: &World, node: Place, bytes_per_second: u64) {
    let others = followers(world, node).into_iter();
    world.machines.net.begin(1, Rule::slow_link(node, others, bytes_per_second));
    world.boot(node);
}

/// Waits until a node has what the leader has now.
async fn catch_up(world: &World, leads: Place, node: Place, time_max: Duration) {
    let index = handle(world, leads).view().index();
    let has_index = || world.machines.handle(node).is_some_and(|handle| handle.view().index() >= index);
    let caught_up = timeout(time_max, until(has_index)).await;
    assert!(caught_up.is_ok(), "node {node} has not caught up within {time_max:?}");
}

#[test]
fn distant_servers_keep_their_leader_and_their_leases() {
    for seed in 1..=3 {
        run(&quiet(seed), async |world| {
            let leads = leader(world).await;
            let term = handle(world, leads).status().term;
            let nodes = servers(world);
            world.machines.net.begin(1, Rule::round_trips(&nodes, ROUND_TRIP));
            // Only heartbeats keep an idle leader in office.
            sleep(30 * SECOND).await;
            for node in nodes {
                assert!(is_ready(world, node), "node {node} is not ready");
                assert!(put(&handle(world, node), 0, 1).await);
                assert_eq!(handle(world, node).status().term, term);
            }
        });
    }
}

#[test]
fn distant_servers_elect_a_leader_before_their_leases_end() {
    for seed in 1..=8 {
        run(&quiet(seed), async |world| {
            let old = leader(world).await;
            world.machines.net.begin(1, Rule::round_trips(&servers(world), ROUND_TRIP));
            sleep(2 * SECOND).await;
            world.machines.strike(old, Loss::Power);
            let survivor = handle(world, followers(world, old)[0]);
            let began = Instant::now();
            while !put(&survivor, 0, 1).await {}
            assert!(began.elapsed() < world.timing().lease, "no write for {:?}", began.elapsed());
        });
    }
}

#[test]
fn a_leader_that_is_too_distant_for_leases_makes_way() {
    run(&quiet(1), async |world| {
        let old = leader(world).await;
        let one_way = world.timing().ack_age_max / 2;
        let both_ways = |other| [Rule::Distance(old, other, one_way), Rule::Distance(other, old, one_way)];
        world.machines.net.begin(1, followers(world, old).into_iter().flat_map(both_ways).collect());
        let is_replaced = || world.machines.leader().is_some_and(|leads| leads != old);
        assert!(timeout(5 * SECOND, until(is_replaced)).await.is_ok(), "node {old} still leads");
    });
}

#[test]
fn a_server_behind_a_slow_link_catches_up_and_completes_a_majority() {
    for seed in 1..=5 {
        run(&quiet(seed), async |world| {
            let (leads, away) = miss_variables(world).await;
            boot_behind_slow_link(world, away, BYTES_PER_SECOND);
            world.machines.strike(followers(world, leads)[1], Loss::Power);
            catch_up(world, leads, away, TRANSFER * 5 / 4).await;
            assert!(put(&handle(world, leads), 0, 1).await);
        });
    }
}

#[test]
fn a_leader_stays_while_its_first_append_to_a_returned_server_is_under_way() {
    run(&quiet(1), async |world| {
        let (leads, away) = miss_variables(world).await;
        // The leader's calls to it fail meanwhile.
        sleep(10 * SECOND).await;
        let term = handle(world, leads).status().term;
        boot_behind_slow_link(world, away, BYTES_PER_SECOND / 4);
        world.machines.strike(followers(world, leads)[1], Loss::Power);
        catch_up(world, leads, away, TRANSFER * 5).await;
        assert_eq!(handle(world, leads).status().term, term);
    });
}

#[test]
fn a_snapshot_continues_after_a_broken_connection() {
    let mut plan = quiet(1);
    plan.timing.snapshot_bytes = (MISSED * VALUE_BYTES * 9 / 10) as u64;
    plan.timing.log_kept = 0;
    run(&plan, async |world| {
        let (leads, away) = miss_variables(world).await;
        let is_purged = || handle(world, leads).status().purged > 0;
        assert!(timeout(10 * SECOND, until(is_purged)).await.is_ok(), "the follower needs no snapshot");
        boot_behind_slow_link(world, away, BYTES_PER_SECOND);
        let breaking = async {
            // Each connection lasts for a third of the transfer.
            loop {
                sleep(TRANSFER / 3).await;
                world.machines.net.break_connection(leads, away, Channel::Snapshot);
            }
        };
        tokio::select! {
            biased;
            () = catch_up(world, leads, away, TRANSFER * 4) => {}
            () = breaking => {}
        }
    });
}
