//! Rules for outgoing calls, from a manifest and from the policy of the cluster.

use std::{
    fs::{self, File},
    io::ErrorKind,
    net::{TcpListener, TcpStream},
};

use capstan_base::network_policy::{CellPorts, MappedPorts, NetworkPolicy, ScopePolicy, UnitPolicy};
use capstan_container::request::Launch;

use super::{
    cell::{ADDRESS, Cell, NOBODY, Process, until},
    members::inside,
    way_out::{allow_ping, datagram_socket},
};

const PORTS: [u16; 3] = [7000, 7001, 7002];

/// Replaces the policy, as a node does.
pub(super) fn set_policy(cell: &Cell, policy: &NetworkPolicy) {
    fs::write(cell.at("new-policy"), serde_json::to_vec(policy).unwrap()).unwrap();
    fs::rename(cell.at("new-policy"), cell.at("policy")).unwrap();
}

fn set_scope(cell: &Cell, scope: ScopePolicy) {
    let address = ADDRESS.parse::<std::net::Ipv4Addr>().unwrap().to_bits();
    let policy = NetworkPolicy {
        cell_ports: vec![CellPorts { addresses: vec![address], first: 7001, last: 7999, fixed: Vec::new() }],
        scopes: [("shop".into(), scope)].into(),
        units: [("shop-web".into(), UnitPolicy { project: "shop".into(), ..UnitPolicy::default() })].into(),
        ..NetworkPolicy::default()
    };
    set_policy(cell, &policy);
}

/// Starts a container of the project `shop`, whose messages go to the file `errors`.
fn start(cell: &Cell, change: impl FnOnce(&mut Launch)) -> Process {
    let mut launch = Launch { guid: "shop-web".into(), ..cell.launch("box", "") };
    launch.egress.policy = Some(cell.at("policy"));
    launch.container.cap_add = vec!["NET_RAW".into()];
    change(&mut launch);
    let errors = File::create(cell.at("errors")).unwrap();
    let launcher = Process::spawn(cell.command(launch.invocation()).stderr(errors));
    cell.run("box", "");
    launcher
}

/// The lines of the launcher about calls.
fn notes(cell: &Cell) -> String {
    let errors = fs::read_to_string(cell.at("errors")).unwrap();
    errors.split_inclusive('\n').filter(|line| line.starts_with("egress")).collect()
}

fn open_ports(launcher: &Process) -> Vec<u16> {
    let is_open = |port: &u16| match TcpStream::connect((ADDRESS, *port)) {
        Ok(_) => true,
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => false,
        Err(error) => panic!("{port}: {error}"),
    };
    inside(launcher, || PORTS.into_iter().filter(is_open).collect())
}

#[track_caller]
fn await_open_ports(launcher: &Process, expected: &[u16]) {
    until("the new policy", || (open_ports(launcher) == expected).then_some(()));
}

fn listen() -> [TcpListener; 3] {
    PORTS.map(|port| {
        let listener = TcpListener::bind((ADDRESS, port)).unwrap();
        rustix::net::listen(&listener, 4096).unwrap();
        listener
    })
}

#[test]
fn a_list_denies_all_else_and_the_output_names_each_denial_once() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    allow_ping();
    let _servers = listen();
    let rules = vec![format!("{ADDRESS}:7000"), "10.9.0.0/16:7001/udp".to_owned()];
    let launcher = start(&cell, |launch| launch.extras.egress = Some(rules));
    assert_eq!([open_ports(&launcher), open_ports(&launcher)], [[7000]; 2]);

    let [denied, allowed] = [7000, 7001].map(|port| datagram_socket(ADDRESS, port));
    let client = inside(&launcher, || datagram_socket("0.0.0.0", 0));
    client.connect((ADDRESS, 7000)).and_then(|()| client.send(b"?")).unwrap();
    assert_eq!(client.recv(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    client.send_to(b"?", (ADDRESS, 7001)).unwrap();
    allowed.recv(&mut [0]).unwrap();
    denied.set_nonblocking(true).unwrap();
    assert_eq!(denied.recv(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    cell.run("box", &format!("! ping -c1 -W1 {ADDRESS}"));

    let expected = [":7001", ":7002", ":7000/udp", "/icmp"].map(|call| {
        format!("egress: denied a call to {ADDRESS}{call}, because no rule of egress allows it\n")
    });
    assert_eq!(notes(&cell), expected.concat());
}

#[test]
fn a_running_container_follows_the_policy_and_its_file_can_only_narrow_it() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let _servers = listen();
    set_scope(&cell, ScopePolicy::default());
    let launcher = start(&cell, |launch| {
        launch.extras.egress = Some(vec![format!("{ADDRESS}:7000-7001")]);
        launch.egress.diego_rules = vec![format!("{ADDRESS}:7000").parse().unwrap()];
    });
    assert_eq!(open_ports(&launcher), [7000, 7001]);

    let ceiling = Some(vec![format!("{ADDRESS}:7001-7002")]);
    set_scope(&cell, ScopePolicy { ceiling, ..ScopePolicy::default() });
    await_open_ports(&launcher, &[7001]);
    set_scope(&cell, ScopePolicy { enforces_diego_fields: true, ..ScopePolicy::default() });
    await_open_ports(&launcher, &[7000]);
    set_scope(&cell, ScopePolicy::default());
    assert_eq!(open_ports(&launcher), [7000, 7001]);
}

#[test]
fn the_mapped_ports_of_other_projects_are_logged_or_closed() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let _servers = listen();
    let own = (ADDRESS.parse::<std::net::Ipv4Addr>().unwrap().to_bits(), 7001);
    let scope =
        |mapped_ports| ScopePolicy { mapped_ports, own_endpoints: [own].into(), ..Default::default() };
    set_scope(&cell, scope(MappedPorts::Logged));
    let launcher = start(&cell, |_| {});
    assert_eq!(open_ports(&launcher), PORTS);
    let logged = format!("egress: allowed a call to {ADDRESS}:7002, a mapped port of another project\n");
    assert_eq!(notes(&cell), logged);

    set_scope(&cell, scope(MappedPorts::Closed));
    await_open_ports(&launcher, &[7000, 7001]);
    assert!(notes(&cell).contains(&format!("egress: denied a call to {ADDRESS}:7002")));
}
