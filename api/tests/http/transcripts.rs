//! Golden transcripts: each `.txt` file here shows the responses of a part of the HTTP API.
//!
//! A line is a call: method, path, `body=` or `bytes=` (the size of a generated body), and headers as
//! `Name=value`. The output is the status, the sorted headers and the body, with `<time>` for times. Other
//! commands:
//!
//! * `finish JOB [fail|stopped]` ends the running try of a job.
//! * `retry` starts the next try of the job that failed.
//! * `follow NAME PATH` opens a stream of events, and `events NAME COUNT` shows its next events.
//! * `wrote KEY NODE TEXT` adds a line to the output of an index on a node; `complained` does so to its
//!   standard error.
//! * `drain` drains the node.
//! * `raise` raises the cluster to the version that has members, and `raise N` to version N.
//! * `converge` takes the steps of updates that are due.
//! * `admit ADDRESS` adds a member that never starts, and `worker NAME` a worker that has started.
//! * [`cells::act`] lists those for LRPs and tasks.
//!
//! `UPDATE_GOLDENFILES=1` records the files again.

use std::{collections::BTreeMap, error::Error, fmt::Write, path::Path, sync::atomic::Ordering};

use bytes::Bytes;
use capstan_api::{Access, Credentials, ports::OutputStream};
use capstan_model::{
    machine::{command::Command as Proposal, rejection::Rejection, versions},
    requests::{
        command::{FinishTry, StartRetry, TryEnd, TryReport},
        json::JsonMap,
        output::{Output, Tail},
    },
    time::Timestamp,
};
use capstan_raft_store::handle::ProposeOptions;
use goldenscript::{Command, Context};
use http::{HeaderMap, Request, Response};
use tokio::runtime::Runtime;

use crate::{cells, node::TestNode, streams::Blocks};

/// Runs one script against one node.
struct Script {
    runtime: Runtime,
    node: TestNode,
    streams: BTreeMap<String, Blocks>,
}

#[test]
fn variables() {
    run("variables");
}

#[test]
fn specs() {
    run("specs");
}

#[test]
fn project_specs() {
    run("project_specs");
}

#[test]
fn conditions() {
    run("conditions");
}

#[test]
fn idempotency() {
    run("idempotency");
}

#[test]
fn malformed_calls() {
    run("malformed_calls");
}

#[test]
fn certificates() {
    run("certificates");
}

#[test]
fn routes() {
    run("routes");
}

#[test]
fn requests() {
    run("requests");
}

#[test]
fn cluster_requests() {
    run("cluster_requests");
}

#[test]
fn refused_requests() {
    run("refused_requests");
}

#[test]
fn request_lists() {
    run("request_lists");
}

#[test]
fn history() {
    run("history");
}

#[test]
fn node_state() {
    run("node_state");
}

#[test]
fn members() {
    run("members");
}

#[test]
fn labels_and_workers() {
    run("labels_and_workers");
}

#[test]
fn desired_lrps() {
    run("desired_lrps");
}

#[test]
fn refused_lrps() {
    run("refused_lrps");
}

#[test]
fn actual_lrps() {
    run("actual_lrps");
}

#[test]
fn domains_and_cells() {
    run("domains_and_cells");
}

#[test]
fn lrp_events() {
    run("lrp_events");
}

#[test]
fn cluster_events() {
    run("cluster_events");
}

#[test]
fn instance_output() {
    run("instance_output");
}

#[test]
fn exec() {
    run("exec");
}

#[test]
fn cells_and_explanations() {
    run("cells_and_explanations");
}

#[test]
fn lrp_summaries() {
    run("lrp_summaries");
}

#[test]
fn placement() {
    run("placement");
}

#[test]
fn releases() {
    run("releases");
}

#[test]
fn lrp_versions() {
    run("lrp_versions");
}

#[test]
fn backups() {
    run("backups");
}

#[test]
fn volumes() {
    run("volumes");
}

#[test]
fn stored_images() {
    run("stored_images");
}

#[test]
fn tasks() {
    run("tasks");
}

#[test]
fn receptor_routes() {
    run("receptor_routes");
}

#[test]
fn receptor_access() {
    let credentials = Credentials { username: "u".to_owned(), password: "p".to_owned() };
    run_guarded("receptor_access", Access { credentials: Some(credentials), cors: true });
}

#[test]
fn browsers() {
    run("browsers");
}

#[test]
fn tokens_and_audit() {
    run("tokens_and_audit");
}

fn run(script: &str) {
    run_guarded(script, Access::default());
}

fn run_guarded(script: &str, access: Access) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let node = runtime.block_on(TestNode::guarded(access));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/http").join(script).with_extension("txt");
    goldenscript::run(&mut Script { runtime, node, streams: BTreeMap::new() }, path).unwrap();
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        match command.name.as_str() {
            "finish" => self.finish(command),
            "retry" => self.retry(),
            "drain" => {
                self.node.draining.store(true, Ordering::Relaxed);
                Ok(String::new())
            }
            "raise" => {
                let mut args = command.consume_args();
                let version = args.next_pos().map_or(Ok(versions::MEMBERS), str::parse)?;
                args.reject_next()?;
                self.runtime.block_on(self.node.raise_to(version));
                Ok(String::new())
            }
            "admit" => self.admit(command),
            "worker" => {
                let name = command.consume_args().next_pos().ok_or("with which name")?;
                self.runtime.block_on(self.node.add_named_worker(name));
                Ok(String::new())
            }
            "follow" => self.follow(command),
            "events" => self.events(command),
            "wrote" => self.write(command, OutputStream::Stdout),
            "complained" => self.write(command, OutputStream::Stderr),
            "announce" | "away" | "place" | "unplaced" | "run" | "crash" | "gone" | "do" | "done"
            | "failed" | "converge" => {
                self.runtime.block_on(cells::act(&self.node.cluster, command))?;
                Ok(String::new())
            }
            method if method.bytes().all(|b| b.is_ascii_uppercase()) => self.call(method, command),
            other => Err(format!("unknown command {other}").into()),
        }
    }
}

impl Script {
    fn call(&self, method: &str, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let path = args.next_pos().ok_or("a call needs a path")?;
        let mut request = Request::builder().method(method).uri(path);
        let mut body = Bytes::new();
        while let Some((name, value)) = args.next_key() {
            match name {
                "body" => body = value.to_owned().into(),
                "bytes" => body = vec![b'x'; value.parse()?].into(),
                header => request = request.header(header, value),
            }
        }
        args.reject_next()?;
        let response = self.runtime.block_on(self.node.api.call(request.body(body)?));
        check_common_headers(path, response.headers());
        Ok(format!("{method} {path} → {}", shown(&response)))
    }

    fn follow(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let name = args.next_pos().ok_or("a stream needs a name")?;
        let path = args.next_pos().ok_or("a stream needs a path")?;
        let mut request = Request::get(path);
        while let Some((header, value)) = args.next_key() {
            request = request.header(header, value);
        }
        args.reject_next()?;
        let response = self.runtime.block_on(self.node.api.open(request.body(Bytes::new())?));
        check_common_headers(path, response.headers());
        let (parts, body) = response.into_parts();
        let shown = shown(&Response::from_parts(parts, Bytes::new()));
        self.streams.insert(name.to_owned(), Blocks::new(body));
        Ok(format!("GET {path} → {shown}"))
    }

    fn events(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let stream = args.next_pos().and_then(|name| self.streams.get_mut(name)).ok_or("which stream")?;
        let count: usize = args.next_pos().ok_or("how many events")?.parse()?;
        args.reject_next()?;
        let mut text = String::new();
        for _ in 0..count {
            let event = self.runtime.block_on(stream.event());
            let (_, ordinal) = event.id.split_once('-').ok_or("an id has two numbers")?;
            writeln!(text, "<index>-{ordinal} {}\n  {}", event.name, masked(&event.data))?;
        }
        Ok(text)
    }

    fn write(&self, command: &Command, stream: OutputStream) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let key = cells::key(args.next_pos().ok_or("of which index")?)?;
        let node = args.next_pos().ok_or("on which node")?.parse()?;
        self.node.output.write(node, key, stream, args.next_pos().ok_or("what")?);
        args.reject_next()?;
        Ok(String::new())
    }

    /// Adds a member, as for a machine that joins.
    fn admit(&self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let address = args.next_pos().ok_or("at which address")?;
        args.reject_next()?;
        self.runtime.block_on(self.node.admit(address));
        Ok(String::new())
    }

    /// Reports the end of the running try of a job.
    fn finish(&self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let job = args.next_pos().ok_or("which job ends")?;
        let end = match args.next_pos() {
            None => TryEnd::Complete,
            Some("fail") => TryEnd::Failed,
            Some("stopped") => TryEnd::Stopped,
            Some(other) => return Err(format!("a try does not end {other}").into()),
        };
        args.reject_next()?;
        let view = self.node.cluster.view();
        let mut running = view.state().running_under(self.node.cluster.incarnation());
        let id = running.find(|running| *running.spec.name == *job).map(|running| running.id);
        let failed = end == TryEnd::Failed;
        let report = TryReport {
            end,
            exit: i64::from(failed),
            error: if failed { "exit status 1" } else { "" }.into(),
            stdout: Output::new(Tail { bytes: b"out <1>\n", dropped: 0 }, 1_024),
            stderr: Output::default(),
            started_at: Timestamp(1_000_000_000),
            finished_at: Timestamp(2_000_000_000),
            job_data: JsonMap::default(),
            skipped: false,
            artifact: None,
        };
        let finish = FinishTry { id: id.ok_or("no such job runs")?, report };
        self.propose(Proposal::FinishTry(Box::new(finish)))?;
        Ok(String::new())
    }

    /// Starts the next try of the only job that waits for one, as soon as it is due in log time.
    fn retry(&self) -> Result<String, Box<dyn Error>> {
        let view = self.node.cluster.view();
        let waiting = view.state().requests.retries_under(self.node.cluster.incarnation()).next();
        let id = waiting.ok_or("no job waits for its next try")?.id;
        loop {
            match self.propose(Proposal::StartRetry(StartRetry { id })) {
                Err(Rejection::NothingDue { .. }) => {}
                other => return Ok(other.map(|()| String::new())?),
            }
        }
    }

    fn propose(&self, proposal: Proposal) -> Result<(), Rejection> {
        let committing = self.node.cluster.propose(proposal, ProposeOptions::progress());
        self.runtime.block_on(committing).unwrap().reply.map(drop)
    }
}

/// Every response has its log index and an id, and those of Spin Cycle's API alone have its version.
fn check_common_headers(path: &str, headers: &HeaderMap) {
    let index =
        headers.get("x-capstan-index").and_then(|v| v.to_str().ok()).and_then(|v| v.parse::<u64>().ok());
    assert!(index.is_some_and(|index| index > 0), "{path}: {headers:?}");
    assert!(headers.contains_key("x-request-id"), "{path}: {headers:?}");
    let of_spin_cycle = path.starts_with("/api/") || path == "/api" || path == "/version";
    assert_eq!(headers.get("x-spincycle-version").is_some(), of_spin_cycle, "{path}");
}

fn shown(response: &Response<Bytes>) -> String {
    let mut text = format!("{}\n", response.status());
    let common = ["x-capstan-index", "x-request-id", "x-spincycle-version"];
    let headers = response.headers().iter().filter(|(name, _)| !common.contains(&name.as_str()));
    let mut headers: Vec<_> =
        headers.map(|(name, value)| format!("{name}: {}\n", masked(value.to_str().unwrap()))).collect();
    headers.sort();
    text.extend(headers);
    // The message of a 5xx ends with the id, which differs between runs.
    let id = format!(" (X-Request-Id: {})", response.headers()["x-request-id"].to_str().unwrap());
    let body = match std::str::from_utf8(response.body()) {
        Ok(body) if response.status().is_server_error() && !body.starts_with("{\"ready\"") => {
            assert!(body.contains(&id), "{body}");
            masked(body.replace(&id, "").trim_end())
        }
        Ok(body) if body.len() <= 8_192 => masked(body.strip_suffix('\n').unwrap_or(body)),
        _ => format!("<{} bytes>", response.body().len()),
    };
    if !body.is_empty() {
        writeln!(text, "{body}").unwrap();
    }
    text
}

/// Hides values that differ between runs: times, nanoseconds of this century, and log indexes, which depend
/// on timing.
fn masked(body: &str) -> String {
    let mut shown = String::new();
    let mut rest = body;
    while let Some(at) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, from) = rest.split_at(at);
        let moment = |c: char| c.is_ascii_digit() || matches!(c, '-' | 'T' | ':' | '.' | 'Z');
        let len = from.find(|c| !moment(c)).unwrap_or(from.len());
        // In a cursor, a hyphen follows the time.
        let text = from[..len].strip_suffix('-').unwrap_or(&from[..len]);
        let is_time = text.starts_with("20") && text.as_bytes().get(10) == Some(&b'T') && text.ends_with('Z');
        let is_nanos = text.len() == 19 && text.bytes().all(|b| b.is_ascii_digit());
        let in_entry = text.split_once('-').filter(|_| from[text.len()..].starts_with("\",\"event\""));
        let event_id = in_entry.map(|(_, place)| format!("<index>-{place}"));
        shown.push_str(before);
        shown.push_str(match text {
            _ if is_time || is_nanos => "<time>",
            _ if before.ends_with("is at index ") => "<index>",
            _ if before == ",\"index\":" && from[text.len()..].starts_with(",\"at\":") => "<index>",
            _ => event_id.as_deref().unwrap_or(text),
        });
        rest = &from[text.len()..];
    }
    shown + rest
}
