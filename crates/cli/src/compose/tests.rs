//! The commands against a scripted node.

use std::{fs, os::unix::fs::PermissionsExt, sync::Arc, time::Duration};

use capstan_client::{Client, spin_cycle::UtcTime};
use capstan_compose::{
    certificates::until_issued,
    control::{self, Targets},
};
use serde_json::{Value, json};

use crate::{
    compose::Reporter,
    console::Console,
    failure::{Exit, Failure},
    testing::{Reply, node, ok, recording_node, run},
};

async fn responding(bodies: Vec<Value>) -> Client {
    let replies = bodies.iter().map(|body| ok("GET ", body.to_string())).collect();
    Client::new(vec![node(replies).await]).unwrap()
}

fn assert_end(result: Result<(), Failure>, exit: Exit, part: &str) {
    match result {
        Ok(()) => assert_eq!(exit, Exit::Done, "{part}"),
        Err(Failure::Message(it)) => assert!(it.exit == exit && it.text.contains(part), "{part}: {it:?}"),
        Err(other) => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn up_succeeds_only_once_its_hosts_have_certificates() {
    let past = Some("2026-11-20T14:00:00Z");
    let soon = Some("2026-11-20T14:17:15Z");
    let later = Some("2026-11-20T14:19:00Z");
    let list = |expires_at: Option<&str>, retry_at: Option<&str>| {
        json!([
            { "host": "a.test", "issuer": "acme", "waits_for_proxy": false, "expires_at": expires_at,
              "next_attempt_at": retry_at, "error": retry_at.map(|_| "NXDOMAIN") },
            { "host": "foreign.test", "issuer": "acme", "waits_for_proxy": false },
        ])
    };
    let refused = "the services are deployed, but a.test has no valid certificate: NXDOMAIN";
    let console = &mut Console::of_process();
    let clock = || UtcTime::parse("2026-11-20T14:17:00Z").unwrap();
    for (lists, secs, exit, part) in [
        (vec![list(None, None), list(None, soon), list(later, None)], 60, Exit::Done, ""),
        (vec![list(later, later)], 60, Exit::Done, ""),
        (vec![list(None, later), list(later, None)], 60, Exit::Refused, refused),
        (vec![list(past, soon)], 0, Exit::Refused, refused),
        (vec![list(None, None)], 0, Exit::Unknown, "its order is pending"),
    ] {
        let hosts = ["a.test".to_owned()].into();
        let client = responding(lists).await;
        assert_end(
            until_issued(&hosts, Duration::from_secs(secs), clock, &client, &mut Reporter::new(console))
                .await
                .map_err(Failure::from),
            exit,
            part,
        );
    }
}

#[tokio::test]
async fn convert_prints_services_in_their_order_and_calls_no_node() {
    let file = "name: shop
services:
  web: {image: 'web:1', restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {image: 'web:1', command: /migrate, depends_on: [db], volumes: ['./migrate:/migrate:ro']}
  db: {image: 'postgres:16', restart: always, volumes: ['data:/data']}
volumes: {data: }
";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shop.yaml");
    let script = dir.path().join("migrate");
    fs::write(&path, file).unwrap();
    fs::write(&script, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o750)).unwrap();
    let ran = run("", &["compose", "convert", "-f", path.to_str().unwrap()]).await;
    assert_eq!((ran.exit, &*ran.err), (Exit::Done, ""));
    let outline: Vec<_> =
        ran.out.lines().filter(|line| line.starts_with(['#', '-']) || line.starts_with("name:")).collect();
    let task = "# a task, for capstan task create";
    let volume = "# capstan volume create shop-data --node NODE";
    assert_eq!(
        outline,
        [volume, "---", "name: shop-db", "---", task, "name: shop-migrate", "---", "name: shop-web"]
    );
    assert!(ran.out.contains("mode: \"0750\""), "{}", ran.out);

    // `-f` means `--follow` after `logs`.
    for line in
        [&["compose", "-f", "none.yaml", "logs", "-f"], &["compose", "logs", "-f", "--file", "none.yaml"]]
    {
        let ran = run("", line).await;
        assert!(ran.exit == Exit::Refused && ran.err.starts_with("error: none.yaml: cannot read"), "{ran:?}");
    }
}

#[tokio::test]
async fn compose_and_lrp_commands_come_to_the_common_verdict() {
    let lrp = json!({
        "process_guid": "web", "instances": 1, "annotation": r#"{"compose_service":"web"}"#,
        "like_docker": true, "modification_tag": {"epoch": "e", "index": 0},
    });
    let update = json!({
        "version": 7, "stage": "complete", "instances": 1, "updated": 1, "replacing": 0, "waits_for": "",
    });
    let before =
        json!({ "process_guid": "web", "update": update, "records": [], "versions": [] }).to_string();
    let restarted =
        ok("/restart", json!({ "process_guid": "web", "version": 8, "created": true }).to_string());
    for case in capstan_fixtures::deployment_cases() {
        let busy = || Reply { status: "429 Too Many Requests", ..ok("/explain", "") };
        let polls = Vec::from_iter(
            case.polls
                .iter()
                .map(|body| body.as_ref().map_or_else(busy, |body| ok("/explain", body)))
                .chain([restarted.clone()]),
        );
        let ran = run(&node(polls.clone()).await, &["lrp", "restart", "web"]).await;
        case.check((ran.exit != Exit::Done).then_some(&ran.err));

        let project = vec![
            ok("/desired_lrps?", json!([lrp]).to_string()),
            ok("/desired_lrps/", lrp.to_string()),
            ok("/versions", &before),
            ok("/explain", &before),
        ];
        let client = Client::new(vec![node([project, polls].concat()).await]).unwrap();
        let targets = Targets { wait_max: Duration::from_secs(60), ..Targets::default() };
        let console = &mut Console::of_process();
        let ended = control::start(&targets, true, "shop", &client, &mut Reporter::new(console)).await;
        // A stack has no numbers of versions.
        let in_words_of_lrps = |text: String| {
            text.replace("its earlier version", "version 7")
                .replace("it has replaced", "version 9 has replaced")
        };
        case.check(ended.err().map(|error| in_words_of_lrps(error.to_string())).as_deref());
    }
}

#[tokio::test]
async fn a_failed_restart_gives_each_service_its_own_timeout_back() {
    let lrp = |name: &str| {
        let annotation = json!({ "compose_service": name }).to_string();
        json!({ "process_guid": name, "instances": 1, "annotation": annotation, "like_docker": true })
    };
    let update = json!({
        "version": 7, "stage": "complete", "instances": 1, "updated": 1, "replacing": 0, "waits_for": "",
    });
    let version = json!({
        "version": 7, "created_at": "2027-01-01T00:00:00Z", "by": "", "complete": true, "running": 1,
        "manifest": { "process_guid": "db", "stop": { "within": "5m" } },
    });
    let versions = json!({ "process_guid": "db", "update": update, "versions": [version] }).to_string();
    let applied = ok(
        "PUT /cluster/v1/lrps/",
        json!({ "process_guid": "db", "version": 7, "created": false }).to_string(),
    );
    let refused = Reply { status: "409 Conflict", ..ok("PUT /cluster/v1/lrps/", r#"{"message":"busy"}"#) };
    let replies = vec![
        ok("/desired_lrps?", json!([lrp("db"), lrp("web")]).to_string()),
        ok("/versions", versions),
        applied.clone(),
        refused,
        applied,
    ];
    let calls = Arc::default();
    let client = Client::new(vec![recording_node(replies, Arc::clone(&calls)).await]).unwrap();

    let targets = Targets { timeout: Some(Duration::from_secs(1)), ..Targets::default() };
    let console = &mut Console::of_process();
    let ended = control::start(&targets, true, "shop", &client, &mut Reporter::new(console)).await;

    assert!(ended.unwrap_err().to_string().contains("busy"));
    let calls = calls.lock().unwrap();
    let changes = calls.iter().filter(|call| call.starts_with("PUT /cluster/v1/lrps/"));
    let has_own_timeout = Vec::from_iter(changes.map(|call| call.contains(r#""within":"5m""#)));
    assert_eq!(has_own_timeout, [false, false, true]);
}
