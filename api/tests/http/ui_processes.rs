//! The pages of processes and nodes, over instances that run, crash, find no cell and get another version.

use bytes::Bytes;
use capstan_api::ports::OutputStream;
use capstan_model::machine::versions;
use http::{Request, StatusCode};

use crate::{
    cells::{key, step},
    node::TestNode,
};

async fn get(node: &TestNode, path: &str) -> (StatusCode, String) {
    let response = node.api.call(Request::get(path).body(Bytes::new()).unwrap()).await;
    (response.status(), String::from_utf8(response.body().to_vec()).unwrap())
}

async fn page(node: &TestNode, path: &str) -> String {
    let (status, html) = get(node, path).await;
    assert_eq!(status, StatusCode::OK, "{path}: {html}");
    html
}

fn check(html: &str, parts: &[&str]) {
    for part in parts {
        assert!(html.contains(part), "{part} in {html}");
    }
}

/// Of three instances, the first runs, the second has crashed three times, and the last one has no cell.
async fn with_problems() -> TestNode {
    let node = TestNode::start().await;
    let lrp = r#"{"process_guid":"web","domain":"shop","rootfs":"preloaded:cflinuxfs2","instances":3,
        "memory_mb":64,"action":{"run":{"path":"p","user":"u"}}}"#;
    let created = node.api.call(Request::post("/v1/desired_lrps").body(lrp.into()).unwrap()).await;
    assert_eq!(created.status(), StatusCode::CREATED, "{created:?}");
    let mut steps = vec![("announce", None, ""), ("place", Some("web/0"), ""), ("run", Some("web/0"), "")];
    for _ in 0..3 {
        steps.extend([("place", Some("web/1"), ""), ("crash", Some("web/1"), "exit 137")]);
    }
    steps.push(("unplaced", Some("web/2"), "insufficient resources: memory"));
    for (name, what, text) in steps {
        step(&node.cluster, name, what, text).await.unwrap();
    }
    node
}

#[tokio::test]
async fn a_process_shows_why_its_instances_do_not_run() {
    let node = with_problems().await;
    // The test reads pages of two lines.
    for text in ["starting", "reading 14 settings", "out of memory"] {
        node.output.write(1, key("web/1").unwrap(), OutputStream::Stderr, text);
    }
    let html = page(&node, "/ui/processes/web?index=1").await;
    let problems = [
        "1 of 3 running",
        "<b>web/2</b> has no node: insufficient resources: memory.",
        "<b>web/1</b> crashed 3 times in a row: exit 137.",
        "starting\nreading 14 settings\nout of memory</pre>",
    ];
    check(&html, &problems);
    check(&html, &["One more instance would run on cell-1", "10.0.0.1:61001", "41 MiB of 64 MiB"]);
    check(&html, &["Output of web/1", "err</abbr><span>out of memory</span>"]);
    node.output.write(1, key("web/0").unwrap(), OutputStream::Stdout, "enough memory");
    let found = page(&node, "/ui/processes/web?grep=mem.ry").await;
    check(&found, &["web/0</b><span>enough memory</span>", "<span>out of memory</span>"]);
    assert!(!found.contains("<span>starting</span>"), "{found}");
    check(&page(&node, "/ui/processes/web?grep=(").await, &["is not a valid regular expression"]);

    let list = page(&node, "/ui/processes").await;
    check(&list, &["1 of 3 instances running", "id=\"x-web\"", "1 without a node"]);
    assert!(!list.contains("id=\"p-web\""), "a process is listed once: {list}");
    let problems = page(&node, "/ui/processes?problem=true&domain=shop").await;
    assert!(problems.contains("id=\"p-web\"") && !problems.contains("id=\"x-web\""), "{problems}");
    let other = page(&node, "/ui/processes?domain=infra").await;
    check(&other, &["There is no process in this domain."]);

    assert_eq!(get(&node, "/ui/processes/api").await.0, StatusCode::NOT_FOUND);
    assert_eq!(get(&node, "/ui/processes/web?index=x").await.0, StatusCode::BAD_REQUEST);
}

/// Updates `web` to a manifest with this memory.
async fn apply(node: &TestNode, memory_mb: u32) {
    let manifest = format!(
        r#"{{"domain":"shop","rootfs":"preloaded:cflinuxfs2","instances":2,"memory_mb":{memory_mb},
            "action":{{"run":{{"path":"p","user":"u"}}}},"update":{{"healthy_for":"0s","canaries":1}}}}"#
    );
    let applied = Request::put("/cluster/v1/lrps/web").body(manifest.into()).unwrap();
    let applied = node.api.call(applied).await;
    assert_eq!(applied.status(), StatusCode::ACCEPTED, "{applied:?}");
}

#[tokio::test]
async fn an_update_shows_its_progress_and_waits_for_a_promotion() {
    let node = TestNode::start().await;
    node.raise_to(versions::UPDATES).await;
    step(&node.cluster, "announce", None, "").await.unwrap();
    apply(&node, 64).await;
    for index in ["web/0", "web/1"] {
        step(&node.cluster, "place", Some(index), "").await.unwrap();
        step(&node.cluster, "run", Some(index), "").await.unwrap();
    }
    step(&node.cluster, "converge", None, "").await.unwrap();
    let complete = page(&node, "/ui/processes/web").await;
    check(&complete, &["2 of 2 running", "in use</span>", "/cluster/v1/lrps/web/restart"]);
    assert!(!page(&node, "/ui/").await.contains("web</b>"), "nobody has to look at a complete update");

    apply(&node, 80).await;
    step(&node.cluster, "converge", None, "").await.unwrap();
    check(&page(&node, "/ui/processes").await, &["updating</span>"]);
    step(&node.cluster, "place", Some("web/1"), "").await.unwrap();
    step(&node.cluster, "run", Some("web/1"), "").await.unwrap();
    // The old copy ends first. Then the update waits.
    for _ in 0..2 {
        step(&node.cluster, "converge", None, "").await.unwrap();
    }
    let waits = "version 2 on 1 of 2 instances, waiting for a promotion";
    let promote = "data-path=\"/cluster/v1/lrps/web/promote\"";
    check(&page(&node, "/ui/processes/web").await, &[waits, promote, "<code>memory_mb</code> 64 → 80"]);
    check(&page(&node, "/ui/processes").await, &["waits for promotion</span>"]);
    check(&page(&node, "/ui/").await, &["Needs attention", waits, promote]);

    let promoted = Request::post("/cluster/v1/lrps/web/promote").header("if-match", "\"2\"");
    let promoted = node.api.call(promoted.body(Bytes::new()).unwrap()).await;
    assert_eq!(promoted.status(), StatusCode::ACCEPTED, "{promoted:?}");
    assert!(!page(&node, "/ui/").await.contains("web</b>"), "the update continues by itself");
}

#[tokio::test]
async fn a_failed_version_links_to_its_output_and_has_a_manifest() {
    let node = TestNode::start().await;
    node.raise_to(versions::UPDATES).await;
    step(&node.cluster, "announce", None, "").await.unwrap();
    apply(&node, 64).await;
    for index in ["web/0", "web/1"] {
        step(&node.cluster, "place", Some(index), "").await.unwrap();
        step(&node.cluster, "run", Some(index), "").await.unwrap();
    }
    step(&node.cluster, "converge", None, "").await.unwrap();
    apply(&node, 80).await;
    step(&node.cluster, "converge", None, "").await.unwrap();
    for _ in 0..3 {
        step(&node.cluster, "place", Some("web/1"), "").await.unwrap();
        step(&node.cluster, "crash", Some("web/1"), "exit 3").await.unwrap();
    }
    for _ in 0..2 {
        step(&node.cluster, "converge", None, "").await.unwrap();
    }
    let link = "href=\"/ui/processes/web?index=1&amp;version=2#output\"";
    let process = page(&node, "/ui/processes/web").await;
    let current = page(&node, "/ui/").await;
    check(&process, &["2 of 2 running", link, "href=\"?manifest=2\""]);
    assert!(!process.contains("crashes in the last 24 hours"), "version 1 has not crashed: {process}");
    check(&current, &[link, "data-dismiss"]);
    check(&page(&node, "/ui/events").await, &["3 such events in "]);

    check(&page(&node, "/ui/processes/web?manifest=2").await, &["name: web\n", "memory_mb: 80\n"]);
    check(&page(&node, "/ui/processes/web?manifest").await, &["memory_mb: 64\n", "target version"]);
    for wrong in ["manifest=3", "manifest=x"] {
        assert_eq!(get(&node, &format!("/ui/processes/web?{wrong}")).await.0, StatusCode::BAD_REQUEST);
    }
    assert_eq!(get(&node, "/ui/processes/api?manifest").await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn tasks_are_paged_and_the_search_field_finds_names() {
    let node = with_problems().await;
    for number in 0..52 {
        let task = format!(
            r#"{{"task_guid":"web-{number:02}","domain":"shop","rootfs":"preloaded:cflinuxfs2",
                "action":{{"run":{{"path":"p","user":"u"}}}}}}"#
        );
        let created = node.api.call(Request::post("/v1/tasks").body(task.into()).unwrap()).await;
        assert_eq!(created.status(), StatusCode::CREATED, "{created:?}");
    }
    for (name, task, text) in [("do", "web-50", ""), ("do", "web-51", ""), ("failed", "web-51", "exit 4")] {
        step(&node.cluster, name, Some(task), text).await.unwrap();
    }
    let rows = |html: &str| html.matches("<tr id=\"t-").count();
    let first = page(&node, "/ui/tasks").await;
    check(&first, &["waits for a node", "href=\"/ui/tasks?after=web-49\""]);
    let rest = "/ui/tasks?after=web-49";
    let problems = "/ui/tasks?after=web-49&problem=true";
    let rest = page(&node, rest).await;
    let problems = page(&node, problems).await;
    assert_eq!([rows(&first), rows(&rest), rows(&problems)], [50, 2, 1]);
    check(&problems, &["exit 4", "href=\"/ui/nodes/1\""]);
    check(&page(&node, "/ui/tasks?domain=infra").await, &["There is no task in this domain."]);
    check(&page(&node, "/ui/tasks/web-51").await, &["The task failed: exit 4"]);
    check(&page(&node, "/ui/tasks/web-00").await, &["The task waits for a node."]);
    for unknown in ["/ui/tasks/web-52", "/ui/tasks/a%20b"] {
        assert_eq!(get(&node, unknown).await.0, StatusCode::NOT_FOUND, "{unknown}");
    }

    let found = page(&node, "/ui/requests?find=WEB").await;
    check(&found, &["href=\"/ui/processes/web\"", "href=\"/ui/tasks/web-00\"", "33 more."]);
    check(&page(&node, "/ui/requests?find=www").await, &["www does not begin an id"]);
}

#[tokio::test]
async fn the_cluster_shows_what_a_drain_would_move() {
    let node = with_problems().await;
    let cluster = page(&node, "/ui/cluster").await;
    check(&cluster, &["1 of 1 voters respond: no further node may fail", "id=\"n-1\"", "?drain=1#drains"]);
    assert!(!cluster.contains("If node 1 is drained"), "{cluster}");

    let plan = page(&node, "/ui/cluster?drain=1").await;
    check(&plan, &["If node 1 is drained", ">web/0</a>, found no compatible cell.", "Drain node 1"]);

    let drain = Request::post("/cluster/v1/nodes/1/drain").body(Bytes::new()).unwrap();
    assert_eq!(node.api.call(drain).await.status(), StatusCode::ACCEPTED);
    check(&page(&node, "/ui/cluster").await, &["Node 1 hands over its work", "Undrain"]);

    let own = page(&node, "/ui/nodes/1").await;
    check(&own, &["Zone z1", ">web/0</a>", "it serves this page", "<a href=\"/ui/nodes/1\">node 1</a>"]);
    assert_eq!(get(&node, "/ui/nodes/7").await.0, StatusCode::NOT_FOUND);
}
