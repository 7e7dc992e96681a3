//! Asks a node for the instances over UDP, as a resolver does.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::{Context, ensure};
use tokio::{net::UdpSocket, time::timeout};

use super::Load;
use crate::{
    counters::Counters,
    guarded::GuardedCluster,
    load::{self, Caller, Measured, Plan},
    web::GUID,
};

/// The instances in each answer.
pub(super) const INSTANCES: u8 = 3;
const WARM_UP: Duration = Duration::from_secs(1);
/// The longest wait for an answer, because a query may get lost.
const RESPONSE_MAX: Duration = Duration::from_secs(1);
/// The longest answer over UDP, unless the query allows more.
const RESPONSE_BYTES_MAX: usize = 512;
const HEADER_BYTES: usize = 12;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct DnsArgs {
    /// Clients that send DNS queries
    #[arg(long, default_value_t = 32)]
    dns_clients: usize,
    /// Time for DNS queries, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10.0)]
    seconds: f64,
}

/// Sends DNS queries to the first node for `--seconds`. Returns their latencies, and their rate with the CPU use of the
/// node.
pub(super) async fn measure(cluster: &GuardedCluster, args: &DnsArgs) -> anyhow::Result<(Measured, Load)> {
    let plan = Plan { warm_up: WARM_UP, measured: Duration::try_from_secs_f64(args.seconds)? };
    let mut resolvers = Vec::new();
    for _ in 0..args.dns_clients {
        resolvers.push(Resolver::connect(cluster.dns()).await?);
    }
    let node = &cluster.addresses()[..1];
    let (measured, before, after) = load::run(resolvers, plan, async || Counters::sum(node).await).await;
    let node_cpus = after.since(before).cpu_seconds / measured.elapsed.as_secs_f64();
    let load = Load { per_second: measured.per_second(), node_cpus };
    Ok((measured, load))
}

struct Resolver {
    socket: UdpSocket,
    /// The number of the last query.
    id: u16,
    answer: [u8; RESPONSE_BYTES_MAX],
}

impl Resolver {
    async fn connect(server: SocketAddr) -> anyhow::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        socket.connect(server).await?;
        Ok(Self { socket, id: 0, answer: [0; RESPONSE_BYTES_MAX] })
    }

    /// Waits for the answer to the last query, and skips late answers to earlier queries.
    async fn receive_response(&mut self) -> anyhow::Result<&[u8]> {
        loop {
            let length = self.socket.recv(&mut self.answer).await?;
            if length >= HEADER_BYTES && self.answer.starts_with(&self.id.to_be_bytes()) {
                return Ok(&self.answer[..length]);
            }
        }
    }
}

impl Caller for Resolver {
    async fn call(&mut self) -> anyhow::Result<()> {
        self.id = self.id.wrapping_add(1);
        self.socket.send(&srv_query(self.id)).await?;
        let response =
            timeout(RESPONSE_MAX, self.receive_response()).await.context("no answer to a DNS query")??;
        check_response(response)
    }
}

/// Asks for the SRV records of `_http._tcp.web.capstan`.
fn srv_query(id: u16) -> Vec<u8> {
    let mut query = id.to_be_bytes().to_vec();
    // A query with one question and nothing else.
    query.extend([0, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in ["_http", "_tcp", GUID, "capstan"] {
        query.push(u8::try_from(label.len()).expect("labels are short"));
        query.extend(label.as_bytes());
    }
    // The end of the name, the type SRV, and the class IN.
    query.extend([0, 0, 33, 0, 1]);
    query
}

/// Checks the flags and the number of records. The answer has at least a header.
fn check_response(response: &[u8]) -> anyhow::Result<()> {
    let flags = [response[2], response[3]];
    let records = u16::from_be_bytes([response[6], response[7]]);
    // The TC bit and the RCODE of RFC 1035, section 4.1.1.
    let is_truncated = flags[0] & 2 != 0;
    let code = flags[1] & 15;
    ensure!(
        !is_truncated && code == 0 && records == u16::from(INSTANCES),
        "a DNS answer has {records} of {INSTANCES} records, and the code {code}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_must_have_all_instances() {
        let name = b"\x05_http\x04_tcp\x03web\x07capstan\0\0\x21\0\x01";
        assert_eq!(srv_query(0x0102), [&b"\x01\x02\0\0\0\x01\0\0\0\0\0\0"[..], name].concat());
        let with = |flags: [u8; 2], records: u8| {
            check_response(&[1, 2, flags[0], flags[1], 0, 1, 0, records, 0, 0, 0, 0]).is_ok()
        };
        assert!(with([0x84, 0], INSTANCES));
        assert!(!with([0x84, 0], INSTANCES - 1));
        assert!(!with([0x86, 0], INSTANCES), "the answer was cut");
        assert!(!with([0x84, 3], INSTANCES), "the name does not exist");
    }
}
