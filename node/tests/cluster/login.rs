//! A user on a laptop logs in to a cluster over HTTPS, and then needs no flags or variables.

use std::{fs, path::Path, process::Output};

use crate::harness::{
    Cluster, Plan, between,
    cli::User,
    lrps::{GUID, serving},
    until,
};

/// Runs a command with the contexts in `home`, and returns its exit code and all its output.
pub(super) async fn laptop(home: &Path, variables: &[(&str, &str)], line: &[&str]) -> (i32, String) {
    let mut command = User::of(&[]).command(line);
    command.env_remove("CAPSTAN_ADDR").env("XDG_CONFIG_HOME", home).envs(variables.iter().copied());
    let Output { status, stdout, stderr } = command.output().await.unwrap();
    (status.code().unwrap(), String::from_utf8([stdout, stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_trusts_only_the_named_ca_and_outlives_its_node() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    // The contexts outlive the directory of the cluster. Without them, commands would call the default ports.
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("laptop");
    let run = async |line: &[&str]| laptop(&home, &[], line).await;
    let nodes = cluster.addresses(&[1, 2, 3]);
    let anyone = User::of(&nodes[..1]);
    let made = anyone.json(&["token", "create", "--name", "ann", "--role", "admin"]).await;
    let token = made["token"].as_str().unwrap();
    let admin = anyone.with_token(token);
    admin.done(&["auth", "require"]).await;
    let fingerprint = between(&admin.done(&["cluster", "ca"]).await, "# ", "\n").to_owned();
    let url = format!("https://{}", nodes[0]);
    let login = ["login", &url, "--token", token];

    // Without a terminal nobody can confirm the fingerprint.
    let (code, said) = until("the node has its certificate", async || {
        Some(run(&login).await).filter(|(_, said)| said.contains(&fingerprint))
    })
    .await;
    assert!(code == 2 && said.contains("--ca-fingerprint FINGERPRINT"), "{said}");
    let (code, said) = run(&[&login[..], &["--ca-fingerprint", &"ab".repeat(32)]].concat()).await;
    assert!(code == 1 && said.contains(&format!("{fingerprint}, not")), "{said}");
    assert!(!home.exists());

    let (code, said) =
        run(&[&login[..], &["--ca-fingerprint", &fingerprint, "--name", "prod"]].concat()).await;
    assert!(code == 0 && said.contains("ann (admin)"), "{said}");
    assert!(nodes.iter().all(|node| said.contains(&format!("https://{node}"))), "{said}");
    // The next login knows the CA and the name.
    let (code, said) = run(&login).await;
    assert!(code == 0 && said.starts_with("CONTEXT  prod\n"), "{said}");
    let (code, said) = run(&["cluster", "status", "-o", "json"]).await;
    assert!(code == 0 && said.matches("\"status\": {").count() == 3, "{said}");

    let manifest = cluster.directory.path().join("manifest.json");
    fs::write(&manifest, serving(0).to_string()).unwrap();
    assert_eq!(run(&["process", "desire", manifest.to_str().unwrap()]).await.0, 0);
    let (code, id) = run(&["request", "start", "test", "-o", "json"]).await;
    assert_eq!(code, 0, "{id}");
    let id = between(&id, "\"id\": \"", "\"");
    for (group, name) in [("process", GUID), ("request", id)] {
        let (code, said) = run(&["__complete", group, "show", ""]).await;
        assert!(code == 0 && said.starts_with(name), "{group}: {said}");
    }

    // A variable wins over the context, and work gets the context only if it asks for it.
    let second = format!("http://{}", nodes[1]);
    let in_job = ("CAPSTAN_NODE_DIR", "/job");
    for variables in [&[("CAPSTAN_ADDR", &*second)][..], &[("CAPSTAN_ADDR", &*url), in_job]] {
        let variables = [variables, &[("CAPSTAN_CA", &*fingerprint)]].concat();
        let (code, said) = laptop(&home, &variables, &["token", "ls"]).await;
        assert!(code == 1 && said.contains("HTTP 401"), "{variables:?}: {said}");
    }
    assert_eq!(laptop(&home, &[in_job, ("CAPSTAN_CONTEXT", "prod")], &["token", "ls"]).await.0, 0);
    // A flag wins over the credentials of another cluster in variables.
    let other_ca = format!("sha256:{}", "ab".repeat(32));
    let foreign = [("CAPSTAN_TOKEN", "not-a-token"), ("CAPSTAN_CA", &*other_ca)];
    assert_eq!(laptop(&home, &foreign, &["token", "ls", "--context", "prod"]).await.0, 0);
    let (_, said) = laptop(&home, &foreign, &["context", "use", "prod"]).await;
    assert!(said.contains("next: unset CAPSTAN_TOKEN CAPSTAN_CA"), "{said}");

    cluster.node(1).kill();
    let (code, said) = run(&["auth", "show"]).await;
    assert!(code == 0 && said.contains("ann"), "{said}");
    cluster.end().await;
    let (code, said) = run(&["auth", "show"]).await;
    assert!(code == 4 && said.contains("the command called the context prod"), "{said}");
    assert_eq!(run(&["__complete", "process", "show", ""]).await, (0, String::new()));
}
