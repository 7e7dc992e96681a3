//! Traces of finished requests, as a collector receives them.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use capstan_client::{ReadOptions, spin_cycle::CreateRequest};
use capstan_model::machine::versions;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::harness::{Cluster, Plan, until, wire::Wire};

/// The spans of all calls that the collector accepted.
type Spans = Arc<Mutex<Vec<Value>>>;

/// A collector that is overloaded at its first call.
async fn collect(listener: TcpListener, spans: Spans) {
    let mut status = "503 Service Unavailable";
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let call = read(&mut stream).await;
        let (head, body) = call.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
        if status == "200 OK" {
            let body: Value = serde_json::from_str(body).unwrap();
            let sent = &body["resourceSpans"][0]["scopeSpans"][0]["spans"];
            spans.lock().unwrap().extend(sent.as_array().unwrap().iter().cloned());
        }
        let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{{}}");
        stream.write_all(response.as_bytes()).await.unwrap();
        status = "200 OK";
    }
}

/// Reads one call with its body.
async fn read(stream: &mut TcpStream) -> String {
    let mut call = Vec::new();
    loop {
        assert!(stream.read_buf(&mut call).await.unwrap() > 0, "the connection ended before the call did");
        let text = String::from_utf8_lossy(&call);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let lines = head.to_ascii_lowercase();
        let length = lines.lines().find_map(|line| line.strip_prefix("content-length: "));
        if body.len() >= length.expect("the body has a length").parse::<usize>().unwrap() {
            return text.into_owned();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finished_request_is_a_trace_that_its_jobs_can_extend() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tables = format!("telemetry = {{ otlp = \"http://{}\" }}\n", listener.local_addr().unwrap());
    let spans = Spans::default();
    let collector = tokio::spawn(collect(listener, Arc::clone(&spans)));
    let mut cluster = Cluster::start_as(Plan { tables: tables.leak(), ..Plan::default() }).await;

    let script = cluster.directory.path().join("parent.sh");
    fs::write(&script, "echo $TRACEPARENT").unwrap();
    let args = json!({ "args": script.to_str() }).as_object().cloned();
    let client = cluster.node(2).client();
    let id = client.create_request(&CreateRequest { kind: "held".to_owned(), args }).await.unwrap().id;
    let with_id = |key: &str, wanted: &str| -> Vec<Value> {
        spans.lock().unwrap().iter().filter(|span| span[key] == wanted).cloned().collect()
    };
    let of_request = until("the trace of a request", async || with_id("name", "held").pop()).await;
    assert!(of_request["attributes"].to_string().contains(&id), "{of_request}");

    let log = client.request_log(&id, ReadOptions::default()).await.unwrap();
    // The first and the last job of a sequence print nothing.
    let printed = log.iter().find(|entry| !entry.stdout.is_empty()).expect("one job prints");
    let parent: Vec<&str> = printed.stdout.trim().split('-').collect();
    let ["00", trace, span, "01"] = parent[..] else { panic!("{parent:?}") };
    let tries = with_id("spanId", span);
    assert_eq!(tries.len(), 1, "only the owner sends it: {tries:?}");
    assert_eq!((&tries[0]["traceId"], &tries[0]["name"]), (&json!(trace), &json!("hold")));
    assert_eq!(tries[0]["parentSpanId"], of_request["spanId"]);
    assert_eq!(of_request["parentSpanId"], "");

    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let span = "00f067aa0ba902b7";
    let body = json!({ "type": "held", "args": { "args": script.to_str() } });
    let parent = format!("00-{trace}-{span}-01");
    let headers = [("traceparent", &*parent), ("Content-Type", "application/json")];
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
    let mut wire = Wire::to(cluster.node(2).http);
    let created = wire.call("POST", "/api/v1/requests", &headers, body.to_string().as_bytes()).await.unwrap();
    assert_eq!(created.status, 201, "{}", created.text());
    let child = until("a child of the caller's span", async || with_id("parentSpanId", span).pop()).await;
    assert_eq!((&child["traceId"], &child["name"]), (&json!(trace), &json!("held")));
    let id = child["attributes"][0]["value"]["stringValue"].as_str().unwrap();
    let log = client.request_log(id, ReadOptions::default()).await.unwrap();
    assert!(log.iter().any(|entry| entry.stdout.starts_with(&format!("00-{trace}-"))), "{log:?}");
    assert!(!collector.is_finished(), "the collector got a call that it does not understand");
    cluster.end().await;
}
