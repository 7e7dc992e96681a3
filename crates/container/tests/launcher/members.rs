//! Members of a network with addresses of their own. Threads of the test create sockets in their containers.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket},
    thread,
};

use capstan_container::{
    relay::allow_connections,
    request::{Instance, Launch, Membership, NetworkFile, Port, TunnelPort},
};
use nix::sched::{CloneFlags, setns};

use super::{
    cell::{ADDRESS, Cell, NOBODY, PATIENCE, Process, until},
    tree,
};

pub(super) fn inside<T: Send>(launcher: &Process, work: impl FnOnce() -> T + Send) -> T {
    let namespace = File::open(format!("/proc/{}/ns/net", tree(launcher.pid())[2].0)).unwrap();
    let work = || setns(namespace, CloneFlags::CLONE_NEWNET).map(|()| work()).unwrap();
    thread::scope(|scope| scope.spawn(work).join().unwrap())
}

/// From number 10 on, it is on another cell, which has another range.
pub(super) fn instance(name: &str, number: u8) -> Instance {
    Instance {
        address: Ipv4Addr::new(172, if number < 10 { 17 } else { 30 }, 2, number),
        tunnel_port: TunnelPort {
            address: ADDRESS.parse().unwrap(),
            port: 9000 + u16::from(number),
            token: [number; 16],
            secret: Some([number; 32]),
        },
        names: vec![name.into()],
        host: format!("{name}-1"),
        alias: String::new(),
        is_serving: true,
        is_listed: true,
    }
}

/// Its container has the name of the LRP with the number.
pub(super) fn launch(cell: &Cell, instance: &Instance, networks: &[&str]) -> Launch {
    let [_, second, _, number] = instance.address.octets();
    let mut launch = cell.launch(&format!("{}{number}", instance.names[0]), "");
    launch.store.dir = cell.at(&format!("images{second}"));
    launch.range = format!("172.{second}.0.0/16").parse().unwrap();
    launch.network = Some(Membership {
        file: cell.at(networks[0]),
        names: instance.names.clone(),
        tunnel_port: Some(instance.tunnel_port),
        address: Some(instance.address),
        ranked: Vec::new(),
        further: networks[1..].iter().map(|network| cell.at(network)).collect(),
    });
    launch
}

/// An instance without a host name has only a tunnel port.
pub(super) fn publish(cell: &Cell, network: &str, members: &[&Instance]) {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for member in members {
        names
            .entry(member.names[0].clone())
            .or_default()
            .extend(member.is_serving.then_some(member.tunnel_port));
    }
    let instances = members.iter().copied().filter(|member| !member.host.is_empty()).cloned().collect();
    fs::write(cell.at("new"), serde_json::to_vec(&NetworkFile::V1 { names, instances }).unwrap()).unwrap();
    fs::rename(cell.at("new"), cell.at(network)).unwrap();
}

fn resolve(cell: &Cell, container: &str, name: &str) -> Option<Ipv4Addr> {
    cell.run(container, &format!("nslookup -type=a {name} | sed -n 's/^Address: //p'")).trim().parse().ok()
}

pub(super) fn listen(launcher: &Process) -> TcpListener {
    let listener = inside(launcher, || TcpListener::bind("0.0.0.0:80").unwrap());
    listener.set_nonblocking(true).unwrap();
    listener
}

/// Returns both ends.
pub(super) fn connect(caller: &Process, address: Ipv4Addr, listener: &TcpListener) -> [TcpStream; 2] {
    let client = inside(caller, || TcpStream::connect((address, 80)).unwrap());
    [client, until("the call", || listener.accept().ok()).0]
}

/// Sends a megabyte each way.
pub(super) fn talk([a, b]: &[TcpStream; 2]) {
    for (mut from, mut to) in [(a, b), (b, a)] {
        let sent = Vec::from_iter((0..=250).cycle().take(1 << 20));
        let mut received = vec![0; 1 << 20];
        to.set_read_timeout(Some(PATIENCE)).and_then(|()| from.set_write_timeout(Some(PATIENCE))).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| from.write_all(&sent).unwrap());
            to.read_exact(&mut received).unwrap();
        });
        assert!(received == sent);
    }
}

fn await_bridge(cell: &Cell, container: &str, address: Ipv4Addr) {
    let route = format!("{address} dev peers0");
    until("the route over the bridge", || cell.run(container, "ip route").contains(&route).then_some(()));
}

#[test]
fn members_reach_each_other_at_their_own_addresses_before_they_are_healthy() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let [web, near, far] = [("web", 1), ("near", 2), ("far", 10)]
        .map(|(name, number)| Instance { is_serving: false, ..instance(name, number) });
    publish(&cell, "net", &[&web, &near, &far]);
    let caller = cell.start(&launch(&cell, &web, &["net"]));
    assert_eq!(cell.run("web1", "hostname -i"), "172.17.2.1\n");
    for member in [near, far] {
        let callee = cell.start(&launch(&cell, &member, &["net"]));
        let address = member.address;
        assert_eq!(
            [&member.names[0], &member.host].map(|name| resolve(&cell, "web1", name)),
            [Some(address); 2]
        );
        assert!(cell.run("web1", &format!("nslookup {address}")).contains(&member.host));
        let refused = inside(&caller, || TcpStream::connect((address, 80)).unwrap_err());
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let ends = connect(&caller, address, &listen(&callee));
        assert_eq!(ends[1].peer_addr().unwrap().ip(), web.address);
        talk(&ends);

        let [client, server] =
            [&caller, &callee].map(|side| inside(side, || UdpSocket::bind("0.0.0.0:69").unwrap()));
        for (from, to, [source, target]) in
            [(&client, &server, [web.address, address]), (&server, &client, [address, web.address])]
        {
            to.set_read_timeout(Some(PATIENCE)).unwrap();
            from.send_to(&[7; 9_000], (target, 69)).unwrap();
            assert_eq!(to.recv_from(&mut [0; 9_001]).unwrap(), (9_000, (source, 69).into()));
        }
    }
}

#[test]
fn a_cached_address_leads_to_each_successor_and_open_connections_stay() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let proxy = instance("proxy", 1);
    let caller = cell.start(&launch(&cell, &proxy, &["net"]));
    let cached = instance("web", 2).address;
    let mut old = None::<([TcpStream; 2], Process)>;
    for number in [2, 3, 10, 4] {
        let web = instance("web", number);
        let callee = cell.start(&launch(&cell, &web, &["net"]));
        let listener = listen(&callee);
        publish(&cell, "net", &[&proxy, &web]);
        // Any query makes the launcher read the file.
        assert_eq!(resolve(&cell, "proxy1", "web"), Some(web.address));
        let first = connect(&caller, cached, &listener);
        if let Some((ends, _launcher)) = old.take() {
            talk(&ends);
        }
        if number < 10 {
            await_bridge(&cell, "proxy1", cached);
        }
        talk(&first);
        old = Some((connect(&caller, cached, &listener), callee));
    }
}

#[test]
fn the_old_copy_takes_the_calls_until_the_new_one_listens() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let members =
        [instance("proxy", 1), Instance { is_serving: false, ..instance("web", 2) }, instance("web", 3)];
    publish(&cell, "net", &members.each_ref());
    let [caller, old, new] = members.each_ref().map(|member| cell.start(&launch(&cell, member, &["net"])));
    let address = resolve(&cell, "proxy1", "web").unwrap();
    let refused = inside(&caller, || TcpStream::connect((address, 80)).unwrap_err());
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    await_bridge(&cell, "web3", members[0].address);
    let listener = listen(&old);
    talk(&connect(&caller, address, &listener));
    talk(&connect(&caller, address, &listen(&new)));
}

#[test]
fn a_client_that_only_reads_learns_that_its_server_was_killed() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let members = [instance("web", 1), instance("db", 10)];
    publish(&cell, "net", &members.each_ref());
    let [caller, callee] = members.each_ref().map(|member| cell.start(&launch(&cell, member, &["net"])));
    let [mut client, _server] = connect(&caller, members[1].address, &listen(&callee));
    drop(callee);
    publish(&cell, "net", &[&members[0]]);
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn only_members_of_a_common_network_reach_each_other() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let [proxy, app, db] = [instance("proxy", 1), instance("app", 2), instance("db", 3)];
    publish(&cell, "front", &[&proxy, &app]);
    publish(&cell, "back", &[&app, &db]);
    let members = [(&proxy, &["front"][..]), (&app, &["front", "back"]), (&db, &["back"])];
    let launchers = members.map(|(member, networks)| cell.start(&launch(&cell, member, networks)));
    let listeners = launchers.each_ref().map(listen);
    talk(&connect(&launchers[0], app.address, &listeners[1]));
    talk(&connect(&launchers[1], db.address, &listeners[2]));
    assert_eq!(resolve(&cell, "proxy1", "db"), None);
    let refused = inside(&launchers[0], || TcpStream::connect((db.address, 80)).unwrap_err());
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn a_member_with_only_a_door_and_one_with_an_address_reach_each_other() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let [old, new] = [Instance { host: String::new(), ..instance("old", 1) }, instance("new", 2)];
    publish(&cell, "net", &[&old, &new]);
    let mut launches = [&old, &new].map(|member| launch(&cell, member, &["net"]));
    launches[0].network.as_mut().unwrap().address = None;
    let [old, new] = launches.map(|launch| cell.start(&launch));
    talk(&connect(&old, resolve(&cell, "old1", "new").unwrap(), &listen(&new)));
    talk(&connect(&new, resolve(&cell, "new2", "old").unwrap(), &listen(&old)));
}

/// The connections wait in the queues of three ports, so that this process needs only one descriptor for each.
#[test]
fn ten_thousand_connections_reach_a_member_and_as_many_as_descriptors_allow_its_published_ports() {
    const PORTS: [u16; 3] = [8000, 8001, 8002];
    let Some(cell) = Cell::new(NOBODY) else { return };
    let relayed = allow_connections().unwrap().min(10_000);
    if relayed < 6_000 {
        return capstan_fixtures::skip("this process may not open 12,100 files");
    }
    let [web, db] = [instance("web", 1), instance("db", 10)];
    publish(&cell, "net", &[&web, &db]);
    let ports =
        PORTS.map(|port| Port { listen: (Ipv4Addr::UNSPECIFIED, port).into(), inside: port, udp: false });
    let caller = cell.start(&launch(&cell, &web, &["net"]));
    let callee = cell.start(&Launch { ports: ports.into(), ..launch(&cell, &db, &["net"]) });
    let listeners = inside(&callee, || ports.map(|port| TcpListener::bind(port.listen).unwrap()));
    for listener in &listeners {
        rustix::net::listen(listener, 4096).unwrap();
    }
    for listener in &listeners {
        listener.set_nonblocking(true).unwrap();
    }
    let hold = |to: Ipv4Addr, count| {
        let clients = Vec::from_iter((0..count).map(|n| TcpStream::connect((to, PORTS[n % 3])).unwrap()));
        for n in 0..count {
            until("the call", || listeners[n % 3].accept().ok()).0.write_all(b"!").unwrap();
        }
        for mut client in &clients {
            client.set_read_timeout(Some(PATIENCE)).and_then(|()| client.read_exact(&mut [0])).unwrap();
        }
    };
    inside(&caller, || hold(db.address, 10_000));
    hold(ADDRESS.parse().unwrap(), relayed);
}
