//! Tokens on three nodes: a change through one node counts on all nodes from its log entry on.

use std::{fs::OpenOptions, io::Write, net::SocketAddr, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_client::{Client, ClientOptions, Consistency, Precondition, ReadOptions, cluster::TokenCreate};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::{
    Cluster,
    cli::User,
    lrps::{GUID, serving},
    until,
    wire::Wire,
};

/// A client of one node that does not repeat its calls.
fn client(node: SocketAddr, token: &str) -> Client {
    let options = ClientOptions { connect_patience: Duration::ZERO, ..ClientOptions::default() };
    Client::with_options(vec![node.to_string()], options).unwrap().with_token(token).unwrap()
}

/// Creates an admin token, and requires auth with it.
async fn require(cluster: &Cluster) -> String {
    let anyone = User::of(&cluster.addresses(&[1]));
    let refused = anyone.run(&["auth", "require"]).await;
    assert!(refused.code == 1 && refused.err.contains("lock yourself out"), "{}", refused.err);
    let made = anyone.json(&["token", "create", "--name", "root", "--role", "admin"]).await;
    let token = made["token"].as_str().unwrap().to_owned();
    let root = anyone.with_token(&token);
    assert!(root.done(&["auth", "require"]).await.starts_with("REQUIRED     true\n"));
    token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_refuses_a_revoked_token_after_one_commit() {
    let cluster = Cluster::start().await;
    let root_token = require(&cluster).await;
    let nodes = cluster.addresses(&[1, 2, 3]);
    let create = |name: &str, role: &str| TokenCreate {
        name: name.to_owned(),
        roles: vec![role.to_owned()],
        expires_in_seconds: None,
    };
    for round in 0..5 {
        let root = client(nodes[round % 3], &root_token);
        let made = root.create_token(&create("ann", "operator")).await.unwrap();
        let put = async |node: SocketAddr| {
            client(node, &made.token).put_variable("a", "x", Precondition::None).await
        };
        for node in &nodes {
            // A node accepts the token once it has applied its entry.
            until("the token is known", async || put(*node).await.ok()).await;
        }
        root.revoke_token(&made.id).await.unwrap();
        // From now on, no write with this token is committed through any node.
        for node in &nodes {
            let refused = put(*node).await.expect_err("it was revoked");
            assert_eq!(refused.status(), Some(401), "{refused}");
        }
        // Each node refuses linearizable reads too, once it has applied the entry.
        let index = ReadOptions { consistency: Consistency::Linearizable, at_least: None };
        for node in &nodes {
            until("the revocation is applied", async || {
                let read = client(*node, &made.token).get_variable("a", index).await;
                read.is_err_and(|error| error.status() == Some(401)).then_some(())
            })
            .await;
        }
    }
    // All nodes have the same audit.
    let audit = User::of(&nodes[2..]).with_token(&root_token).json(&["audit", "--caller", "ann"]).await;
    let written = audit["records"].as_array().unwrap();
    assert!(written.len() >= 15 && written.iter().all(|r| r["what"] == "set variable a"), "{written:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_expires_without_any_write() {
    let cluster = Cluster::start().await;
    let root = User::of(&cluster.addresses(&[2])).with_token(&require(&cluster).await);
    let line = ["token", "create", "--name", "ann", "--role", "reader", "--expires", "2s"];
    let token = root.json(&line).await["token"].as_str().unwrap().to_owned();
    let nodes = cluster.addresses(&[1, 2, 3]);
    for node in nodes {
        let ann = client(node, &token);
        until("the token has ended", async || {
            ann.auth().await.is_err_and(|error| error.status() == Some(401)).then_some(())
        })
        .await;
    }
    let left = root.json(&["token", "ls"]).await;
    // Nodes make tokens for their jobs after some seconds.
    let is_of_node = |token: &&Value| token["name"].as_str().unwrap().starts_with("node ");
    let left: Vec<_> = left.as_array().unwrap().iter().filter(|token| !is_of_node(token)).collect();
    assert_eq!(left.len(), 1, "{left:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spinc_and_jobs_can_call_with_a_token() {
    let mut cluster = Cluster::start().await;
    let token = require(&cluster).await;
    let (id, secret) = token.split_once('.').unwrap();
    let root = User::of(&cluster.addresses(&[1])).with_token(&token);
    // The header that spinc sends if its address is http://ID:SECRET@host.
    let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:{secret}")));
    let body = json!({ "type": "test", "args": {} }).to_string();
    let headers = [("Authorization", &*basic), ("Content-Type", "application/json")];
    let mut wire = Wire::to(cluster.node(3).http);
    let started = until("node 3 knows of the token", async || {
        let response = wire.call("POST", "/api/v1/requests", &headers, body.as_bytes()).await.unwrap();
        (response.status != 401).then_some(response)
    })
    .await;
    assert_eq!(started.status, 201, "{}", started.text());
    assert!(started.text().contains(r#""user":"root""#), "{}", started.text());

    // A job calls the cluster with the token in the configuration of its node.
    let file = cluster.directory.path().join("manifest.json");
    std::fs::write(&file, serving(1).to_string()).unwrap();
    root.done(&["lrp", "desire", file.to_str().unwrap()]).await;
    let line = ["request", "start", "scale", &format!("guid={GUID}"), "instances=2", "--wait"];
    for id in 1..=3 {
        let node = cluster.node(id);
        node.signal(Signal::SIGTERM);
        assert!(node.exit().await.success());
        let mut config = OpenOptions::new().append(true).open(&node.config).unwrap();
        write!(config, "[jobs]\ntoken = \"{token}\"\n").unwrap();
        node.start();
    }
    cluster.all_ready().await;
    root.done(&line).await;
    assert_eq!(root.json(&["lrp", "show", GUID]).await["desired"]["instances"], 2);
    cluster.end().await;
}
