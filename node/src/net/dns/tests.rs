use capstan_model::{
    ids::{CommandId, DiskId, Incarnation, NodeId},
    machine::{
        apply::apply,
        command::{Command, EncodedCommand, Entry, NodeJoined},
        state::State,
    },
    processes::lrp::{
        actual::{ActualKey, InstanceKey, NetInfo, PortMapping},
        cell::{Announcement, Capacity},
        command::{AuctionResults, Desire, LrpCommand, Placement},
        definition::MutableFields,
        endpoints::Endpoints,
    },
    time::Timestamp,
};
use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, Record, RecordType},
};
use tokio::sync::watch;

use super::*;

const ME: Incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 7 };
const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The address of a cell, and pairs of a container port and its host port.
type Instance<'a> = (&'a str, &'a [(u16, u16)]);

const TWO: &[Instance<'_>] =
    &[("10.0.0.11", &[(8080, 61_001), (9090, 61_002)]), ("fd00::11", &[(8080, 61_003), (9090, 61_004)])];

fn commit(state: &mut State, command: Command) {
    let index = state.index() + 1;
    let id = CommandId { incarnation: ME, seq: index };
    let commands = vec![EncodedCommand::new(id, None, command).unwrap()];
    let applied = apply(state, index, &Entry::V1 { time: Timestamp(index), settled: vec![], commands });
    assert!(applied.replies.iter().all(|(_, reply)| reply.is_ok()), "{:?}", applied.replies);
}

/// A table with the LRP `web`, which has these healthy instances.
fn table(instances: &[Instance<'_>]) -> EndpointTable {
    table_of("web", instances)
}

/// A table with one LRP.
fn table_of(guid: &str, instances: &[Instance<'_>]) -> EndpointTable {
    let mut state = State::default();
    commit(
        &mut state,
        Command::NodeJoined(NodeJoined {
            incarnation: ME,
            disk: DiskId(1),
            peer_address: "p".into(),
            http_address: "h".into(),
            slots: 1,
            job_types: vec![],
        }),
    );
    let announcement = Announcement {
        incarnation: ME,
        zone: "z".into(),
        capacity: Capacity { memory_mb: 1, disk_mb: 1, containers: 9 },
        rootfs: Default::default(),
        isolation: Default::default(),
        network: None,
    };
    let desire = Desire {
        guid: guid.parse().unwrap(),
        definition: Default::default(),
        changeable: MutableFields {
            instances: instances.len().try_into().unwrap(),
            ..MutableFields::default()
        },
        draw: 1,
    };
    commit(&mut state, Command::Lrp(LrpCommand::AnnounceCell(Box::new(announcement))));
    commit(&mut state, Command::Lrp(LrpCommand::Desire(Arc::new(desire))));
    for (index, (address, ports)) in (0..).zip(instances) {
        let key = ActualKey::new(&guid.parse().unwrap(), index);
        let instance = InstanceKey { instance_guid: index.into(), cell: ME };
        let tag = state.lrps.group(&key).unwrap().instance.as_ref().unwrap().tag;
        let place = AuctionResults {
            placements: vec![Placement { key: key.clone(), tag, instance }],
            failures: vec![],
        };
        commit(&mut state, Command::Lrp(LrpCommand::Place(Box::new(place))));
        let port = |&(container_port, host_port): &(u16, u16)| PortMapping { container_port, host_port };
        let net = NetInfo {
            address: (*address).into(),
            ports: ports.iter().map(port).collect(),
            ..NetInfo::default()
        };
        commit(&mut state, Command::Lrp(LrpCommand::Running { key, instance, net: Arc::new(net) }));
    }
    let mut endpoints = Endpoints::default();
    endpoints.follow(&state);
    endpoints.table().clone()
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::new(7, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

fn ask_over(transport: Transport, table: Option<&EndpointTable>, query: &Message) -> Message {
    let answer = answer(table, &query.to_vec().unwrap(), transport).unwrap();
    Message::from_vec(&answer).unwrap()
}

fn ask(table: &EndpointTable, name: &str, kind: RecordType) -> Message {
    ask_over(Transport::Tcp, Some(table), &query(name, kind))
}

/// The names and data of records, in order.
fn shown(records: &[Record]) -> Vec<String> {
    let mut shown: Vec<_> = records.iter().map(|record| format!("{} {}", record.name, record.data)).collect();
    shown.sort();
    shown
}

#[test]
fn an_answer_repeats_the_question_and_has_the_addresses() {
    let question: &[u8] = b"\x03Web\x07capSTAN\0\0\x01\0\x01";
    let query = [b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0".as_slice(), question].concat();
    let record: &[u8] = b"\xc0\x0c\0\x01\0\x01\0\0\0\x02\0\x04\x0a\0\0\x0b";
    let expected = [b"\x12\x34\x85\0\0\x01\0\x01\0\0\0\0".as_slice(), question, record].concat();
    assert_eq!(answer(Some(&table(TWO)), &query, Transport::Udp), Some(expected));
}

#[test]
fn services_have_the_ports_of_instances_and_the_addresses_of_their_cells() {
    let table = table(TWO);
    let cells = ["ip-10-0-0-11.capstan. 10.0.0.11", "ip-fd00--11.capstan. fd00::11"];
    for (port, numbers) in
        [("_http", [61_001, 61_003]), ("_8080", [61_001, 61_003]), ("_9090", [61_002, 61_004])]
    {
        let name = format!("{port}._tcp.web.capstan.");
        let response = ask(&table, &name, RecordType::SRV);
        let targets = ["ip-10-0-0-11.capstan.", "ip-fd00--11.capstan."];
        let expected: Vec<_> = numbers
            .iter()
            .zip(targets)
            .map(|(number, target)| format!("{name} 1 1 {number} {target}"))
            .collect();
        assert_eq!(shown(&response.answers), expected);
        assert_eq!(shown(&response.additionals), cells);
    }
    // Resolvers may ask for these names later.
    let asked = [(cells[0], RecordType::A), (cells[1], RecordType::AAAA)];
    for (cell, kind) in asked {
        let (name, _) = cell.split_once(' ').unwrap();
        assert_eq!(shown(&ask(&table, name, kind).answers), [cell]);
    }
    let odd = table_of("ip-10-0-0-12", TWO);
    let response = ask(&odd, "ip-10-0-0-12.capstan.", RecordType::A);
    assert_eq!(shown(&response.answers), ["ip-10-0-0-12.capstan. 10.0.0.12"], "the name belongs to a cell");
    let named = self::table(&[("db7.example", &[(8080, 61_001)])]);
    let response = ask(&named, "_http._tcp.web.capstan.", RecordType::SRV);
    assert_eq!(shown(&response.answers), ["_http._tcp.web.capstan. 1 1 61001 db7.example."]);
    assert_eq!(response.additionals.len(), 0);
}

#[test]
fn resolvers_keep_a_negative_answer_briefly() {
    let busy = table(TWO);
    let idle = table(&[]);
    for (table, name, kind, code) in [
        (&busy, "web.capstan.", RecordType::TXT, ResponseCode::NoError),
        (&busy, "_tcp.web.capstan.", RecordType::SRV, ResponseCode::NoError),
        (&busy, "_1._tcp.web.capstan.", RecordType::SRV, ResponseCode::NoError),
        (&idle, "web.capstan.", RecordType::A, ResponseCode::NoError),
        (&idle, "_http._tcp.web.capstan.", RecordType::SRV, ResponseCode::NoError),
        (&busy, "api.capstan.", RecordType::A, ResponseCode::NXDomain),
        (&busy, "_http._tcp.api.capstan.", RecordType::SRV, ResponseCode::NXDomain),
        (&busy, "_http._udp.web.capstan.", RecordType::SRV, ResponseCode::NXDomain),
        (&busy, "a.web.capstan.", RecordType::A, ResponseCode::NXDomain),
    ] {
        let response = ask(table, name, kind);
        assert_eq!((response.metadata.response_code, response.answers.len()), (code, 0), "{name}");
        assert!(response.metadata.authoritative);
        let [authority] = &*response.authorities else { panic!("{name} has no SOA record") };
        assert_eq!((authority.ttl, authority.record_type()), (2, RecordType::SOA));
    }
    assert_eq!(ask(&busy, "capstan.", RecordType::SOA).answers.len(), 1);
    assert_eq!(shown(&ask(&busy, "capstan.", RecordType::NS).answers), ["capstan. capstan."]);
}

#[test]
fn only_this_zone_gets_answers_and_only_once_it_is_known() {
    let table = table(TWO);
    let mut chaos = query("web.capstan.", RecordType::A);
    chaos.queries[0].set_query_class(DNSClass::CH);
    let ours = query("web.capstan.", RecordType::A);
    for (table, query, code) in [
        (Some(&table), &query("example.com.", RecordType::A), ResponseCode::Refused),
        (Some(&table), &query(".", RecordType::NS), ResponseCode::Refused),
        (Some(&table), &query("capstan.", RecordType::AXFR), ResponseCode::Refused),
        (Some(&table), &chaos, ResponseCode::Refused),
        (None, &query("example.com.", RecordType::A), ResponseCode::Refused),
        (None, &ours, ResponseCode::ServFail),
        (Some(&table), &ours, ResponseCode::NoError),
    ] {
        assert_eq!(ask_over(Transport::Udp, table, query).metadata.response_code, code);
    }
}

#[test]
fn odd_messages_get_a_reason_or_no_answer() {
    const QUESTION: &[u8] = b"\x03web\x07capstan\0\0\x01\0\x01";
    let table = table(TWO);
    let reply = |message: &[&[u8]]| answer(Some(&table), &message.concat(), Transport::Udp);
    let header = |flags: u8, code: u8| Some(vec![0, 7, flags, code, 0, 0, 0, 0, 0, 0, 0, 0]);

    assert_eq!(reply(&[b"\0\x07\x01\0\0\x01"]), None, "too short");
    assert_eq!(reply(&[b"\0\x07\x81\0\0\x01\0\0\0\0\0\0", QUESTION]), None, "an answer");
    let update = reply(&[b"\0\x07\x28\0\0\x01\0\0\0\0\0\0", QUESTION]);
    assert_eq!(update, header(0xa8, 4), "not implemented");
    // A signature that is cut short.
    let signature: &[u8] = b"\0\0\xfa\0\xff\0\0\0\0\0\x01\0";
    let unreadable: [(&str, [&[u8]; 3]); 7] = [
        ("no question", [b"\0\x07\x01\0\0\0\0\0\0\0\0\0", b"", b""]),
        ("two questions", [b"\0\x07\x01\0\0\x02\0\0\0\0\0\0", QUESTION, QUESTION]),
        ("an answer in a query", [b"\0\x07\x01\0\0\x01\0\x01\0\0\0\0", QUESTION, QUESTION]),
        ("a cut question", [b"\0\x07\x01\0\0\x01\0\0\0\0\0\0", b"\x03web\x07caps", b""]),
        ("a pointer", [b"\0\x07\x01\0\0\x01\0\0\0\0\0\0", b"\xc0\x0c\0\x01\0\x01", b""]),
        ("a signature", [b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01", QUESTION, signature]),
        ("a cut extension", [b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01", QUESTION, b"\0\0\x29\x10"]),
    ];
    for (what, message) in unreadable {
        assert_eq!(reply(&message), header(0x81, 1), "{what}");
    }
    let long = [b"\x3f".as_slice(), &[b'a'; 63]].concat().repeat(4);
    let long = reply(&[b"\0\x07\x01\0\0\x01\0\0\0\0\0\0", &long, b"\0\0\x01\0\x01"]);
    assert_eq!(long, header(0x81, 1), "a name with more than 255 bytes");

    let extension: &[u8] = b"\0\0\x29\x10\0\0\x01\0\0\0\0";
    let newer = reply(&[b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01", QUESTION, extension]).unwrap();
    let newer = Message::from_vec(&newer).unwrap();
    assert_eq!((u16::from(newer.metadata.response_code), newer.edns.unwrap().version()), (16, 0));
}

#[test]
fn an_answer_has_at_most_the_size_that_its_caller_accepts() {
    let ports: Vec<_> = (1..=1_100).map(|port| (8080, port)).collect();
    let table = table(&[("10.0.0.11", &ports)]);
    let mut query = query("_8080._tcp.web.capstan.", RecordType::SRV);
    let mut count_before = 0;
    for size in [None, Some(100), Some(1_232), Some(u16::MAX)] {
        if let Some(size) = size {
            let mut edns = Edns::new();
            edns.set_max_payload(size);
            query.set_edns(edns);
        }
        let bytes = answer(Some(&table), &query.to_vec().unwrap(), Transport::Udp).unwrap();
        let answer = Message::from_vec(&bytes).unwrap();
        let size_max = usize::from(size.unwrap_or(0).clamp(512, 4096));
        assert!(bytes.len() <= size_max && bytes.len() > size_max * 3 / 4, "{size:?}: {}", bytes.len());
        assert!(answer.metadata.truncation && answer.answers.len() >= count_before);
        assert_eq!(answer.edns.is_some(), size.is_some());
        let again = ask_over(Transport::Udp, Some(&table), &query);
        assert_eq!(shown(&answer.answers), shown(&again.answers), "a proxy would change its servers");
        count_before = answer.answers.len();
    }
    let whole = ask_over(Transport::Tcp, Some(&table), &query);
    assert_eq!((whole.metadata.truncation, whole.answers.len()), (false, 1_000));
}

#[test]
fn an_answer_over_tcp_is_never_cut() {
    let ports: Vec<_> = (1..=1_100).map(|port| (8080, port)).collect();
    // The longest names of an LRP and of a cell.
    for (guid, cell, least) in [
        ("w".repeat(63), "10.0.0.11", 1_000),
        ("web".to_owned(), "fd00:1111:2222:3333:4444:5555:6666:7777", 900),
    ] {
        let table = table_of(&guid, &[(cell, &ports)]);
        let mut query = query(&format!("_8080._tcp.{guid}.capstan."), RecordType::SRV);
        query.set_edns(Edns::new());
        let response = ask_over(Transport::Tcp, Some(&table), &query);
        assert!(!response.metadata.truncation && response.edns.is_some(), "resolvers refuse such a response");
        assert!(response.answers.len() >= least, "{}", response.answers.len());
    }
}

#[test]
fn the_order_of_records_changes() {
    let ports: Vec<_> = (1..=20).map(|port| (8080, port)).collect();
    let table = table(&[("10.0.0.11", &ports)]);
    let order = || ask(&table, "_8080._tcp.web.capstan.", RecordType::SRV).answers;
    let first = order();
    assert!((0..10).any(|_| order() != first));
}

#[tokio::test]
async fn a_server_answers_over_udp_and_tcp_as_long_as_it_follows_the_cluster() {
    let server = DnsServer::bind(LOCAL).unwrap();
    let address = server.udp.local_addr().unwrap();
    let (newest, tables) = watch::channel(None);
    server.serve(Lists::Own(tables.clone())).unwrap();
    let udp = UdpSocket::bind(LOCAL).await.unwrap();
    udp.connect(address).await.unwrap();
    let mut tcp = TcpStream::connect(address).await.unwrap();
    let query = query("web.capstan.", RecordType::A).to_vec().unwrap();
    let framed = [u16::try_from(query.len()).unwrap().to_be_bytes().as_slice(), &query].concat();
    let mut codes = async || {
        udp.send(&query).await.unwrap();
        let mut response = vec![0; 512];
        let length = udp.recv(&mut response).await.unwrap();
        let over_udp = Message::from_vec(&response[..length]).unwrap();
        tcp.write_all(&framed).await.unwrap();
        let mut response = vec![0; tcp.read_u16().await.unwrap().into()];
        tcp.read_exact(&mut response).await.unwrap();
        let over_tcp = Message::from_vec(&response).unwrap();
        [over_udp.metadata.response_code, over_tcp.metadata.response_code]
    };
    assert_eq!(codes().await, [ResponseCode::ServFail; 2]);
    newest.send_replace(Some(Arc::new(table(TWO))));
    assert_eq!(codes().await, [ResponseCode::NoError; 2]);
    drop(newest);
    assert_eq!(codes().await, [ResponseCode::ServFail; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_loses_its_connection() {
    let server = DnsServer::bind(LOCAL).unwrap();
    let address = server.udp.local_addr().unwrap();
    let (_newest, tables) = watch::channel(None);
    server.serve(Lists::Own(tables.clone())).unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    // A query has 12 bytes at least.
    stream.write_all(&[0, 12, 0]).await.unwrap();
    // Dropping unread bytes resets the connection.
    let end = stream.read_u8().await.unwrap_err().kind();
    assert!(matches!(end, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset), "{end}");
}

#[test]
fn a_configured_address_must_be_free() {
    let taken = DnsServer::bind(LOCAL).unwrap();
    let address = taken.udp.local_addr().unwrap();
    assert!(DnsServer::bind(address).is_err());
}

#[test]
fn responses_follow_the_rules_of_edns() {
    const QUESTION: &[u8] = b"\x03web\x07capstan\0\0\x01\0\x01";
    const PLAIN: &[u8] = b"\0\0\x29\x10\0\0\0\0\0\0\0";
    const DNSSEC_OK: &[u8] = b"\0\0\x29\x10\0\0\0\x80\0\0\0";
    const ADDRESS: &[u8] = b"\xc0\x0c\0\x01\0\x01\0\0\0\0\0\x04\0\0\0\0";
    const NAMED: &[u8] = b"\x01a\0\0\x29\x10\0\0\0\0\0\0\0";
    let table = table(TWO);
    let cases: [(u8, &[&[u8]], ResponseCode, bool); 7] = [
        (0, &[PLAIN], ResponseCode::NoError, false),
        (0, &[DNSSEC_OK], ResponseCode::NoError, true),
        (0, &[ADDRESS, DNSSEC_OK], ResponseCode::NoError, true),
        (0, &[PLAIN, ADDRESS], ResponseCode::NoError, false),
        (0, &[PLAIN, PLAIN], ResponseCode::FormErr, false),
        (0, &[NAMED], ResponseCode::FormErr, false),
        (4, &[DNSSEC_OK], ResponseCode::NotImp, true),
    ];
    for (operation, records, code, dnssec_ok) in cases {
        let header = [0, 7, operation << 3, 0, 0, 1, 0, 0, 0, 0, 0, records.len() as u8];
        let query = [&header, QUESTION, &records.concat()].concat();
        let response = Message::from_vec(&answer(Some(&table), &query, Transport::Udp).unwrap()).unwrap();
        let seen = (response.metadata.response_code, response.edns.unwrap().flags().dnssec_ok);
        assert_eq!(seen, (code, dnssec_ok), "{records:?}");
    }
}

#[tokio::test]
async fn a_further_connection_replaces_the_oldest_of_the_client_with_the_most() {
    let connection = |client: u8| Connection {
        client: IpAddr::from([10, 0, 0, client]),
        since: Instant::now() - GRACE,
        task: tokio::spawn(std::future::pending()),
    };
    let mut open = vec![connection(1)];
    open.extend((2..CONNECTIONS_MAX).map(|_| connection(2)));
    make_room(&mut open).await;
    assert_eq!(open.len(), CONNECTIONS_MAX - 1);
    open.push(connection(2));
    let mut expected: Vec<_> = open.iter().map(|connection| connection.task.id()).collect();
    expected.remove(1);
    let replaced = open[1].task.abort_handle();
    make_room(&mut open).await;
    assert_eq!(open.iter().map(|connection| connection.task.id()).collect::<Vec<_>>(), expected);
    while !replaced.is_finished() {
        tokio::task::yield_now().await;
    }
}
