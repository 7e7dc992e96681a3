//! Names and routes, without a container.

use std::{collections::BTreeSet, net::Ipv4Addr};

use super::{
    AddressRange,
    names::Names,
    packet::{Flow, PacketKind},
    routes::{PeerId, Routes},
};
use crate::request::{Instance, NetworkFile, TunnelPort};

fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(172, 17, 2, number)
}

fn tunnel_port(number: u8) -> TunnelPort {
    TunnelPort { address: Ipv4Addr::LOCALHOST.into(), port: number.into(), token: [number; 16], secret: None }
}

fn id(number: u8) -> PeerId {
    PeerId::of(&tunnel_port(number))
}

/// The instances of `web`: number, index, and whether it serves.
fn load(routes: &mut Routes, instances: &[(u8, u8, bool)], is_listed: bool) {
    let tunnel_ports = instances.iter().filter(|it| it.2).map(|it| tunnel_port(it.0)).collect();
    let instances = instances.iter().map(|&(number, index, is_serving)| Instance {
        address: address(number),
        tunnel_port: tunnel_port(number),
        names: vec!["web".into()],
        host: format!("web-{index}"),
        alias: String::new(),
        is_serving,
        is_listed,
    });
    let file =
        NetworkFile::V1 { names: [("web".into(), tunnel_ports)].into(), instances: instances.collect() };
    routes.names.load([file].into_iter());
}

fn routes_of(name: &str) -> Routes {
    Routes::new(Names::new(AddressRange::default(), address(9), vec![name.into()], true))
}

fn flow(remote: Ipv4Addr, port: u16) -> Flow {
    Flow { remote, ports: [port, 80], is_tcp: true }
}

/// The numbers of the instances that new connections reach.
fn reached(routes: &Routes, remote: Ipv4Addr) -> Vec<u8> {
    let ids = (0..100).filter_map(|port| routes.choose(flow(remote, port), PacketKind::Call));
    BTreeSet::from_iter(ids.map(|id| id.0[0])).into_iter().collect()
}

/// The instance that accepts a call, if only these listen.
fn call(routes: &mut Routes, flow: Flow, listening: &[u8]) -> Option<u8> {
    loop {
        let callee = routes.choose(flow, PacketKind::Call)?;
        routes.note_sent(flow, PacketKind::Call, callee, &[]);
        routes.bind(flow, callee);
        let accepted = Some(callee.0[0]).filter(|number| listening.contains(number));
        if routes
            .note_received(flow, accepted.map_or(PacketKind::Refusal, |_| PacketKind::Other), callee)
            .is_none()
        {
            return accepted;
        }
    }
}

#[test]
fn others_take_the_calls_of_a_moved_instance_until_it_has_accepted_one() {
    let mut routes = routes_of("proxy");
    let cached = address(1);
    routes.linked.extend([1, 2, 3].map(|number| (id(number), address(number))));
    load(&mut routes, &[(1, 1, true)], true);
    assert_eq!(routes.names.resolve("web"), [cached]);
    assert_eq!(call(&mut routes, flow(cached, 1), &[1]), Some(1));
    load(&mut routes, &[(3, 1, true)], true);
    assert_eq!(call(&mut routes, flow(cached, 2), &[1]), Some(1));
    load(&mut routes, &[(2, 2, true), (3, 1, true)], true);
    assert_eq!(call(&mut routes, flow(cached, 3), &[1, 2]), Some(2));
    assert_eq!(call(&mut routes, flow(cached, 4), &[1, 2, 3]), Some(3));
    assert_eq!(call(&mut routes, flow(cached, 5), &[1, 2]), None);
}

#[test]
fn a_member_opens_flows_only_from_its_own_address_and_replies_from_any_that_was_called() {
    let mut routes = routes_of("proxy");
    routes.linked.insert(id(1), address(1));
    let accepts = |routes: &Routes, remote| {
        let tcp = flow(remote, 1);
        let packets = [
            (tcp, PacketKind::Call),
            (Flow { is_tcp: false, ..tcp }, PacketKind::Other),
            (tcp, PacketKind::Data),
        ];
        packets.map(|(flow, kind)| routes.has_right_source(flow, kind, id(1)))
    };
    assert_eq!(accepts(&routes, address(1)), [true; 3]);
    assert_eq!(accepts(&routes, address(2)), [false, false, true]);
    assert_eq!(accepts(&routes, Ipv4Addr::new(203, 0, 113, 7)), [false; 3]);
    routes.bind(flow(address(2), 7), id(1));
    assert_eq!(accepts(&routes, address(2)), [false, true, true]);
}

#[test]
fn a_cached_address_follows_its_index_and_open_connections_stay() {
    let mut routes = routes_of("proxy");
    let cached = address(1);
    load(&mut routes, &[(1, 1, true), (2, 2, true), (3, 1, false)], true);
    assert_eq!(BTreeSet::from_iter(routes.names.resolve("web")), [cached, address(2)].into());
    assert_eq!([reached(&routes, cached), reached(&routes, address(3))], [[1], [3]]);
    routes.linked.extend([(id(1), cached), (id(3), address(3))]);
    assert_eq!(call(&mut routes, flow(cached, 1), &[1]), Some(1));
    assert!(routes.shortcuts(|_| true).is_empty(), "the index has two copies");
    load(&mut routes, &[(1, 1, true), (2, 2, true)], true);
    assert_eq!(routes.shortcuts(|_| true), [(cached, id(1))].into());

    load(&mut routes, &[(2, 2, true), (3, 1, true)], true);
    assert_eq!((reached(&routes, cached), routes.shortcuts(|_| true).len()), (vec![3], 0));
    assert_eq!(call(&mut routes, flow(cached, 3), &[3]), Some(3));
    let open = [1, 2, 3].map(|port| routes.choose(flow(cached, port), PacketKind::Data).unwrap());
    assert_eq!(open, [id(1), id(1), id(3)]);

    routes.linked.remove(&id(1));
    assert_eq!(routes.shortcuts(|_| true), [(cached, id(3))].into());
    routes.down.insert(id(3));
    assert_eq!(reached(&routes, cached), [2]);
}

#[test]
fn the_address_of_a_name_leads_to_starting_instances_only_while_none_is_healthy() {
    let mut routes = routes_of("proxy");
    load(&mut routes, &[], false);
    let name = routes.names.resolve("web")[0];
    assert!(reached(&routes, name).is_empty());
    load(&mut routes, &[(1, 1, false)], false);
    assert_eq!(reached(&routes, name), [1]);
    load(&mut routes, &[(1, 1, false), (2, 2, true), (3, 3, true)], false);
    assert_eq!((routes.names.resolve("web"), reached(&routes, name)), (vec![name], vec![2, 3]));
    assert_eq!((routes.names.resolve("web-1"), reached(&routes, address(1))), (vec![address(1)], vec![1]));
    assert!(routes.names.relayed().is_empty() && routes.names.resolve("").is_empty());
}

#[test]
fn replicas_reach_exactly_the_one_that_they_call() {
    let mut routes = routes_of("web");
    load(&mut routes, &[(1, 1, false), (2, 2, true), (9, 3, true)], true);
    let found = routes.names.resolve("web");
    assert_eq!((found[0], found.len(), reached(&routes, address(1))), (address(9), 3, vec![1]));
}

#[test]
fn the_name_of_an_instance_leads_to_no_other_replica() {
    let mut routes = routes_of("setup");
    load(&mut routes, &[(1, 1, false), (2, 2, true)], true);
    assert_eq!(["web-1", "web"].map(|name| routes.names.resolve(name).len()), [1, 2]);
    assert_eq!(reached(&routes, address(1)), [1]);
}

#[test]
fn a_name_stays_behind_doors_until_an_instance_has_an_address() {
    let mut routes = routes_of("task");
    routes.names.load(
        [NetworkFile::V1 { names: [("web".into(), vec![tunnel_port(1)])].into(), instances: vec![] }]
            .into_iter(),
    );
    let name = routes.names.resolve("web")[0];
    load(&mut routes, &[], true);
    assert_eq!(routes.names.relayed(), [name].into());
    load(&mut routes, &[(2, 1, true)], true);
    assert_eq!((routes.names.relayed().len(), reached(&routes, name)), (0, vec![2]));
}

#[test]
fn a_name_keeps_its_address_until_another_needs_it() {
    let mut names = routes_of("me").names;
    let load = |names: &mut Names, numbers: std::ops::Range<usize>| {
        let tunnel_ports =
            numbers.map(|number| (format!("N{number}"), vec![tunnel_port(1), tunnel_port(2)])).collect();
        names.load([NetworkFile::V1 { names: tunnel_ports, instances: vec![] }].into_iter());
    };
    let last_byte = |names: &mut Names, number: usize| {
        names.resolve(&format!("n{number}")).first().map(|it| it.octets()[3])
    };
    assert_eq!((names.resolve("me"), last_byte(&mut names, 0)), (vec![address(9)], None));
    load(&mut names, 0..254);
    assert!((0..254).map(|number| last_byte(&mut names, number)).eq((1..=254).map(Some)));
    load(&mut names, 1..255);
    assert_eq!([254, 7, 0].map(|number| last_byte(&mut names, number)), [Some(1), Some(8), None]);

    assert_eq!(names.relayed().len(), 254);
    let first_port = |_| names.listeners_at(Ipv4Addr::new(172, 17, 1, 8)).unwrap()[0].port;
    assert_eq!((0..8).map(first_port).collect::<BTreeSet<_>>().len(), 2);
    assert_eq!(names.listeners_at(address(9)), None);
}

#[test]
fn a_name_of_the_first_network_hides_that_of_another_project() {
    let file = |number| NetworkFile::V1 {
        names: [("db".into(), vec![tunnel_port(number)])].into(),
        instances: vec![],
    };
    for (is_ranked, count) in [(true, 1), (false, 2)] {
        let mut names = Names::new(AddressRange::default(), address(9), Vec::new(), is_ranked);
        names.load([file(1), file(2)].into_iter());
        let found = names.resolve("db")[0];
        let tunnel_ports = names.listeners_at(found).unwrap();
        assert!(tunnel_ports.len() == count && tunnel_ports.contains(&tunnel_port(1)), "{tunnel_ports:?}");
    }
}
