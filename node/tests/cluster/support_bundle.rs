//! A support bundle says much about a cluster, and nothing that its users keep secret.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::{
    harness::{Cluster, Plan, cli::User, lrps::script, until},
    ports::free_address,
};

/// These texts are in settings, state and output. The nodes draw two more secrets themselves.
const PLANTED: [&str; 10] = [
    "planted-password",
    "planted-peer-secret",
    "planted-job-token",
    "planted-variable",
    "planted-arg",
    "planted-job-output",
    "planted-environment",
    "planted-task-output",
    "planted-callback",
    "planted-download",
];
const TABLES: &str = "\
receptor = { username = \"diego\", password = \"planted-password\" }
peer = { secret = \"planted-peer-secret\" }
jobs = { token = \"0123456789abcdef.planted-job-token\" }
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_support_bundle_has_none_of_twelve_secrets() {
    let cluster = Cluster::start_newest(Plan { tables: TABLES, ..Plan::default() }).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3])).with_credentials("diego", "planted-password");
    let token = user.json(&["token", "create", "--name", "ann", "--role", "reader"]).await;
    let (_id, of_token) = token["token"].as_str().unwrap().split_once('.').unwrap();
    // 16 digits of the id, and 32 of the secret.
    let invitation = user.json(&["node", "invite"]).await;
    let (digits, _addresses) = invitation["token"].as_str().unwrap().split_once('@').unwrap();
    let drawn = [of_token, &digits[digits.len() - 32..]];

    user.done(&["variable", "put", "a", "planted-variable"]).await;
    let directory = cluster.directory.path();
    let file = |name: &str, text: &str| {
        let path = directory.join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let args = format!("args={} planted-arg", file("job.sh", "echo planted-job-output"));
    user.done(&["request", "start", "held", &args, "--wait"]).await;

    // No program listens at this address, so the node logs two failed calls.
    let nowhere = free_address();
    let task = |guid: &str, action: &Value| {
        let callback = format!("http://diego:planted-callback@{nowhere}/");
        let task = json!({
            "task_guid": guid, "domain": "tests", "rootfs": "preloaded:host", "memory_mb": 8, "action": action,
            "completion_callback_url": callback,
        });
        file(guid, &task.to_string())
    };
    let mut prints = script("echo planted-task-output");
    prints["run"]["env"] = json!([{ "name": "A", "value": "planted-environment" }]);
    user.done(&["task", "create", &task("prints", &prints), "--wait"]).await;
    let from = format!("http://{nowhere}/?key=planted-download");
    let fetches = json!({
        "download": { "from": from, "to": "there", "cache_key": "", "user": prints["run"]["user"] },
    });
    assert_eq!(user.run(&["task", "create", &task("fetches", &fetches), "--wait"]).await.code, 1);
    for logged in ["a download failed", "no response from the callback URL"] {
        let is_logged = async || cluster.nodes.iter().any(|node| node.logged(logged) > 0).then_some(());
        until(logged, is_logged).await;
    }

    let bundle = directory.join("support.tar.gz");
    user.done(&["cluster", "bundle", bundle.to_str().unwrap()]).await;
    let unpacked = Command::new("gzip").arg("-dc").arg(&bundle).output().unwrap();
    assert!(unpacked.status.success(), "{unpacked:?}");
    let text = String::from_utf8_lossy(&unpacked.stdout);
    for expected in ["capstan-support/node-3/log.txt", "opened the store", "a download failed", "\"slots\""] {
        assert!(text.contains(expected), "the bundle has no {expected}");
    }
    let found: Vec<&str> = PLANTED.into_iter().chain(drawn).filter(|secret| text.contains(secret)).collect();
    assert_eq!(found, Vec::<&str>::new(), "secrets in the bundle");
    cluster.end().await;
}
