//! Long-running processes and tasks, through Diego's Receptor API.

use std::fs;

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    time::timeout,
};

use crate::harness::{
    Cluster, PATIENCE,
    lrps::{GUID, all_dead, call, completed, desire, running, script},
    until,
    wire::Wire,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_run_again_after_a_crash_and_end_with_their_lrp() {
    let mut cluster = Cluster::start().await;
    let file = cluster.directory.path().join("pids");
    let lrp = json!({
        "process_guid": GUID,
        "domain": "tests",
        "rootfs": "preloaded:host",
        "instances": 3,
        "action": script(&format!("echo $$ >> {}; exec sleep 1000", file.display())),
    });
    let started = |count: usize| {
        let text = fs::read_to_string(&file).ok()?;
        let pids: Vec<i32> = text.lines().map(|line| line.parse().unwrap()).collect();
        (pids.len() == count).then_some(pids)
    };
    desire(&mut cluster, &lrp).await;
    running(&mut cluster, 3, |_| true).await;
    let pids = until("three processes", async || started(3)).await;

    kill(Pid::from_raw(pids[0]), Signal::SIGKILL).unwrap();
    let pids = until("a fourth process", async || started(4)).await;
    let instances = running(&mut cluster, 3, |_| true).await;
    assert_eq!(instances.iter().filter(|instance| instance.crash_count == 1).count(), 1, "{instances:?}");

    call(&mut cluster, "DELETE", &format!("/v1/desired_lrps/{GUID}"), &Value::Null, 204).await;
    all_dead(&pids).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_done_once_and_has_a_result() {
    let mut cluster = Cluster::start().await;
    let result = cluster.directory.path().join("result");
    let task = |guid: &str, text: &str| {
        json!({
            "task_guid": guid,
            "domain": "tests",
            "rootfs": "preloaded:host",
            "action": script(text),
            "result_file": result,
        })
    };
    let count = cluster.directory.path().join("count");
    let works = format!("echo once >> {}; printf 42 > {}", count.display(), result.display());
    for (guid, text) in [("works", &*works), ("fails", "exit 3"), ("waits", "sleep 1000")] {
        call(&mut cluster, "POST", "/v1/tasks", &task(guid, text), 201).await;
    }
    let done = completed(&mut cluster, "works").await;
    assert_eq!((done.failed, &*done.failure_reason, &*done.result), (false, "", "42"));
    assert_eq!(fs::read_to_string(&count).unwrap(), "once\n");
    let failed = completed(&mut cluster, "fails").await;
    assert_eq!((failed.failed, &*failed.failure_reason), (true, "Exited with status 3"));

    call(&mut cluster, "POST", "/v1/tasks/waits/cancel", &Value::Null, 200).await;
    let cancelled = completed(&mut cluster, "waits").await;
    assert_eq!((cancelled.failed, &*cancelled.failure_reason), (true, "task was cancelled"));
    call(&mut cluster, "DELETE", "/v1/tasks/works", &Value::Null, 200).await;
    call(&mut cluster, "GET", "/v1/tasks/works", &Value::Null, 404).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_callback_of_a_task_is_called_until_it_succeeds() {
    let mut cluster = Cluster::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/done?of=it", listener.local_addr().unwrap());
    let task = json!({
        "task_guid": "told",
        "domain": "tests",
        "rootfs": "preloaded:host",
        "action": script("exit 4"),
        "annotation": "mine",
        "completion_callback_url": url,
    });
    call(&mut cluster, "POST", "/v1/tasks", &task, 201).await;
    for status in ["503 Service Unavailable", "200 OK"] {
        let (head, told) =
            timeout(PATIENCE, answer_one_call(&listener, status)).await.expect("a call in time");
        assert!(head.starts_with("POST /done?of=it HTTP/1.1"), "{head}");
        let expected = ("told", true, "Exited with status 4", "", "mine");
        let text = |name: &str| told[name].as_str().unwrap();
        let sent = (
            text("task_guid"),
            told["failed"] == json!(true),
            text("failure_reason"),
            text("result"),
            text("annotation"),
        );
        assert_eq!(sent, expected);
        assert!(told["created_at"].as_u64().is_some_and(|nanos| nanos > 1_700_000_000_000_000_000), "{told}");
    }
    until("the end of a task that was resolved", async || {
        let path = "/v1/tasks/told";
        let response = Wire::to(cluster.running().http).call("GET", path, &[], b"").await.unwrap();
        (response.status == 404).then_some(())
    })
    .await;
    cluster.end().await;
}

/// Responds to one call with a JSON body, and returns its head and its body.
async fn answer_one_call(listener: &TcpListener, status: &str) -> (String, Value) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut bytes = Vec::new();
    loop {
        assert_ne!(stream.read_buf(&mut bytes).await.unwrap(), 0, "a call cut short");
        let text = String::from_utf8_lossy(&bytes);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        if let Ok(body) = serde_json::from_str(body) {
            let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
            return (head.to_owned(), body);
        }
    }
}
