//! `bench requests` starts requests whose jobs take no time, and measures until the last one has ended.

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use capstan_client::{
    Client, ReadOptions,
    spin_cycle::{Request, RequestFilter, State},
};
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use http::Method;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, ClusterArgs, ReadyNode, memory_mib},
    counters::Counters,
    http_client::HttpClient,
    report::{render_table, table, write_json},
};

/// Requests of one `sleep` of 0 ms that Spin Cycle finishes per second, with MariaDB, on the two cores of
/// `docs/design/benchmarks.md`.
const SPIN_CYCLE_PER_SECOND: f64 = 130.0;
const POLL_EVERY: Duration = Duration::from_millis(20);
/// The limit for all requests of a case.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The largest page that a node sends.
const PAGE_REQUESTS: usize = 1_000;
pub(crate) const SPECS: &str = include_str!("requests.yaml");

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RequestsArgs {
    /// Requests with one job to start; larger requests run in smaller numbers
    #[arg(long, default_value_t = 10_000)]
    requests: usize,
    /// Clients that start them
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

struct Case {
    name: &'static str,
    /// The type of the requests.
    kind: &'static str,
    /// Length of the list arg. Each item becomes a job.
    listed: usize,
    requests: usize,
}

/// The figures of a case.
#[derive(Debug, Serialize)]
struct Ran {
    case: &'static str,
    requests: usize,
    /// Jobs of one request, including the noops at the ends of its sequences.
    jobs: u64,
    created_per_second: f64,
    finished_per_second: f64,
    jobs_per_second: f64,
    /// From the creation of a request to its end.
    p50_ms: f64,
    p99_ms: f64,
    /// The slowest answer to a POST.
    create_max_ms: f64,
    /// Bytes that all nodes together wrote to disk, per job.
    written_per_job: f64,
    /// Processor time that all nodes together used for a job, in microseconds.
    cpu_us_per_job: f64,
    /// The largest resident memory of a node, before and after the case.
    memory_before_mib: f64,
    memory_after_mib: f64,
}

#[derive(Debug, Serialize)]
struct RequestsReport {
    cases: Vec<Ran>,
    /// Finished requests of one `sleep` per second, divided by those of Spin Cycle.
    ratio_to_spin_cycle: f64,
}

/// Runs all cases on one cluster, from many small requests to a single large one, and reports their figures.
pub(crate) async fn run(args: &RequestsArgs) -> anyhow::Result<()> {
    let case = |name, kind, listed, requests: usize| Case { name, kind, listed, requests: requests.max(1) };
    // Each case has a name, a request type, the length of its list arg, and a number of requests.
    let cases = [
        case("one sleep", "one-sleep", 0, args.requests),
        case("one process", "one-process", 0, args.requests / 10),
        case("10 in sequence", "ten-in-sequence", 0, args.requests / 10),
        case("10 in parallel", "many-in-parallel", 10, args.requests / 10),
        case("100 in parallel", "many-in-parallel", 100, args.requests / 100),
        case("1,000 in parallel", "many-in-parallel", 1_000, args.requests / 1_000),
        // With its noops, this is the largest allowed request.
        case("9,990 in parallel", "many-in-parallel", 9_990, 1),
    ];

    let mut cluster = Cluster::start_with_specs(&args.cluster, SPECS).await?;
    let mut results = Vec::new();
    for case in cases {
        results.push(case.run(&cluster, args.clients).await.context(case.name)?);
        cluster.check()?;
    }
    let ratio_to_spin_cycle = results[0].finished_per_second / SPIN_CYCLE_PER_SECOND;
    let report = RequestsReport { cases: results, ratio_to_spin_cycle };
    report.print();
    write_json(args.json.as_deref(), &report)
}

/// Starts requests of one `sleep` of 0 ms, and waits until they have ended. The cluster needs [`SPECS`].
pub(crate) async fn run_sleeps(requests: usize, clients: usize, nodes: &[SocketAddr]) -> anyhow::Result<()> {
    let case = Case { name: "one sleep", kind: "one-sleep", listed: 0, requests };
    case.create(nodes, clients).await?;
    case.wait(nodes).await
}

impl Case {
    /// Creates the requests of this case, waits until all have ended, and returns their rates, latencies and the nodes'
    /// use of resources. Fails if one has not completed.
    async fn run(&self, cluster: &Cluster, clients: usize) -> anyhow::Result<Ran> {
        let nodes = cluster.processes()?;
        let memory_before_mib = memory_mib(&nodes)?;
        let written_before = bytes_written(&nodes)?;
        let counted_before = Counters::sum(&cluster.addresses).await;

        let begun = Instant::now();
        let create_max = self.create(&cluster.addresses, clients).await?;
        let time_to_create = begun.elapsed();
        self.wait(&cluster.addresses).await?;
        let time_to_finish = begun.elapsed();
        let counted = Counters::sum(&cluster.addresses).await.since(counted_before);
        let written = bytes_written(&nodes)? - written_before;

        let requests = self.list_requests(cluster.addresses[0]).await?;
        let jobs = requests[0].total_jobs;
        let mut latencies_us = Histogram::<u64>::new(3)?;
        for request in &requests {
            ensure!(request.state == State::Complete, "request {} ended {}", request.id, request.state);
            let end = request.finished_at.context("a finished request has no end time")?;
            let latency_ns = u64::try_from(end.unix_nanos() - request.created_at.unix_nanos())?;
            latencies_us.record(latency_ns / 1_000)?;
        }

        let request_count = self.requests as f64;
        Ok(Ran {
            case: self.name,
            requests: self.requests,
            jobs,
            created_per_second: request_count / time_to_create.as_secs_f64(),
            finished_per_second: request_count / time_to_finish.as_secs_f64(),
            jobs_per_second: request_count * jobs as f64 / time_to_finish.as_secs_f64(),
            p50_ms: latencies_us.value_at_quantile(0.5) as f64 / 1e3,
            p99_ms: latencies_us.value_at_quantile(0.99) as f64 / 1e3,
            create_max_ms: create_max.as_secs_f64() * 1e3,
            written_per_job: written as f64 / (request_count * jobs as f64),
            cpu_us_per_job: counted.cpu_seconds * 1e6 / (request_count * jobs as f64),
            memory_before_mib,
            memory_after_mib: memory_mib(&nodes)?,
        })
    }

    /// Starts all requests, with the clients spread over the nodes. Returns the time of the slowest answer.
    async fn create(&self, nodes: &[SocketAddr], clients: usize) -> anyhow::Result<Duration> {
        let args = match self.listed {
            0 => json!({}),
            count => json!({ "durations": vec!["0"; count] }),
        };
        let body = Bytes::from(json!({ "type": self.kind, "args": args }).to_string());
        let clients = clients.min(self.requests);
        let shares = (0..clients).map(|client| {
            let takes_one_more = client < self.requests % clients;
            let share = self.requests / clients + usize::from(takes_one_more);
            let mut http = HttpClient::json(nodes[client % nodes.len()]);
            let body = body.clone();
            async move {
                let mut slowest = Duration::ZERO;
                for _ in 0..share {
                    let sent = Instant::now();
                    http.call_expecting_success(Method::POST, "/api/v1/requests", body.clone()).await?;
                    slowest = slowest.max(sent.elapsed());
                }
                anyhow::Ok(slowest)
            }
        });
        Ok(try_join_all(shares).await?.into_iter().max().unwrap_or_default())
    }

    /// Waits until all requests have ended.
    async fn wait(&self, nodes: &[SocketAddr]) -> anyhow::Result<()> {
        let mut http = HttpClient::new(nodes[0]);
        let path = format!(
            "/api/v1/requests?type={}&state=PENDING&state=RUNNING&state=SUSPENDED&limit=1",
            self.kind
        );
        let begun = Instant::now();
        while http.call_expecting_success(Method::GET, &path, Bytes::new()).await? != "[]\n" {
            ensure!(begun.elapsed() < TIMEOUT, "not all requests ended within {TIMEOUT:?}");
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Lists the requests of this case, which are the newest of their type.
    async fn list_requests(&self, node: SocketAddr) -> anyhow::Result<Vec<Request>> {
        let client = Client::new(vec![node.to_string()])?;
        let mut filter = RequestFilter { kind: Some(self.kind.to_owned()), ..RequestFilter::default() };
        let mut requests: Vec<Request> = Vec::new();
        while requests.len() < self.requests {
            filter.limit = (self.requests - requests.len()).min(PAGE_REQUESTS) as u64;
            let page = client.requests_page(&filter, ReadOptions::default()).await?;
            requests.extend(page.requests);
            filter.after = page.next;
            if filter.after.is_none() {
                break;
            }
        }
        ensure!(
            requests.len() == self.requests,
            "the list has {} of {} requests",
            requests.len(),
            self.requests
        );
        Ok(requests)
    }
}

/// Bytes that the nodes wrote to disk, counted by the kernel.
fn bytes_written(nodes: &[ReadyNode]) -> anyhow::Result<u64> {
    let written = |node: &ReadyNode| read_proc_number(&format!("/proc/{}/io", node.pid), "write_bytes:");
    nodes.iter().map(written).sum()
}

fn read_proc_number(path: &str, label: &str) -> anyhow::Result<u64> {
    let text = fs::read_to_string(path).with_context(|| path.to_owned())?;
    let number = text.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
    Ok(number.with_context(|| format!("{path} has no {label}"))?.parse()?)
}

impl RequestsReport {
    fn print(&self) {
        let mut table = table(&[
            "case",
            "requests",
            "jobs each",
            "created/s",
            "finished/s",
            "jobs/s",
            "p50 ms",
            "p99 ms",
            "slowest POST ms",
            "bytes/job",
            "CPU us/job",
            "MiB before",
            "MiB after",
        ]);
        for ran in &self.cases {
            table.add_row([
                ran.case.to_owned(),
                ran.requests.to_string(),
                ran.jobs.to_string(),
                format!("{:.0}", ran.created_per_second),
                format!("{:.1}", ran.finished_per_second),
                format!("{:.0}", ran.jobs_per_second),
                format!("{:.1}", ran.p50_ms),
                format!("{:.1}", ran.p99_ms),
                format!("{:.1}", ran.create_max_ms),
                format!("{:.0}", ran.written_per_job),
                format!("{:.0}", ran.cpu_us_per_job),
                format!("{:.0}", ran.memory_before_mib),
                format!("{:.0}", ran.memory_after_mib),
            ]);
        }
        println!("{}", render_table(table));
        let ratio = self.ratio_to_spin_cycle;
        println!("one sleep: {ratio:.1} times the {SPIN_CYCLE_PER_SECOND} requests/s of Spin Cycle");
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use capstan_client::spin_cycle::UtcTime;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// The request at this place of the list.
    fn request(position: usize) -> Request {
        Request {
            id: position.to_string(),
            kind: "one-sleep".to_owned(),
            state: State::Complete,
            user: String::new(),
            args: Vec::new(),
            created_at: UtcTime::from_unix_nanos(0),
            started_at: None,
            finished_at: None,
            job_chain: None,
            total_jobs: 1,
            finished_jobs: 1,
            jr_url: String::new(),
            title: None,
        }
    }

    /// Responds to each call with the page that it asks for, from a list of `total` requests.
    async fn serve_list(listener: TcpListener, total: usize) {
        loop {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut call = BytesMut::new();
            while !call.ends_with(b"\r\n\r\n") {
                assert!(socket.read_buf(&mut call).await.unwrap() > 0, "the call ends early");
            }
            let call = String::from_utf8(call.to_vec()).unwrap();
            let number = |name: &str| {
                let (_, value) = call.split_once(name)?;
                value.split(|c: char| !c.is_ascii_digit()).next()?.parse::<usize>().ok()
            };
            let start = number("after=").unwrap_or(0);
            let limit = number("limit=").unwrap();
            assert!(limit <= PAGE_REQUESTS, "a node sends a longer list without a Content-Length");
            let end = total.min(start + limit);
            let body = serde_json::to_string(&(start..end).map(request).collect::<Vec<_>>()).unwrap();
            let next =
                if end == start + limit { format!("X-Capstan-Next: {end}\r\n") } else { String::new() };
            let length = body.len();
            let head =
                format!("HTTP/1.1 200 OK\r\n{next}Connection: close\r\nContent-Length: {length}\r\n\r\n");
            socket.write_all((head + &body).as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_long_list_is_read_page_by_page() {
        let case = Case { name: "", kind: "one-sleep", listed: 0, requests: 2_500 };
        for (total, expected) in [(2_500, Ok(2_500)), (9_999, Ok(2_500)), (1_500, Err("1500 of 2500"))] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let listed = tokio::select! {
                listed = case.list_requests(address) => listed,
                () = serve_list(listener, total) => unreachable!("it serves until it is dropped"),
            };
            match (listed, expected) {
                (Ok(listed), Ok(count)) => assert_eq!(listed, (0..count).map(request).collect::<Vec<_>>()),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (listed, _) => panic!("{total}: {:?}", listed.map(|listed| listed.len())),
            }
        }
    }

    #[test]
    fn the_specs_are_valid() {
        let specs = capstan_formats::spec::load([("requests.yaml", SPECS)]).unwrap();
        assert_eq!(specs.request_list().len(), 4);
        assert_eq!(specs.warnings(), []);
    }
}
