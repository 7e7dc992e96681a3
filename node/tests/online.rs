//! Runs `installed/online/run`, which tests ingress, deployments and backups of data on an installed cluster.

use std::process::{Command, Stdio};

use capstan_testing::{require_container_programs, require_programs};

use crate::harness::program;

#[test]
fn slow_an_application_goes_online_stays_there_and_gets_its_data_back() {
    run(&[], &[]);
}

#[test]
fn slow_sites_work_behind_haproxy_with_grpc_and_with_webhooks_of_gitea() {
    run(&["edge"], &["gitea", "grpcurl"]);
}

fn run(stages: &[&str], further_programs: &[&str]) {
    let programs = ["dpkg-shlibdeps", "curl", "jq", "openssl", "pebble", "traefik", "weed"];
    if !require_container_programs() || !require_programs(&[&programs, further_programs].concat()) {
        return;
    }
    let mut cluster = Command::new("../script/cluster");
    cluster
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/installed/online/run"))
        .args(stages)
        .env("CAPSTAN_BIN", program())
        .stdin(Stdio::null());
    let output = cluster.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success(), "{printed}");
    println!("{printed}");
}
