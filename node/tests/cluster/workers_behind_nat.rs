//! Five workers behind NAT run the release of `pipelines` and the shop of `stack`, while the leader, the other
//! gateways and a worker are killed, and all workers are partitioned from the servers.
//!
//! The workers share a private network, on which their containers call each other. The servers have no route
//! into it. Callers reach the shop's proxy through one port that the router forwards.
//!
//! `CAPSTAN_PARTITION_SECS=120` makes the partition last two minutes.

use std::{
    fs,
    net::Ipv4Addr,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use capstan_client::{Client, ReadOptions, receptor::ActualLrp};
use tokio::time::sleep;

use super::{
    machines::run,
    pipelines::World,
    stack::{
        Callers, MEMORY, Shop, database, make_network, move_to_machine, settled, start_machines, with_images,
    },
};
use crate::harness::{Cluster, cli::User, lrps::node_of, program, until};

const WORKERS: RangeInclusive<u64> = 4..=8;
/// The outer address of the router.
const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
/// Longer than the 30 s after which a single unreachable worker is lost.
const PARTITION_SECS: u64 = 35;

fn on_router(line: &str) {
    run(&format!("nsenter --net=/run/netns/router {line}"));
}

fn connect_workers() {
    run("ip netns add router");
    run("ip link add router type veth peer name outer netns router");
    run("ip link set router master net up");
    on_router(&format!("ip addr add {ROUTER}/24 dev outer"));
    for line in [
        "ip link set outer up",
        "ip link add inner type bridge",
        "ip addr add 192.168.7.1/24 dev inner",
        "ip link set inner up",
        "sysctl -qw net.ipv4.ip_forward=1",
        "nft add table ip router",
        "nft add chain ip router incoming { type nat hook prerouting priority dstnat ; }",
        "nft add chain ip router outgoing { type nat hook postrouting priority srcnat ; }",
        "nft add chain ip router partition { type filter hook forward priority filter ; }",
        "nft add rule ip router outgoing oifname outer masquerade",
    ] {
        on_router(line);
    }
    for id in WORKERS {
        run(&format!("ip netns add m{id}"));
        on_router(&format!("ip link add m{id} type veth peer name eth0 netns m{id}"));
        on_router(&format!("ip link set m{id} master inner up"));
        run(&format!("ip -netns m{id} addr add 192.168.7.{id}/24 dev eth0"));
        run(&format!("ip -netns m{id} link set eth0 up"));
        run(&format!("ip -netns m{id} link set lo up"));
        run(&format!("ip -netns m{id} route add default via 192.168.7.1"));
    }
}

async fn start_workers(cluster: &mut Cluster, cell: &str) {
    let token = cluster.invite_workers(5).await;
    for id in WORKERS {
        assert_eq!(cluster.place_worker(&format!(", {cell}")), id);
        let worker = cluster.worker(id);
        let in_memory = format!("{MEMORY}/n{id}");
        let config = fs::read_to_string(&worker.config).unwrap();
        fs::write(&worker.config, config.replace(worker.data.to_str().unwrap(), &in_memory)).unwrap();
        worker.data = in_memory.into();
        move_to_machine(worker, &program());
        cluster.join_worker(id, &token).await;
    }
}

/// The guids of the shop's instances, once all run.
async fn instances(client: &Client) -> Vec<String> {
    settled(client, None).await.into_iter().map(|lrp| lrp.instance_guid).collect()
}

/// Waits until a server has a response from each worker.
async fn all_reachable(user: &User) {
    user.done(&["run", "--everywhere", "kind=worker", "--", "true"]).await;
}

/// Kills the leader during the first step of a release, and each other server during the second.
async fn kill_servers(world: &mut World, user: &User, client: &Client, callers: &Callers) {
    let before = instances(client).await;
    let steps = ["build-1.0.0", "migrate-1.0.0"];
    for step in &steps {
        world.hold(step);
    }
    let request = world.release("1.0.0").await;
    let leader = world.cluster.leader().await;
    for (step, servers) in steps.into_iter().zip([vec![leader], world.cluster.others(leader)]) {
        world.began(step).await;
        for server in servers {
            world.cluster.node(server).kill();
            world.cluster.leader_other_than(Some(server)).await;
            all_reachable(user).await;
            callers.served(true).await;
            world.cluster.node(server).start_with(&["--insecure"]);
            world.cluster.all_ready().await;
        }
        world.open(step);
    }
    assert_eq!(world.ended(&request).await.state, "COMPLETE");
    assert_eq!(steps.map(|step| world.starts(step)), [1, 1], "the loss of a server ends no step on a worker");
    let tries = client.request_tries(&request, ReadOptions::default()).await.unwrap();
    let on_workers = tries.iter().filter(|it| it.node.is_some_and(|node| WORKERS.contains(&node)));
    assert!(on_workers.count() >= steps.len(), "{tries:?}");
    assert_eq!(instances(client).await, before, "the loss of a server moves no instance");
}

/// Kills a worker with an instance of web, and everything on it.
async fn kill_worker(cluster: &mut Cluster, client: &Client, callers: &Callers) {
    let all = settled(client, None).await;
    let is_movable = |lrp: &ActualLrp| matches!(&*lrp.process_guid, "shop-web" | "shop-worker");
    let has_pins = |node| all.iter().any(|lrp| node_of(lrp) == node && !is_movable(lrp));
    let mut of_web = all.iter().filter(|lrp| lrp.process_guid == "shop-web").map(node_of);
    let id = of_web.find(|node| !has_pins(*node)).expect("web is spread");
    callers.may_fail.set(true);
    let killed = Instant::now();
    cluster.worker(id).kill();
    cluster.worker(id).stop_guardian();
    settled(client, Some(id)).await;
    println!("the instances of a killed worker ran elsewhere after {:.1?}", killed.elapsed());
    callers.served(true).await;
    callers.may_fail.set(false);
    cluster.worker(id).start_guardian().await;
    cluster.worker(id).start();
    cluster.worker_is_up(id).await;
}

/// Drops all packets between workers and servers, during a step of a release.
async fn partition(world: &mut World, user: &User, client: &Client, callers: &Callers) {
    let before = instances(client).await;
    world.hold("build-2.0.0");
    let request = world.release("2.0.0").await;
    world.began("build-2.0.0").await;
    on_router("nft add rule ip router partition tcp dport 8741 drop");
    on_router("nft add rule ip router partition tcp sport 8741 drop");
    let secs = std::env::var("CAPSTAN_PARTITION_SECS").map_or(PARTITION_SECS, |secs| secs.parse().unwrap());
    sleep(Duration::from_secs(secs)).await;
    let logs = ["lrp", "logs", "shop-db"];
    assert_ne!(user.run(&logs).await.code, 0, "the output of an unreachable worker is an error");
    callers.served(true).await;
    on_router("nft flush chain ip router partition");

    until("output", async || (user.run(&logs).await.code == 0).then_some(())).await;
    world.open("build-2.0.0");
    assert_eq!(world.ended(&request).await.state, "COMPLETE");
    assert_eq!(world.starts("build-2.0.0"), 2, "the step ended with its lease, and ran again");
    for id in WORKERS {
        world.cluster.worker_is_up(id).await;
    }
    all_reachable(user).await;
    assert_eq!(instances(client).await, before, "the partition moves no instance");
}

#[tokio::test]
async fn slow_workers_behind_nat_run_a_pipeline_and_a_stack_through_failures() {
    let Some(registry) = make_network() else { return };
    connect_workers();
    let mut cluster = start_machines("enabled = false").await;
    start_workers(&mut cluster, &with_images(&registry)).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let client = cluster.node(1).client();
    let shop = Shop::new(&cluster, &registry);
    println!("{}", shop.up(&user).await);
    let home = node_of(database(&settled(&client, None).await));
    on_router(&format!(
        "nft add rule ip router incoming iifname outer tcp dport 8080 dnat to 192.168.7.{home}"
    ));

    let mut world = World::of(cluster, "10.0.0.1").await;
    world.push_release("where: {kind: worker}\n").await;
    let callers = shop.callers(ROUTER);
    let begun = Instant::now();
    let operator = async {
        kill_servers(&mut world, &user, &client, &callers).await;
        println!("{:.0?}: killed each server", begun.elapsed());
        kill_worker(&mut world.cluster, &client, &callers).await;
        println!("{:.0?}: killed a worker", begun.elapsed());
        partition(&mut world, &user, &client, &callers).await;
        println!("{:.0?}: partitioned all workers", begun.elapsed());
    };
    callers.call_during(operator).await;
    callers.lost_no_order().await;
    user.done(&["compose", "-p", "shop", "down"]).await;
    user.done(&["lrp", "rm", "web"]).await;
    world.cluster.end().await;
}
