//! Instances and tasks get their secrets, and nothing else does.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::harness::{
    Cluster, Plan,
    cli::User,
    lrps::{GUID, call, completed, desire, running, script},
    until,
};

const VALUE: &str = "correct-horse-battery";
/// Prints both secrets and their lengths, which masking does not hide.
const PRINTS: &str = "echo $DB ${#DB} $(cat $CAPSTAN_SECRETS/db.txt) $(wc -c < $CAPSTAN_SECRETS/db.txt)";
const PRINTED: &str = "*** 21 *** 21";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_and_tasks_get_secrets_that_no_file_or_response_has() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1]));
    let mut lrp = json!({
        "domain": "tests", "rootfs": "preloaded:host",
        "secrets": { "DB": "shop/db" }, "secret_files": { "db.txt": "shop/db" },
    });
    let mut task = lrp.clone();
    lrp["process_guid"] = json!(GUID);
    lrp["instances"] = json!(1);
    // The setup leaves a daemon, which prints after the setup has ended.
    lrp["setup"] = script(&format!("(until [ -e go ]; do sleep 0.1; done; {PRINTS}) &"));
    lrp["action"] = script("touch go; exec sleep 600");
    task["task_guid"] = json!("t");
    task["result_file"] = json!("result");
    task["action"] = script(&format!("{PRINTS} > result"));
    call(&mut cluster, "POST", "/v1/desired_lrps", &lrp, 404).await;
    call(&mut cluster, "POST", "/v1/tasks", &task, 404).await;

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, VALUE).unwrap();
    let put = ["secret", "put", "shop/db", "--file", file.path().to_str().unwrap()];
    user.done(&put).await;
    call(&mut cluster, "POST", "/v1/tasks", &task, 201).await;
    assert_eq!(completed(&mut cluster, "t").await.result.trim(), PRINTED);
    desire(&mut cluster, &lrp).await;
    running(&mut cluster, 1, |_| true).await;
    until("output", async || user.run(&["lrp", "logs", GUID]).await.out.contains(PRINTED).then_some(()))
        .await;

    let listed = async || user.json(&["secret", "ls"]).await.to_string();
    let before = listed().await;
    assert!(before.contains(&format!(r#"["lrp {GUID}"]"#)) && !before.contains("outdated"), "{before}");
    user.done(&put).await;
    assert!(listed().await.contains(r#""instances":1"#));
    let secret = "/cluster/v1/secrets/shop%2Fdb";
    call(&mut cluster, "DELETE", secret, &Value::Null, 409).await;

    // The task wrote the value into its result file, which ended with it.
    let found = Command::new("grep").args(["-rls", VALUE]).arg(cluster.directory.path()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), "");

    call(&mut cluster, "DELETE", &format!("/v1/desired_lrps/{GUID}"), &Value::Null, 204).await;
    call(&mut cluster, "DELETE", secret, &Value::Null, 204).await;
    cluster.end().await;
}
