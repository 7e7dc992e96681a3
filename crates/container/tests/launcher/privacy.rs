//! TLS between members, and from a proxy to a container.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use capstan_base::network_policy::{NetworkPolicy, UnitPolicy};
use capstan_container::request::{Instance, Launch, Port, ProxyPort};
use rcgen::CertifiedKey;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, pki_types::PrivatePkcs8KeyDer};

use super::{
    cell::{ADDRESS, Cell, NOBODY, PATIENCE, until},
    filter::set_policy,
    members::{connect, inside, instance, launch, listen, publish, talk},
};

const MARK: &[u8] = b"a marked string";

/// Relays from one port of the cell to another, and keeps all bytes of both directions.
fn tap(from: u16, to: u16) -> Arc<Mutex<Vec<u8>>> {
    let listener = TcpListener::bind((ADDRESS, from)).unwrap();
    let seen = Arc::<Mutex<Vec<u8>>>::default();
    let kept = Arc::clone(&seen);
    let pass = move |from: &TcpStream, to: &TcpStream| {
        let [mut from, mut to] = [from, to].map(|end| end.try_clone().unwrap());
        let kept = Arc::clone(&kept);
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                kept.lock().unwrap().extend(&buffer[..length]);
                let _ = to.write_all(&buffer[..length]);
            }
            let _ = to.shutdown(Shutdown::Write);
        });
    };
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let callee = TcpStream::connect((ADDRESS, to)).unwrap();
            pass(&caller, &callee);
            pass(&callee, &caller);
        }
    });
    seen
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn a_tunnel_shows_neither_data_nor_token_once_its_callee_has_a_secret() {
    for has_secret in [false, true] {
        let Some(cell) = Cell::new(NOBODY) else { return };
        let web = instance("web", 1);
        let mut db = instance("db", 10);
        db.tunnel_port.secret = db.tunnel_port.secret.filter(|_| has_secret);
        let mut tapped = db.clone();
        tapped.tunnel_port.port = 9999;
        let seen = tap(9999, db.tunnel_port.port);
        publish(&cell, "net", &[&web, &tapped]);
        let [caller, callee] = [&web, &db].map(|member| cell.start(&launch(&cell, member, &["net"])));

        let ends = connect(&caller, db.address, &listen(&callee));
        for (mut from, mut to) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
            from.write_all(MARK).and_then(|()| to.read_exact(&mut [0; MARK.len()])).unwrap();
        }
        let seen = seen.lock().unwrap();
        assert!(seen.len() > 2 * MARK.len());
        assert_eq!([contains(&seen, MARK), contains(&seen, &db.tunnel_port.token)], [!has_secret; 2]);
    }
}

#[test]
fn the_token_opens_plain_streams_only_until_the_policy_refuses_them() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let members = [instance("web", 1), instance("db", 10)];
    publish(&cell, "net", &members.each_ref());
    let start = |member: &Instance| {
        let mut launch = launch(&cell, member, &["net"]);
        launch.egress.policy = Some(cell.at("policy"));
        cell.start(&launch)
    };
    let [caller, callee] = members.each_ref().map(start);
    let listener = inside(&callee, || TcpListener::bind("0.0.0.0:81").unwrap());
    rustix::net::listen(&listener, 4096).unwrap();
    let knock = || {
        let mut stream = TcpStream::connect((ADDRESS, members[1].tunnel_port.port))?;
        stream.write_all(&[&members[1].tunnel_port.token[..], &[0, 81]].concat())?;
        stream.read_exact(&mut [0])
    };
    knock().unwrap();

    set_policy(&cell, &NetworkPolicy { refuses_plain_tunnels: true, ..NetworkPolicy::default() });
    until("the refusal", || knock().err());
    talk(&connect(&caller, members[1].address, &listen(&callee)));
}

type Credentials = CertifiedKey<rcgen::KeyPair>;

fn credentials() -> Credentials {
    rcgen::generate_simple_self_signed(["*.instance.capstan".to_owned()]).unwrap()
}

/// Calls the port 8443 as a proxy, and returns all that it is sent.
fn call_as_proxy(name: &str, server: &Credentials, shown: Option<&Credentials>) -> io::Result<String> {
    let mut roots = RootCertStore::empty();
    roots.add(server.cert.der().clone()).unwrap();
    let config = ClientConfig::builder().with_root_certificates(roots);
    let config = match shown {
        Some(own) => {
            let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
            config.with_client_auth_cert(vec![own.cert.der().clone()], key.into()).unwrap()
        }
        None => config.with_no_client_auth(),
    };
    let name = format!("{name}.instance.capstan").try_into().unwrap();
    let stream = TcpStream::connect((ADDRESS, 8443))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    io::read_to_string(StreamOwned::new(ClientConnection::new(config.into(), name).unwrap(), stream))
}

#[test]
fn only_a_proxy_with_the_key_reaches_a_port_that_the_policy_closes() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let own = credentials();
    let proxy_port = ProxyPort {
        listen: (Ipv4Addr::UNSPECIFIED, 8443).into(),
        certificate: own.cert.der().to_vec(),
        key: own.signing_key.serialize_der(),
        closable: vec![8000],
    };
    let ports = [8000, 8001].map(|port| Port {
        listen: (Ipv4Addr::UNSPECIFIED, port).into(),
        inside: 80,
        udp: false,
    });
    let mut launch = Launch {
        guid: "web".into(),
        ports: ports.into(),
        proxy_port: Some(proxy_port),
        ..cell.launch("web", "")
    };
    launch.egress.policy = Some(cell.at("policy"));
    let launcher = cell.start(&launch);
    for port in [80, 81] {
        let server = inside(&launcher, || TcpListener::bind(("0.0.0.0", port)).unwrap());
        // In some protocols the server speaks first.
        thread::spawn(move || {
            for mut stream in server.incoming().flatten() {
                let _ = stream.write_all(b"hello");
            }
        });
    }
    let call_in_clear = |address: &str, port| io::read_to_string(TcpStream::connect((address, port))?);
    assert_eq!(call_in_clear(ADDRESS, 8000).unwrap(), "hello");

    let unit = UnitPolicy { closed_ports: [80].into(), ..UnitPolicy::default() };
    set_policy(&cell, &NetworkPolicy { units: [("web".into(), unit)].into(), ..NetworkPolicy::default() });
    until("the closed port", || call_in_clear(ADDRESS, 8000).err());
    assert_eq!(call_in_clear("127.0.0.1", 8000).unwrap(), "hello", "the checks of the node");
    assert_eq!(call_in_clear(ADDRESS, 8001).unwrap(), "hello", "a fixed port");

    for name in ["80", "first"] {
        assert_eq!(call_as_proxy(name, &own, Some(&own)).unwrap(), "hello");
    }
    assert!(call_as_proxy("81", &own, Some(&own)).is_err(), "the manifest does not list it");
    assert!(call_as_proxy("80", &own, Some(&credentials())).is_err());
    assert!(call_as_proxy("80", &own, None).is_err());
}
