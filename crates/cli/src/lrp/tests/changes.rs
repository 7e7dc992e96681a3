//! Commands that change LRPs, and their waits.

use serde_json::json;

use super::{actual, done, instances, unplaced, wanted};
use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Ran, Reply, node, ok, run, run_with_input},
};

const MANIFEST: &str = "process_guid: web\ndomain: d\nrootfs: preloaded:host\ninstances: 2\naction:\n  run: {path: a, user: u}\n";
async fn desire(replies: Vec<Reply>, more: &[&str]) -> Ran {
    let line = [&["lrp", "desire", "-"], more].concat();
    run_with_input(MANIFEST, Terminal::default(), &node(replies).await, &line).await
}

#[tokio::test]
async fn desire_waits_until_all_instances_run_and_reports_obstacles() {
    let error = "insufficient resources: memory";
    let replies = vec![
        done("POST /v1/desired_lrps ", "201 Created"),
        wanted(2),
        instances(&[actual(0, "CLAIMED"), unplaced(1, error)]),
        instances(&[actual(0, "RUNNING"), unplaced(1, error)]),
        instances(&[actual(0, "RUNNING"), actual(1, "RUNNING")]),
    ];
    let ran = desire(replies, &[]).await;
    assert_eq!((&*ran.out, ran.exit), ("web: 2 of 2 running\n", Exit::Done), "{}", ran.err);
    let progress: Vec<&str> =
        ran.err.lines().map(|line| line.rsplit_once(", ").map_or(line, |cut| cut.0)).collect();
    let expected = [
        "0 of 2 running, 1 starting, 1 waiting for a node",
        "index 1 finds no node: insufficient resources: memory",
        "1 of 2 running, 1 waiting for a node",
    ];
    assert_eq!(progress, expected);
}

#[tokio::test]
async fn desire_ends_with_a_crash_and_suggests_the_logs() {
    let replies = vec![
        done("POST /v1/desired_lrps ", "201 Created"),
        wanted(2),
        instances(&[actual(0, "RUNNING"), actual(1, "CRASHED")]),
    ];
    let ran = desire(replies, &[]).await;
    assert_eq!(ran.exit, Exit::Refused);
    let expected = "\
error: web/1 has crashed 3 times in a row: Exited with status 1
next: capstan lrp logs web --index 1
";
    assert_eq!(ran.err, expected);
}

#[tokio::test]
async fn after_the_time_limit_the_cluster_keeps_trying() {
    let replies =
        vec![done("POST /v1/desired_lrps ", "201 Created"), wanted(1), instances(&[actual(0, "CLAIMED")])];
    let ran = desire(replies, &["--wait-max", "300ms"]).await;
    assert_eq!(ran.exit, Exit::Unknown);
    let expected = "\
error: web: timed out after 300ms with 0 of 1 running, 1 starting; the cluster keeps trying
next: capstan lrp explain web
";
    assert!(ran.err.ends_with(expected), "{}", ran.err);
}

#[tokio::test]
async fn desire_without_waiting_makes_one_call() {
    let ran = desire(vec![done("POST /v1/desired_lrps ", "201 Created")], &["--no-wait"]).await;
    assert_eq!((&*ran.out, &*ran.err), ("desired web\n", "next: capstan lrp show web\n"));
}

#[tokio::test]
async fn an_existing_lrp_is_refused_with_a_suggestion() {
    let body = json!({"name": "DesiredLRPAlreadyExists", "message": "it exists"}).to_string();
    let ran = desire(vec![Reply { call: "POST /v1/desired_lrps ", status: "409 Conflict", body }], &[]).await;
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.contains("next: capstan lrp update web - to change"), "{}", ran.err);
}

#[tokio::test]
async fn scale_and_update_send_only_the_given_members() {
    let cases: [(&[&str], &str); 3] = [
        (&["scale", "web", "1"], r#"{"instances":1}"#),
        (&["update", "web", "--instances", "1"], r#"{"instances":1}"#),
        (
            &["update", "web", "--instances", "1", "--annotation", "a b", "--no-routes"],
            r#"{"instances":1,"routes":{},"annotation":"a b"}"#,
        ),
    ];
    for (line, body) in cases {
        let put = Reply { call: body, status: "204 No Content", body: String::new() };
        let replies = vec![
            put,
            wanted(1),
            instances(&[actual(0, "RUNNING"), actual(1, "RUNNING")]),
            instances(&[actual(0, "RUNNING")]),
        ];
        let ran = run(&node(replies).await, &[&["lrp"], line].concat()).await;
        assert_eq!((&*ran.out, ran.exit), ("web: 1 of 1 running\n", Exit::Done), "{line:?}: {}", ran.err);
        assert!(ran.err.starts_with("1 of 1 running, 1 stopping, "), "{line:?}: {}", ran.err);
    }
}

#[tokio::test]
async fn a_whole_manifest_is_an_update_if_only_changeable_members_differ() {
    let desired = |rootfs: &str| {
        let action = json!({"run": {"path": "a", "user": "u"}});
        let lrp =
            json!({"process_guid": "web", "domain": "d", "rootfs": rootfs, "instances": 1, "action": action});
        ok("GET /v1/desired_lrps/web ", lrp.to_string())
    };
    let put = Reply { call: r#"{"instances":2}"#, status: "204 No Content", body: String::new() };
    let line = ["lrp", "update", "web", "-", "--no-wait"];
    let same = node(vec![put, desired("preloaded:host")]).await;
    let ran = run_with_input(MANIFEST, Terminal::default(), &same, &line).await;
    assert_eq!((&*ran.out, ran.exit), ("updated web\n", Exit::Done), "{}", ran.err);

    let other = node(vec![desired("preloaded:other")]).await;
    let ran = run_with_input(MANIFEST, Terminal::default(), &other, &line).await;
    let expected =
        "error: standard input differs from web in rootfs; only instances, routes, annotation can change\n";
    assert!(ran.err.starts_with(expected), "{}", ran.err);
    assert_eq!(ran.exit, Exit::Refused);

    let misspelled = "instance: 2\n";
    let ran = run_with_input(misspelled, Terminal::default(), &other, &line).await;
    assert!(ran.err.contains("no field instance; did you mean instances?"), "{}", ran.err);
}

#[tokio::test]
async fn update_does_not_wait_for_routes_and_annotations() {
    let cases: [(&[&str], &str); 2] = [
        (&["--annotation", "a b", "--no-routes"], r#"{"routes":{},"annotation":"a b"}"#),
        (&["--route", r#"r=[1, 2]"#, "--route", "s={}"], r#"{"routes":{"r":[1, 2],"s":{}}}"#),
    ];
    for (line, body) in cases {
        let put = Reply { call: body, status: "204 No Content", body: String::new() };
        let replies = vec![put, wanted(2), instances(&[actual(0, "RUNNING"), actual(1, "CRASHED")])];
        let ran = run(&node(replies).await, &[&["lrp", "update", "web"], line].concat()).await;
        assert_eq!((&*ran.out, ran.exit), ("updated web\n", Exit::Done), "{line:?}: {}", ran.err);
    }
}

#[tokio::test]
async fn rm_waits_for_all_instances_and_kill_does_not() {
    let replies = vec![
        done("DELETE /v1/desired_lrps/web ", "204 No Content"),
        instances(&[actual(0, "RUNNING")]),
        instances(&[]),
        done("DELETE /v1/actual_lrps/web/index/1 ", "204 No Content"),
    ];
    let node = node(replies).await;
    let ran = run(&node, &["lrp", "kill", "web", "1"]).await;
    assert_eq!(ran.out, "stopping web/1; another instance takes its place\n", "{}", ran.err);
    let ran = run(&node, &["lrp", "rm", "web"]).await;
    assert_eq!(ran.out, "removed web; its instances have stopped\n", "{}", ran.err);
    assert!(ran.err.starts_with("0 of 0 running, 1 stopping, "), "{}", ran.err);
    let ran = run(&node, &["lrp", "kill", "web", "7"]).await;
    assert!(ran.err.ends_with("next: capstan lrp show web lists its instances\n"), "{}", ran.err);
}
