//! `bench pages` measures writes with and without open pages of the web UI.
//!
//! It needs no browser: an open page is a connection that reads the changes of the page. The clients and
//! these readers share a thread, so the writes also lose the time that the readers take.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{bail, ensure};
use bytes::{Bytes, BytesMut};
use capstan_client::spin_cycle::Request;
use futures::future::try_join_all;
use http::Method;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
};

use crate::{
    calls::{Kind, NodeCaller},
    cluster::{Cluster, ClusterArgs},
    counters::Counters,
    http_client::HttpClient,
    load::{self, Measured, Plan},
    report::{Column, print_rounds, write_json},
    requests::SPECS,
};

const WARM_UP: Duration = Duration::from_secs(2);
/// Requests that run until the end, with a hundred jobs each.
const RUNNING: usize = 20;
const ENDED: usize = 200;
/// The beginning of a response with the changes of a page.
const OK: &[u8] = b"HTTP/1.1 200";
const PIECE_BYTES: usize = 64 * 1024;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PagesArgs {
    /// Number of open pages, spread over the nodes
    #[arg(long, default_value_t = 200)]
    pages: usize,
    /// Number of clients that write
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Measurements without pages and with them; the last line has the medians
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Time of each measurement, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10.0)]
    seconds: f64,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Serialize)]
struct Round {
    /// Writes per second without open pages.
    alone: f64,
    /// Writes per second with open pages.
    with_pages: f64,
    ratio: f64,
    /// Processors in use by all nodes together.
    cpus_alone: f64,
    cpus_with_pages: f64,
    /// The data that all pages together received per second.
    received_kib: f64,
}

/// Measures writes in each round twice, without and with open pages, and prints the figures side by side.
pub(crate) async fn run(args: &PagesArgs) -> anyhow::Result<()> {
    ensure!(args.rounds > 0 && args.clients > 0, "--rounds and --clients must be positive");
    let plan = Plan { warm_up: WARM_UP, measured: Duration::try_from_secs_f64(args.seconds)? };
    let mut cluster = Cluster::start_with_specs(&args.cluster, SPECS).await?;
    let running_requests = start_requests(&cluster.addresses).await?;
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let (writes_alone, cpus_alone, _) =
            measure_writes(args, plan, &cluster.addresses, &AtomicU64::new(0)).await?;
        let mut pages = OpenPages::open(args.pages, &cluster.addresses, &running_requests).await?;
        let (writes_with_pages, cpus_with_pages, received_bytes_per_second) =
            measure_writes(args, plan, &cluster.addresses, &pages.received_bytes).await?;
        pages.check()?;
        cluster.check()?;
        rounds.push(Round {
            alone: writes_alone.per_second(),
            with_pages: writes_with_pages.per_second(),
            ratio: writes_with_pages.per_second() / writes_alone.per_second(),
            cpus_alone,
            cpus_with_pages,
            received_kib: received_bytes_per_second / 1_024.0,
        });
    }

    let columns: [Column<Round>; 6] = [
        ("writes/s alone", 0, |round| round.alone),
        ("with pages", 0, |round| round.with_pages),
        ("ratio", 3, |round| round.ratio),
        ("node CPUs alone", 2, |round| round.cpus_alone),
        ("with pages", 2, |round| round.cpus_with_pages),
        ("pages KiB/s", 0, |round| round.received_kib),
    ];
    print_rounds(&rounds, &columns);
    write_json(args.json.as_deref(), &rounds)
}

/// Measures the writes. Also returns the processors that the nodes used, and how much `received` grew per
/// second.
async fn measure_writes(
    args: &PagesArgs,
    plan: Plan,
    nodes: &[SocketAddr],
    received: &AtomicU64,
) -> anyhow::Result<(Measured, f64, f64)> {
    let writers = NodeCaller::spread(Kind::Write, args.clients, nodes).await?;
    let read_counters = async || (Counters::sum(nodes).await, received.load(Ordering::Relaxed));
    let (measured, (counters_before, bytes_before), (counters_after, bytes_after)) =
        load::run(writers, plan, read_counters).await;
    measured.print_errors("writes");
    let seconds = measured.elapsed.as_secs_f64();
    let cpus = counters_after.since(counters_before).cpu_seconds / seconds;
    let received_per_second = (bytes_after - bytes_before) as f64 / seconds;
    Ok((measured, cpus, received_per_second))
}

/// Starts requests for the pages to show. Returns the ids of those that run until the end.
async fn start_requests(nodes: &[SocketAddr]) -> anyhow::Result<Vec<String>> {
    let mut http = HttpClient::json(nodes[0]);
    let mut start = async |kind: &str, args: Value| {
        let body = Bytes::from(json!({ "type": kind, "args": args }).to_string());
        let response = http.call_expecting_success(Method::POST, "/api/v1/requests", body).await?;
        anyhow::Ok(serde_json::from_slice::<Request>(&response)?.id)
    };
    for _ in 0..ENDED {
        start("one-sleep", json!({})).await?;
    }

    // Each of the hundred jobs sleeps for a day.
    let mut running = Vec::with_capacity(RUNNING);
    for _ in 0..RUNNING {
        running.push(start("many-in-parallel", json!({ "durations": vec!["86400000"; 100] })).await?);
    }
    Ok(running)
}

/// Returns the path of the UI page that the simulated browser `number` keeps open. Of four browsers, one shows the home
/// page, one the list of requests, one a single request, and one some other page.
fn page_path(number: usize, requests: &[String]) -> String {
    const OTHERS: [&str; 6] = ["processes", "cluster", "events", "variables", "specs", "access"];
    match number % 4 {
        0 => "/ui/".to_owned(),
        1 => "/ui/requests".to_owned(),
        2 => format!("/ui/requests/{}", requests[number / 4 % requests.len()]),
        _ => format!("/ui/{}", OTHERS[number / 4 % OTHERS.len()]),
    }
}

/// Pages that receive their changes. They close when this value is dropped.
struct OpenPages {
    received_bytes: Arc<AtomicU64>,
    readers: JoinSet<anyhow::Result<()>>,
}

impl OpenPages {
    async fn open(count: usize, nodes: &[SocketAddr], requests: &[String]) -> anyhow::Result<Self> {
        let opening = (0..count).map(|number| {
            let node = nodes[number % nodes.len()];
            let address = page_path(number, requests);
            open(node, address)
        });
        let received_bytes = Arc::new(AtomicU64::new(0));
        let mut readers = JoinSet::new();
        for (socket, address) in try_join_all(opening).await? {
            readers.spawn(count_received_bytes(socket, address, Arc::clone(&received_bytes)));
        }
        Ok(Self { received_bytes, readers })
    }

    /// Fails if a page has ended.
    fn check(&mut self) -> anyhow::Result<()> {
        self.readers.try_join_next().map_or(Ok(()), |ended| ended?)
    }
}

/// Subscribes to the live updates of the UI page at `address`. Returns the socket, and the address for error messages.
async fn open(node: SocketAddr, address: String) -> anyhow::Result<(TcpStream, String)> {
    let mut socket = TcpStream::connect(node).await?;
    let call = format!("GET /ui/live?page={address} HTTP/1.1\r\nHost: {node}\r\n\r\n");
    socket.write_all(call.as_bytes()).await?;
    let mut status = [0; OK.len()];
    socket.read_exact(&mut status).await?;
    ensure!(status == *OK, "{address}: the answer begins with {}", String::from_utf8_lossy(&status));
    Ok((socket, address))
}

async fn count_received_bytes(
    mut socket: TcpStream,
    address: String,
    received: Arc<AtomicU64>,
) -> anyhow::Result<()> {
    let mut piece = BytesMut::with_capacity(PIECE_BYTES);
    loop {
        let bytes = socket.read_buf(&mut piece).await?;
        if bytes == 0 {
            bail!("the node has closed the page {address}");
        }
        received.fetch_add(bytes as u64, Ordering::Relaxed);
        piece.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn pages_are_mixed() {
        let requests: Vec<String> = (0..RUNNING).map(|number| number.to_string()).collect();
        let pages: BTreeSet<String> = (0..200).map(|number| page_path(number, &requests)).collect();
        assert_eq!(pages.len(), 2 + RUNNING + 6);
    }
}
