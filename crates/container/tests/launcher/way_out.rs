//! What a container sees of the hosts beyond its networks. Docker gives the same results.

use std::{
    fs,
    io::{self, ErrorKind, Read, Write},
    net::{Shutdown, TcpListener, TcpStream, UdpSocket},
    process::Command,
    thread,
    time::Duration,
};

use capstan_container::request::Launch;
use socket2::{SockRef, TcpKeepalive};

use super::{
    cell::{ADDRESS, Cell, LINK_LOCAL, NOBODY, PATIENCE, Process, stdout},
    members::{inside, talk},
};

/// The end of the container, and that of the server.
fn connect(launcher: &Process, server: &TcpListener) -> [TcpStream; 2] {
    let client = inside(launcher, || TcpStream::connect(server.local_addr().unwrap()).unwrap());
    let ends = [client, server.accept().unwrap().0];
    for end in &ends {
        end.set_read_timeout(Some(PATIENCE)).unwrap();
    }
    ends
}

pub(super) fn datagram_socket(address: &str, port: u16) -> UdpSocket {
    let socket = UdpSocket::bind((address, port)).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

pub(super) fn allow_ping() {
    fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647").unwrap();
}

fn shell_inside(launcher: &Process, script: &str) {
    stdout(inside(launcher, || Command::new("sh").args(["-ec", script]).output().unwrap()));
}

#[test]
fn a_call_fails_as_it_would_on_the_machine() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    stdout(Command::new("ip").args(["route", "add", "unreachable", "198.51.100.0/24"]).output().unwrap());
    let launcher = cell.start(&cell.launch("box", ""));
    for (address, expected) in [
        (ADDRESS, ErrorKind::ConnectionRefused),
        ("192.0.2.1", ErrorKind::NetworkUnreachable),
        ("198.51.100.1", ErrorKind::HostUnreachable),
    ] {
        let by_tcp = inside(&launcher, || TcpStream::connect((address, 7000)).unwrap_err());
        assert_eq!(by_tcp.kind(), expected, "{address}");
    }
    let socket = inside(&launcher, || datagram_socket("0.0.0.0", 0));
    socket.connect((ADDRESS, 7000)).and_then(|()| socket.send(b"?")).unwrap();
    assert_eq!(socket.recv(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn each_side_learns_of_a_half_close_and_of_a_reset() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let server = TcpListener::bind((ADDRESS, 0)).unwrap();
    let launcher = cell.start(&cell.launch("box", ""));
    for is_by_server in [false, true] {
        let ends = || {
            let mut ends = connect(&launcher, &server);
            talk(&ends);
            ends.rotate_left(is_by_server.into());
            ends
        };
        let [mut closing, mut other] = ends();
        closing.write_all(b"question").and_then(|()| closing.shutdown(Shutdown::Write)).unwrap();
        assert_eq!(io::read_to_string(&other).unwrap(), "question");
        other.write_all(b"answer").unwrap();
        drop(other);
        assert_eq!(io::read_to_string(&closing).unwrap(), "answer");

        let [resetting, other] = ends();
        SockRef::from(&resetting).set_linger(Some(Duration::ZERO)).unwrap();
        drop(resetting);
        assert_eq!(io::read_to_string(&other).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

/// The machine gives up after one repeat, where its default would take a quarter of an hour.
#[test]
fn a_server_that_has_vanished_is_an_error_and_no_clean_end() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    fs::write("/proc/sys/net/ipv4/tcp_retries2", "1").unwrap();
    let server = TcpListener::bind((ADDRESS, 7000)).unwrap();
    let launcher = cell.start(&cell.launch("box", ""));
    let [mut client, _server] = connect(&launcher, &server);
    SockRef::from(&client).set_tcp_keepalive(&TcpKeepalive::new()).unwrap();
    let rule = "table ip test { chain input { type filter hook input priority 0; tcp dport 7000 drop; }; }";
    stdout(Command::new("nft").arg(rule).output().unwrap());
    client.write_all(b"anybody there?").unwrap();
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn a_server_gets_all_that_a_container_has_sent_before_its_end() {
    const BYTES: usize = 20 << 20;
    let Some(cell) = Cell::new(NOBODY) else { return };
    let server = TcpListener::bind((ADDRESS, 7000)).unwrap();
    let script = format!("nc {ADDRESS} 7000 -e head -c {BYTES} /dev/zero");
    let mut launcher = cell.spawn(cell.launch("box", &script).invocation());
    let received = io::copy(&mut server.accept().unwrap().0, &mut io::sink()).unwrap();
    assert_eq!(usize::try_from(received), Ok(BYTES));
    assert_eq!(launcher.end().0, Some(0));
}

#[test]
fn datagrams_and_pings_return_from_the_hosts_that_were_called() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    allow_ping();
    let mut launch = cell.launch("box", "");
    launch.container.cap_add = vec!["NET_RAW".into()];
    let launcher = cell.start(&launch);
    let client = inside(&launcher, || datagram_socket("0.0.0.0", 0));
    let server = datagram_socket(ADDRESS, 0);
    let stranger = datagram_socket(LINK_LOCAL, 0);
    let mut buffer = vec![0; 30_000];
    for length in [0, 1, 1_472, 20_000] {
        client.send_to(&buffer[..length], server.local_addr().unwrap()).unwrap();
        let (received, caller) = server.recv_from(&mut buffer).unwrap();
        assert_eq!(received, length);
        stranger.send_to(b"unasked", (ADDRESS, caller.port())).unwrap();
        server.send_to(&buffer[..length], caller).unwrap();
        assert_eq!(client.recv_from(&mut buffer).unwrap(), (length, server.local_addr().unwrap()));
    }
    assert!(cell.run("box", &format!("ping -c1 -W60 {ADDRESS}")).contains("1 packets received"));
}

#[test]
fn a_container_with_its_own_firewall_keeps_its_way_out() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let server = TcpListener::bind((ADDRESS, 0)).unwrap();
    let launcher = cell.start(&cell.launch("box", ""));
    let earlier = connect(&launcher, &server);
    shell_inside(&launcher, "nft flush ruleset");
    talk(&earlier);
    talk(&connect(&launcher, &server));
}

#[test]
fn no_route_of_a_container_leads_to_the_loopback_of_its_machine() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let server = TcpListener::bind("0.0.0.0:7000").unwrap();
    let launcher = cell.start(&cell.launch("box", ""));
    let reroute = "nft flush ruleset; ip address flush dev lo
        echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet";
    shell_inside(&launcher, reroute);
    for address in ["127.0.0.1", "0.0.0.1", "172.17.0.2", LINK_LOCAL] {
        let address = format!("{address}:7000").parse().unwrap();
        assert!(inside(&launcher, || TcpStream::connect_timeout(&address, Duration::from_secs(1))).is_err());
    }
    // The first call that arrives is this one.
    inside(&launcher, || TcpStream::connect((ADDRESS, 7000)).unwrap());
    assert_eq!(server.accept().unwrap().0.local_addr().unwrap().ip().to_string(), ADDRESS);
}

/// The container uses each port more than once. A server that closes first leaves the gateway's socket in `TIME_WAIT`.
#[test]
fn ten_thousand_short_calls_succeed_whoever_closes_first() {
    /// Half of the time for which a socket stays in `TIME_WAIT`.
    const CONNECT_MAX: Duration = Duration::from_secs(30);
    let Some(cell) = Cell::new(NOBODY) else { return };
    let launcher = cell.start(&cell.launch("box", ""));
    for is_closed_by_server in [false, true] {
        let server = TcpListener::bind((ADDRESS, 0)).unwrap();
        let address = server.local_addr().unwrap();
        let end = move |mut stream: TcpStream, waits: bool| {
            if waits { stream.read_to_end(&mut Vec::new()).map(drop) } else { Ok(()) }
        };
        thread::spawn(move || {
            for mut stream in server.incoming().flatten() {
                stream.write_all(b"!").unwrap();
                end(stream, !is_closed_by_server).unwrap();
            }
        });
        let call = || {
            let mut stream = TcpStream::connect_timeout(&address, CONNECT_MAX)?;
            stream.read_exact(&mut [0])?;
            end(stream, is_closed_by_server)
        };
        inside(&launcher, || {
            for number in 0..10_000 {
                call().unwrap_or_else(|error| panic!("call {number}: {error}"));
            }
        });
    }
}

#[test]
fn slirp4netns_still_carries_calls_but_takes_no_rules() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let server = TcpListener::bind((ADDRESS, 0)).unwrap();
    let with_slirp = |name| {
        let mut launch: Launch = cell.launch(name, "");
        launch.egress.uses_slirp = true;
        launch
    };
    let launcher = cell.start(&with_slirp("box"));
    talk(&connect(&launcher, &server));

    let mut restricted = with_slirp("restricted");
    restricted.extras.egress = Some(Vec::new());
    let (code, reason) = cell.failure(restricted.invocation());
    assert!(code == 125 && reason.contains("slirp4netns"), "{reason}");
}
