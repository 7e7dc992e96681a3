//! Jobs that spread over machines, on real processes.

use std::{collections::BTreeMap, fs};

use capstan_client::ReadOptions;

use crate::harness::{Cluster, Plan, between, cli::User, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_run_on_the_machines_that_their_labels_choose() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    for (node, name, role) in [("1", "web-1", "role=web"), ("2", "db-2", "role=db"), ("3", "db-3", "role=db")]
    {
        user.done(&["node", "label", node, "--name", name, role]).await;
    }
    let client = cluster.node(1).client();
    let directory = cluster.directory.path().to_owned();
    let write = |name: &str, text: &str| {
        fs::write(directory.join(name), text).unwrap();
        directory.join(name).to_str().unwrap().to_owned()
    };

    let script = r#"echo "on $CAPSTAN_MACHINE_NAME as $item"; test "$item" != db-3"#;
    let ran = user.run(&["run", "--everywhere", "role=db", "--", "sh", "-c", script]).await;
    assert_eq!(ran.code, 1, "{}", ran.err);
    for line in ["db-2 | on db-2 as db-2\n", "db-3 | on db-3 as db-3\n", "db-3 FAIL"] {
        assert!(ran.out.contains(line), "{}", ran.out);
    }
    assert!(ran.err.contains("machines: 1 complete, 1 failed (db-3)\n"), "{}", ran.err);
    let out = user.done(&["run", "--where", "name=db-3", "--", "printenv", "CAPSTAN_MACHINE_NAME"]).await;
    assert_eq!(out, "command | db-3\n");

    let list = write("list.yaml", "steps: {nap: {each: [1, 2, 3, 4, 5, 6], run: echo hello; sleep 600}}");
    let id = user.done(&["run", "--detach", &list]).await.trim().to_owned();
    let items = until("six running items", async || {
        let mut outline = client.request_outline(&id, ReadOptions::default()).await.ok()?;
        (outline.counts.get("RUNNING") == Some(&6)).then(|| outline.items.remove(0).items)
    })
    .await;
    let mut counts = BTreeMap::<_, u32>::new();
    for item in &items {
        *counts.entry(item.node_name.as_deref().unwrap()).or_default() += 1;
        let mut output = user.follow(&["request", "log", &id, &item.id, "--follow"]);
        while !output.line().await.contains("hello") {}
    }
    assert_eq!(counts, [("db-2", 2), ("db-3", 2), ("web-1", 2)].into());
    let shown = user.done(&["request", "show", &id, "--all"]).await;
    assert_eq!(shown.matches(" db-2\n").count(), 2, "{shown}");
    user.done(&["request", "stop", &id]).await;

    let typo = write("typo.yaml", "steps: {a: {run: echo found, where: {role: bd}}}");
    let id = user.done(&["run", "--detach", &typo]).await.trim().to_owned();
    let shown = user.done(&["request", "show", &id]).await;
    assert!(between(&shown, "no machine matches role=bd", "\n").contains("role=db|web"), "{shown}");
    let running = user.done(&["request", "running"]).await;
    assert!(running.contains("(waiting for a machine) no machine matches role=bd"), "{running}");
    user.done(&["node", "label", "2", "role=bd"]).await;
    user.done(&["request", "wait", &id]).await;
    let shown = user.done(&["request", "show", &id]).await;
    assert!(shown.lines().any(|line| line.contains("COMPLETE") && line.ends_with("db-2")), "{shown}");
    cluster.end().await;
}
