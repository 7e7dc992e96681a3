//! Instances with their own networks. Only root can make networks; for other users these tests are skipped.
//!
//! The instances run this test program: [`program_of_an_instance`].

use std::{
    fs,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::Path,
};

use capstan_model::processes::lrp::{definition::Definition, version::Health};
use capstan_node::work::instance::{
    network::{GATEWAY, Networks},
    observation::Observation,
};
use capstan_testing::{Right, require};
use nix::{sys::signal::Signal, unistd::Pid};

use crate::{
    guardian_world::{World, is_alive, send, until},
    instances::machine::{Machine, script, unwatched},
};

/// The port of every instance, in its own network.
const PORT: u16 = 7_077;

/// The address of the host ports in one test. Tests use the same ports, so each has its own address. The
/// search for free ports uses another address, so a test can occupy ports here.
fn listen(test: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 78, test).into()
}

/// Responds to each caller with the name of its network and the text that it received. The environment has the
/// port and the address.
#[test]
#[ignore = "the instances of these tests run it"]
fn program_of_an_instance() {
    let port = std::env::var(format!("CAPSTAN_PORT_{PORT}")).unwrap().parse().unwrap();
    let address = std::env::var("LISTEN_ON").map_or(Ipv4Addr::LOCALHOST, |address| address.parse().unwrap());
    let listener = TcpListener::bind((address, port)).unwrap();
    fs::write("up", format!("{}\n", std::process::id())).unwrap();
    loop {
        let (mut caller, from) = listener.accept().unwrap();
        fs::write("../../caller", from.ip().to_string()).unwrap();
        let mut asked = String::new();
        caller.read_to_string(&mut asked).unwrap();
        write!(caller, "{} {asked}", network_of("self")).unwrap();
    }
}

/// The command that runs [`program_of_an_instance`].
fn serves() -> String {
    let program = std::env::current_exe().unwrap();
    format!(
        "exec {} --exact instances::networks::program_of_an_instance --ignored --nocapture",
        program.display()
    )
}

fn serving() -> Definition {
    Definition { ports: vec![PORT], ..unwatched(script(&serves())) }
}

fn machine(test: u8, world: World, definition: Definition) -> Machine {
    Machine::in_networks(Networks::Own { listen: listen(test) }, world, definition)
}

/// The network of a process, as the kernel names it.
fn network_of(process: &str) -> String {
    let link = fs::read_link(format!("/proc/{process}/ns/net")).unwrap_or_default();
    link.display().to_string()
}

/// Waits until an instance serves, and returns its process.
async fn up(machine: &Machine) -> Pid {
    let directory = machine.world.file("instances").join(crate::instances::machine::ID.to_string());
    crate::guardian_world::pid_in(&directory.join("up")).await
}

fn children(parent: Pid) -> Vec<Pid> {
    let pids = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
    pids.split_ascii_whitespace().map(|pid| Pid::from_raw(pid.parse().unwrap())).collect()
}

/// The relay of the only instance, and the address that it serves. It is a child of a keeper, which is a
/// child of the guardian.
fn relay(machine: &Machine) -> (Pid, SocketAddr) {
    let programs = children(machine.world.guardian).into_iter().flat_map(children);
    let relays = programs.filter_map(|pid| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        line.split('\0').nth(1).filter(|subcommand| *subcommand == "__relay")?;
        let request = fs::read(format!("/proc/{pid}/fd/0")).unwrap();
        let request: serde_json::Value = serde_json::from_slice(&request).unwrap();
        let address = format!("{}:{}", request["listen"].as_str()?, request["ports"][0]["host"]);
        Some((pid, address.parse().unwrap()))
    });
    let relays: Vec<_> = relays.collect();
    assert_eq!(relays.len(), 1, "one instance, one relay");
    relays[0]
}

/// Sends a text to an address, and returns the response.
fn ask(address: SocketAddr, question: &str) -> std::io::Result<String> {
    let mut caller = TcpStream::connect(address)?;
    caller.write_all(question.as_bytes())?;
    caller.shutdown(std::net::Shutdown::Write)?;
    let mut response = String::new();
    caller.read_to_string(&mut response)?;
    Ok(response)
}

/// The address under which the instance saw its last caller.
fn last_caller(machine: &Machine) -> String {
    fs::read_to_string(machine.world.file("caller")).unwrap()
}

/// The processes and descriptors that hold a network.
fn holders(network: &str) -> Vec<String> {
    let names = |path: &Path| -> Vec<_> {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect()
    };
    let is_it = |path: &Path| fs::read_link(path).is_ok_and(|link| link == Path::new(network));
    let mut found = Vec::new();
    for process in names(Path::new("/proc")) {
        let descriptors = names(&process.join("fd"));
        let held = [process.join("ns/net")].into_iter().chain(descriptors).filter(|path| is_it(path));
        found.extend(held.map(|path| path.display().to_string()));
    }
    found
}

#[tokio::test]
async fn an_instance_is_reached_in_its_own_network() {
    if !require(Right::Namespaces) {
        return;
    }
    // The port is taken on the machine, and free in the network of the instance.
    let _holder = TcpListener::bind((Ipv4Addr::LOCALHOST, PORT));
    let mut machine = machine(1, World::new().await, serving());
    machine.running().await;
    let pid = up(&machine).await;
    let (relay, address) = relay(&machine);
    let network = network_of(&pid.to_string());
    assert!(network.starts_with("net:["), "{network}");
    assert_ne!(network, network_of("self"));
    // This signal restarts a node, but `pkill -USR1 capstan` sends it to relays too.
    send(relay, Signal::SIGUSR1);
    for question in ["one", "two", ""] {
        assert_eq!(ask(address, question).unwrap(), format!("{network} {question}"));
    }
    assert_eq!(last_caller(&machine), GATEWAY.to_string(), "servers trust 127.0.0.1");

    machine.stop.cancel();
    assert_eq!(machine.next().await, Observation::Stopped);
    assert!(!is_alive(relay) && !is_alive(pid));
    until("nobody to hold the network", || holders(&network).is_empty()).await;
    assert!(ask(address, "anybody").is_err(), "the host port was given back");
}

#[tokio::test]
async fn an_instance_is_reached_on_whichever_address_it_listens() {
    if !require(Right::Namespaces) {
        return;
    }
    for (test, address) in [(6, "0.0.0.0"), (7, "$CF_INSTANCE_INTERNAL_IP")] {
        let program = script(&format!("export LISTEN_ON={address}; {}", serves()));
        let definition = Definition { ports: vec![PORT], ..unwatched(program) };
        let mut machine = machine(test, World::new().await, definition);
        machine.running().await;
        let network = network_of(&up(&machine).await.to_string());
        assert_eq!(ask(relay(&machine).1, "one").unwrap(), format!("{network} one"), "{address}");
        assert_eq!(last_caller(&machine), GATEWAY.to_string(), "{address}");
    }
}

#[tokio::test]
async fn all_processes_of_an_instance_are_in_one_network_with_nothing_but_loopback() {
    if !require(Right::Namespaces) {
        return;
    }
    let tell = |who: &str| {
        format!("echo $(readlink /proc/self/ns/net) $(tail -n +3 /proc/net/dev | wc -l) > ../../{who}")
    };
    let definition = Definition {
        setup: Some(script(&tell("setup"))),
        monitor: Some(script(&tell("monitor"))),
        ..unwatched(script(&format!("{}; exec sleep 1000", tell("action"))))
    };
    let mut machine = machine(2, World::new().await, definition);
    machine.running().await;
    let told = |who: &str| fs::read_to_string(machine.world.file(who)).unwrap_or_default();
    until("the action", || told("action").ends_with('\n')).await;
    let action = told("action");
    assert_eq!([told("setup"), told("monitor")], [&*action; 2]);
    assert!(action.ends_with(" 1\n") && !action.starts_with(&network_of("self")), "{action}");
}

#[tokio::test]
async fn an_instance_that_continues_keeps_its_network_and_its_relay() {
    if !require(Right::Namespaces) {
        return;
    }
    let monitor = Some(script("readlink /proc/self/ns/net >> ../../checks"));
    let mut first = machine(8, World::new().await, Definition { monitor, ..serving() });
    first.running().await;
    let pid = up(&first).await;
    let network = network_of(&pid.to_string());
    let before = relay(&first);
    let mut next = first.restart().await;
    next.running().await;
    assert_eq!(relay(&next), before);
    assert_eq!(ask(before.1, "one").unwrap(), format!("{network} one"));
    let checks = fs::read_to_string(next.world.file("checks")).unwrap();
    assert!(checks.lines().count() > 1 && checks.lines().all(|line| line == network), "{checks}");
    next.stop.cancel();
    assert_eq!(next.next().await, Observation::Stopped);
    assert!(!is_alive(before.0) && !is_alive(pid));
}

#[tokio::test]
async fn an_instance_is_healthy_once_its_port_accepts_connections() {
    let tcp = || Some(Health::Tcp { port: PORT });
    let mut served = Machine::checked(Networks::Machine, World::new().await, serving(), tcp());
    served.running().await;
    if !require(Right::Namespaces) {
        return;
    }
    let networks = |test| Networks::Own { listen: listen(test) };
    let mut served = Machine::checked(networks(9), World::new().await, serving(), tcp());
    served.running().await;
    // The relay accepts connections, but no process listens inside.
    let silent = Definition { start_timeout_secs: 1, ports: vec![PORT], ..unwatched(script("sleep 1000")) };
    let mut silent = Machine::checked(networks(10), World::new().await, silent, tcp());
    let reason = silent.crashed().await;
    assert!(reason.starts_with("unhealthy: port 7077: Connection reset by peer"), "{reason}");
}

#[tokio::test]
async fn nothing_of_a_network_outlives_the_guardian() {
    if !require(Right::Namespaces) {
        return;
    }
    let mut machine = machine(3, World::new().await, serving());
    machine.running().await;
    let pid = up(&machine).await;
    let (relay, _) = relay(&machine);
    let network = network_of(&pid.to_string());
    send(machine.world.guardian, Signal::SIGKILL);
    assert_eq!(machine.crashed().await, "the guardian is gone");
    until("its processes to die", || !is_alive(pid) && !is_alive(relay)).await;
    until("nobody to hold the network", || holders(&network).is_empty()).await;
}

#[tokio::test]
async fn an_instance_without_its_relay_has_crashed() {
    if !require(Right::Namespaces) {
        return;
    }
    let mut served = machine(4, World::new().await, serving());
    served.running().await;
    let pid = up(&served).await;
    let (relay, _) = relay(&served);
    send(relay, Signal::SIGKILL);
    assert_eq!(served.crashed().await, "the relay for the ports of the instance has ended: exit status 137");
    assert!(!is_alive(pid), "the instance must end, so that another one can replace it");

    let world = World::new().await;
    let _holders: Vec<_> = (20_300..=20_400).map(|port| TcpListener::bind((listen(5), port))).collect();
    let mut refused = machine(5, world, serving());
    let reason = refused.crashed().await;
    assert!(reason.starts_with(
        "failed to initialize container: the relay for the ports of the instance has ended: listening on "
    ));
    assert!(reason.ends_with("Address already in use (os error 98)"), "{reason}");
}
