//! Calls into, out of and between containers. All servers are those of the test, in its own network.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
};

use capstan_container::request::{Launch, Membership, NetworkFile, Port, TunnelPort};
use hickory_proto::{
    op::{Message, OpCode, ResponseCode},
    rr::{RData, Record},
};

use super::{
    cell::{ADDRESS, Cell, LINK_LOCAL, NOBODY, PATIENCE, until},
    members::inside,
};

/// Serves the name of the container and the address of the caller on port 80.
const SERVER: &str = r#"mkdir /www/cgi-bin; cd /www/cgi-bin
    printf '#!/bin/sh\necho; echo $(hostname) $REMOTE_ADDR' >who; chmod +x who
    exec httpd -f -h /www -p $(hostname -i):80"#;
const REQUEST: &[u8] = b"GET /cgi-bin/who HTTP/1.0\r\n\r\n";

/// The last line of the response.
fn call(address: (&str, u16), request: &[u8]) -> Result<String, ErrorKind> {
    let mut stream = TcpStream::connect(address).map_err(|error| error.kind())?;
    let mut response = String::new();
    stream
        .write_all(request)
        .and_then(|()| stream.read_to_string(&mut response))
        .map_err(|error| error.kind())?;
    Ok(response.lines().last().unwrap_or_default().to_owned())
}

fn port(listen: &str, inside: u16, udp: bool) -> Port {
    Port { listen: listen.parse().unwrap(), inside, udp }
}

/// Each caller closes first, so the relay's end of each connection stays in `TIME_WAIT`. There are more calls than the
/// relay has ports, and the kernel has only ten.
#[test]
fn short_calls_to_a_published_port_use_up_no_ports() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let extras = serde_json::json!({"sysctls": {"net.ipv4.ip_local_port_range": "40000 40009"}});
    let extras = serde_json::from_value(extras).unwrap();
    let ports = vec![port("0.0.0.0:8000", 80, false), port("0.0.0.0:8001", 81, false)];
    let launcher = cell.start(&Launch { ports, extras, ..cell.launch("web", SERVER) });
    until("the server", || call((ADDRESS, 8000), REQUEST).ok());
    let server = inside(&launcher, || TcpListener::bind("0.0.0.0:81").unwrap());
    thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            stream.write_all(b"!").unwrap();
            stream.read_to_end(&mut Vec::new()).unwrap();
        }
    });

    for number in 0..5_000 {
        let mut stream = TcpStream::connect((ADDRESS, 8001)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.read_exact(&mut [0]).unwrap_or_else(|error| panic!("call {number}: {error}"));
    }
}

#[test]
fn published_ports_keep_the_address_of_the_caller() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let ports =
        vec![port("[::]:8000", 80, false), port("0.0.0.0:8001", 81, false), port("[::]:8000", 69, true)];
    let launcher = cell.start(&Launch { ports, ..cell.launch("web", SERVER) });
    assert_eq!(until("the server", || call((ADDRESS, 8000), REQUEST).ok()), "web 10.9.0.1");
    assert_eq!(call((LINK_LOCAL, 8000), REQUEST).unwrap(), "web 169.254.77.1");
    assert_eq!(call(("127.0.0.1", 8000), REQUEST).unwrap(), "web 172.17.0.2");
    assert_eq!(call(("::1", 8000), REQUEST).unwrap(), "web 172.17.0.2");
    assert_eq!(call((ADDRESS, 8001), b""), Err(ErrorKind::ConnectionReset));

    // busybox has no UDP server.
    let server = inside(&launcher, || UdpSocket::bind("0.0.0.0:69").unwrap());
    let client = UdpSocket::bind((ADDRESS, 0)).unwrap();
    let sender = |socket: &UdpSocket| {
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.recv_from(&mut [0; 4]).unwrap().1
    };
    client.send_to(b"ping", (ADDRESS, 8000)).unwrap();
    assert_eq!(sender(&server), client.local_addr().unwrap());
    server.send_to(b"pong", client.local_addr().unwrap()).unwrap();
    assert_eq!(sender(&client).port(), 8000);
    // A connected client takes only replies from the address that it has called.
    for (from, to) in [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), (ADDRESS, LINK_LOCAL)] {
        let client = UdpSocket::bind((from, 0)).unwrap();
        client.connect((to, 8000)).and_then(|()| client.send(b"ping")).unwrap();
        server.send_to(b"pong", sender(&server)).unwrap();
        assert_eq!(sender(&client), client.peer_addr().unwrap());
    }
    let second = Launch { ports: vec![port("0.0.0.0:8000", 69, true)], ..cell.launch("second", "true") };
    let (code, reason) = cell.failure(second.invocation());
    assert!(code == 125 && reason.contains("cannot listen on 0.0.0.0:8000/udp"), "{reason}");
}

#[test]
fn a_container_reaches_neither_loopback_nor_link_local_addresses() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let _server = TcpListener::bind("0.0.0.0:7000").unwrap();
    let script = format!(
        "for address in {ADDRESS} 127.0.0.1 172.17.0.2 {LINK_LOCAL}; do
            nc -w 20 $address 7000 -e true 2>/dev/null && echo $address
        done; true"
    );
    for (name, link_local, reached) in
        [("closed", false, "10.9.0.1\n"), ("open", true, "10.9.0.1\n169.254.77.1\n")]
    {
        let _launcher = cell.start(&Launch { link_local, ..cell.launch(name, "") });
        assert_eq!(cell.run(name, &script), reached);
    }
}

/// Starts a DNS server that has one address for all names. With 0.0.0.0 it fails.
fn resolver(listen: &str, address: Ipv4Addr) -> SocketAddr {
    let socket = UdpSocket::bind(listen).unwrap();
    let mut buffer = [0; 512];
    let listening = socket.local_addr().unwrap();
    thread::spawn(move || {
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            let query = Message::from_vec(&buffer[..length]).unwrap();
            let mut response = Message::response(query.metadata.id, OpCode::Query);
            if address.is_unspecified() {
                response.metadata.response_code = ResponseCode::ServFail;
            }
            response.add_query(query.queries[0].clone());
            response.add_answer(Record::from_rdata(
                query.queries[0].name().clone(),
                1,
                RData::A(address.into()),
            ));
            socket.send_to(&response.to_vec().unwrap(), client).unwrap();
        }
    });
    listening
}

#[test]
fn members_without_addresses_call_each_other_by_name_and_strangers_are_refused() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let file = cell.at("network.json");
    let tunnel_port =
        |port, byte| TunnelPort { address: ADDRESS.parse().unwrap(), port, token: [byte; 16], secret: None };
    let publish = |tunnel_ports: Vec<TunnelPort>| {
        let names = [("db_1".to_owned(), tunnel_ports), ("web".to_owned(), vec![])].into();
        fs::write(cell.at("new"), serde_json::to_vec(&NetworkFile::V1 { names, instances: vec![] }).unwrap())
            .unwrap();
        fs::rename(cell.at("new"), &file).unwrap();
    };
    resolver("127.0.0.1:53", Ipv4Addr::new(192, 0, 2, 1));
    let node = resolver("127.0.0.1:0", Ipv4Addr::new(192, 0, 2, 2));
    let member = |name: &str, tunnel_port| Launch {
        network: Some(Membership {
            file: file.clone(),
            names: vec![name.into()],
            tunnel_port: Some(tunnel_port),
            address: None,
            ranked: Vec::new(),
            further: vec![],
        }),
        cluster_dns: Some((node, "capstan".into())),
        ..cell.launch(name, SERVER)
    };
    let _web = cell.start(&member("web", tunnel_port(9001, 1)));
    publish(vec![]);
    let names =
        "for name in DB_1 web a.capstan notcapstan; do nslookup -type=a $name | grep '^Address: '; done";
    let expected = ["172.17.1.1", "172.17.0.100", "192.0.2.2", "192.0.2.1"]
        .map(|address| format!("Address: {address}\n"));
    assert_eq!(cell.run("web", names), expected.concat());
    let over_tcp = r"printf '\0\26\0\1\1\0\0\1\0\0\0\0\0\0\4db_1\0\0\1\0\1' | nc 127.0.0.11 53 | tail -c4 | od -An -tu1 | xargs";
    assert_eq!(cell.run("web", over_tcp), "172 17 1 1\n");

    // The call waits for an instance, and passes over tunnel ports that are gone or have another token.
    let _db = cell.start(&member("db_1", tunnel_port(9002, 2)));
    let mut caller = cell.spawn(cell.enter("web", "wget -qO- http://db_1/cgi-bin/who").invocation());
    until("the call", || cell.run("web", "netstat -tn").contains("172.17.1.1:80").then_some(()));
    publish(vec![tunnel_port(9003, 3), tunnel_port(9001, 2), tunnel_port(9002, 2)]);
    assert_eq!(caller.line(), "db_1 10.9.0.1");
    assert_eq!(cell.run("web", "wget -qO- http://web/cgi-bin/who"), "web 172.17.0.100\n");

    let knock = |token: u8| call((ADDRESS, 9002), &[&[token; 16], &[0, 80][..], REQUEST].concat());
    assert_eq!(knock(2).unwrap(), "db_1 10.9.0.1");
    assert_eq!(knock(1), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_manifest_chooses_resolvers_and_hosts_and_may_close_the_way_out() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    resolver(&format!("{LINK_LOCAL}:53"), Ipv4Addr::UNSPECIFIED);
    resolver(&format!("{ADDRESS}:53"), Ipv4Addr::new(192, 0, 2, 7));
    let _server = TcpListener::bind("0.0.0.0:7000").unwrap();
    let script = "nslookup -type=a x.test | grep '^Address: '; nc cell 7000 -e true && echo reached; true";
    for (name, expected) in [("open", "Address: 192.0.2.7\nreached\n"), ("internal", "")] {
        let mut launch = Launch { link_local: true, ..cell.launch(name, "") };
        launch.extras.dns = [LINK_LOCAL, ADDRESS].map(|server| server.parse().unwrap()).into();
        launch.extras.extra_hosts = [("cell".into(), vec![ADDRESS.into()])].into();
        launch.extras.internal = name == "internal";
        let _launcher = cell.start(&launch);
        assert_eq!(cell.run(name, script), expected);
    }
}
