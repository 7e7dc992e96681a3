//! `examples/stack` with real PostgreSQL, Redis and nginx, on three machines that are network namespaces. Each
//! node is partitioned, drained, restarted and upgraded, and services are updated, while callers place orders.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use capstan_client::{
    Client,
    cluster::{CellState, UpdateRules},
    receptor::{ActualLrp, ActualLrpState},
};
use capstan_model::machine::versions;
use capstan_testing::{Registry, allow_containers};
use nix::sched::{CloneFlags, unshare};
use tokio::time::sleep;

use super::machines::{connect_machines, run};
use crate::harness::{
    Cluster, Node,
    cli::User,
    lrps::node_of,
    program, until,
    wire::{Answer, Wire},
};

/// db, queue, three of web, worker and proxy.
const INSTANCES: usize = 7;
/// The pause between two calls of one caller, and between two counts of the database's servers.
const PACE: Duration = Duration::from_millis(100);
/// A tmpfs of this test, from `connect_machines`. Deleting the images of three nodes from a disk can take minutes.
pub(super) const MEMORY: &str = "/run";

fn address(node: u64) -> Ipv4Addr {
    format!("10.0.0.1{node}").parse().unwrap()
}

/// Makes the machine of a node run this binary from now on, as a package manager would.
fn install(cluster: &Cluster, node: u64, binary: &Path) -> PathBuf {
    let link = cluster.directory.path().join(format!("capstan-{node}"));
    let new = cluster.directory.path().join("new");
    symlink(binary, &new).unwrap();
    fs::rename(new, &link).unwrap();
    link
}

/// Makes the network and the registry. `None` if this machine cannot run containers. One thread must run all
/// of the test, because the new namespaces are only its own.
pub(super) fn make_network() -> Option<Registry> {
    if !allow_containers() {
        return None;
    }
    // Building the images takes the machine's network.
    for image in ["postgres", "redis", "nginx"] {
        Registry::start().image(image);
    }
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    run("ip link set lo up");
    connect_machines();
    Some(Registry::start_at(Ipv4Addr::new(10, 0, 0, 1).into()))
}

/// Lets a node run `binary` in the network namespace `mID`.
pub(super) fn move_to_machine(node: &mut Node, binary: &Path) {
    node.program = node.config.with_extension("sh");
    let script =
        format!("#!/bin/sh\nexec nsenter --net=/run/netns/m{} {} \"$@\"\n", node.id, binary.display());
    fs::write(&node.program, script).unwrap();
    fs::set_permissions(&node.program, fs::Permissions::from_mode(0o755)).unwrap();
}

/// The settings of a cell that pulls from `registry`.
pub(super) fn with_images(registry: &Registry) -> String {
    format!("images = true, insecure_registries = [\"{}\"]", registry.address())
}

/// Starts three servers with these settings of their cells.
pub(super) async fn start_machines(cell: &str) -> Cluster {
    let mut cluster = Cluster::place(3).await;
    let voter = |id| format!("[[voter]]\nid = {id}\npeer = \"{0}:8741\"\nhttp = \"{0}:8641\"\n", address(id));
    let voters: String = (1..=3).map(voter).collect();
    for id in 1..=3 {
        let binary = install(&cluster, id, &program());
        let node = cluster.node(id);
        node.http = (address(id), 8641).into();
        node.data = format!("{MEMORY}/n{id}").into();
        move_to_machine(node, &binary);
        let config = format!(
            "node = {{ id = {id}, data = {:?} }}\nlog = {{ color = false }}\ncell = {{ {cell} }}\n{voters}",
            node.data
        );
        fs::write(&node.config, config).unwrap();
        fs::create_dir(&node.data).unwrap();
        node.start_guardian().await;
        node.start_with(&["--insecure"]);
    }
    cluster.all_ready().await;
    cluster
        .every_status("the offer of a version", |it| {
            it.version >= Some(versions::NEWEST) || it.next_version.is_some()
        })
        .await;
    User::of(&cluster.addresses(&[1])).done(&["cluster", "finalize"]).await;
    cluster.every_status("the newest version", |it| it.version >= Some(versions::NEWEST)).await;
    cluster
}

async fn all_open(client: &Client) {
    until("three open cells", async || {
        let cells = client.cell_statuses().await.ok()?;
        (cells.iter().filter(|cell| cell.state == CellState::Open).count() == 3).then_some(())
    })
    .await;
}

/// Waits until all instances run, and only pinned ones on the node `without`.
pub(super) async fn settled(client: &Client, without: Option<u64>) -> Vec<ActualLrp> {
    let is_pinned = |lrp: &ActualLrp| !matches!(&*lrp.process_guid, "shop-web" | "shop-worker");
    let is_placed = |lrp: &ActualLrp| {
        lrp.state == ActualLrpState::Running && (is_pinned(lrp) || Some(node_of(lrp)) != without)
    };
    until("all instances", async || {
        sleep(PACE).await;
        let all = client.actual_lrps(Some("shop")).await.ok()?;
        (all.len() == INSTANCES && all.iter().all(is_placed)).then_some(all)
    })
    .await
}

/// Drops all packets between a machine and the two others, or no longer. The test still reaches all three.
fn partition(node: u64, is_cut: bool) {
    for other in (1..=3).filter(|other| *other != node) {
        for (from, to) in [(node, address(other)), (other, address(node))] {
            // No interface has this hardware address.
            let cut = format!("replace {to} lladdr 02:00:00:00:00:99");
            let change = if is_cut { cut } else { format!("delete {to}") };
            run(&format!("ip -netns m{from} neighbour {change} dev eth0"));
        }
    }
}

/// The callers of the shop, and what they have seen.
pub(super) struct Callers {
    proxy: SocketAddr,
    /// Is in the command line of the database's servers.
    mark: String,
    /// Whether an order may fail, and nginx may repeat a call, because a machine or the database is unreachable.
    pub(super) may_fail: Cell<bool>,
    pages: Cell<usize>,
    committed: RefCell<Vec<u64>>,
    /// The pid namespaces of all servers that the database has had.
    servers: RefCell<BTreeSet<PathBuf>>,
}

impl Callers {
    /// Browses, orders and counts the database's servers until `operator` is done.
    pub(super) async fn call_during(&self, operator: impl Future<Output = ()>) {
        tokio::select! {
            () = operator => {}
            _ = async { tokio::join!(self.browse(), self.order(), self.count_servers()) } => {}
        }
    }

    /// Checks that the database has each committed order once, and that the last one is shipped.
    pub(super) async fn lost_no_order(&self) {
        let committed = self.committed.take();
        let last = (*committed.last().unwrap(), true);
        until("the worker", async || self.orders().await.contains(&last).then_some(())).await;
        let stored: BTreeSet<u64> = self.orders().await.into_iter().map(|(id, _)| id).collect();
        assert!(committed.is_sorted_by(|a, b| a < b), "an id was given twice: {committed:?}");
        assert_eq!(committed.iter().find(|id| !stored.contains(*id)), None, "a committed row is lost");
        println!("{} pages and {} orders", self.pages.get(), committed.len());
    }

    /// The time limits of nginx bound it.
    async fn call(&self, request: &str) -> Answer {
        let mut wire = Wire::to(self.proxy);
        wire.send(format!("{request} HTTP/1.0\r\n\r\n").as_bytes()).await.expect("the proxy listens");
        wire.answer(false).await.expect("the proxy responds")
    }

    async fn browse(&self) {
        loop {
            let page = self.call("GET /").await;
            assert_eq!((page.status, &*page.text()), (200, "hello\n"));
            let tries = page.header("x-upstream-status");
            assert!(tries == Some("200") || self.may_fail.get(), "nginx had to repeat a call: {tries:?}");
            self.pages.set(self.pages.get() + 1);
            sleep(PACE).await;
        }
    }

    async fn order(&self) {
        loop {
            let order = self.call("POST /orders").await;
            if order.status == 200 {
                self.committed.borrow_mut().push(order.text().trim().parse().unwrap());
            } else {
                assert!(self.may_fail.get(), "an order failed with {}: {}", order.status, order.text());
            }
            sleep(PACE).await;
        }
    }

    async fn count_servers(&self) {
        loop {
            let is_server = |process: &PathBuf| {
                let line = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
                line.starts_with("postgres\0") && line.contains(&self.mark)
            };
            let processes = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
            // The second pass leaves out a server that has ended during the first.
            let seen: Vec<PathBuf> = processes.filter(is_server).collect();
            let namespace = |process: PathBuf| fs::read_link(process.join("ns/pid")).ok();
            let servers: BTreeSet<_> = seen.into_iter().filter(is_server).filter_map(namespace).collect();
            assert!(servers.len() <= 1, "the database has two servers: {servers:?}");
            self.servers.borrow_mut().extend(servers);
            sleep(PACE).await;
        }
    }

    /// Waits until calls that begin from now on have succeeded.
    pub(super) async fn served(&self, with_orders: bool) {
        let counts = || (self.pages.get(), self.committed.borrow().len());
        let (pages, orders) = counts();
        until("calls", async || {
            (counts().0 > pages + 2 && (!with_orders || counts().1 > orders + 2)).then_some(())
        })
        .await;
    }

    /// The orders in the database, and whether each is shipped.
    async fn orders(&self) -> Vec<(u64, bool)> {
        let listed = self.call("GET /orders").await;
        assert_eq!(listed.status, 200, "{}", listed.text());
        let order = |line: &str| {
            line.split_once('|').map(|(id, shipped)| (id.parse().unwrap(), shipped == "t")).unwrap()
        };
        listed.text().lines().map(order).collect()
    }
}

async fn disturb(cluster: &mut Cluster, callers: &Callers, home: u64) {
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let begun = Instant::now();
    // The home comes first, while it has its own instance of web: its proxy can reach no other.
    let nodes = [vec![home], cluster.others(home)].concat();
    for &node in &nodes {
        let other = cluster.others(node)[0];
        let client = cluster.node(other).client();
        callers.may_fail.set(true);
        partition(node, true);
        until("an unreachable cell", async || {
            let cell = client.cell_statuses().await.ok()?.into_iter().find(|cell| cell.node == node);
            cell.is_none_or(|cell| cell.state == CellState::Silent).then_some(())
        })
        .await;
        settled(&client, Some(node)).await;
        callers.served(node != home).await;
        partition(node, false);
        cluster.all_ready().await;
        all_open(&client).await;
        settled(&client, None).await;
        callers.served(true).await;
        callers.may_fail.set(false);
        println!("{:.0?}: partitioned node {node}", begun.elapsed());
    }
    for &node in &nodes {
        let client = cluster.node(node).client();
        user.done(&["node", "drain", &node.to_string(), "--wait"]).await;
        settled(&client, Some(node)).await;
        callers.served(true).await;
        user.done(&["node", "undrain", &node.to_string()]).await;
        all_open(&client).await;
        println!("{:.0?}: drained node {node}", begun.elapsed());
    }
    let new_binary = Path::new(MEMORY).join("capstan-new");
    tokio::fs::copy(program(), &new_binary).await.unwrap();
    let before = settled(&cluster.node(home).client(), None).await;
    for is_upgrade in [false, true] {
        for &id in &nodes {
            if is_upgrade {
                install(cluster, id, &new_binary);
            }
            let node = cluster.node(id);
            node.stop_to_restart().await;
            callers.served(true).await;
            node.start_with(&["--insecure"]);
            node.ready().await;
            all_open(&node.client()).await;
            assert_eq!(node.logged("continuing with a new binary"), usize::from(is_upgrade));
            assert_eq!(
                settled(&node.client(), None).await,
                before,
                "a restart of a node restarts no instance"
            );
            println!("{:.0?}: restarted node {id}, upgraded: {is_upgrade}", begun.elapsed());
        }
    }
    callers.served(true).await;
    assert_eq!(callers.servers.borrow().len(), 1, "the database has had one server all the time");
}

/// Lets `up` replace the server of the database, and then replaces all instances of web.
async fn update(user: &User, client: &Client, callers: &Callers, shop: &Shop) {
    shop.tune_database();
    callers.may_fail.set(true);
    shop.up(user).await;
    callers.served(true).await;
    callers.may_fail.set(false);

    let old = settled(client, None).await;
    let mut web = client.lrp_versions("shop-web", Some(1)).await.unwrap().versions.remove(0).extended();
    web.own.update =
        Some(UpdateRules { healthy_for: Some("0s".into()), at_once: Some(3), ..UpdateRules::default() });
    client.apply_extended_lrp(&web, None, None).await.unwrap();
    user.done(&["lrp", "restart", "shop-web"]).await;
    let new = settled(client, None).await;
    assert_eq!(
        new.iter().filter(|lrp| old.iter().all(|old| old.instance_guid != lrp.instance_guid)).count(),
        3
    );
    callers.served(true).await;
}

/// The files of `examples/stack`, with the images of a test.
pub(super) struct Shop {
    /// The arguments of `capstan` that deploy it.
    up: [String; 8],
    images: String,
    mark: String,
}

impl Shop {
    pub(super) fn new(cluster: &Cluster, registry: &Registry) -> Self {
        let [postgres, redis, nginx] = ["postgres", "redis", "nginx"].map(|image| registry.image(image));
        let mark = format!("cluster_name={}", cluster.directory.path().display());
        let app =
            ["migrate", "web", "worker"].map(|name| format!("  {name}: {{image: '{postgres}'}}\n")).concat();
        let images = format!(
            "services:\n{app}  db: {{image: '{postgres}', command: [-c, '{mark}']}}\n  \
             queue: {{image: '{redis}'}}\n  proxy: {{image: '{nginx}'}}\n"
        );
        let [images_file, env_file] =
            ["images.yaml", "shop.env"].map(|name| format!("{}/{name}", cluster.directory.path().display()));
        fs::write(&images_file, &images).unwrap();
        fs::write(&env_file, "DB_PASSWORD=not-a-real-one\n").unwrap();
        let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/stack/compose.yaml");
        let up = ["compose", "-f", example, "-f", &images_file, "--env-file", &env_file, "up"];
        Self { up: up.map(str::to_owned), images, mark }
    }

    pub(super) async fn up(&self, user: &User) -> String {
        user.done(&self.up.each_ref().map(String::as_str)).await
    }

    /// Changes the command of the database, for the next [`Self::up`].
    fn tune_database(&self) {
        fs::write(&self.up[4], self.images.replace("[-c, ", "[-c, work_mem=8MB, -c, ")).unwrap();
    }

    pub(super) fn callers(&self, proxy: Ipv4Addr) -> Callers {
        Callers {
            proxy: (proxy, 8080).into(),
            mark: self.mark.clone(),
            may_fail: Cell::default(),
            pages: Cell::default(),
            committed: RefCell::default(),
            servers: RefCell::default(),
        }
    }
}

/// The instance of the database. Its cell also has the proxy.
pub(super) fn database(all: &[ActualLrp]) -> &ActualLrp {
    all.iter().find(|lrp| lrp.process_guid == "shop-db").unwrap()
}

#[tokio::test]
async fn slow_a_stack_loses_no_row_and_no_call_while_each_node_is_disturbed() {
    let Some(registry) = make_network() else { return };
    let mut cluster = start_machines(&with_images(&registry)).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let client = cluster.node(1).client();
    all_open(&client).await;
    let shop = Shop::new(&cluster, &registry);
    println!("{}", shop.up(&user).await);
    let first = settled(&client, None).await;
    shop.up(&user).await;
    assert_eq!(settled(&client, None).await, first, "a second up restarts nothing");

    let home = node_of(database(&first));
    let callers = shop.callers(address(home));
    let operator = async {
        disturb(&mut cluster, &callers, home).await;
        update(&user, &client, &callers, &shop).await;
    };
    callers.call_during(operator).await;

    assert_ne!(database(&settled(&client, None).await).instance_guid, database(&first).instance_guid);
    callers.lost_no_order().await;
    user.done(&["compose", "-p", "shop", "down"]).await;
    cluster.end().await;
}
