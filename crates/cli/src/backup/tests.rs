//! `capstan backup`.

use std::{
    fs,
    os::unix::fs::{FileTypeExt, PermissionsExt, symlink},
    path::Path,
    process::Command,
    thread,
};

use capstan_backup::{Header, Writer};
use capstan_model::machine::rows::Table;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Reply, node, ok, run, run_on},
};

const BACKUP: &str = "GET /cluster/v1/backup ";
const STALE: &str = "GET /cluster/v1/backup?stale=true ";

/// The status of a cluster. Node 1 leads, and node 2 has this address.
fn status(second: &str) -> Reply {
    let node = |id: u64, http: &str| {
        json!({
            "id": id, "address": "", "http": http, "incarnation": 1, "last_seen_ms": 0, "clock_skew_ms": 0,
        })
    };
    let status = json!({
        "cluster_id": "5f1d", "node_id": 1, "leader_id": 1, "term": 4, "state": "leader", "last_log": 9,
        "committed": 9, "applied": 9, "snapshot": 0, "voters": [1, 2], "learners": [],
        "nodes": [node(1, ""), node(2, second)],
    });
    ok("GET /cluster/v1/status ", status.to_string())
}

/// A node that closes each connection in the middle of its response.
async fn breaking_node() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_buf(&mut Vec::new()).await.ok();
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf of it").await.ok();
        }
    });
    address
}

/// The names and contents of all files in a directory.
fn files(directory: &Path) -> Vec<(String, String)> {
    let files = fs::read_dir(directory).unwrap().map(|entry| {
        let entry = entry.unwrap();
        (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())
    });
    let mut files: Vec<_> = files.collect();
    files.sort();
    files
}

fn pair(name: &str, text: &str) -> (String, String) {
    (name.to_owned(), text.to_owned())
}

#[tokio::test]
async fn a_backup_comes_from_a_follower_and_replaces_the_file_at_once() {
    let second = node(vec![ok(BACKUP, "all of it")]).await;
    let first = node(vec![status(&second)]).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("capstan.backup");
    fs::write(&file, "older").unwrap();
    fs::write(directory.path().join("capstan.backup.part"), "left by an interrupted command").unwrap();
    let ran = run(&first, &["backup", "save", file.to_str().unwrap()]).await;
    assert_eq!(ran.exit, Exit::Done, "{}", ran.err);
    assert_eq!(files(directory.path()), [pair("capstan.backup", "all of it")]);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600, "only its owner reads it");
}

#[tokio::test]
async fn a_fifo_or_a_symlink_is_written_through_and_never_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let save = async |name: &str| {
        let node = node(vec![ok(STALE, "all of it")]).await;
        run(&node, &["backup", "save", "--stale", path(name).to_str().unwrap()]).await
    };

    let fifo = path("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let reader = thread::spawn(move || fs::read_to_string(fifo).unwrap());
    let ran = save("fifo").await;
    assert!(ran.exit == Exit::Done && ran.out.starts_with("wrote 9 B to "), "{}{}", ran.out, ran.err);
    assert!(fs::metadata(path("fifo")).unwrap().file_type().is_fifo());
    assert_eq!(reader.join().unwrap(), "all of it");

    symlink("real", path("my link")).unwrap();
    let ran = save("my link").await;
    assert!(ran.exit == Exit::Refused && ran.err.contains("a symlink to a missing file"), "{}", ran.err);
    fs::write(path("real"), "older").unwrap();
    let ran = save("my link").await;
    assert!(ran.exit == Exit::Done && ran.err.trim_end().ends_with("/my link'"), "{}", ran.err);
    assert!(path("my link").is_symlink());
    assert_eq!(fs::read_to_string(path("real")).unwrap(), "all of it");

    let ran = save("").await;
    assert!(ran.exit == Exit::Refused && ran.err.contains("it is a directory"), "{}", ran.err);
}

#[tokio::test]
async fn the_given_node_takes_the_backup_if_the_follower_does_not() {
    let second = node(vec![]).await;
    let first = node(vec![status(&second), ok(BACKUP, "all of it")]).await;
    let ran = run(&first, &["backup", "save", "-"]).await;
    assert_eq!((&*ran.out, &*ran.err, ran.exit), ("all of it", "", Exit::Done));
}

#[tokio::test]
async fn an_interrupted_transfer_leaves_the_older_backup() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("capstan.backup");
    fs::write(&file, "older").unwrap();
    let line = ["backup", "save", file.to_str().unwrap(), "--stale"];
    let ran = run(&breaking_node().await, &line).await;
    assert_eq!(ran.exit, Exit::Unavailable, "{}", ran.err);
    assert!(ran.err.contains("next: run the command again"), "{}", ran.err);
    assert_eq!(files(directory.path()), [pair("capstan.backup", "older")]);
}

#[tokio::test]
async fn a_cluster_without_majority_can_be_saved_as_one_node_knows_it() {
    let body = json!({ "code": "no_leader", "message": "no leader" }).to_string();
    let refused = Reply { call: BACKUP, status: "503 Service Unavailable", body };
    let node = node(vec![status(""), refused, ok(STALE, "its state")]).await;
    let ran = run(&node, &["backup", "save", "-", "--timeout", "300ms"]).await;
    assert!(ran.exit == Exit::Unavailable && ran.err.contains("next: add --stale"), "{}", ran.err);
    let ran = run(&node, &["backup", "save", "-", "--stale"]).await;
    assert_eq!((&*ran.out, ran.exit), ("its state", Exit::Done), "{}", ran.err);
}

#[tokio::test]
async fn a_terminal_gets_no_backup() {
    let terminal = Terminal { out: true, ..Terminal::default() };
    let ran = run_on(terminal, "", &["backup", "save", "-"]).await;
    assert_eq!((&*ran.out, ran.exit), ("", Exit::Usage));
}

/// The backup of a cluster that has not begun, with more rows.
fn backup(rows: &[(Table, &str)]) -> Vec<u8> {
    let header = Header {
        cluster: String::new(),
        index: 0,
        term: 0,
        time: "2026-11-20T14:13:00Z".to_owned(),
        version: 1,
        program: "0.2.0".to_owned(),
        node: 3,
        checksum: "0".repeat(32),
    };
    let mut writer = Writer::new(Vec::new(), &header).unwrap();
    for (table, name) in rows {
        writer.row(&[&[*table as u8][..], name.as_bytes()].concat(), b"").unwrap();
    }
    writer.finish().unwrap()
}

#[tokio::test]
async fn inspect_shows_the_origin_and_counts_objects() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("capstan.backup");
    let rows = [(Table::Variable, "a"), (Table::Variable, "b"), (Table::FinishedRequest, "c")];
    fs::write(&file, backup(&rows)).unwrap();
    let line = ["backup", "inspect", file.to_str().unwrap()];
    let ran = run("", &line).await;
    let lines: Vec<String> =
        ran.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for expected in [
        "LAST ENTRY 0 in term 0",
        "LOG TIME 2026-11-20 14:13:00 UTC (4 min ago)",
        "TAKEN BY node 3 with Capstan 0.2.0",
        "ROWS 3",
        "variables 2",
        "finished requests 1",
        "tasks 0",
    ] {
        assert!(lines.iter().any(|line| line == expected), "{expected}: {}{}", ran.out, ran.err);
    }
    let ran = run("", &[&line[..], &["-o", "json"]].concat()).await;
    let shown: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((&shown["header"]["node"], &shown["objects"]["variables"]), (&json!(3), &json!(2)));
}

#[tokio::test]
async fn verify_accepts_only_an_intact_backup() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("capstan.backup");
    let line = ["backup", "verify", file.to_str().unwrap()];
    let ran = run("", &line).await;
    assert!(ran.exit == Exit::Refused && ran.err.contains("No such file"), "{}", ran.err);

    let whole = backup(&[]);
    fs::write(&file, &whole).unwrap();
    let ran = run("", &line).await;
    assert!(ran.exit == Exit::Done && ran.out.starts_with("valid: 0 rows"), "{}{}", ran.out, ran.err);

    fs::write(&file, &whole[..whole.len() - 1]).unwrap();
    let ran = run("", &line).await;
    assert!(ran.exit == Exit::Refused && ran.err.contains("it is incomplete"), "{}", ran.err);

    fs::write(&file, "capstan").unwrap();
    let ran = run("", &line).await;
    assert!(ran.exit == Exit::Refused && ran.err.contains("it is not a backup"), "{}", ran.err);
}
