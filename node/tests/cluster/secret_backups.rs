//! Secrets survive a restore and a recovery if their keys do.

use std::{fs, os::unix::fs::PermissionsExt};

use capstan_model::machine::versions;

use crate::{
    cluster::{backups::restored, lost_majority::recover},
    harness::{Cluster, Node, Plan, between, cli::User, until},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_restore_secrets_unless_they_are_taken_without_keys() {
    let mut cluster = Cluster::found().await;
    cluster.every_status("version 4", |status| status.version >= Some(versions::V4)).await;
    let top = cluster.directory.path().to_owned();
    let [value, scheduled, with, without] =
        ["value", "scheduled", "with", "without"].map(|name| top.join(name).display().to_string());
    fs::write(&value, "correct-horse").unwrap();
    fs::create_dir(&scheduled).unwrap();
    let node = cluster.node(1);
    let user = User::of(&[node.http]);
    user.done(&["secret", "put", "shop/db", "--file", &value]).await;
    user.done(&["backup", "save", &with]).await;
    user.done(&["backup", "save", &without, "--without-keys"]).await;
    assert!(!user.run(&["backup", "verify", &with]).await.err.contains("put again"));
    assert!(user.run(&["backup", "verify", &without]).await.err.contains("put again"));
    node.stop().await;
    node.start_with(&["--backup-directory", &scheduled]);
    let files = || fs::read_dir(&scheduled).unwrap().map(|file| file.unwrap().path());
    until("a backup", async || files().find(|path| path.extension().is_some_and(|it| it == "backup"))).await;

    for (backup, has_keys) in [(&scheduled, true), (&with, true), (&without, false)] {
        node.kill();
        node.data = format!("{backup}-restored").into();
        node.configure_alone();
        node.start_with(&["--restore", backup]);
        restored(node, 2).await;
        assert_eq!(node.log().contains("no key for 1 of the secrets"), !has_keys, "{backup}");
        if !has_keys {
            assert!(!node.data.join("secrets.keys").exists());
            user.done(&["secret", "put", "shop/db", "--file", &value]).await;
        }
        let mode = fs::metadata(node.data.join("secrets.keys")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        // A rotation decrypts every secret.
        user.done(&["secret", "rotate"]).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_node_keeps_the_keys_of_secrets() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1]));
    let value = cluster.directory.path().join("value").display().to_string();
    fs::write(&value, "correct-horse").unwrap();
    user.done(&["secret", "put", "shop/db", "--file", &value]).await;
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.truncate(1);

    let node = cluster.node(1);
    let plan = user.done(&["recover", "--plan", "--data", node.data.to_str().unwrap()]).await;
    let recovery = recover(&node.data, between(&plan, "LAST ENTRY   ", " "));
    assert_eq!(recovery.code, Some(0), "{}", recovery.said);
    node.start();
    until("a rotation", async || (user.run(&["secret", "rotate"]).await.code == 0).then_some(())).await;
    assert!(user.done(&["secret", "ls"]).await.contains("shop/db"));
    cluster.end().await;
}
