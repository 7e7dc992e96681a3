//! The output of jobs: while their tries run, afterwards, and followed from one try to the next.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use capstan_api::{
    ResponseBody,
    ports::{JobOutput, JobOutputPiece, JobOutputRead, OutputError, OutputStream, ReadJobLog, ReadJobOutput},
};
use capstan_model::{
    ids::{DiskId, Incarnation, JobId, NodeId, TryNo},
    machine::{
        command::{Command, NodeJoined},
        rejection::Rejection,
    },
    requests::{
        command::{FinishTry, StartRetry, TryEnd, TryId, TryReport},
        json::JsonMap,
        output::{Output, Tail},
    },
    time::Timestamp,
};
use capstan_raft_store::handle::ProposeOptions;
use capstan_types::cluster::JobOutputLine;
use futures::{
    StreamExt,
    future::{self, BoxFuture},
};
use http::{Request, Response, StatusCode};

use crate::node::TestNode;

/// Stands in for the standard output of running tries. All of it has the same time.
#[derive(Clone, Default)]
pub(crate) struct TestTries(Arc<Mutex<Written>>);

/// The size of a tail, and of a page of a log.
const TAIL_BYTES: usize = 1_024;

type Written = BTreeMap<(JobId, TryNo), Vec<u8>>;

impl TestTries {
    fn write(&self, of: TryId, text: &str) {
        self.0.lock().unwrap().entry((of.job, of.try_no)).or_default().extend(text.as_bytes());
    }
}

impl JobOutput for TestTries {
    fn read(
        &self,
        _: NodeId,
        selection: ReadJobOutput,
    ) -> BoxFuture<'static, Result<JobOutputRead, OutputError>> {
        let written = self.0.lock().unwrap();
        let all = written.get(&(selection.job, selection.try_no)).map_or(&[][..], Vec::as_slice);
        let start = selection.after.stdout.max(all.len().saturating_sub(TAIL_BYTES) as u64);
        let bytes = Bytes::copy_from_slice(&all[usize::try_from(start).unwrap()..]);
        let piece = JobOutputPiece { at: Timestamp(1), stream: OutputStream::Stdout, start, bytes };
        Box::pin(future::ready(Ok(JobOutputRead::Written(vec![piece]))))
    }

    fn read_log(
        &self,
        node: NodeId,
        selection: ReadJobLog,
    ) -> BoxFuture<'static, Result<Vec<JobOutputPiece>, OutputError>> {
        let written = self.0.lock().unwrap();
        let Some(all) = written.get(&(selection.job, selection.try_no)) else {
            return Box::pin(future::ready(Err(OutputError::Unreachable {
                node,
                reason: "it is down".into(),
            })));
        };
        let start = selection.after.stdout;
        let page = all.get(usize::try_from(start).unwrap()..).and_then(|rest| rest.chunks(TAIL_BYTES).next());
        let piece = |bytes| JobOutputPiece { at: Timestamp(1), stream: OutputStream::Stdout, start, bytes };
        Box::pin(future::ready(Ok(Vec::from_iter(page.map(Bytes::copy_from_slice).map(piece)))))
    }
}

/// Starts a request with one job, which may be retried once. Returns its first try.
async fn start(node: &TestNode, owner: Incarnation) -> TryId {
    let create = Request::post("/api/v1/requests").header("Content-Type", "application/json");
    let body = r#"{"type":"sleeper","args":{"ms":"60000"}}"#;
    assert_eq!(node.api.call(create.body(body.into()).unwrap()).await.status(), StatusCode::CREATED);
    running(node, owner)
}

fn running(node: &TestNode, owner: Incarnation) -> TryId {
    node.cluster.view().state().running_under(owner).next().expect("a job runs").id
}

async fn finish(node: &TestNode, id: TryId, end: TryEnd, stdout: &str) {
    let report = TryReport {
        end,
        exit: 0,
        error: "".into(),
        stdout: Output::new(Tail { bytes: stdout.as_bytes(), dropped: 0 }, TAIL_BYTES),
        stderr: Output::default(),
        started_at: Timestamp(1),
        finished_at: Timestamp(2),
        job_data: JsonMap::default(),
        skipped: false,
        artifact: None,
    };
    let finish = Command::FinishTry(Box::new(FinishTry { id, report }));
    node.cluster.propose(finish, ProposeOptions::progress()).await.unwrap().reply.unwrap();
}

/// Starts the next try, as soon as it is due in log time.
async fn retry(node: &TestNode) -> TryId {
    let me = node.cluster.incarnation();
    let id = node.cluster.view().state().requests.retries_under(me).next().expect("a job waits").id;
    loop {
        let start = Command::StartRetry(StartRetry { id });
        match node.cluster.propose(start, ProposeOptions::progress()).await.unwrap().reply {
            Err(Rejection::NothingDue { .. }) => {}
            reply => {
                reply.unwrap();
                return running(node, me);
            }
        }
    }
}

fn path(id: TryId) -> String {
    format!("/cluster/v1/requests/{}/jobs/{}/output", id.request, id.job)
}

async fn get(node: &TestNode, path: &str) -> Response<Bytes> {
    node.api.call(Request::get(path).body(Bytes::new()).unwrap()).await
}

async fn lines(node: &TestNode, path: &str) -> Vec<JobOutputLine> {
    let response = get(node, path).await;
    assert_eq!(response.status(), StatusCode::OK, "{path}: {response:?}");
    assert_eq!(response.headers()["content-type"], "application/x-ndjson");
    read(response.body())
}

fn read(body: &[u8]) -> Vec<JobOutputLine> {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_slice(line).unwrap()).collect()
}

fn texts(lines: &[JobOutputLine]) -> Vec<&str> {
    lines.iter().map(|line| &*line.text).collect()
}

/// An open response, and the lines so far.
struct Followed {
    body: ResponseBody,
    read: Vec<u8>,
}

impl Followed {
    async fn open(node: &TestNode, path: &str) -> Self {
        let response = node.open(path, None).await;
        assert_eq!(response.status(), StatusCode::OK);
        Self { body: response.into_body(), read: Vec::new() }
    }

    /// Waits until a line has arrived.
    async fn until(&mut self, line: &str) {
        while !texts(&read(&self.read)).contains(&line) {
            let piece = self.body.next().await.expect("the answer does not end before this line");
            self.read.extend_from_slice(&piece.unwrap());
        }
    }

    async fn into_end(mut self) -> Vec<JobOutputLine> {
        while let Some(piece) = self.body.next().await {
            self.read.extend_from_slice(&piece.unwrap());
        }
        read(&self.read)
    }
}

#[tokio::test]
async fn a_follower_gets_each_line_once_from_all_tries_of_a_job() {
    let node = TestNode::start().await;
    let tries = &node.output.tries;
    let first = start(&node, node.cluster.incarnation()).await;
    tries.write(first, "one\nha");
    let mut followed = Followed::open(&node, &format!("{}?follow", path(first))).await;
    let only_first = Followed::open(&node, &format!("{}?follow&try=1", path(first))).await;
    followed.until("one").await;
    tries.write(first, "lf\n");
    followed.until("half").await;
    finish(&node, first, TryEnd::Failed, "one\nhalf\nrest\nend").await;
    followed.until("end").await;
    assert_eq!(texts(&only_first.into_end().await).last(), Some(&"end"), "it ends with its try");

    let second = retry(&node).await;
    tries.write(second, "again\n");
    followed.until("again").await;
    finish(&node, second, TryEnd::Complete, "again\ndone\n").await;
    let lines = followed.into_end().await;
    assert_eq!(texts(&lines), ["one", "half", "rest", "end", "again", "done"]);
    let have_times: Vec<bool> = lines.iter().map(|line| line.at.is_some()).collect();
    assert_eq!(have_times, [true, true, false, false, true, false], "the archive has no times");
}

#[tokio::test]
async fn the_lines_of_a_try_are_read_while_it_runs_and_afterwards() {
    let node = TestNode::start().await;
    let id = start(&node, node.cluster.incarnation()).await;
    node.output.tries.write(id, "a\nb\nc");
    let path = path(id);
    for has_ended in [false, true] {
        if has_ended {
            finish(&node, id, TryEnd::Complete, "a\nb\nc").await;
        }
        let all = lines(&node, &path).await;
        assert_eq!(texts(&all), ["a", "b", "c"]);
        assert!(all.iter().all(|line| line.at.is_none() == has_ended), "{all:?}");
        assert_eq!(texts(&lines(&node, &format!("{path}?try=1&tail=1")).await), ["c"]);
        assert_eq!(lines(&node, &format!("{path}?stream=stderr")).await, []);
        assert_eq!(lines(&node, &path.replace(&format!("/{}/", id.job), "/nap/")).await, all);
        let other_job = path.replace(&id.job.to_string(), "zzzz");
        let other_request = path.replace(&id.request.to_string(), "9m4e2mr0ui3e8a215n4g");
        for unknown in [&format!("{path}?try=2"), &format!("{path}?try=2&follow"), &other_job, &other_request]
        {
            assert_eq!(get(&node, unknown).await.status(), StatusCode::NOT_FOUND, "{unknown}");
        }
    }
}

#[tokio::test]
async fn a_cluster_of_the_first_version_shows_the_output_of_other_nodes_later() {
    let node = TestNode::start().await;
    let other = Incarnation { node: NodeId(2), boot: 1, nonce: 1 };
    let joined = NodeJoined {
        incarnation: other,
        disk: DiskId(2),
        peer_address: "127.0.0.1:2".into(),
        http_address: "127.0.0.1:1".into(),
        // More than the first node has.
        slots: 100,
        job_types: vec!["approval".into(), "sleep".into()],
    };
    let join = Command::NodeJoined(joined);
    node.cluster.propose(join, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    let id = start(&node, other).await;
    node.output.tries.write(id, "not asked for\n");
    let expected = ["[the output appears when the try ends]"];
    for query in ["", "?stream=stderr"] {
        assert_eq!(texts(&lines(&node, &format!("{}{query}", path(id))).await), expected);
    }
    let mut followed = Followed::open(&node, &format!("{}?follow", path(id))).await;
    followed.until(expected[0]).await;
    finish(&node, id, TryEnd::Complete, "all of it\n").await;
    assert_eq!(texts(&followed.into_end().await), [expected[0], "all of it"]);
}

#[tokio::test]
async fn a_long_output_is_read_whole_searched_and_downloaded() {
    let node = TestNode::start().await;
    node.raise().await;
    let id = start(&node, node.cluster.incarnation()).await;
    let numbered: Vec<String> = (0..9_000).map(|number| format!("línea {number}")).collect();
    let output = format!("{}\n{}\n", "x".repeat(20_000), numbered.join("\n"));
    let tries = &node.output.tries;
    let path = path(id);
    tries.write(id, &output[..50]);
    let followed = Followed::open(&node, &format!("{path}?follow&try=1")).await;
    tries.write(id, &output[50..]);
    let with = async |query: &str| lines(&node, &format!("{path}?{query}")).await;
    for has_ended in [false, true] {
        if has_ended {
            finish(&node, id, TryEnd::Complete, &output).await;
        }
        assert!(texts(&with("").await)[2..] == numbered[..]);
        for count in [1, 500] {
            assert_eq!(texts(&with(&format!("tail={count}")).await), &numbered[9_000 - count..]);
        }
        assert_eq!(texts(&with("grep=a%201.$&tail=2").await), ["línea 18", "línea 19"]);
        // The context spans several pages.
        let around = with("grep=a%20%5B25%5D00$&context=100").await;
        assert_eq!(texts(&around), [&numbered[100..=300], &["--".to_owned()], &numbered[400..=600]].concat());
        assert_eq!(around.iter().filter(|line| line.context.is_none()).count(), 2);
        let file = get(&node, &format!("{path}?download")).await;
        assert!(file.body() == output.as_bytes(), "the long line is whole");
        assert!(file.headers()["content-disposition"].to_str().unwrap().starts_with("attachment; "));
    }
    assert!(texts(&followed.into_end().await)[2..] == numbered[..]);
    for query in ["grep=(", "context=1", "grep=a&context=101", "download&follow", "download=yes"] {
        assert_eq!(get(&node, &format!("{path}?{query}")).await.status(), StatusCode::BAD_REQUEST, "{query}");
    }

    // Without its log, a search must not look complete.
    tries.0.lock().unwrap().clear();
    for reason in ["does not respond: it is down", "has not kept them"] {
        let found = with("grep=8999").await;
        let mark = format!("[{} bytes were cut here]", output.len() - TAIL_BYTES);
        assert!(found[0].is_note && found[0].text.contains(reason), "{found:?}");
        assert_eq!(texts(&found[1..]), [&*mark, "línea 8999"]);
        tries.write(id, "");
    }
}

#[tokio::test]
async fn the_lines_of_services_do_not_hide_the_error_of_a_job() {
    let node = TestNode::start().await;
    let id = start(&node, node.cluster.incarnation()).await;
    finish(&node, id, TryEnd::Failed, "").await;
    let output = format!("own error\n{}", "service db | noise\n".repeat(40));
    finish(&node, retry(&node).await, TryEnd::Failed, &output).await;
    for path in [&format!("/ui/requests/{}", id.request), "/ui/"] {
        let page = String::from_utf8(get(&node, path).await.body().to_vec()).unwrap();
        assert!(page.contains("own error") && !page.contains("noise"), "{path}: {page}");
    }
}
