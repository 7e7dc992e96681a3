//! Several manifests at once, and manifests that `show` prints.

use std::fs;

use serde_json::{Value, json};

use super::{explained, instances, update, wanted};
use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Ran, Reply, node, ok, run, run_with_input},
};

const TWO: &str = "# the shop\r\n---\r\nname: db\r\nimage: postgres:16\r\n---\r\n---\r\nname: web\r\nimage: shop/web\r\n---\r\n";

fn planned(call: &'static str, guid: &str) -> Reply {
    let plan = json!({
        "process_guid": guid, "replaces": null, "version": 1, "before": null, "after": {}, "replaced": [],
        "more_memory_mb": 0, "cells": [], "placement_error": "", "unplaced": null, "waits_for_promotion": false,
        "lasts_secs": 0,
    });
    ok(call, plan.to_string())
}

fn versions(call: &'static str, update: &Value, versions: &[Value]) -> Reply {
    ok(
        call,
        json!({"process_guid": "web", "update": update, "versions": versions, "records": []}).to_string(),
    )
}

fn refused(call: &'static str, status: &'static str, code: &str) -> Reply {
    Reply { call, status, body: json!({"code": code, "message": "refused"}).to_string() }
}

/// A cluster that applies `db` with a label, and gives these responses about `web`.
async fn apply_two(about_web: Vec<Reply>) -> Ran {
    let mut complete = update(1, "complete", 2);
    complete["label"] = "1.8".into();
    let mut replies = vec![
        planned("PUT /cluster/v1/lrps/db?plan=true ", "db"),
        ok(
            "PUT /cluster/v1/lrps/db HTTP",
            json!({"process_guid": "db", "version": 1, "created": true}).to_string(),
        ),
        versions("GET /cluster/v1/lrps/db/explain", &complete, &[]),
    ];
    replies.extend(about_web);
    run_with_input(TWO, Terminal::default(), &node(replies).await, &["lrp", "apply", "-"]).await
}

#[tokio::test]
async fn nothing_is_applied_if_a_later_manifest_is_refused() {
    let ran = apply_two(vec![refused("PUT /cluster/v1/lrps/web?plan=true ", "422 X", "no_such_image")]).await;
    assert_eq!((&*ran.out, ran.exit), ("", Exit::Refused));
    assert!(ran.err.contains("\n  standard input, line 7\nnext: correct the image"), "{}", ran.err);
}

#[tokio::test]
async fn a_failure_names_the_lrps_that_were_applied() {
    let web = vec![
        planned("PUT /cluster/v1/lrps/web?plan=true ", "web"),
        refused("PUT /cluster/v1/lrps/web HTTP", "409 X", "state_full"),
    ];
    let ran = apply_two(web).await;
    assert_eq!((&*ran.out, ran.exit), ("db: version 1 (1.8) runs on all 2 instances\n", Exit::Refused));
    assert!(ran.err.contains("\n  applied: db\n"), "{}", ran.err);
}

#[tokio::test]
async fn a_directory_is_read_by_name_and_every_manifest_gets_the_options() {
    let directory = tempfile::tempdir().unwrap();
    let files = [
        ("2.yml", "name: b\nimage: web:1"),
        ("1.JSON", "\u{feff}{\"name\": \"a\"}"),
        (".1.yaml", "["),
        ("a.md", "["),
    ];
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let call = |guid: &str| {
        let others = r#""metrics_guid":"","monitor":null,"ports":[],"privileged":false"#;
        let set = r#""label":"1.10","log_guid":"","log_source":"","memory_mb":64"#;
        format!(r#"{set},{others},"process_guid":"{guid}""#).leak()
    };
    let node = node(vec![planned(call("a"), "first"), planned(call("b"), "second")]).await;
    let path = directory.path().to_str().unwrap();
    let ran = run(&node, &["lrp", "plan", path, "--set", "memory_mb=64", "--label", "1.10"]).await;
    assert_eq!(ran.out, "first: version 1 of a new LRP\nsecond: version 1 of a new LRP\n", "{}", ran.err);
}

#[tokio::test]
async fn mistakes_among_several_manifests_need_no_cluster() {
    let cases: [(_, &[&str], _); 5] = [
        (
            "name: a\n---\nname: a\n",
            &[],
            "a is defined twice: in standard input, line 1, and in standard input, line 3",
        ),
        (
            "name: a\r---\rname: b\rimag: c\r",
            &[],
            "standard input: line 4, column 1: the manifest has no field imag",
        ),
        ("---\n# nothing\n", &[], "standard input: the manifest has no fields"),
        (TWO, &["--if-version", "1"], "--if-version is for one LRP, but there are 2 manifests"),
        (
            TWO,
            &["--set", "image=shop/web:2"],
            "--set image would replace different images: postgres, shop/web",
        ),
    ];
    let node = node(vec![]).await;
    for (input, flags, expected) in cases {
        let ran =
            run_with_input(input, Terminal::default(), &node, &[&["lrp", "apply", "-"], flags].concat())
                .await;
        assert!(ran.err.starts_with(&format!("error: {expected}")) && ran.exit == Exit::Usage, "{ran:?}");
    }
}

#[tokio::test]
async fn show_prints_the_manifest_of_the_target_version() {
    let version = |number: u32| {
        let manifest = json!({"process_guid": "web", "rootfs": format!("docker:///web#{number}"), "health": {"tcp": 80}});
        json!({
            "version": number, "created_at": "2026-11-20T14:00:00Z", "by": "", "complete": true, "running": 0,
            "manifest": manifest,
        })
    };
    let reverted =
        versions("GET /cluster/v1/lrps/web/versions ", &update(7, "complete", 2), &[version(8), version(7)]);
    let ran = run(&node(vec![reverted]).await, &["lrp", "show", "web", "-o", "yaml"]).await;
    assert_eq!(ran.out, "name: web\nimage: web:7\nhealth:\n  tcp: 80\n", "{}", ran.err);

    let without_versions = node(vec![wanted(3), instances(&[])]).await;
    let ran = run(&without_versions, &["lrp", "show", "web", "-o", "yaml"]).await;
    assert!(ran.out.starts_with("name: web\ndomain: d\ninstances: 3\n"), "{ran:?}");
    let ran = run(&without_versions, &["lrp", "-o", "json", "show", "web"]).await;
    assert!(ran.out.starts_with('{'), "{ran:?}");
}

#[tokio::test]
async fn a_container_is_shown_with_its_pin_its_ports_and_its_pull() {
    let digest = "4f".repeat(32);
    let desired = json!({
        "process_guid": "web", "domain": "d", "instances": 1, "memory_mb": 0, "disk_mb": 0, "pinned_to": "cell-2",
        "rootfs": format!("docker:///postgres#16@sha256:{digest}"), "publish": ["5432:5432"],
        "volumes": [{"name": "data", "path": "/data"}], "network": {"name": "shop", "names": ["db"]},
    });
    let mut record = super::record(0, "CLAIMED", Some("cell-2"));
    record["pull"] = json!({
        "image": format!("postgres:16@sha256:{digest}"), "since": "2026-11-20T14:16:00Z", "progress": "", "error": "429",
    });
    let mut explanation = explained(&[record]);
    explanation["desired"] = desired.clone();
    let node = node(vec![
        ok(super::DESIRED, desired.to_string()),
        instances(&[]),
        ok("GET /cluster/v1/lrps/web/explain ", explanation.to_string()),
        ok("GET /v1/desired_lrps ", json!([desired]).to_string()),
        ok("GET /v1/actual_lrps ", "[]"),
    ])
    .await;
    let cases: [(&[&str], _); 5] = [
        (&["show", "web"], "\nimage       postgres:16 (sha256:4f4f4f4f4f4f)\n"),
        (
            &["show", "web"],
            "pinned to   cell-2\nvolumes     data at /data\npublish     5432:5432\nnetwork     shop, as web, db\n",
        ),
        (&["ls"], "  postgres:16  data     5432:5432\n"),
        (
            &["explain", "web"],
            "it is pinned to cell-2, and no other node may run it\nit mounts data at /data\n",
        ),
        (
            &["explain", "web"],
            "waits for the pull of postgres:16; the node retries after an error: 429; the pull began 1 min ago",
        ),
    ];
    for (line, expected) in cases {
        let ran = run(&node, &[&["lrp"], line].concat()).await;
        assert!(ran.out.contains(expected), "{}{}", ran.out, ran.err);
    }
}

#[tokio::test]
async fn a_route_that_looks_like_names_gets_a_warning() {
    let node = node(vec![planned("PUT /cluster/v1/lrps/web?plan=true ", "web")]).await;
    for (manifest, warns) in [
        ("{name: web, routes: {name: [a]}}", true),
        ("{name: web, routes: {NAMES: [a]}}", true),
        ("{name: web, routes: {hostnames: [a]}}", true),
        ("{name: web, routes: {name: a, names: [a]}}", false),
        ("{name: web, routes: {cf-router: []}}", false),
    ] {
        let ran = run_with_input(manifest, Terminal::default(), &node, &["lrp", "plan", "-"]).await;
        assert_eq!((ran.err.contains("did you mean names?"), ran.exit), (warns, Exit::Done), "{ran:?}");
    }
}

#[test]
fn a_wait_shows_how_far_a_pull_is() {
    let image = format!("web:1@sha256:{}", "4f".repeat(32));
    let pull = json!({"image": image, "since": "2026-11-20T14:16:00Z", "progress": format!("pulling {image}: 7 MiB")});
    let shown = capstan_client::words::pull_progress(&serde_json::from_value(pull).unwrap());
    assert_eq!(shown, "waits for its image: pulling web:1: 7 MiB");
}
