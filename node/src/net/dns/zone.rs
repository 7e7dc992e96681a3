//! The records of the zone `capstan`.
//!
//! | name | records |
//! |---|---|
//! | `capstan` | SOA and NS |
//! | `web.capstan` | A and AAAA: the cells with healthy instances |
//! | `_http._tcp.web.capstan` | SRV: the first port of each healthy instance |
//! | `_8080._tcp.web.capstan` | SRV: the port for 8080 of each healthy instance |
//! | `ip-10-0-0-11.capstan` | A or AAAA: the address in the name; SRV records have such names |

use std::{collections::BTreeSet, net::IpAddr};

use capstan_model::processes::lrp::endpoints::{Endpoint, EndpointTable, List};
use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{A, AAAA, NS, SOA, SRV},
    },
};

pub(super) const ZONE: &str = "capstan";
/// The most records of an answer. If there are more, it has the first ones by guid and index.
const RECORDS_MAX: usize = 1_000;
/// The seconds for which resolvers may keep an answer, also a negative one.
const TTL: u32 = 2;
/// The seconds in the SOA record for other servers of the zone. There are none.
const UNUSED: i32 = 60;
/// Each instance gets the same share of the calls. HAProxy sends none to a server with the weight 0.
const WEIGHT: u16 = 1;

/// Answers a question. `table` is the newest one, or `None` if the node does not know it yet.
pub(super) fn look_up(table: Option<&EndpointTable>, question: &Query, response: &mut Message) {
    let labels = labels_of(question);
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let is_transfer = matches!(question.query_type(), RecordType::AXFR | RecordType::IXFR);
    // Refuse names outside the zone, classes other than IN, and zone transfers.
    let ([name @ .., ZONE], DNSClass::IN, false) = (&*labels, question.query_class(), is_transfer) else {
        response.metadata.response_code = ResponseCode::Refused;
        return;
    };
    let Some(table) = table else {
        response.metadata.response_code = ResponseCode::ServFail;
        return;
    };

    response.metadata.authoritative = true;
    let name_data = records_of(table, name);
    if name_data.is_none() {
        response.metadata.response_code = ResponseCode::NXDomain;
    }
    let query_type = question.query_type();
    let records = name_data.unwrap_or_default().into_iter();
    let records = records.map(|data| Record::from_rdata(question.name().clone(), TTL, data));
    let is_wanted = |record: &Record| query_type == RecordType::ANY || record.record_type() == query_type;
    let mut records: Vec<_> = records.filter(is_wanted).collect();
    if records.is_empty() {
        // A negative answer carries the SOA record, which tells resolvers how long to cache it.
        response.add_authority(Record::from_rdata(full_name(""), TTL, soa_record(table)));
        return;
    }
    records.truncate(RECORDS_MAX);

    // Add the addresses of the SRV targets, as far as there is room.
    let cells: BTreeSet<IpAddr> = records.iter().filter_map(cell_of).collect();
    for address in cells.into_iter().take(RECORDS_MAX - records.len()) {
        response.add_additional(Record::from_rdata(name_of(address), TTL, address_record(address)));
    }
    response.answers = records;
}

/// Returns the name of the endpoint list that is needed to answer `question`, or `None` if the answer needs no list.
pub(super) fn list_for(question: &Query) -> Option<String> {
    match &*labels_of(question) {
        // The name of a cell contains its address.
        [name, _] if address_in(name).is_some() => None,
        [.., name, zone] if zone == ZONE => Some(name.clone()),
        _ => None,
    }
}

/// In lower case, because DNS ignores the case of names.
fn labels_of(question: &Query) -> Vec<String> {
    question.name().iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect()
}

/// The data under a name, which is without the zone. `None` if there is no such name.
fn records_of(table: &EndpointTable, name: &[&str]) -> Option<Vec<RData>> {
    match name {
        // As in RFC 6303, the zone is the name of its own server.
        [] => Some(vec![soa_record(table), RData::NS(NS(full_name("")))]),
        // An LRP with such a name must not get the calls for a cell.
        [name] => match address_in(name) {
            Some(address) => Some(vec![address_record(address)]),
            None => table.list(name).map(|list| cells(table, list)),
        },
        // This name has no records, but exists as the parent of the SRV names.
        ["_tcp", name] => table.list(name).map(|_| vec![]),
        [port, "_tcp", name] => {
            let list = table.list(name)?;
            let port: Option<u16> = match port.strip_prefix('_')? {
                // `_http` stands for the first port of each instance.
                "http" => None,
                number => Some(number.parse().ok()?),
            };
            let is_wanted = |endpoint: &Endpoint<'_>| match port {
                None => endpoint.is_first,
                Some(port) => endpoint.port.container_port == port,
            };
            Some(table.endpoints(list).filter(is_wanted).filter_map(srv_record).collect())
        }
        _ => None,
    }
}

/// The addresses of the cells with healthy instances, each once.
fn cells(table: &EndpointTable, list: &List) -> Vec<RData> {
    let addresses = table.endpoints(list).filter_map(|endpoint| endpoint.address.parse().ok());
    addresses.collect::<BTreeSet<IpAddr>>().into_iter().map(address_record).collect()
}

/// Returns the SRV record that points to the cell and host port of `endpoint`. Returns `None` if the cell's address
/// is neither an IP address nor a valid DNS name.
fn srv_record(endpoint: Endpoint<'_>) -> Option<RData> {
    let cell = match endpoint.address.parse() {
        Ok(address) => name_of(address),
        // The cell has a name of its own.
        Err(_) => Name::from_ascii(format!("{}.", endpoint.address.trim_end_matches('.'))).ok()?,
    };
    Some(RData::SRV(SRV::new(1, WEIGHT, endpoint.port.host_port, cell)))
}

/// Returns the IP address of the cell that an SRV record points to, if the target is a name that [`name_of`]
/// generates.
fn cell_of(record: &Record) -> Option<IpAddr> {
    let RData::SRV(service) = &record.data else { return None };
    let address = address_in(str::from_utf8(service.target.iter().next()?).ok()?)?;
    (service.target == name_of(address)).then_some(address)
}

/// The name of a cell. It has the address, so that resolvers can ask for it at any time, and from any node.
fn name_of(address: IpAddr) -> Name {
    full_name(&format!("ip-{}.", address.to_canonical().to_string().replace(['.', ':'], "-")))
}

/// Parses the IP address in a DNS label such as `ip-10-0-0-1`, where dashes stand for dots or colons.
fn address_in(label: &str) -> Option<IpAddr> {
    let text = label.strip_prefix("ip-")?;
    let parsed = text.replace('-', ".").parse().map(IpAddr::V4);
    parsed.or_else(|_| text.replace('-', ":").parse().map(IpAddr::V6)).ok()
}

fn address_record(address: IpAddr) -> RData {
    match address.to_canonical() {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

fn soa_record(table: &EndpointTable) -> RData {
    // The truncation is harmless, because DNS serial numbers wrap around.
    let serial = table.index() as u32;
    let primary_server = full_name("");
    let admin_mailbox = full_name("");
    RData::SOA(SOA::new(primary_server, admin_mailbox, serial, UNUSED, UNUSED, UNUSED, TTL))
}

fn full_name(before_zone: &str) -> Name {
    Name::from_ascii(format!("{before_zone}{ZONE}.")).expect("the names of cells are short")
}
