//! The output of instances, with and without `follow`.

use std::time::Duration;

use capstan_api::ports::OutputStream;
use capstan_model::{
    machine::command::Command,
    processes::lrp::{actual::ActualKey, command::LrpCommand},
};
use capstan_raft_store::handle::ProposeOptions;
use futures::StreamExt;
use http::StatusCode;

use crate::node::TestNode;

const LOGS: &str = "/v1/actual_lrps/p/index/0/logs?follow";

fn key() -> ActualKey {
    ActualKey::new(&"p".parse().unwrap(), 0)
}

async fn desire(node: &TestNode) {
    let body = r#"{"process_guid":"p","domain":"d","rootfs":"preloaded:x","instances":1,"action":{"run":{"path":"p","user":"u"}}}"#;
    let post = http::Request::post("/v1/desired_lrps").body(body.into()).unwrap();
    assert_eq!(node.api.call(post).await.status(), StatusCode::CREATED);
}

#[tokio::test]
async fn a_follower_gets_new_lines_until_the_index_is_gone() {
    let node = TestNode::start().await;
    desire(&node).await;
    node.output.write(1, key(), OutputStream::Stdout, "one");
    let mut body = node.open(LOGS, None).await.into_body();
    let mut read = String::new();
    for (written, last) in [(&["two", "three"][..], "three"), (&["four"], "four")] {
        for text in written {
            node.output.write(1, key(), OutputStream::Stdout, text);
        }
        while !read.ends_with(&format!("\"{last}\"}}\n")) {
            read.push_str(std::str::from_utf8(&body.next().await.unwrap().unwrap()).unwrap());
        }
    }
    let lines: Vec<&str> = read.lines().filter(|line| !line.is_empty()).collect();
    assert_eq!(lines.len(), 4, "{lines:?}");
    assert_eq!(lines[0], r#"{"at":"1970-01-01T00:00:01Z","stream":"stdout","source":"APP","text":"one"}"#);

    let remove = Command::Lrp(LrpCommand::Remove { guid: "p".parse().unwrap(), if_tag: None });
    node.cluster.propose(remove, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    assert!(body.next().await.is_none(), "the end of the output is no error");
}

#[tokio::test]
async fn an_answer_without_follow_ends_while_more_is_written() {
    let node = TestNode::start().await;
    desire(&node).await;
    for line in 1..=5 {
        node.output.write(1, key(), OutputStream::Stdout, &line.to_string());
    }
    node.output.write_without_pause();
    let lines = read_all(&node, "tail=1").await;
    assert!(lines.len() == 1 && lines[0].ends_with(r#""text":"5"}"#), "{lines:?}");
    assert_eq!(read_all(&node, "tail=0").await.len(), 0);
    assert_eq!(read_all(&node, "tail=3").await.len(), 3, "more than a page");
    // Without `tail`, the response ends soon after the last line at the time of the call, the 17th.
    let lines = read_all(&node, "").await;
    assert!((17..30).contains(&lines.len()), "{lines:?}");
}

#[tokio::test]
async fn merged_output_names_the_first_instance_that_it_leaves_out() {
    let node = TestNode::start().await;
    let body = r#"{"process_guid":"p","domain":"d","rootfs":"preloaded:x","instances":250,"action":{"run":{"path":"p","user":"u"}}}"#;
    let post = http::Request::post("/v1/desired_lrps").body(body.into()).unwrap();
    assert_eq!(node.api.call(post).await.status(), StatusCode::CREATED);
    let mut body = node.open("/cluster/v1/lrps/p/output?first_index=100", None).await.into_body();
    assert_eq!(body.next().await.unwrap().unwrap(), "{\"type\":\"truncated\",\"next_index\":200}\n");
    assert!(body.next().await.is_none());
}

async fn read_all(node: &TestNode, query: &str) -> Vec<String> {
    let path = format!("/v1/actual_lrps/p/index/0/logs?{query}");
    let mut body = node.open(&path, None).await.into_body();
    let mut read = String::new();
    while let Some(piece) = body.next().await {
        read.push_str(std::str::from_utf8(&piece.unwrap()).unwrap());
        assert!(read.len() < 100_000, "it does not end");
    }
    read.lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn followed_output_has_heartbeats_and_breaks_off_with_its_node() {
    let node = TestNode::with_heartbeats(Duration::from_millis(20)).await;
    desire(&node).await;
    let mut body = node.open(LOGS, None).await.into_body();
    assert_eq!(body.next().await.unwrap().unwrap(), "\n");
    node.api.end_streams();
    assert!(body.next().await.unwrap().is_err());
}
